//! Who may have a persistent volume on the node. The volumes here are never mounted, which would need root.

use json_tree::{Value, json};

use super::{Bench, PODS, is_ready, pod, single_threaded, until};

const NODE: &str = "/api/v1/nodes/node-a";

/// Creates a claim and a block volume of this name for one pod at a time.
fn add_claim(bench: &Bench, name: &str, (kind, source): (&str, Value)) {
    let modes = json!(["ReadWriteOncePod"]);

    let claim = json!({"metadata": {"name": name}, "spec": {"volumeName": name, "accessModes": modes},
        "status": {"phase": "Bound"}});

    let claim = bench
        .api
        .put("/api/v1/namespaces/default/persistentvolumeclaims", claim);

    let reference = json!({"namespace": "default", "name": name, "uid": claim["metadata"]["uid"]});
    let spec = json!({kind: source, "accessModes": modes, "volumeMode": "Block", "claimRef": reference});

    bench.api.put(
        "/api/v1/persistentvolumes",
        json!({"metadata": {"name": name}, "spec": spec}),
    );
}

fn add_user(bench: &Bench, name: &str, claim: &str) {
    let mut user = pod(name, "Always", &[name]);
    user["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]);
    user["spec"]["containers"][0]["volumeDevices"] = json!([{"name": "v", "devicePath": "/v"}]);
    bench.api.put(PODS, user);
}

async fn is_refused(bench: &Bench, name: &str) {
    let says_so = |event: &Value| {
        event["involvedObject"]["name"] == name && event["message"].to_string().contains("ReadWriteOncePod")
    };

    until(name, || {
        bench
            .api
            .all("/api/v1/namespaces/default/events")
            .iter()
            .any(says_so)
    })
    .await;
}

fn uses(bench: &Bench, volume: &str) -> bool {
    let name = format!("kubernetes.io/csi/disks.kontiki.local^{volume}");

    bench
        .api
        .get(NODE)
        .is_some_and(|node| node["status"]["volumesInUse"] == json!([name]))
}

#[test]
fn a_second_pod_waits_for_a_claim_with_read_write_once_pod() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        add_claim(&bench, "data", ("hostPath", json!({"path": "/dev/null"})));
        add_user(&bench, "first", "data");
        let agent = bench.start();
        bench.until("first", "it runs", is_ready).await;
        agent.stop().await;
        bench.runtime.take_calls();

        // The next agent has no record of the first pod, as after an upgrade.
        std::fs::rename(bench.options().state_dir(), bench.dir.path().join("old")).expect("moved");
        add_user(&bench, "another", "data");
        let agent = bench.start();
        is_refused(&bench, "another").await;
        assert_eq!(bench.runtime.take_calls(), [""; 0]);
        bench.api.delete(&format!("{PODS}/first"), 0);
        bench.until("another", "it runs", is_ready).await;
        let mut calls = bench.runtime.take_calls();
        calls.retain(|call| !call.contains("sandbox"));
        assert_eq!(calls, ["stop first within 7s", "create another", "start another"]);
        agent.stop().await;
    });
}

#[test]
fn with_selinux_a_disk_may_be_relabelled_and_a_path_of_the_node_may_not() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        add_claim(&bench, "disk", ("fc", json!({"wwids": ["none"]})));
        add_claim(&bench, "path", ("hostPath", json!({"path": "/dev/null"})));

        for name in ["disk", "path"] {
            add_user(&bench, name, name);
        }

        let agent = bench.start_with(nodeagent::AgentOptions {
            has_selinux: true,
            ..bench.options()
        });

        let is_permitted = |name: &str| {
            let pod = bench.api.get(&format!("{PODS}/{name}")).expect("the pod exists");
            let uid = pod["metadata"]["uid"].as_str().expect("a uid");

            bench
                .options()
                .pods_dir
                .join("pods")
                .join(uid)
                .join("relabelled/v")
                .exists()
        };

        until("the disk may be relabelled", || is_permitted("disk")).await;
        bench.until("path", "it runs", is_ready).await;
        assert!(!is_permitted("path"));
        agent.stop().await;
    });
}

/// The pods wait for the attachment, so that only the records say which one has the disk.
#[test]
fn a_pod_keeps_its_disk_across_a_restart_and_the_deletion_of_the_node_object() {
    single_threaded().block_on(async {
        let bench = Bench::new();

        for name in ["live", "copy"] {
            add_claim(&bench, name, ("fc", json!({"wwids": ["none"]})));
        }

        add_user(&bench, "first", "live");
        let agent = bench.start();
        until("the node reports the volume", || uses(&bench, "live")).await;
        agent.stop().await;
        bench.api.delete(NODE, 0);

        // Without its claim, the first pod can neither take the disk again nor report it.
        bench
            .api
            .delete("/api/v1/namespaces/default/persistentvolumeclaims/live", 0);

        add_user(&bench, "another", "copy");
        let agent = bench.start();
        is_refused(&bench, "another").await;
        assert!(uses(&bench, "live"));
        bench.api.delete(&format!("{PODS}/first"), 0);
        until("the other pod has the disk", || uses(&bench, "copy")).await;
        agent.stop().await;
    });
}

/// A StatefulSet replaces the pod of a deleted node. The old one waited for the end of the new one, and both had the volume.
#[test]
fn a_pod_that_was_replaced_while_no_agent_ran_ends_before_its_successor_starts() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        bench.api.put(PODS, pod("db-0", "Always", &["old"]));
        let agent = bench.start();
        bench.until("db-0", "it runs", is_ready).await;
        agent.stop().await;
        bench.runtime.take_calls();
        bench.api.delete(&format!("{PODS}/db-0"), 0);
        bench.api.put(PODS, pod("db-0", "Always", &["new"]));
        let agent = bench.start();
        bench.until("db-0", "it runs", is_ready).await;
        let ended = ["stop old within 7s", "stop sandbox", "remove sandbox"];

        assert_eq!(
            bench.runtime.take_calls(),
            [ended, ["run sandbox", "create new", "start new"]].concat()
        );

        agent.stop().await;
    });
}
