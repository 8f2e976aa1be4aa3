//! A machine of its own for `kontiki server` with a node: a network namespace without other hosts, and copies of /etc and
//! /var. The network and the files of the real machine do not change.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use http::Method;
use serde_json::Value;
use tests::cluster::kontiki;
use tests::hosts::Hosts;
use tests::local::lock_kubepods;
use tests::process::Process;
use tests::server::{ServerProcess, succeed};
use tests::wait::Wait;

/// Runs a program with its own copies of /etc and /var.
const OWN_FOLDERS: &str = r#"
set -e
mount --make-rprivate /
for folder in etc var; do
    mkdir -p "$0/$folder" "$0/$folder.work"
    mount -t overlay overlay -o "lowerdir=/$folder,upperdir=$0/$folder,workdir=$0/$folder.work" "/$folder"
done
exec "$@"
"#;

/// Removes the empty cgroups of the node. Those that contain pods of the real machine stay.
const REMOVE_CGROUPS: &str = "for root in /sys/fs/cgroup /sys/fs/cgroup/*; do [ -d $root/kubepods ] && \
                              find $root/kubepods -depth -type d -exec rmdir {} + 2>/dev/null; done; true";

pub struct Machine {
    pub server: ServerProcess,
    /// The folder with the changes of /etc and /var. It is a file system in memory, because an overlay cannot lie on another.
    pub disk: PathBuf,
    name: &'static str,
    runtime: Option<Process>,
    _hosts: Hosts,
    pub folder: tempfile::TempDir,
    _kubepods: File,
}

impl Machine {
    /// Creates the machine for the node `name`, or reports why the test is skipped.
    pub fn new(name: &'static str, programs: &[&str]) -> Result<Option<Self>> {
        let runs = |program: &str| {
            Command::new(program)
                .arg("--version")
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .status()
                .is_ok()
        };

        let missing = programs.iter().find(|program| !runs(program));

        if let Some(reason) = missing
            .map(|program| format!("{program} is missing"))
            .or_else(Hosts::unfit)
        {
            skipped::report!("{reason}");
            return Ok(None);
        }

        let _kubepods = lock_kubepods()?;
        let _hosts = Hosts::make(1)?;
        let folder = tempfile::tempdir()?;
        let server = ServerProcess::on(&_hosts, 0, folder.path(), name);
        let disk = folder.path().join("machine");
        std::fs::create_dir(&disk)?;
        succeed(Command::new("mount").args(["-t", "tmpfs", "tmpfs"]).arg(&disk))?;

        Ok(Some(Self {
            server,
            disk,
            name,
            runtime: None,
            _hosts,
            folder,
            _kubepods,
        }))
    }

    /// The command for the server.
    pub fn command(&self) -> Result<Command> {
        let mut command = self.server.command(Path::new("unshare"));

        command
            .args(["--mount", "sh", "-c", OWN_FOLDERS])
            .arg(&self.disk)
            .arg(kontiki()?);

        command
            .args(["server", "--name", self.name, "--runtime-endpoint"])
            .arg(self.socket());

        Ok(command)
    }

    /// Starts containerd with the folders of the server, which must be ready.
    pub fn start_runtime(&mut self) -> Result<()> {
        let dir = self.disk.display();
        let config = self.disk.join("containerd.toml");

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
            socket = self.socket().display()
        );

        std::fs::write(&config, text)?;
        let mounts = format!("--mount=/proc/{}/ns/mnt", self.server.process()?.pid());
        let mut command = self.server.command(Path::new("nsenter"));
        command.args([&mounts, "containerd", "--config"]).arg(&config);
        self.runtime = Some(Process::spawn(&mut command, &self.disk.join("containerd.log"))?);
        Ok(())
    }

    /// Waits until the Node object satisfies a condition, and returns it.
    pub async fn node(&self, holds: impl Fn(&Value) -> bool) -> Result<Value> {
        let path = format!("/api/v1/nodes/{}", self.name);
        let mut node = Value::Null;

        let reached = Wait::MINUTE.until("the node has a state", async || {
            node = self.server.must(Method::GET, &path, None).await?;
            Ok(holds(&node))
        });

        reached
            .await
            .with_context(|| format!("{node} {}", self.server.log()))?;

        Ok(node)
    }

    fn socket(&self) -> PathBuf {
        self.folder.path().join("containerd.sock")
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.runtime = None;
        self.server.kill();

        // A failure to clean up does not change the result of the test.
        let _ = Command::new("sh").args(["-c", REMOVE_CGROUPS]).status();
        let _ = Command::new("umount").arg("--lazy").arg(&self.disk).status();
    }
}

/// Whether a node is Ready and has the range for its pods, which a controller assigns.
pub fn is_ready(node: &Value) -> bool {
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();

    node["spec"]["podCIDR"].is_string()
        && conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}
