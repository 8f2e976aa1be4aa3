//! After a power cut, no acknowledged write is lost, no deleted object exists again, no resourceVersion is used twice
//! or decreases, and the server starts.
//!
//! The real server uses a separate small disk. `KONTIKI_CUTS` is the number of power cuts. The second test checks the
//! first: on a kernel that only claims to sync, writes must be lost.

mod sick;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use http::{Method, StatusCode};
use nix::sched::{CloneFlags, unshare};
use serde_json::json;
use tests::api::{ApiAccess, ApiConnection};
use tests::cluster::{DevServer, kontiki};
use tests::disk::LoopDisk;
use tests::ledger::{CONFIGMAPS, RefusalPolicy, WriteLedger};
use tests::random::{Random, seed};
use tests::server::{LOOPBACK, ServerProcess, succeed};
use tests::wait::Wait;

const CUTS: u64 = 8;
/// Number of power cuts within which the loss of unsynced writes must be found.
const CUTS_OF_A_LIAR: u64 = 8;
const DISK_MEBIBYTES: u64 = 512;
const KEYS_DISK_MEBIBYTES: u64 = 32;
/// The power is cut between these times after the writers have started.
const LIFE_MS: (u64, u64) = (100, 900);
/// For the time until writes succeed again. The server retries every two seconds, and a busy machine may be slow.
const RECOVERY: Wait = Wait::MINUTE.strict();

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost() {
    if let Some(reason) = LoopDisk::unfit() {
        skipped::report!("power cuts ({reason})");
        return;
    }

    let cuts = std::env::var("KONTIKI_CUTS")
        .ok()
        .and_then(|cuts| cuts.parse().ok())
        .unwrap_or(CUTS);

    let seed = seed();
    eprintln!("seed {seed}, {cuts} power cuts");

    let written = rig(cuts, seed, None)
        .await
        .unwrap_or_else(|error| panic!("seed {seed}: {error:?}"));

    assert!(
        written as u64 > cuts * 4,
        "only {written} writes were acknowledged, which is too few for this test"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_writes_are_found_on_a_kernel_that_does_not_sync() {
    if let Some(reason) = LoopDisk::unfit() {
        skipped::report!("power cuts without sync ({reason})");
        return;
    }

    let folder = tempfile::tempdir().expect("a temporary folder");
    let liar = build_liar(folder.path()).expect("a C compiler");

    match rig(CUTS_OF_A_LIAR, seed(), Some(&liar)).await {
        Ok(written) => panic!("{CUTS_OF_A_LIAR} cuts lost none of {written} writes that were never synced"),
        Err(error) => eprintln!("found as expected: {error:#}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_refuses_writes_and_recovers() {
    if let Some(reason) = LoopDisk::unfit() {
        skipped::report!("a full disk ({reason})");
        return;
    }

    full_disk().await.unwrap_or_else(|error| panic!("{error:?}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_and_deletions_pass_from_the_reserve_of_a_full_disk() {
    if let Some(reason) = LoopDisk::unfit() {
        skipped::report!("a full disk ({reason})");
        return;
    }

    reserve().await.unwrap_or_else(|error| panic!("{error:?}"));
}

/// The command synced the file but not its directory, so a power cut could remove the only keys to the backups.
#[test]
fn exported_keys_survive_a_power_cut() -> Result<()> {
    if let Some(reason) = LoopDisk::unfit() {
        skipped::report!("a power cut after the export of keys ({reason})");
        return Ok(());
    }

    // The server uses another disk, because its syncs would also commit the new name.
    let mut disk = private_disk(KEYS_DISK_MEBIBYTES)?;
    let aside = tempfile::tempdir()?;
    let mut server = ServerProcess::new(aside.path(), "only");
    server.serve(server.with_flags(&LOOPBACK)?)?;
    let access = ApiAccess::read(&server.endpoint.kubeconfig)?;

    let keys = disk.root().join("keys.json");
    let export = format!(
        "backup export-keys {} --server https://{}",
        keys.display(),
        access.address()
    );
    server.with_data(&export)?;
    let exported = std::fs::read(&keys)?;

    disk.cut()?;
    disk.unmount()?;
    disk.mount()?;

    let survived = std::fs::read(&keys).context("the keys are lost")?;
    ensure!(survived == exported, "the keys have changed");
    Ok(())
}

/// Cuts the power repeatedly. Returns the number of acknowledged writes, none of which was lost.
async fn rig(cuts: u64, seed: u64, kernel: Option<&Path>) -> Result<usize> {
    let mut disk = private_disk(DISK_MEBIBYTES)?;
    let aside = tempfile::tempdir()?;
    let mut random = Random(seed);
    let mut ledger = WriteLedger::new(random.draw());

    for cut in 0..cuts {
        let dev = start(&disk, aside.path(), kernel)?;
        let access = ApiAccess::read(&dev.kubeconfig)?;
        let mut api = access.connect().await?;

        ledger
            .check(&mut api)
            .await
            .with_context(|| format!("after cut {cut}"))?;

        let mut shift = ledger.begin(&access, RefusalPolicy::Stop);
        shift.until_acknowledged().await;
        let life = LIFE_MS.0 + random.below(LIFE_MS.1 - LIFE_MS.0);
        tokio::time::sleep(Duration::from_millis(life)).await;
        disk.cut()?;
        dev.kill()?;
        let written = ledger.end(shift).await?;
        eprintln!("cut {cut}: after {life} ms and {written} acknowledged writes");
        disk.unmount()?;
        disk.mount()?;
    }

    let dev = start(&disk, aside.path(), kernel)?;
    let mut api = ApiAccess::read(&dev.kubeconfig)?.connect().await?;
    ledger.check(&mut api).await.context("after the last cut")?;
    drop(dev);
    disk.unmount()?;
    Ok(ledger.acknowledged())
}

/// Fills the disk of a running server: writes are refused with a Status, reads continue, and writes succeed again once
/// there is space.
async fn full_disk() -> Result<()> {
    let mut disk = private_disk(256)?;
    let aside = tempfile::tempdir()?;
    let dev = start(&disk, aside.path(), None)?;
    let mut api = ApiAccess::read(&dev.kubeconfig)?.connect().await?;
    let (status, answer) = create(&mut api, "before", 10).await?;

    if status != StatusCode::CREATED {
        bail!("before: {status} {answer}");
    }

    let filler = disk.root().join("filler");
    fill(&filler)?;
    let mut acknowledged = 1_usize;

    let refused = loop {
        let (status, answer) = create(&mut api, &format!("big-{acknowledged}"), 500_000).await?;

        if status != StatusCode::CREATED {
            break (status, answer);
        }

        acknowledged += 1;

        if acknowledged > 200 {
            bail!("100 MB were written to a full disk");
        }
    };

    eprintln!(
        "{acknowledged} objects were written, then: {} {}",
        refused.0, refused.1
    );

    if !refused.0.is_server_error() || refused.1["kind"] != "Status" {
        bail!("a write to a full disk returned {} {}", refused.0, refused.1);
    }

    let (status, answer) = api
        .send(Method::GET, &format!("{CONFIGMAPS}/before"), None)
        .await?;

    if status != StatusCode::OK {
        bail!("a read with a full disk returned {status} {answer}");
    }

    std::fs::remove_file(filler)?;
    recovers(async || create(&mut api, "after", 10).await).await?;
    let count = count(&mut api).await?;
    drop(dev);
    let dev = start(&disk, aside.path(), None)?;
    let again = self::count(&mut ApiAccess::read(&dev.kubeconfig)?.connect().await?).await?;
    drop(dev);
    disk.unmount()?;

    if count < acknowledged + 1 || again != count {
        bail!(
            "{acknowledged} objects and one more were acknowledged, {count} were there, and {again} after a restart"
        );
    }

    Ok(())
}

/// Without leases, the nodes would become NotReady and the components would lose their leaders.
async fn reserve() -> Result<()> {
    let mut disk = private_disk(256)?;
    let aside = tempfile::tempdir()?;
    let dev = start(&disk, aside.path(), None)?;
    let mut api = ApiAccess::read(&dev.kubeconfig)?.connect().await?;
    let reserve = disk.root().join("data/reserve");
    let mut count = 0;

    tests::wait::until("the reserve is allocated", async || {
        Ok(reserve.metadata()?.len() >= 64 << 20)
    })
    .await?;

    fill(&disk.root().join("filler"))?;

    let (status, answer) = loop {
        match create(&mut api, &format!("big-{count}"), 500_000).await? {
            (StatusCode::CREATED, _) => count += 1,
            refused => break refused,
        }
    };

    if status != StatusCode::SERVICE_UNAVAILABLE
        || !answer["message"].to_string().contains("no space left on")
    {
        bail!("a write to a full disk returned {status} {answer}");
    }

    let leases = "/apis/coordination.k8s.io/v1/namespaces/default/leases";

    let created = api
        .send(Method::POST, leases, Some(&json!({"metadata": {"name": "lock"}})))
        .await?;

    let deleted = api.send(Method::DELETE, &format!("{leases}/lock"), None).await?;

    if (created.0, deleted.0) != (StatusCode::CREATED, StatusCode::OK) {
        bail!("with a full disk, a lease returned {created:?}, and its deletion {deleted:?}");
    }

    drop(dev);
    disk.unmount()
}

async fn create(
    api: &mut ApiConnection,
    name: &str,
    bytes: usize,
) -> Result<(StatusCode, serde_json::Value)> {
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name},
        "data": {"c": "x".repeat(bytes)}});

    api.send(Method::POST, CONFIGMAPS, Some(&object)).await
}

/// The number of ConfigMaps that this test has created.
async fn count(api: &mut ApiConnection) -> Result<usize> {
    let (_, list) = api.send(Method::GET, CONFIGMAPS, None).await?;
    let names = list["items"].as_array().context("a list has items")?.iter();
    let names = names.filter_map(|item| item["metadata"]["name"].as_str());
    Ok(names.filter(|name| *name != "kube-root-ca.crt").count())
}

/// Writes until no space is left.
fn fill(path: &Path) -> Result<()> {
    use std::io::Write as _;
    let mut file = File::create(path)?;

    for size in [1 << 20, 4096] {
        let block = vec![b'f'; size];
        while file.write_all(&block).is_ok() {}
    }

    Ok(())
}

fn start(disk: &LoopDisk, aside: &Path, kernel: Option<&Path>) -> Result<DevServer> {
    let command = match kernel {
        None => Command::new(kontiki()?),
        Some(liar) => {
            let mut command = Command::new(liar);
            command.arg(kontiki()?);
            command
        }
    };

    DevServer::with_data(command, &disk.root().join("data"), aside, &[])
}

/// Creates a disk that only this thread and its processes see. A mount namespace that another test creates would otherwise
/// get a copy of the mount, and keep the file system alive across a power cut.
fn private_disk(mebibytes: u64) -> Result<LoopDisk> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    succeed(Command::new("mount").args(["--make-rprivate", "/"]))?;
    LoopDisk::make(mebibytes)
}

/// Repeats the creation of an object until it exists.
async fn recovers(mut create: impl AsyncFnMut() -> Result<(StatusCode, serde_json::Value)>) -> Result<()> {
    let mut last = None;

    let exists =
        async || Ok([StatusCode::CREATED, StatusCode::CONFLICT].contains(&last.insert(create().await?).0));

    RECOVERY
        .until("writes succeed again", exists)
        .await
        .with_context(|| format!("the last response is {last:?}"))
}

fn build_liar(folder: &Path) -> Result<PathBuf> {
    let source = folder.join("liar.c");
    let program = folder.join("liar");
    std::fs::write(&source, include_str!("liar.c"))?;

    let built = Command::new("cc")
        .arg("-o")
        .arg(&program)
        .arg(&source)
        .status()
        .context("running cc")?;

    if !built.success() {
        bail!("cc: {built}");
    }

    Ok(program)
}
