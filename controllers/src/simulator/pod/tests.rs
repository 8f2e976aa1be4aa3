//! The statuses in which simulated pods settle.

use api_objects::tree::{list_at, set, str_at};
use jiff::Timestamp;
use json_tree::{Value, json};

use super::plan::{SimulatedPodAction, SimulatedPodView, plan};
use crate::simulator::BEHAVIOUR;
use crate::simulator::views::Pod;

/// Applies the steps of a pod until it waits, and returns `PHASE READY RESTARTS`, or `deleted`.
fn settled(tree: &mut Value) -> String {
    let addresses = ["100.64.0.2".to_owned()];

    for second in 0..4 {
        let pod: Pod = json_tree::from_value(tree.clone()).unwrap();
        let now = Timestamp::from_second(second * 10).unwrap();

        match plan(&SimulatedPodView {
            pod: &pod,
            host: &addresses,
            addresses: Some(&addresses),
            is_orphan: false,
            now,
        }) {
            SimulatedPodAction::Report(status) => {
                status
                    .as_object()
                    .into_iter()
                    .flatten()
                    .for_each(|(key, value)| tree["status"][key.as_str()] = value.clone());
            }
            SimulatedPodAction::Delete => return "deleted".to_owned(),
            SimulatedPodAction::Wait(_) => {
                let ready = list_at(tree, "status.conditions")
                    .iter()
                    .find(|one| one["type"] == "Ready");

                let restarts = &tree["status"]["containerStatuses"][0]["restartCount"];

                return format!(
                    "{} {} {restarts}",
                    str_at(tree, "status.phase"),
                    ready.map_or("-", |one| str_at(one, "status"))
                );
            }
        }
    }

    panic!("the pod does not settle: {tree}");
}

fn pod() -> Value {
    let init =
        json!([{"name": "init", "image": "a"}, {"name": "side", "image": "a", "restartPolicy": "Always"}]);

    let spec = json!({
        "initContainers": init, "containers": [{"name": "app", "image": "a"}], "readinessGates": [{"conditionType": "gate"}],
    });

    json!({"metadata": {"name": "a"}, "spec": spec, "status": {"phase": "Pending"}})
}

#[test]
fn the_annotation_decides_how_a_pod_settles() {
    for (behaviour, of_pod, of_job) in [
        ("", "Running True 0", "Succeeded False 0"),
        ("running", "Running True 0", "Running True 0"),
        ("gated", "Running False 0", "Running False 0"),
        ("unready", "Running False 0", "Running False 0"),
        ("crashing", "Running False 1", "Running False 1"),
        ("pending", "Pending False 0", "Pending False 0"),
        ("failed=0", "Pending False 0", "Pending False 0"),
        ("failed=7", "Failed False 0", "Failed False 0"),
        ("succeeded", "Succeeded False 0", "Succeeded False 0"),
        ("manual", "Pending - null", "Pending - null"),
    ] {
        let mut bare = pod();
        bare["metadata"]["annotations"] = json!({BEHAVIOUR: behaviour});
        let mut owned = bare.clone();

        let owner =
            json!({"apiVersion": "batch/v1", "kind": "Job", "name": "j", "uid": "u", "controller": true});

        owned["metadata"]["ownerReferences"] = json!([owner]);

        assert_eq!(
            [settled(&mut bare), settled(&mut owned)],
            [of_pod, of_job],
            "{behaviour}"
        );
    }
}

#[test]
fn a_pod_that_would_be_replaced_without_end_crashes_instead() {
    let mut new = pod();

    let owner =
        json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "u", "controller": true});

    new["metadata"]["ownerReferences"] = json!([owner]);
    new["spec"]["restartPolicy"] = "Always".into();
    let mut running = new.clone();
    settled(&mut running);

    for (mut tree, expected) in [(new, "Running False 1"), (running, "Failed False 0")] {
        tree["metadata"]["annotations"] = json!({BEHAVIOUR: "failed"});
        assert_eq!(settled(&mut tree), expected);
    }
}

#[test]
fn a_running_pod_follows_its_changes() {
    let written = |manager: &str| json!([{"manager": manager, "fieldsV1": {"f:status": {"f:phase": {}}}}]);
    let deleted = json!("2026-01-01T00:00:00Z");
    let resized = json!({"requests": {"cpu": "1"}});
    let restarting = json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
    let unready = ("metadata.annotations", json!({BEHAVIOUR: "unready"}));

    for (changes, expected) in [
        (
            vec![("spec.containers", json!([{"name": "app", "image": "b"}]))],
            "Running True 1",
        ),
        (
            vec![(
                "spec.containers",
                json!([{"name": "app", "image": "a", "resources": resized}]),
            )],
            "Running True 0",
        ),
        (
            vec![(
                "spec.containers",
                json!([{"name": "app", "image": "a", "resources": resized, "resizePolicy": restarting}]),
            )],
            "Running True 1",
        ),
        (
            vec![("status.conditions", json!([{"type": "gate", "status": "False"}]))],
            "Running False 0",
        ),
        (vec![("spec.activeDeadlineSeconds", json!(0))], "Failed False 0"),
        (vec![("metadata.deletionTimestamp", deleted)], "deleted"),
        (
            vec![unready.clone(), ("metadata.managedFields", written("kubelet"))],
            "Running False 0",
        ),
        (
            vec![unready, ("metadata.managedFields", written("operator.test"))],
            "Running True 0",
        ),
    ] {
        let mut tree = pod();
        settled(&mut tree);

        changes
            .iter()
            .for_each(|(path, value)| set(&mut tree, path, value.clone()));

        assert_eq!(settled(&mut tree), expected, "{changes:?}");
    }
}
