//! The files of a worker node, and a node whose only server moves.

use std::process::Command;

use anyhow::{Context, Result};
use tests::cluster::kontiki;
use tests::process::Process;

use super::damage::ALL;
use super::site::{ExitOutput, Site, files};

pub const CONTAINERD: &str = r#"version = 2
disabled_plugins = ["io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.zfs"]
[plugins."io.containerd.grpc.v1.cri"]
disable_apparmor = true
restrict_oom_score_adj = true
"#;

fn agent(site: &Site, flags: &[&str]) -> Result<Process> {
    let mut command = Command::new(kontiki()?);

    command
        .args([
            "agent",
            "--name",
            "worker",
            "--node-ip",
            "10.0.0.1",
            "--cni",
            "none",
        ])
        .args(flags);

    command.arg("--data-dir").arg(site.path("worker"));
    site.spawn("worker", command)
}

#[tokio::test]
async fn a_worker_node_names_each_lost_file_and_follows_its_only_server() -> Result<()> {
    let Some(site) = Site::enter()? else { return Ok(()) };

    if site.shell("containerd --version").is_err() {
        skipped::report!("a worker node follows its server (containerd is missing)");
        return Ok(());
    }

    std::fs::write(site.path("containerd.toml"), CONTAINERD)?;
    let mut containerd = Command::new("containerd");
    containerd.args(["--config", "containerd.toml"]);
    let _runtime = site.spawn("containerd", containerd)?;
    let server = site.start("a", 11, &[])?;
    let dir = site.path("worker/agent");

    let has = |name: &str, text: &str| {
        std::fs::read_to_string(dir.join(name)).is_ok_and(|file| file.contains(text))
    };

    let has_certificate = |_: &str| has("serving.pem", "END PRIVATE KEY") && has("servers", "10.0.0.11");

    let mut worker = agent(
        &site,
        &[
            "--join",
            "https://10.0.0.11:6443",
            "--token-file",
            "a/server/agent-token",
        ],
    )?;

    worker.runs_until(has_certificate)?;
    worker.stop()?;

    for path in files(&dir)?
        .iter()
        .filter(|path| !path.ends_with("serving.pem") && !path.ends_with("bound"))
    {
        for damage in ALL {
            let damaged = damage.inflict(&dir, path)?;
            let mut refused = agent(&site, &[])?;
            refused.exited().with_context(|| format!("{path:?} {damage:?}"))?;
            damaged.put_back_after(&ExitOutput(refused.log()))?;
        }
    }

    // Earlier versions had no key of the host.
    site.shell("cd worker/agent && : >serving.pem && rm host.key bound")?;
    let mut worker = agent(&site, &[])?;

    worker
        .runs_until(|log| has_certificate(log) && has("host.key", "END PRIVATE KEY") && has("bound", ""))?;

    server.stop()?;
    let _server = site.start("a", 21, &[])?;
    worker.runs_until(|_| has("servers", "10.0.0.21:6443"))?;
    worker.stop().map(drop)
}
