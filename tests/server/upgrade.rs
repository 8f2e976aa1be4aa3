//! Servers of the previous release and of this build form one cluster: they are upgraded one at a time, one rolls back, no
//! acknowledged write is lost, and no request fails that its client repeats on the next server. `OLD` is the path of the previous
//! `kontiki`; without it the test is skipped.
//!
//! The servers are real processes on simulated hosts, see [`tests::hosts`]. A writer for each server records which
//! writes were acknowledged.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::api::ApiConnection;
use tests::cluster::kontiki;
use tests::hosts::Hosts;
use tests::ledger::CONFIGMAPS;
use tests::server::{AdminEndpoint, Cluster, ServerProcess};
use tests::wait::until;

const PAUSE: Duration = Duration::from_millis(50);
const SERVERS: usize = 3;
/// As often as client-go repeats a request.
const RETRIES_MAX: usize = 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_versions_form_one_cluster() {
    let old = std::env::var_os("OLD").map(|old| std::path::absolute(old).expect("OLD is a path"));

    let reason = Hosts::unfit().or_else(|| {
        old.is_none()
            .then(|| "OLD does not name the previous kontiki".into())
    });

    if let Some(reason) = reason {
        skipped::report!("two versions form one cluster ({reason})");
        return;
    }

    let versions = Versions {
        old: old.expect("checked above"),
        new: kontiki().expect("it is built"),
    };

    upgrade(versions)
        .await
        .unwrap_or_else(|error| panic!("{error:?}"));
}

/// The highest feature levels of the previous release and of this one.
const OLD_LEVEL: u64 = 6;
const LEVEL: u64 = 7;

/// Upgrade from 0.5.0: a setting that waits for the commit.
const NEW_SETTING: &str = "memory-limit=auto";

async fn upgrade(versions: Versions) -> Result<()> {
    ensure!(versions.old.exists(), "{} does not exist", versions.old.display());

    // The last host is that of a server that tries to join later.
    let mut cluster = Cluster::make(SERVERS + 1)?;

    for host in 0..SERVERS {
        start(&mut cluster, host, &versions.old).await?;
    }

    let old_levels: Value = serde_json::from_str(&run(&cluster, &versions.old, 0, "status")?.0)?;
    ensure!(
        old_levels["available"] == OLD_LEVEL,
        "OLD is not the previous release: {old_levels}"
    );
    let writes = Writes::begin(&cluster);

    for host in 0..SERVERS {
        if host == 1 {
            let reason = format!("supports feature level {OLD_LEVEL}, not {LEVEL}");
            refuses_to_commit(&cluster, &versions.new, 0, &reason)?;
            refuses_new_setting(&cluster[0], &versions.new)?;
        }

        replace(&mut cluster, host, &versions.new).await?;
        writes.advance().await?;
        eprintln!("server {host} runs the new version");
    }

    replace(&mut cluster, 1, &versions.old).await?;
    writes.advance().await?;

    writes
        .check(&cluster, 1)
        .await
        .context("after the return to the old version")?;

    writes_a_backup(&cluster[0], &versions.old)?;
    writes_a_backup(&cluster[1], &versions.new)?;
    serves_the_preview(&cluster, &versions.new).await?;
    let reason = format!("at {}:6444 supports feature level {OLD_LEVEL}", Hosts::address(1));
    refuses_to_commit(&cluster, &versions.new, 2, &reason)?;
    replace(&mut cluster, 1, &versions.new).await?;

    cluster[2].stop()?;
    let reason = format!("at {}:6444 does not answer", Hosts::address(2));
    refuses_to_commit(&cluster, &versions.new, 0, &reason)?;
    start(&mut cluster, 2, &versions.new).await?;

    // All servers run the new version, but each may still go back.
    refuses_new_setting(&cluster[1], &versions.new)?;

    for attempt in ["the first time", "again"] {
        let (levels, code) = run(&cluster, &versions.new, 1, "commit")?;
        ensure!(code == Some(0), "committing {attempt}: {code:?} {levels}");
        let levels: Value = serde_json::from_str(&levels)?;

        ensure!(
            levels["used"] == LEVEL && levels["available"] == LEVEL,
            "after committing {attempt}: {levels}"
        );
    }

    writes.advance().await?;

    excludes(&mut cluster, &versions.old).await?;
    start(&mut cluster, 2, &versions.new).await?;
    writes.advance().await?;

    accepts(&cluster[1], &versions.new, NEW_SETTING)?;
    writes.end(&cluster).await
}

