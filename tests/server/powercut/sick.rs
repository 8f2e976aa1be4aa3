//! A slow disk, and a disk that temporarily fails to sync, with the real server.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::api::{ApiAccess, ApiConnection};
use tests::cluster::{DevServer, kontiki};
use tests::ledger::{RefusalPolicy, WriteLedger};
use tests::random::seed;

use super::recovers;

/// The collection for writes that the writers do not record.
const ASIDE: &str = "/api/v1/namespaces/kube-public/configmaps";
/// Number of failures.
const FAILURES: u64 = 3;
/// Time with a healthy disk before each failure.
const HEALTHY: Duration = Duration::from_millis(500);
/// The longest failure. The server tries to open its log every two seconds, and some attempts must fail.
const FAILING: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_fails_to_sync_loses_nothing_acknowledged() {
    failing().await.unwrap_or_else(|error| panic!("{error:?}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_do_not_wait_for_a_slow_disk() {
    slow().await.unwrap_or_else(|error| panic!("{error:?}"));
}

/// The files of the server, and the library that simulates its disk.
struct Sick {
    folder: tempfile::TempDir,
    shim: PathBuf,
}

impl Sick {
    fn new() -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let shim = tests::disk::build_sick_library(folder.path())?;
        Ok(Self { folder, shim })
    }

    fn is(&self, what: &str) -> Result<()> {
        // Replaced atomically, because the server reads it at every sync.
        let new = self.path("disk.new");
        let file = self.path("disk");
        std::fs::write(&new, what)?;
        Ok(std::fs::rename(new, file)?)
    }

    fn start(&self) -> Result<DevServer> {
        let mut command = Command::new(kontiki()?);

        command
            .env("LD_PRELOAD", &self.shim)
            .env("SICK_DISK", self.path("disk"));

        DevServer::with_data(command, &self.path("data"), self.folder.path(), &[])
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.path("log")).unwrap_or_default()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The inode of the folder of the log. A copy of the log gets a new one.
    fn log_folder(&self) -> Result<u64> {
        let found = find(&self.path("data"), "raft")?.context("there is no log")?;
        Ok(std::fs::metadata(found)?.ino())
    }
}

fn find(folder: &Path, name: &str) -> Result<Option<PathBuf>> {
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();

        if path.ends_with(name) {
            return Ok(Some(path));
        }

        if path.is_dir()
            && let Some(found) = find(&path, name)?
        {
            return Ok(Some(found));
        }
    }

    Ok(None)
}

/// Syncs fail while clients write. All writes that were acknowledged before and after the failure exist, reads
/// continue, and the files whose sync has failed are replaced.
async fn failing() -> Result<()> {
    let sick = Sick::new()?;
    let mut ledger = WriteLedger::new(seed());
    let mut dev = sick.start()?;

    for failure in 0..FAILURES {
        let access = ApiAccess::read(&dev.kubeconfig)?;
        let mut api = access.connect().await?;

        ledger
            .check(&mut api)
            .await
            .with_context(|| format!("before failure {failure}"))?;

        let before = sick.log_folder()?;
        let mut shift = ledger.begin(&access, RefusalPolicy::Stop);
        shift.until_acknowledged().await;
        tokio::time::sleep(HEALTHY).await;
        sick.is("fail")?;
        let written = ledger.end(shift).await?;
        let (status, answer) = create(&mut api, &format!("refused-{failure}")).await?;

        if !status.is_server_error() || answer["kind"] != "Status" {
            bail!("a write to a failing disk returned {status} {answer}");
        }

        eprintln!("failure {failure}: {written} acknowledged writes, then: {status} {answer}");
        let (status, answer) = api.send(Method::GET, ASIDE, None).await?;

        if status != StatusCode::OK {
            bail!("a read with a failing disk returned {status} {answer}");
        }

        tokio::time::sleep(FAILING * u32::try_from(failure)? / u32::try_from(FAILURES - 1)?).await;
        sick.is("healthy")?;

        recovers(async || create(&mut api, &format!("after-{failure}")).await)
            .await
            .with_context(|| sick.log())?;

        ledger
            .check(&mut api)
            .await
            .with_context(|| format!("after failure {failure}"))?;

        if sick.log_folder()? == before {
            bail!(
                "the log still uses the files whose sync has failed\n{}",
                sick.log()
            );
        }

        dev.kill()?;
        dev = sick.start()?;
    }

    let mut api = ApiAccess::read(&dev.kubeconfig)?.connect().await?;
    ledger.check(&mut api).await.context("after the last start")
}

async fn create(api: &mut ApiConnection, name: &str) -> Result<(StatusCode, Value)> {
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
    api.send(Method::POST, ASIDE, Some(&object)).await
}

/// A write waits for its sync, but reads do not wait for the write.
async fn slow() -> Result<()> {
    let sick = Sick::new()?;
    let dev = sick.start()?;
    let access = ApiAccess::read(&dev.kubeconfig)?;
    let mut writer = access.connect().await?;
    let mut reader = access.connect().await?;
    create(&mut writer, "before").await?;
    sick.is("slow 1000000")?;
    let writing = tokio::spawn(async move { create(&mut writer, "slowly").await });
    let mut reads = 0;

    while !writing.is_finished() {
        let (status, answer) = reader.send(Method::GET, &format!("{ASIDE}/before"), None).await?;

        if status != StatusCode::OK {
            bail!("a read with a slow disk returned {status} {answer}");
        }

        reads += 1;
    }

    let (status, answer) = writing.await??;
    eprintln!("{reads} reads while a write waited for the disk");

    if status != StatusCode::CREATED {
        bail!("a write to a slow disk returned {status} {answer}");
    }

    if reads < 10 {
        bail!("only {reads} reads while a write waited a second for the disk");
    }

    Ok(())
}
