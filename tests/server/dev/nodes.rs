//! The simulated nodes of `kontiki dev --nodes`.

use std::collections::BTreeSet;

use anyhow::Result;
use http::Method;
use serde_json::{Value, json};

use super::session::{CORE, Session};

const APPS: &str = "/apis/apps/v1/namespaces/default";
const NODES: &str = "/api/v1/nodes";
const BEHAVIOUR: &str = "kontiki.local/simulate";

fn workload(name: &str, mut spec: Value) -> Value {
    let pod = json!({"containers": [{"name": "a", "image": "a:1"}]});
    spec["selector"] = json!({"matchLabels": {"app": name}});
    spec["template"] = json!({"metadata": {"labels": {"app": name}}, "spec": pod});
    json!({"metadata": {"name": name}, "spec": spec})
}

fn condition<'a>(object: &'a Value, kind: &str) -> &'a Value {
    let mut all = object["status"]["conditions"].as_array().into_iter().flatten();

    all.find(|condition| condition["type"] == kind)
        .map_or(&Value::Null, |condition| &condition["status"])
}

fn distinct(objects: &[Value], pointer: &str) -> BTreeSet<String> {
    objects
        .iter()
        .filter_map(|object| object.pointer(pointer)?.as_str())
        .map(str::to_owned)
        .collect()
}

#[tokio::test]
async fn workloads_run_and_a_node_can_be_drained() -> Result<()> {
    let mut dev = Session::start(&["--nodes", "3"]).await?;
    let nodes = dev.list(NODES).await?;

    assert!(
        nodes
            .iter()
            .all(|node| condition(node, "Ready") == "True" && node["spec"]["taints"].is_null())
    );

    assert_eq!(distinct(&nodes, "/status/addresses/0/address").len(), 3);

    assert_eq!(
        dev.list("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases")
            .await?
            .len(),
        3
    );

    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let claims = json!([{"metadata": {"name": "data"}, "spec": claim}]);

    dev.post(
        &format!("{APPS}/deployments"),
        workload("web", json!({"replicas": 12})),
    )
    .await?;

    dev.post(
        &format!("{APPS}/statefulsets"),
        workload("db", json!({"replicas": 3, "volumeClaimTemplates": claims})),
    )
    .await?;

    dev.post(&format!("{APPS}/daemonsets"), workload("agent", json!({})))
        .await?;

    let service =
        json!({"metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}});

    dev.post(&format!("{CORE}/services"), service).await?;

    dev.shows(
        &format!("{APPS}/deployments/web"),
        "/status/availableReplicas",
        12,
    )
    .await?;

    dev.shows(&format!("{APPS}/statefulsets/db"), "/status/readyReplicas", 3)
        .await?;

    dev.shows(&format!("{APPS}/daemonsets/agent"), "/status/numberReady", 3)
        .await?;

    let slices = "/apis/discovery.k8s.io/v1/endpointslices?labelSelector=kubernetes.io/service-name%3Dweb";

    dev.shows(slices, "/items/0/endpoints/11/conditions/ready", true)
        .await?;

    assert_eq!(
        distinct(&dev.list(&format!("{CORE}/pods")).await?, "/status/podIP").len(),
        18
    );

    for path in ["pods/db-0/log", "pods/db-0/exec?command=ls", "pods/db-0/proxy/"] {
        let refusal = dev.get(&format!("{CORE}/{path}")).await?;

        assert!(
            refusal["message"].to_string().contains("is on a simulated node"),
            "{path}: {refusal}"
        );
    }

    let node = dev.get(&format!("{CORE}/pods/db-0")).await?["spec"]["nodeName"].take();
    let node = node.as_str().unwrap_or_default();
    let (code, output) = dev.kubectl(&format!("drain {node} --ignore-daemonsets --timeout 60s"))?;
    assert_eq!(code, 0, "{output}");

    let moved = dev
        .shows(&format!("{CORE}/pods/db-0"), "/status/phase", "Running")
        .await?;

    assert_ne!(moved["spec"]["nodeName"], node);

    let data = format!("{CORE}/persistentvolumeclaims/data-db-0");

    dev.patch(
        &data,
        json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}}),
    )
    .await?;

    dev.shows(&data, "/status/capacity/storage", "2Gi").await?;
    dev.delete(&format!("{APPS}/statefulsets/db")).await?;
    dev.delete(&format!("{CORE}/persistentvolumeclaims")).await?;

    dev.shows("/api/v1/persistentvolumes", "/items", json!([]))
        .await
        .map(drop)
}

