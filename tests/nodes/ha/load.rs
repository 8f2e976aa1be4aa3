//! Clients of the cluster that work all the time, each with one retry as most programs do, and the record of what they lost.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::api::{ApiAccess, ApiConnection};
use tests::ledger::CONFIGMAPS;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

/// How long a client waits for an answer before it tries again.
const ANSWER_MAX: Duration = Duration::from_secs(15);
/// Pause between two requests of a client, so that the load leaves time for the cluster.
const PAUSE: Duration = Duration::from_millis(20);
const WRITERS: usize = 3;

pub struct Load {
    tally: Arc<Mutex<Tally>>,
    over: Arc<AtomicBool>,
    clients: Vec<JoinHandle<()>>,
    watcher: JoinHandle<Result<BTreeMap<String, u64>>>,
}

/// What the clients lost during a fault.
#[derive(Debug, Default)]
pub struct ClientLosses {
    /// The longest pause between two acknowledged writes.
    pub pause: Duration,
    /// Requests that failed after one retry, with the reason.
    pub failed: Vec<String>,
    /// Requests that succeeded with the retry, with the reason of the first failure.
    pub retried: Vec<String>,
    /// Watches that could not continue where they had ended.
    pub relists: usize,
    /// Containers that were started again.
    pub restarted: u64,
}

#[derive(Default)]
struct Tally {
    losses: ClientLosses,
    /// Acknowledged writes, with the revision if the first attempt was answered.
    written: BTreeMap<String, Option<u64>>,
    last: Option<Instant>,
}

impl fmt::Display for ClientLosses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            pause,
            failed,
            retried,
            relists,
            restarted,
        } = self;

        write!(
            f,
            "writes pause {:>5} ms, {} failed, {} retried, {restarted} restarted, {relists} relists",
            pause.as_millis(),
            failed.len(),
            retried.len()
        )?;

        failed
            .iter()
            .try_for_each(|reason| write!(f, "\n    failed: {reason}"))?;

        retried
            .iter()
            .try_for_each(|reason| write!(f, "\n    retried: {reason}"))
    }
}

impl Load {
    /// Starts clients of the API and of the Service behind a port.
    pub async fn begin(access: &ApiAccess, port: u16) -> Result<Self> {
        let list = access
            .connect()
            .await?
            .send(Method::GET, CONFIGMAPS, None)
            .await?
            .1;

        let after = list["metadata"]["resourceVersion"]
            .as_str()
            .context("a list has a revision")?
            .to_owned();

        let tally = Arc::<Mutex<Tally>>::default();
        let over = Arc::<AtomicBool>::default();

        let mut clients: Vec<JoinHandle<()>> = (0..WRITERS)
            .map(|number| tokio::spawn(write(access.clone(), number, tally.clone(), over.clone())))
            .collect();

        clients.push(tokio::spawn(visit(port, tally.clone(), over.clone())));
        let watcher = tokio::spawn(watch(access.clone(), after, tally.clone(), over.clone()));

        let load = Self {
            tally,
            over,
            clients,
            watcher,
        };

        load.has_progress().await?;
        Ok(load)
    }

    /// Returns what was lost since the last call.
    pub fn take(&self) -> ClientLosses {
        std::mem::take(&mut lock(&self.tally).losses)
    }

    /// Waits until several new writes are acknowledged.
    pub async fn has_progress(&self) -> Result<()> {
        let count = || lock(&self.tally).written.len();
        let before = count();
        super::until("writes succeed", async || Ok(count() > before + 10)).await
    }

    /// Ends the clients, and compares the acknowledged writes with the watched events.
    pub async fn end(self) -> Result<()> {
        self.over.store(true, Ordering::Release);

        for client in self.clients {
            client.await?;
        }

        let seen = self.watcher.await??;
        let written = std::mem::take(&mut lock(&self.tally).written);

        for (name, revision) in &written {
            let watched = seen
                .get(name)
                .with_context(|| format!("{name} was acknowledged, not watched"))?;

            ensure!(
                revision.is_none_or(|revision| revision == *watched),
                "{name} was watched at {watched}"
            );
        }

        eprintln!("{} writes were acknowledged and watched", written.len());
        Ok(())
    }
}

fn lock(tally: &Mutex<Tally>) -> MutexGuard<'_, Tally> {
    tally.lock().expect("no panic while the lock is held")
}

/// Creates one object after the other. An object that exists already at the second attempt was created by the first one.
async fn write(access: ApiAccess, number: usize, tally: Arc<Mutex<Tally>>, over: Arc<AtomicBool>) {
    let mut connection = None;

    for count in 0.. {
        if over.load(Ordering::Acquire) {
            return;
        }

        let name = format!("ha-{number}-{count}");
        let body = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
        let first = create(&access, &mut connection, &body).await;

        let answer = match &first {
            Ok(_) => None,
            Err(_) => Some(create(&access, &mut connection, &body).await),
        };

        lock(&tally).record(name, first, answer);
        tokio::time::sleep(PAUSE).await;
    }
}

