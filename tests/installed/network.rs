//! The network between pods as the flags of a server choose it: encrypted, or left to another CNI plugin or a cloud.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use http::{Method, StatusCode};
use serde_json::{Value, json};

use crate::late::{Disk, Runtime, own_folders, remove_cgroups, runtime};
use crate::machine::{Machine, Server};

const PATIENCE: Duration = Duration::from_secs(60);
/// The configuration of another plugin.
const FOREIGN: &str = r#"{"cniVersion": "0.4.0", "name": "foreign", "plugins": [
  {"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.9.0.0/24"}}]}"#;

/// Removes the device when dropped, which ends `wireguard-go`.
struct Device<'a>(&'a Machine);

impl Drop for Device<'_> {
    fn drop(&mut self) {
        let _ = self.0.command(Path::new("ip")).args(["link", "del", "kontiki-wg"]).status();
    }
}

#[tokio::test]
async fn a_node_publishes_the_key_for_its_pods() -> Result<()> {
    let test = "a node publishes the key for its pods";
    let Some(machine) = machine(test, &["containerd", "wg", "wireguard-go"])? else { return Ok(()) };
    let folder = machine.folder.path().join("machine");
    std::fs::create_dir(&folder)?;
    let _disk = Disk::mount(&folder)?;
    let _device = Device(&machine);
    let (mut server, _runtime) = start(&machine, &folder, &["--pod-encryption"]).await?;
    let key =
        |node: &Value| node["metadata"]["annotations"]["kontiki.local/wireguard-key"].as_str().map(str::len);
    node(&machine, &mut server, |node| key(node) == Some(44)).await?;
    let output = machine.command(Path::new("ip")).args(["route", "show", "proto", "107"]).output()?;
    let routes = String::from_utf8_lossy(&output.stdout);
    assert!(routes.starts_with("10.244.0.0/16 dev kontiki-wg"), "{routes}");
    server.stop().await?;
    remove_cgroups();
    Ok(())
}

#[tokio::test]
async fn another_plugin_connects_the_pods() -> Result<()> {
    let Some(machine) = machine("another plugin connects the pods", &["containerd"])? else { return Ok(()) };
    let folder = machine.folder.path().join("machine");
    std::fs::create_dir(&folder)?;
    let _disk = Disk::mount(&folder)?;
    let plugins = folder.join("etc/cni/net.d");
    std::fs::create_dir_all(&plugins)?;
    std::fs::write(plugins.join("50-foreign.conflist"), FOREIGN)?;
    let (mut server, _runtime) = start(&machine, &folder, &["--cni", "none"]).await?;
    let is_ready = |node: &Value| {
        let conditions = node["status"]["conditions"].as_array().cloned().unwrap_or_default();
        let has_range = node["spec"]["podCIDR"].is_string();
        has_range
            && conditions
                .iter()
                .any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
    };
    node(&machine, &mut server, is_ready).await?;
    let files: Vec<_> = std::fs::read_dir(&plugins)?.flatten().map(|file| file.file_name()).collect();
    assert_eq!(files, ["50-foreign.conflist"], "the plugin's configuration is the only one");
    let output = machine.command(Path::new("nft")).args(["list", "tables"]).output()?;
    let tables = String::from_utf8_lossy(&output.stdout);
    assert!(!tables.contains("kontiki-masquerade"), "{tables}");
    server.stop().await?;
    remove_cgroups();
    Ok(())
}

/// The program is upstream's cloud-controller-manager with the provider `k8s.io/cloud-provider/fake`. It gives a node the
/// provider ID `fake://NAME` and the external address 198.51.100.1, and a load balancer the address 198.51.100.7.
#[tokio::test]
async fn a_cloud_controller_manager_initializes_nodes_and_load_balancers() -> Result<()> {
    let program = std::env::var("PROJECTS").unwrap_or_default() + "/bin/cloud-controller-manager";
    let Some(machine) = machine("a cloud takes over", &["containerd", &program])? else { return Ok(()) };
    let folder = machine.folder.path().join("machine");
    std::fs::create_dir(&folder)?;
    let _disk = Disk::mount(&folder)?;
    let (mut server, _runtime) = start(&machine, &folder, &["--cloud-provider", "external"]).await?;
    let waits = |node: &Value| node["spec"]["taints"].to_string().contains("/uninitialized");
    node(&machine, &mut server, waits).await?;
    let services = "/api/v1/namespaces/default/services";
    let web = json!({"metadata": {"name": "web"}, "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]}});
    let (status, _) = machine.api(&mut server).await?.send(Method::POST, services, Some(&web)).await?;
    assert_eq!(status, StatusCode::CREATED);

    let mut command = machine.command(Path::new(&program));
    command.args(["--cloud-provider=fake", "--secure-port=0", "--use-service-account-credentials"]);
    command.arg("--kubeconfig").arg(machine.folder.path().join("own-kubeconfig")).stderr(Stdio::null());
    let _cloud = tokio::process::Command::from(command).kill_on_drop(true).spawn()?;
    let is_initialized = |node: &Value| {
        let has_address = node["status"]["addresses"].to_string().contains("198.51.100.1");
        has_address && node["spec"]["providerID"] == "fake://own" && node["spec"]["taints"].is_null()
    };
    node(&machine, &mut server, is_initialized).await?;
    let has_rules = |_: &Server| {
        let listed = machine.command(Path::new("nft")).args(["list", "ruleset"]).output();
        listed.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains("198.51.100.7"))
    };
    server.until("the address of the cloud has rules", has_rules).await?;
    let web = machine.get(&mut server, &format!("{services}/web")).await?;
    let ingress = json!({"ip": "198.51.100.7", "ipMode": "VIP", "ports": [{"port": 80, "protocol": "TCP"}]});
    assert_eq!(web["status"], json!({"loadBalancer": {"ingress": [ingress]}}));
    server.stop().await?;
    remove_cgroups();
    Ok(())
}

/// A machine, or `None` with a message if one of the programs is missing.
fn machine(test: &str, programs: &[&str]) -> Result<Option<Machine>> {
    let runs = |program: &&&str| {
        Command::new(program).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok()
    };
    if let Some(missing) = programs.iter().find(|program| !runs(program)) {
        skipped::report!("{test} ({missing} is missing)");
        return Ok(None);
    }
    Machine::new(test)
}

async fn start(machine: &Machine, folder: &Path, flags: &[&str]) -> Result<(Server, Runtime)> {
    let socket = machine.folder.path().join("containerd.sock");
    let mut command = own_folders(machine, folder)?;
    command.args(["server", "--name", "own", "--runtime-endpoint"]).arg(&socket).args(flags);
    let mut server = machine.start("own", command)?;
    // Before this, the process may not have its own folders yet, which the runtime shares.
    machine.get(&mut server, "/api/v1/nodes").await?;
    let runtime = runtime(machine, &server, folder, &socket)?;
    Ok((server, runtime))
}

/// Waits until the Node object satisfies a condition.
async fn node(machine: &Machine, server: &mut Server, holds: impl Fn(&Value) -> bool) -> Result<()> {
    let began = Instant::now();
    loop {
        let node = machine.get(server, "/api/v1/nodes/own").await.unwrap_or_default();
        if holds(&node) {
            return Ok(());
        }
        if began.elapsed() > PATIENCE {
            bail!("timed out after {PATIENCE:?}: {node} {}", server.log());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