#[tokio::test]
async fn a_test_decides_what_a_pod_does() -> Result<()> {
    let mut dev = Session::start(&["--nodes", "1"]).await?;
    let jobs = "/apis/batch/v1/namespaces/default/jobs";

    for (name, behaviour, count) in [("good", "", "succeeded"), ("bad", "failed=3", "failed")] {
        let pod = json!({"restartPolicy": "Never", "containers": [{"name": "a", "image": "a"}]});
        let template = json!({"metadata": {"annotations": {BEHAVIOUR: behaviour}}, "spec": pod});

        dev.post(
            jobs,
            json!({"metadata": {"name": name}, "spec": {"backoffLimit": 0, "template": template}}),
        )
        .await?;

        dev.shows(&format!("{jobs}/{name}"), &format!("/status/{count}"), 1)
            .await?;
    }

    let init =
        json!([{"name": "init", "image": "a"}, {"name": "side", "image": "a", "restartPolicy": "Always"}]);

    let container = |image: &str, cpu: &str| json!([{"name": "a", "image": image, "resources": {"requests": {"cpu": cpu}}}]);
    let spec = json!({"initContainers": init, "containers": container("a", "1"), "readinessGates": [{"conditionType": "gate"}]});

    dev.post(
        &format!("{CORE}/pods"),
        json!({"metadata": {"name": "a"}, "spec": spec}),
    )
    .await?;

    let pod = format!("{CORE}/pods/a");
    let first = "/status/containerStatuses/0";
    let running = dev.shows(&pod, "/status/phase", "Running").await?;

    assert_eq!(
        [condition(&running, "Ready"), condition(&running, "gate")],
        ["True"; 2]
    );

    assert_eq!(
        running["status"]["initContainerStatuses"][0]["state"]["terminated"]["exitCode"],
        0
    );

    assert_eq!(running["status"]["initContainerStatuses"][1]["started"], true);

    dev.patch(&pod, json!({"spec": {"containers": container("b", "1")}}))
        .await?;

    dev.shows(&pod, &format!("{first}/restartCount"), 1).await?;

    dev.patch(
        &format!("{pod}/resize"),
        json!({"spec": {"containers": container("b", "2")}}),
    )
    .await?;

    dev.shows(&pod, &format!("{first}/resources/requests/cpu"), "2")
        .await?;

    for (behaviour, is_ready) in [(json!("unready"), false), (Value::Null, true)] {
        dev.patch(&pod, json!({"metadata": {"annotations": {BEHAVIOUR: behaviour}}}))
            .await?;

        dev.shows(&pod, &format!("{first}/ready"), is_ready).await?;
    }

    dev.patch(
        &format!("{pod}/status"),
        json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}}),
    )
    .await?;

    dev.post(NODES, json!({"metadata": {"name": "foreign"}})).await?;

    dev.post(
        NODES,
        json!({"metadata": {"name": "own", "labels": {"kontiki.local/simulated": "true"}}}),
    )
    .await?;

    for node in ["foreign", "own"] {
        let spec = json!({"nodeName": node, "containers": container("a", "1")});

        dev.post(
            &format!("{CORE}/pods"),
            json!({"metadata": {"name": node}, "spec": spec}),
        )
        .await?;
    }

    // The simulator has then seen all earlier changes.
    dev.shows(&format!("{CORE}/pods/own"), "/status/phase", "Running")
        .await?;

    assert_eq!(condition(&dev.get(&pod).await?, "Ready"), "False");

    assert_eq!(
        dev.get(&format!("{CORE}/pods/foreign")).await?["status"]["phase"],
        "Pending"
    );

    assert_eq!(
        condition(&dev.get(&format!("{NODES}/foreign")).await?, "Ready"),
        &Value::Null
    );

    dev.delete(&pod).await?;
    dev.shows(&pod, "/code", 404).await.map(drop)
}

#[tokio::test]
async fn the_pods_of_a_removed_node_move_to_the_others() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let data = folder.path().to_string_lossy();
    let pods = format!("{CORE}/pods?fieldSelector=status.phase%3DRunning,spec.nodeName%3Dsimulated-0");
    let mut dev = Session::start(&["--data-dir", &data, "--nodes", "3"]).await?;

    dev.post(
        &format!("{APPS}/deployments"),
        workload("web", json!({"replicas": 6})),
    )
    .await?;

    dev.shows(&format!("{APPS}/deployments/web"), "/status/availableReplicas", 6)
        .await?;

    drop(dev);

    let mut dev = Session::start(&["--data-dir", &data, "--nodes", "2"]).await?;
    assert_eq!(dev.list(NODES).await?.len(), 2);
    dev.delete(&format!("{NODES}/simulated-1")).await?;
    dev.shows(&pods, "/items/5/status/phase", "Running").await?;
    assert_eq!(distinct(&dev.list(&pods).await?, "/status/podIP").len(), 6);

    assert_eq!(
        dev.code(Method::GET, &format!("{NODES}/simulated-1"), &Value::Null)
            .await?,
        404
    );

    drop(dev);

    let mut dev = Session::start(&["--data-dir", &data]).await?;

    dev.patch(
        &format!("{APPS}/deployments/web"),
        json!({"spec": {"replicas": 7}}),
    )
    .await?;

    dev.shows(&pods, "/items/6/status/phase", "Running").await?;
    let (code, output) = dev.kontiki("dev --nodes 5001")?;
    assert!(code == 2 && output.contains("from 0 to 5000"), "{output}");
    Ok(())
}