impl Tally {
    /// Records the results of the first attempt and, if that one failed, of the second one.
    fn record(&mut self, name: String, first: Result<Option<u64>>, second: Option<Result<Option<u64>>>) {
        match (first, second) {
            (Ok(revision), _) => self.acknowledge(name, revision),
            (Err(first), Some(Ok(revision))) => {
                self.losses.retried.push(format!("{name}: {first:#}"));
                self.acknowledge(name, revision);
            }
            (Err(first), second) => {
                let second = second.and_then(Result::err);

                self.losses
                    .failed
                    .push(format!("{name}: {first:#}; then {second:?}"));
            }
        }
    }

    fn acknowledge(&mut self, name: String, revision: Option<u64>) {
        self.written.insert(name, revision);
        let now = Instant::now();

        if let Some(last) = self.last.replace(now) {
            self.losses.pause = self.losses.pause.max(now - last);
        }
    }
}

/// Returns the revision of the new object, or `None` if the object existed. Keeps the connection after a success; a server
/// that fails may be about to close it.
async fn create(access: &ApiAccess, kept: &mut Option<ApiConnection>, body: &Value) -> Result<Option<u64>> {
    let sending = async {
        let mut api = match kept.take() {
            Some(api) => api,
            None => access.connect().await?,
        };

        let answer = api.send(Method::POST, CONFIGMAPS, Some(body)).await?;

        if matches!(answer.0, StatusCode::CREATED | StatusCode::CONFLICT) {
            *kept = Some(api);
        }

        anyhow::Ok(answer)
    };

    match tokio::time::timeout(ANSWER_MAX, sending)
        .await
        .context("no answer")??
    {
        (StatusCode::CREATED, answer) => Ok(answer["metadata"]["resourceVersion"]
            .as_str()
            .map(str::parse)
            .transpose()?),
        (StatusCode::CONFLICT, _) => Ok(None),
        (status, answer) => bail!("{status} {}", answer["message"]),
    }
}

/// Sends requests to the Service, each over a new connection.
async fn visit(port: u16, tally: Arc<Mutex<Tally>>, over: Arc<AtomicBool>) {
    while !over.load(Ordering::Acquire) {
        if let Err(first) = request(port).await {
            let second = request(port).await;
            let losses = &mut lock(&tally).losses;

            match second {
                Ok(()) => losses.retried.push(format!("GET /: {first:#}")),
                Err(second) => losses.failed.push(format!("GET /: {first:#}; then {second:#}")),
            }
        }

        tokio::time::sleep(PAUSE).await;
    }
}

async fn request(port: u16) -> Result<()> {
    let asking = async {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;

        ensure!(
            answer.contains(" 200 ") && answer.ends_with("works\n"),
            "the answer is {answer:?}"
        );

        Ok(())
    };

    tokio::time::timeout(ANSWER_MAX, asking)
        .await
        .context("no answer")?
}

/// Watches the written objects, and continues after each interruption with the last revision. Returns the revision at which
/// each object appeared.
async fn watch(
    access: ApiAccess,
    mut after: String,
    tally: Arc<Mutex<Tally>>,
    over: Arc<AtomicBool>,
) -> Result<BTreeMap<String, u64>> {
    let mut seen = BTreeMap::new();
    let mut silent = 0;

    // After the end of the load, it continues until no more events arrive.
    while silent < 3 {
        let path = format!("{CONFIGMAPS}?watch=1&resourceVersion={after}");
        let opening = async { access.connect().await?.watch(&path).await };

        let Ok(Ok(mut watch)) = tokio::time::timeout(ANSWER_MAX, opening).await else {
            continue;
        };

        let mut came = false;

        while let Ok(Ok(Some(event))) = tokio::time::timeout(Duration::from_secs(2), watch.next()).await {
            if event["type"] == "ERROR" {
                lock(&tally).losses.relists += 1;

                let list = access
                    .connect()
                    .await?
                    .send(Method::GET, CONFIGMAPS, None)
                    .await?
                    .1;

                after = list["metadata"]["resourceVersion"]
                    .as_str()
                    .context("a revision")?
                    .to_owned();

                break;
            }

            let metadata = &event["object"]["metadata"];

            after = metadata["resourceVersion"]
                .as_str()
                .context("a revision")?
                .to_owned();

            let name = metadata["name"].as_str().context("a name")?.to_owned();
            came = true;

            ensure!(
                seen.insert(name.clone(), after.parse()?).is_none(),
                "{name} was watched twice"
            );
        }

        silent = if over.load(Ordering::Acquire) && !came {
            silent + 1
        } else {
            0
        };
    }

    Ok(seen)
}
