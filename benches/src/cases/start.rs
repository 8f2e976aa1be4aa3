//! Measures the time from the start of the process until the API answers, and until a node is Ready.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::ensure;

use super::idle;
use crate::client::{EncodedRequest, LoadTarget};
use crate::process::KontikiProcess;
use crate::table::{ResultTable, median};
use crate::{BenchArgs, kubeconfig};

/// Number of starts. The median is reported.
const RUNS: usize = 5;
/// The cluster that the cases create and delete.
pub(super) const CLUSTER: &str = "kontiki-bench";

/// `kontiki dev`: from the start until /readyz answers.
pub(super) async fn dev_ready(options: &BenchArgs, table: &mut ResultTable) -> anyhow::Result<()> {
    let mut seconds = Vec::new();

    for _ in 0..if options.quick { 1 } else { RUNS } {
        options.turn.pass().await;
        let kontiki = KontikiProcess::dev(&options.kontiki, &[])?;

        let mut connection = LoadTarget::new(&kubeconfig::read(&kontiki.kubeconfig)?)?
            .connect()
            .await?;

        let answer = connection.send(&EncodedRequest::get("/readyz")).await?;

        ensure!(
            answer.head == b"ok",
            "/readyz answers {}",
            String::from_utf8_lossy(&answer.head)
        );

        seconds.push(kontiki.began.elapsed().as_secs_f64());
    }

    table.value("dev_ready", median(seconds), "s");
    Ok(())
}

/// `kontiki local create`: from the start until it reports that the node is Ready.
pub(super) async fn node_ready(options: &BenchArgs, table: &mut ResultTable) -> anyhow::Result<()> {
    if let Some(why) = unfit() {
        table.skipped("node_ready", why);
        return Ok(());
    }

    let mut seconds = Vec::new();

    for _ in 0..if options.quick { 1 } else { RUNS } {
        options.turn.pass().await;
        seconds.push(StartedCluster::create(&options.kontiki, &[])?.1);
    }

    table.value("node_ready", median(seconds), "s");
    Ok(())
}

/// The same for three servers and two agents, and the memory of the largest process of each role when they are idle.
pub(super) async fn cluster(options: &BenchArgs, table: &mut ResultTable) -> anyhow::Result<()> {
    if let Some(why) = unfit() {
        table.skipped("cluster_ready", why);
        return Ok(());
    }

    let (cluster, seconds) = StartedCluster::create(&options.kontiki, &["--servers=3", "--agents=2"])?;
    table.value("cluster_ready", seconds, "s");
    tokio::time::sleep(if options.quick { idle::QUICK } else { idle::SETTLE }).await;

    for (role, count) in [("server", 3), ("agent", 2)] {
        let mut largest = (0.0, 0);

        for index in 0..count {
            let file = cluster
                .data
                .path()
                .join(format!("kontiki/{CLUSTER}/{role}-{index}/kontiki.pid"));

            let pid = std::fs::read_to_string(file)?.trim().parse()?;
            let size = tests::meter::rss_mb(&[pid])?;

            if size > largest.0 {
                largest = (size, pid);
            }
        }

        table.memory(&format!("cluster_{role}_rss"), &[largest.1])?;
    }

    Ok(())
}

/// The memory of a witness beside two idle servers.
pub(super) async fn witness(options: &BenchArgs, table: &mut ResultTable) -> anyhow::Result<()> {
    if let Some(why) = unfit() {
        table.skipped("witness_rss", why);
        return Ok(());
    }

    let (cluster, _) = StartedCluster::create(&options.kontiki, &["--servers=2", "--witness"])?;
    tokio::time::sleep(if options.quick { idle::QUICK } else { idle::SETTLE }).await;

    let file = cluster
        .data
        .path()
        .join(format!("kontiki/{CLUSTER}/witness-0/kontiki.pid"));

    let pid = std::fs::read_to_string(file)?.trim().parse()?;
    table.memory("witness_rss", &[pid])
}

/// A local cluster, deleted when dropped.
pub(super) struct StartedCluster<'a> {
    kontiki: &'a Path,
    pub(super) data: tempfile::TempDir,
}

impl<'a> StartedCluster<'a> {
    /// Also returns the seconds until all nodes were Ready.
    pub(super) fn create(kontiki: &'a Path, flags: &[&str]) -> anyhow::Result<(Self, f64)> {
        Self::create_in(&std::env::temp_dir(), kontiki, flags)
    }

    pub(super) fn create_in(folder: &Path, kontiki: &'a Path, flags: &[&str]) -> anyhow::Result<(Self, f64)> {
        let cluster = Self {
            kontiki,
            data: tempfile::tempdir_in(folder)?,
        };

        let began = Instant::now();
        cluster.run("create", flags)?;
        Ok((cluster, began.elapsed().as_secs_f64()))
    }

    fn run(&self, verb: &str, flags: &[&str]) -> anyhow::Result<()> {
        let mut command = Command::new(self.kontiki);
        command.args(["local", verb, CLUSTER]).args(flags);

        command
            .env("KONTIKI_OFFLINE", "true")
            .env("XDG_DATA_HOME", self.data.path());

        let ended = command.stdin(Stdio::null()).stdout(Stdio::null()).output()?;

        ensure!(
            ended.status.success(),
            "local {verb}: {}",
            String::from_utf8_lossy(&ended.stderr).trim()
        );

        Ok(())
    }
}

impl Drop for StartedCluster<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.run("delete", &[]) {
            eprintln!("{error:#}");
        }
    }
}

pub(super) fn unfit() -> Option<&'static str> {
    if !nix::unistd::geteuid().is_root() {
        return Some("a node needs root");
    }

    let there = |name: &str| {
        std::env::var_os("PATH")
            .is_some_and(|path| std::env::split_paths(&path).any(|folder| folder.join(name).exists()))
            || Path::new("/usr/sbin").join(name).exists()
    };

    ["containerd", "runc"]
        .iter()
        .any(|name| !there(name))
        .then_some("containerd or runc is missing")
}
