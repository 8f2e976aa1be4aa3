//! The end of a run with the workload `backup`: all servers are lost, and a new one is restored from their archives.
//!
//! One server is cut off first and is lost last. Its files are therefore the newest by the clock, but not by the log.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use nix::sys::signal::Signal;
use tests::api::ApiAccess;
use tests::process::Process;
use tokio::time::{sleep, timeout};

use crate::bugs::ClusterBug;
use crate::check::ARCHIVE_DELAY;
use crate::client::{WorkloadClient, numbered, revision};
use crate::cluster::WorkloadRequest;
use crate::history::{EntryOutcome, HistoryFact, SECOND};
use crate::testbed::Testbed;
use crate::testbed::local::KontikiProcesses;
use crate::testbed::remote::RemoteServers;
use crate::testbed::shell::run;
use crate::workload::backup::{OBJECTS, write};

/// The names in the folder of the cluster, which all hosts share.
const BACKUPS: &str = "backups";
const KEYS: &str = "keys.json";
const STEP_MAX: Duration = Duration::from_secs(120);
const WRITE_PAUSE: Duration = Duration::from_millis(100);

/// Lets all servers write backups to one directory, and exports the keys.
pub fn prepare(bed: &Testbed, kontiki: &KontikiProcesses) -> Result<()> {
    let backup = |words: &[&str], file: &str| {
        let mut command = bed.servers[0].command(tests::cluster::kontiki()?);
        command.arg("backup").args(words).arg(kontiki.shared(file));
        run(command.arg("--data-dir").arg(kontiki.file(&bed.servers[0], ""))).map(drop)
    };

    backup(&["schedule", "--every", "30s", "--keep", "2m"], BACKUPS)?;
    backup(&["export-keys"], KEYS)
}

/// Destroys the cluster, restores it on the spare host, and records what has come back.
pub async fn inject(
    bed: &Testbed,
    kontiki: &KontikiProcesses,
    mut client: WorkloadClient,
    bug: Option<ClusterBug>,
) -> Result<()> {
    let index = client.random.below(bed.servers.len() as u64) as usize;
    let lonely = &bed.servers[index];
    let cut = "add table ip disaster; add chain ip disaster input { type filter hook input priority -300; policy drop; }";

    let stale = revision(
        &client
            .insist(WorkloadRequest::get(OBJECTS), Some(index))
            .await
            .body,
    );

    run(lonely.command("nft").arg(cut))?;

    timeout(STEP_MAX, write_beyond_the_delay(&mut client))
        .await
        .context("the majority accepts no writes")?;

    let lost = client.history.now();

    bed.servers
        .iter()
        .filter(|host| *host != lonely)
        .for_each(|host| bed.signal(host, Signal::SIGKILL));

    sleep(Duration::from_secs(1)).await;
    bed.nodes().try_for_each(|host| bed.kill(host))?;

    let at = if bug == Some(ClusterBug::LatestByClock) {
        format!("rev:{stale}")
    } else {
        "latest".to_owned()
    };

    let _server = restore(bed, kontiki, &at)?;
    let from = &bed.clients[..1];
    let to = std::slice::from_ref(&bed.spare);
    client.servers = Arc::new(RemoteServers::new(ApiAccess::read(&bed.kubeconfig())?, from, to));
    let list = timeout(STEP_MAX, client.insist(WorkloadRequest::get(OBJECTS), Some(0))).await;
    let list = list.context("the restored server does not answer")?;

    client.history.since(
        lost,
        EntryOutcome::Ok,
        HistoryFact::Restored(numbered(&list.body, "")),
    );

    Ok(())
}

/// Writes until some writes are older than the delay of the archive.
async fn write_beyond_the_delay(client: &mut WorkloadClient) {
    while !write(client).await {
        sleep(WRITE_PAUSE).await;
    }

    let until = client.history.now() + ARCHIVE_DELAY + SECOND;

    while client.history.now() < until {
        write(client).await;
        sleep(WRITE_PAUSE).await;
    }
}

fn restore(bed: &Testbed, kontiki: &KontikiProcesses, at: &str) -> Result<Process> {
    let data = kontiki.file(&bed.spare, "restored");
    std::fs::create_dir_all(&data)?;
    let mut restore = Command::new(tests::cluster::kontiki()?);

    restore
        .args(["restore", "--cluster", "--at", at, "--from"])
        .arg(kontiki.shared(BACKUPS));

    run(restore
        .arg("--keys")
        .arg(kontiki.shared(KEYS))
        .arg("--data-dir")
        .arg(&data))?;

    let mut server = bed.spare.command(tests::cluster::kontiki()?);

    server.args([
        "server",
        "--no-agent",
        "--advertise-address",
        &bed.spare.address.to_string(),
    ]);

    server
        .arg("--data-dir")
        .arg(&data)
        .arg("--kubeconfig")
        .arg(data.join("kubeconfig"));

    Process::spawn(&mut server, &kontiki.file(&bed.spare, "restored.log"))
}