/// `upgrade apply` of either version asks a server of either version for one.
fn writes_a_backup(server: &ServerProcess, program: &Path) -> Result<()> {
    let mut command = server.command(program);
    command.args(["backup", "create", "--no-volumes", "--server", &server.url()]);
    command
        .arg("--data-dir")
        .arg(&server.data)
        .arg(server.data.with_extension("backups"));

    let said = tests::server::succeed(&mut command)?;
    ensure!(said.contains("objects at revision"), "{said}");
    Ok(())
}

struct Versions {
    old: PathBuf,
    new: PathBuf,
}

async fn start(cluster: &mut Cluster, host: usize, version: &Path) -> Result<()> {
    let command = cluster.member(host, version);
    cluster[host].spawn(command)?;
    cluster[host].ready().await
}

/// Restarts a server with another version.
async fn replace(cluster: &mut Cluster, host: usize, version: &Path) -> Result<()> {
    cluster[host].stop()?;
    start(cluster, host, version).await
}

/// Runs `kontiki upgrade` on a host. Returns its output and exit code.
fn run(cluster: &Cluster, version: &Path, host: usize, verb: &str) -> Result<(String, Option<i32>)> {
    let mut command = cluster.hosts.command(host, version);

    command.args([
        "upgrade",
        verb,
        "-o",
        "json",
        "--server",
        &format!("https://{}:6443", Hosts::address(host)),
    ]);

    let output = command.arg("--data-dir").arg(&cluster[host].data).output()?;

    let text = if output.status.success() {
        output.stdout
    } else {
        output.stderr
    };

    Ok((String::from_utf8_lossy(&text).into_owned(), output.status.code()))
}

fn refuses_to_commit(cluster: &Cluster, version: &Path, host: usize, reason: &str) -> Result<()> {
    let (text, code) = run(cluster, version, host, "commit")?;

    ensure!(
        code == Some(7) && text.contains(reason),
        "expected a refusal with {reason:?}: {code:?} {text}"
    );

    Ok(())
}

/// Runs `kontiki config set` against a server.
fn configure(server: &ServerProcess, version: &Path, setting: &str) -> Result<Output> {
    let mut command = server.command(version);
    command.args(["config", "set", setting, "--kubeconfig"]);

    Ok(command.arg(&server.endpoint.kubeconfig).output()?)
}

fn accepts(server: &ServerProcess, version: &Path, setting: &str) -> Result<()> {
    let accepted = configure(server, version, setting)?;
    let text = String::from_utf8_lossy(&accepted.stderr);

    ensure!(accepted.status.success(), "{setting}: {text}");
    Ok(())
}

/// Before the commit, a new server refuses a setting that an old one would not apply.
fn refuses_new_setting(server: &ServerProcess, new: &Path) -> Result<()> {
    let refused = configure(server, new, NEW_SETTING)?;
    let text = String::from_utf8_lossy(&refused.stderr);

    ensure!(
        !refused.status.success() && text.contains("kontiki upgrade commit"),
        "{}: {text}",
        refused.status
    );

    Ok(())
}

/// A feature of the previous release needs no commit, and reaches the servers of both versions.
async fn serves_the_preview(cluster: &Cluster, new: &Path) -> Result<()> {
    accepts(&cluster[0], new, "preview=1.37")?;

    for host in 0..SERVERS {
        until(
            &format!("server {host} serves the bundle of the cluster"),
            async || {
                let path = "/apis/certificates.k8s.io/v1/clustertrustbundles";
                let (_, list) = cluster[host].api().await?.send(Method::GET, path, None).await?;

                Ok(list["items"][0]["spec"]["signerName"] == "kubernetes.io/kube-apiserver-serving")
            },
        )
        .await?;
    }

    Ok(())
}

/// After the level was raised, the old version can neither start with existing data nor join.
async fn excludes(cluster: &mut Cluster, old: &Path) -> Result<()> {
    cluster[2].stop()?;

    for (host, reason) in [
        (2, "needs a newer version"),
        (SERVERS, &format!("uses feature level {LEVEL}")),
    ] {
        let command = cluster.member(host, old);
        cluster[host].spawn(command)?;
        let server = cluster[host].process()?;

        let status = server
            .exited()
            .with_context(|| format!("the old version runs on host {host}"))?;

        let log = server.log();

        ensure!(
            !status.success() && log.contains(reason),
            "host {host}: {status}, expected {reason:?}: {log}"
        );
    }

    Ok(())
}

