//! A server on a machine without a container runtime says what to install and serves the API. Its node joins when a
//! runtime appears, as its configuration file says.

use anyhow::Result;
use http::Method;
use serde_json::{Value, json};

use super::machine::{Machine, is_ready};

const CONFIGURATION: &str = "
node-label: [disk=ssd]
node-taint: ['dedicated=build:NoSchedule']
max-pods: 20
kube-reserved: cpu=100m
system-reserved: cpu=50m
cluster: {cluster-cidr: 10.20.0.0/16}
";

#[tokio::test]
async fn a_node_joins_when_its_runtime_appears() -> Result<()> {
    let Some(mut machine) = Machine::new("late", &["containerd"])? else {
        return Ok(());
    };

    let mut command = machine.command()?;
    let configuration = machine.folder.path().join("config.yaml");
    std::fs::write(&configuration, CONFIGURATION)?;
    command.env("KONTIKI_CONFIG", configuration);

    command.env(
        "KONTIKI_KUBELET_CONFIG",
        concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/kubelet.yaml"),
    );

    machine.server.serve(command)?;
    let nodes = machine.server.must(Method::GET, "/api/v1/nodes", None).await?;

    assert_eq!(
        nodes["items"].as_array().map(Vec::len),
        Some(0),
        "there is no node without a runtime"
    );

    machine
        .server
        .process()?
        .runs_until(|log| log.contains("apt-get satisfy"))?;

    machine.start_runtime()?;
    check_settings(&machine.node(is_ready).await?);

    machine
        .server
        .process()?
        .runs_until(|log| log.contains("node is Ready"))?;

    machine.server.stop()
}

fn check_settings(node: &Value) {
    assert_eq!(node["metadata"]["labels"]["disk"], "ssd");
    let taints = node["spec"]["taints"].as_array().cloned().unwrap_or_default();
    let own = json!({"key": "dedicated", "value": "build", "effect": "NoSchedule"});
    assert!(taints.contains(&own), "{taints:?}");
    assert_eq!(node["spec"]["podCIDR"], "10.20.0.0/24");
    assert_eq!(node["status"]["allocatable"]["pods"], "20");

    let millis = |list: &str| {
        let text = node["status"][list]["cpu"].as_str().unwrap_or_default();

        text.strip_suffix('m').map_or_else(
            || text.parse().unwrap_or(0) * 1000,
            |text| text.parse().unwrap_or(0),
        )
    };

    assert_eq!(
        millis("capacity") - 150,
        millis("allocatable"),
        "150m are reserved"
    );
}
