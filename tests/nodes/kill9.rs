//! After `kill -9`, no acknowledged write is lost, no deleted object exists again, no resourceVersion is used twice or
//! decreases, no container is restarted, and no file contains the value of a Secret.
//!
//! The clients record which writes were acknowledged. A write whose answer was lost because of the kill may or may not
//! have taken effect; both results are correct. `KONTIKI_KILLS` is the number of kills, 20 by default.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use base64::Engine as _;
use http::Method;
use serde_json::{Value, json};
use tests::api::{ApiAccess, ApiConnection};
use tests::cluster::{DevServer, kontiki};
use tests::ledger::{RefusalPolicy, WriteLedger};
use tests::local::LocalCluster;
use tests::random::{Random, seed};
use tests::wait::Wait;

const KILLS: u64 = 20;
/// Number of pods whose containers must survive.
const PODS: usize = 3;
/// The process is killed between these times after the writers have started.
const LIFE_MS: (u64, u64) = (100, 900);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost() {
    let kills = kills(KILLS);
    let seed = seed();
    eprintln!("seed {seed}, {kills} kills");

    rig(kills, seed)
        .await
        .unwrap_or_else(|error| panic!("seed {seed}: {error:?}"));
}

async fn rig(kills: u64, seed: u64) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut random = Random(seed);
    let canary = format!("canary-{:016x}{:016x}", random.draw(), random.draw());
    let mut ledger = WriteLedger::new(random.draw());

    for round in 0..kills {
        let dev = start(folder.path())?;
        let access = ApiAccess::read(&dev.kubeconfig)?;
        let mut api = access.connect().await?;

        ledger
            .check(&mut api)
            .await
            .with_context(|| format!("after kill {round}"))?;

        secret(&mut api, &canary, round == 0).await?;
        let mut shift = ledger.begin(&access, RefusalPolicy::Fail);
        shift.until_acknowledged().await;
        let life = LIFE_MS.0 + random.below(LIFE_MS.1 - LIFE_MS.0);
        tokio::time::sleep(Duration::from_millis(life)).await;
        dev.kill()?;
        let written = ledger.end(shift).await?;
        eprintln!("round {round}: killed after {life} ms and {written} acknowledged writes");
    }

    let dev = start(folder.path())?;
    let mut api = ApiAccess::read(&dev.kubeconfig)?.connect().await?;
    ledger.check(&mut api).await.context("after the last kill")?;
    secret(&mut api, &canary, false).await?;
    drop(dev);

    if ledger.acknowledged() < usize::try_from(kills * 4)? {
        bail!(
            "only {} writes were acknowledged, which is too few for this test",
            ledger.acknowledged()
        );
    }

    let control = ledger
        .some_content()
        .context("no ConfigMap exists to search for")?;

    find_no_secret(folder.path(), &canary, control)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containers_survive_the_death_of_the_node_agent() {
    if let Some(reason) = LocalCluster::unfit() {
        skipped::report!("containers survive the death of the node agent ({reason})");
        return;
    }

    survive(kills(KILLS))
        .await
        .unwrap_or_else(|error| panic!("{error:?}"));
}

/// Kills the process of a node repeatedly. Afterwards its containers must be the same, without restarts.
async fn survive(kills: u64) -> Result<()> {
    let local = LocalCluster::create("kill9")?;
    let pods = "/api/v1/namespaces/default/pods";
    let mut api = ApiAccess::read(&local.kubeconfig)?.connect().await?;
    let mut random = Random(seed());
    let canary = format!("canary-{:016x}{:016x}", random.draw(), random.draw());
    let control = format!("control-{:016x}", random.draw());
    secret(&mut api, &canary, true).await?;
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "control"}, "data": {"v": control}});

    let (status, answer) = api
        .send(Method::POST, "/api/v1/namespaces/default/configmaps", Some(&map))
        .await?;

    if !status.is_success() {
        bail!("the ConfigMap: {status} {answer}");
    }

    for number in 0..PODS {
        let container = json!({"name": "main", "image": "busybox:1.36", "volumeMounts":
            [{"name": "secret", "mountPath": "/secret"}, {"name": "control", "mountPath": "/control"}],
            "command": ["sh", "-c", "grep -q canary- /secret/v && grep -q control- /control/v && exec sleep 3600"]});

        let volumes = json!([{"name": "secret", "secret": {"secretName": "canary"}},
            {"name": "control", "configMap": {"name": "control"}}]);

        let spec = json!({"containers": [container], "volumes": volumes, "terminationGracePeriodSeconds": 0});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": format!("p{number}")}, "spec": spec});
        let (status, answer) = api.send(Method::POST, pods, Some(&pod)).await?;

        if !status.is_success() {
            bail!("pod {number}: {status} {answer}");
        }
    }

    let before = running(&mut api, pods).await?;

    for round in 0..kills {
        local.kill()?;
        local.start(&[])?;
        let mut api = ApiAccess::read(&local.kubeconfig)?.connect().await?;

        // In this time, an agent that did not recognise its containers would replace them.
        tokio::time::sleep(Duration::from_secs(2)).await;
        let after = running(&mut api, pods).await?;

        if after != before {
            bail!("kill {round}: containers were {before:?} and are {after:?}");
        }
    }

    find_no_secret(&local.folder(), &canary, &control)
}