/// One writer for each server, and the names of the objects whose creation was acknowledged.
struct Writes {
    acknowledged: Arc<Mutex<BTreeSet<String>>>,
    stop: Arc<AtomicBool>,
    writers: Vec<tokio::task::JoinHandle<Result<()>>>,
}

impl Writes {
    fn begin(cluster: &Cluster) -> Self {
        let acknowledged = Arc::<Mutex<BTreeSet<String>>>::default();
        let stop = Arc::<AtomicBool>::default();
        let endpoints: Vec<AdminEndpoint> = (0..SERVERS).map(|host| cluster[host].endpoint.clone()).collect();
        let writer = |host| tokio::spawn(write(host, endpoints.clone(), acknowledged.clone(), stop.clone()));
        let writers = (0..SERVERS).map(writer).collect();

        Self {
            acknowledged,
            stop,
            writers,
        }
    }

    fn names(&self) -> BTreeSet<String> {
        self.acknowledged
            .lock()
            .expect("no panic while the lock is held")
            .clone()
    }

    /// Waits until more writes have been acknowledged.
    async fn advance(&self) -> Result<()> {
        let before = self.names().len();

        until("writes are acknowledged", async || {
            Ok(self.names().len() >= before + 20)
        })
        .await
    }

    /// Checks that a server has every object whose creation was acknowledged before.
    async fn check(&self, cluster: &Cluster, host: usize) -> Result<()> {
        let expected = self.names();

        let (status, list) = cluster[host]
            .api()
            .await?
            .send(Method::GET, CONFIGMAPS, None)
            .await?;

        ensure!(status == StatusCode::OK, "server {host}: {status} {list}");
        let items = list["items"].as_array().context("a list has items")?;

        let found: BTreeSet<&str> = items
            .iter()
            .filter_map(|item| item["metadata"]["name"].as_str())
            .collect();

        let lost: Vec<&String> = expected
            .iter()
            .filter(|name| !found.contains(name.as_str()))
            .collect();

        ensure!(
            lost.is_empty(),
            "server {host} has lost {} of {} acknowledged writes: {lost:?}",
            lost.len(),
            expected.len()
        );

        Ok(())
    }

    async fn end(mut self, cluster: &Cluster) -> Result<()> {
        self.stop.store(true, Ordering::Release);

        for writer in std::mem::take(&mut self.writers) {
            writer.await??;
        }

        for host in 0..SERVERS {
            self.check(cluster, host).await?;
        }

        eprintln!("{} acknowledged writes are on every server", self.names().len());
        Ok(())
    }
}

/// Creates objects on one server, and on the others while that one does not answer. Fails if a write does.
async fn write(
    host: usize,
    endpoints: Vec<AdminEndpoint>,
    acknowledged: Arc<Mutex<BTreeSet<String>>>,
    stop: Arc<AtomicBool>,
) -> Result<()> {
    let mut apis: Vec<Option<ApiConnection>> = endpoints.iter().map(|_| None).collect();

    for number in (0..).take_while(|_| !stop.load(Ordering::Acquire)) {
        let name = format!("upgrade-{host}-{number}");

        let body =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"c": name}});

        for attempt in 0.. {
            let server = (host + attempt) % SERVERS;

            let sending = async {
                let mut api = match apis[server].take() {
                    Some(api) => api,
                    None => endpoints[server].connect().await?,
                };

                let answer = api.send(Method::POST, CONFIGMAPS, Some(&body)).await?;
                apis[server] = Some(api);
                anyhow::Ok(answer)
            };

            match tokio::time::timeout(Duration::from_secs(2), sending).await {
                Ok(Ok((StatusCode::CREATED, _))) => break,
                // An earlier attempt was committed, and its answer was lost.
                Ok(Ok((StatusCode::CONFLICT, _))) if attempt > 0 => break,
                Ok(Ok((status, answer))) if !status.is_server_error() => bail!("{name}: {status} {answer}"),
                failure => ensure!(
                    attempt < RETRIES_MAX,
                    "{name} has failed {attempt} times: {failure:?}"
                ),
            }

            tokio::time::sleep(PAUSE * attempt as u32).await;
        }

        acknowledged
            .lock()
            .expect("no panic while the lock is held")
            .insert(name);

        tokio::time::sleep(Duration::from_millis(5)).await;
    }

    Ok(())
}
