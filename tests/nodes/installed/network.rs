//! The network between pods as the flags of a server choose it: encrypted, or left to another CNI plugin or a cloud.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::process::Process;
use tests::wait::Wait;

use super::machine::{Machine, is_ready};

/// The configuration of another plugin.
const FOREIGN: &str = r#"{"cniVersion": "0.4.0", "name": "foreign", "plugins": [
  {"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.9.0.0/24"}}]}"#;

/// Removes the device when dropped, which ends `wireguard-go`.
struct Device(Command);

impl Drop for Device {
    fn drop(&mut self) {
        let _ = self.0.args(["link", "del", "kontiki-wg"]).status();
    }
}

#[tokio::test]
async fn a_node_publishes_the_key_for_its_pods() -> Result<()> {
    let Some(mut machine) = Machine::new("own", &["containerd", "wg", "wireguard-go"])? else {
        return Ok(());
    };

    let _device = Device(machine.server.command(Path::new("ip")));
    start(&mut machine, &["--pod-encryption"]).await?;

    let key = |node: &Value| {
        node["metadata"]["annotations"]["kontiki.local/wireguard-key"]
            .as_str()
            .map(str::len)
    };

    machine.node(|node| key(node) == Some(44)).await?;

    let output = machine
        .server
        .command(Path::new("ip"))
        .args(["route", "show", "proto", "107"])
        .output()?;

    let routes = String::from_utf8_lossy(&output.stdout);
    assert!(routes.starts_with("10.244.0.0/16 dev kontiki-wg"), "{routes}");
    machine.server.stop()
}

#[tokio::test]
async fn another_plugin_connects_the_pods() -> Result<()> {
    let Some(mut machine) = Machine::new("own", &["containerd"])? else {
        return Ok(());
    };

    let plugins = machine.disk.join("etc/cni/net.d");
    std::fs::create_dir_all(&plugins)?;
    std::fs::write(plugins.join("50-foreign.conflist"), FOREIGN)?;
    start(&mut machine, &["--cni", "none"]).await?;
    machine.node(is_ready).await?;

    let files: Vec<_> = std::fs::read_dir(&plugins)?
        .flatten()
        .map(|file| file.file_name())
        .collect();

    assert_eq!(
        files,
        ["50-foreign.conflist"],
        "the plugin's configuration is the only one"
    );

    let output = machine
        .server
        .command(Path::new("nft"))
        .args(["list", "tables"])
        .output()?;

    let tables = String::from_utf8_lossy(&output.stdout);
    assert!(!tables.contains("kontiki-masquerade"), "{tables}");
    machine.server.stop()
}

/// The program is upstream's cloud-controller-manager with the provider `k8s.io/cloud-provider/fake`. It gives a node the
/// provider ID `fake://NAME` and the external address 198.51.100.1, and a load balancer the address 198.51.100.7.
#[tokio::test]
async fn a_cloud_controller_manager_initializes_nodes_and_load_balancers() -> Result<()> {
    let program = std::env::var("PROJECTS").unwrap_or_default() + "/bin/cloud-controller-manager";

    let Some(mut machine) = Machine::new("own", &["containerd", &program])? else {
        return Ok(());
    };

    start(&mut machine, &["--cloud-provider", "external"]).await?;
    let waits = |node: &Value| node["spec"]["taints"].to_string().contains("/uninitialized");
    machine.node(waits).await?;
    let services = "/api/v1/namespaces/default/services";
    let web = json!({"metadata": {"name": "web"}, "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]}});

    let (status, _) = machine
        .server
        .api()
        .await?
        .send(Method::POST, services, Some(&web))
        .await?;

    assert_eq!(status, StatusCode::CREATED);

    let mut command = machine.server.command(Path::new(&program));

    command.args([
        "--cloud-provider=fake",
        "--secure-port=0",
        "--use-service-account-credentials",
    ]);

    command
        .arg("--kubeconfig")
        .arg(&machine.server.endpoint.kubeconfig);

    let _cloud = Process::spawn(&mut command, &machine.folder.path().join("cloud.log"))?;

    let is_initialized = |node: &Value| {
        let has_address = node["status"]["addresses"].to_string().contains("198.51.100.1");
        has_address && node["spec"]["providerID"] == "fake://own" && node["spec"]["taints"].is_null()
    };

    machine.node(is_initialized).await?;

    Wait::MINUTE.block_until("the address of the cloud has rules", || {
        let listed = machine
            .server
            .command(Path::new("nft"))
            .args(["list", "ruleset"])
            .output()?;

        Ok(String::from_utf8_lossy(&listed.stdout).contains("198.51.100.7"))
    })?;

    let web = machine
        .server
        .must(Method::GET, &format!("{services}/web"), None)
        .await?;

    let ingress = json!({"ip": "198.51.100.7", "ipMode": "VIP", "ports": [{"port": 80, "protocol": "TCP"}]});
    assert_eq!(web["status"], json!({"loadBalancer": {"ingress": [ingress]}}));
    machine.server.stop()
}

async fn start(machine: &mut Machine, flags: &[&str]) -> Result<()> {
    let mut command = machine.command()?;
    command.args(flags);
    machine.server.serve(command)?;
    machine.server.must(Method::GET, "/api/v1/nodes", None).await?;
    machine.start_runtime()
}
