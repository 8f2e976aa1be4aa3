//! A server on a machine without a container runtime says what to install and serves the API. Its node joins when a
//! runtime appears, as its configuration file says.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use serde_json::{Value, json};
use tests::cluster::kontiki;

use crate::machine::{Machine, Server};

/// Runs a program with its own copies of /etc and /var, so that nothing on the real machine changes.
const OWN_FOLDERS: &str = r#"
set -e
mount --make-rprivate /
for folder in etc var; do
  mkdir -p "$0/$folder" "$0/$folder.work"
  mount -t overlay overlay -o "lowerdir=/$folder,upperdir=$0/$folder,workdir=$0/$folder.work" "/$folder"
done
exec "$@"
"#;

const CONFIGURATION: &str = "
node-label: [disk=ssd]
node-taint: ['dedicated=build:NoSchedule']
max-pods: 20
kube-reserved: cpu=100m
system-reserved: cpu=50m
cluster: {cluster-cidr: 10.20.0.0/16}
";

/// containerd, killed when dropped.
pub struct Runtime(Child);

impl Drop for Runtime {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn a_node_joins_when_its_runtime_appears() -> Result<()> {
    let Some(machine) = Machine::new("a node joins when its runtime appears")? else { return Ok(()) };
    if Command::new("containerd").arg("--version").stdout(Stdio::null()).status().is_err() {
        skipped::report!("a node joins when its runtime appears (containerd is missing)");
        return Ok(());
    }
    let folder = machine.folder.path().join("machine");
    // On a disk of its own, because an overlay cannot lie on another one.
    std::fs::create_dir(&folder)?;
    let _disk = Disk::mount(&folder)?;
    let socket = machine.folder.path().join("containerd.sock");
    let mut command = own_folders(&machine, &folder)?;
    command.args(["server", "--name", "late", "--runtime-endpoint"]).arg(&socket);
    let configuration = machine.folder.path().join("config.yaml");
    std::fs::write(&configuration, CONFIGURATION)?;
    command.env("KONTIKI_CONFIG", configuration);
    command.env("KONTIKI_KUBELET_CONFIG", concat!(env!("CARGO_MANIFEST_DIR"), "/docs/kubelet.yaml"));
    let mut server = machine.start("late", command)?;

    let nodes = machine.get(&mut server, "/api/v1/nodes").await?;
    assert_eq!(nodes["items"].as_array().map(Vec::len), Some(0), "there is no node without a runtime");
    server
        .until("the server says what to install", |server| server.log().contains("apt-get install"))
        .await?;

    let _runtime = runtime(&machine, &server, &folder, &socket)?;
    let began = Instant::now();
    loop {
        let node = machine.get(&mut server, "/api/v1/nodes/late").await.unwrap_or_default();
        let conditions = node["status"]["conditions"].as_array().cloned().unwrap_or_default();
        let is_ready =
            conditions.iter().any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
        // A controller assigns the range.
        if is_ready && node["spec"]["podCIDR"].is_string() {
            check_settings(&node);
            break;
        }
        if began.elapsed() > Duration::from_secs(60) {
            bail!("the node is not Ready: {conditions:?} {}", server.log());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    server.until("the log says so", |server| server.log().contains("node is Ready")).await?;
    server.stop().await?;
    remove_cgroups();
    Ok(())
}

/// A command for `kontiki` with its own copies of /etc and /var below `folder`.
pub fn own_folders(machine: &Machine, folder: &Path) -> Result<Command> {
    let mut command = machine.command(Path::new("unshare"));
    command.args(["--mount", "sh", "-c", OWN_FOLDERS]).arg(folder).arg(kontiki()?);
    Ok(command)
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
        text.strip_suffix('m')
            .map_or_else(|| text.parse().unwrap_or(0) * 1000, |text| text.parse().unwrap_or(0))
    };
    assert_eq!(millis("capacity") - 150, millis("allocatable"), "150m are reserved");
}

/// Starts containerd where the server runs.
pub fn runtime(machine: &Machine, server: &Server, folder: &Path, socket: &Path) -> Result<Runtime> {
    let (dir, config) = (folder.display(), folder.join("containerd.toml"));
    let text = format!(
        r#"version = 2
root = "{dir}/root"
state = "{dir}/state"
disabled_plugins = ["io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.zfs"]
[grpc]
address = "{socket}"
[ttrpc]
address = "{socket}.ttrpc"
[plugins."io.containerd.grpc.v1.cri"]
disable_apparmor = true
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
"#,
        socket = socket.display()
    );
    std::fs::write(&config, text)?;
    let mounts = format!("--mount=/proc/{}/ns/mnt", server.pid());
    let log = std::fs::File::create(folder.join("containerd.log"))?;
    let child = machine
        .command(Path::new("nsenter"))
        .args([&mounts, "containerd", "--config"])
        .arg(&config)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()?;
    Ok(Runtime(child))
}

/// A disk in memory, unmounted when dropped.
pub struct Disk<'a>(&'a Path);

impl<'a> Disk<'a> {
    pub fn mount(folder: &'a Path) -> Result<Self> {
        let status = Command::new("mount").args(["-t", "tmpfs", "tmpfs"]).arg(folder).status()?;
        if !status.success() {
            bail!("mount: {status}");
        }
        Ok(Self(folder))
    }
}

impl Drop for Disk<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0).status();
    }
}

/// Removes the empty cgroups of the node. Those that contain pods of the real machine stay.
pub fn remove_cgroups() {
    let script = "for root in /sys/fs/cgroup /sys/fs/cgroup/*; do [ -d $root/kubepods ] && \
                  find $root/kubepods -depth -type d -exec rmdir {} + 2>/dev/null; done; true";
    let _ = Command::new("sh").args(["-c", script]).status();
}