/// The ids and restart counts of the containers, once all of them are ready.
async fn running(api: &mut ApiConnection, pods: &str) -> Result<Vec<(String, u64)>> {
    let mut containers = Vec::new();

    Wait::MINUTE
        .strict()
        .until("the pods are ready", async || {
            let (_, list) = api.send(Method::GET, pods, None).await?;

            let statuses: Vec<&Value> = list["items"]
                .as_array()
                .context("a list has items")?
                .iter()
                .map(|pod| &pod["status"]["containerStatuses"][0])
                .filter(|status| status["ready"] == true)
                .collect();

            let id = |status: &Value| status["containerID"].as_str().unwrap_or_default().to_owned();
            let restarts = |status: &Value| status["restartCount"].as_u64().unwrap_or_default();

            containers = statuses
                .into_iter()
                .map(|status| (id(status), restarts(status)))
                .collect();

            Ok(containers.len() == PODS)
        })
        .await?;

    Ok(containers)
}

fn kills(otherwise: u64) -> u64 {
    std::env::var("KONTIKI_KILLS")
        .ok()
        .and_then(|kills| kills.parse().ok())
        .unwrap_or(otherwise)
}

fn start(folder: &Path) -> Result<DevServer> {
    DevServer::with_data(Command::new(kontiki()?), &folder.join("data"), folder, &["-vv"])
}

/// Creates the Secret with the canary value, or reads it.
async fn secret(api: &mut ApiConnection, canary: &str, create: bool) -> Result<()> {
    let encoded = base64::engine::general_purpose::STANDARD.encode(canary);

    let secret =
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "canary"}, "data": {"v": encoded}});

    let collection = "/api/v1/namespaces/default/secrets";

    let (status, answer) = if create {
        api.send(Method::POST, collection, Some(&secret)).await?
    } else {
        api.send(Method::GET, &format!("{collection}/canary"), None)
            .await?
    };

    if !status.is_success() || answer["data"]["v"] != encoded.as_str() {
        bail!("the Secret: {status} {answer}");
    }

    Ok(())
}

/// Searches all files for the canary value, in plain text and as base64. To show that the search works, it must find
/// the content of a ConfigMap.
fn find_no_secret(folder: &Path, canary: &str, control: &str) -> Result<()> {
    let encoded = base64::engine::general_purpose::STANDARD_NO_PAD.encode(canary);
    let encoded = &encoded[..encoded.len() - 1];
    let mut control_found = false;

    for file in files(folder)? {
        let Ok(bytes) = std::fs::read(&file) else { continue };

        for needle in [canary, encoded] {
            if contains(&bytes, needle) {
                bail!("the Secret's value is in {}", file.display());
            }
        }

        control_found |= contains(&bytes, control);
    }

    if !control_found {
        bail!("the search did not find {control}, so it would not find a Secret either");
    }

    Ok(())
}

fn contains(bytes: &[u8], needle: &str) -> bool {
    let pattern = regex::bytes::Regex::new(&regex::escape(needle)).expect("an escaped text is a pattern");
    pattern.is_match(bytes)
}

/// The files in the file system of the folder. File systems that are mounted below it, such as the tmpfs of a pod, are
/// not on the disk.
fn files(folder: &Path) -> Result<Vec<PathBuf>> {
    let device = std::fs::symlink_metadata(folder)?.dev();
    let mut found = Vec::new();

    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();

        // A running node removes files in the meantime.
        let Ok(kind) = std::fs::symlink_metadata(&path) else {
            continue;
        };

        if kind.is_dir() && kind.dev() == device {
            found.extend(files(&path)?);
        } else if kind.is_file() {
            found.push(path);
        }
    }

    Ok(found)
}
