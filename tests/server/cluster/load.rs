//! Clients that write to all servers and watch them while the servers fail, and the comparison of their records with what
//! the servers have.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use http::{Method, StatusCode};
use tests::ledger::CONFIGMAPS;
use tests::server::{AdminEndpoint, Cluster};
use tests::wait::until;

use super::{names, object};

/// A client at each server that writes all the time, and one that watches.
pub struct Load {
    book: Arc<Mutex<Book>>,
    over: Arc<AtomicBool>,
    writers: Vec<tokio::task::JoinHandle<Result<()>>>,
    watcher: tokio::task::JoinHandle<Result<Vec<(u64, String)>>>,
}

#[derive(Default)]
struct Book {
    /// Acknowledged writes: name and revision.
    written: BTreeMap<String, u64>,
    /// Writes without an answer.
    unknown: BTreeSet<String>,
    last: Option<Instant>,
    gap: Duration,
}

impl Book {
    /// Compares the records with the watched events. Returns the names that must exist and those that may exist.
    fn judge(&self, seen: &[(u64, String)]) -> Result<(BTreeSet<String>, BTreeSet<String>)> {
        let revisions: BTreeSet<u64> = self.written.values().copied().collect();

        if revisions.len() != self.written.len() {
            bail!("two writes have the same revision");
        }

        if !seen.is_sorted_by(|one, next| one.0 < next.0) {
            bail!("the watch delivered revisions out of order or twice");
        }

        let by_name: BTreeMap<&String, u64> = seen.iter().map(|(revision, name)| (name, *revision)).collect();

        for (name, revision) in &self.written {
            if by_name.get(name) != Some(revision) {
                bail!(
                    "{name}, acknowledged at {revision}, was watched at {:?}",
                    by_name.get(name)
                );
            }
        }

        Ok((self.written.keys().cloned().collect(), self.unknown.clone()))
    }
}

impl Load {
    pub async fn begin(cluster: &Cluster) -> Result<Self> {
        let (_, list) = cluster[0]
            .api()
            .await?
            .send(Method::GET, CONFIGMAPS, None)
            .await?;

        let after = list["metadata"]["resourceVersion"]
            .as_str()
            .context("a list has a revision")?
            .to_owned();

        let book = Arc::<Mutex<Book>>::default();
        let over = Arc::<AtomicBool>::default();
        let endpoints = [0, 1, 2].map(|host| cluster[host].endpoint.clone());

        let writer = |host| {
            tokio::spawn(write(
                cluster[host].endpoint.clone(),
                host,
                book.clone(),
                over.clone(),
            ))
        };

        let writers = (0..3).map(writer).collect();
        let watcher = tokio::spawn(watch(endpoints, after, over.clone()));

        Ok(Self {
            book,
            over,
            writers,
            watcher,
        })
    }

    fn book(&self) -> std::sync::MutexGuard<'_, Book> {
        self.book.lock().expect("no panic while the lock is held")
    }

    pub fn written(&self) -> BTreeSet<String> {
        self.book().written.keys().cloned().collect()
    }

    pub fn clear_gap(&self) {
        self.book().gap = Duration::ZERO;
    }

    /// The longest time without an acknowledged write.
    pub fn gap(&self) -> Duration {
        self.book().gap
    }

    pub async fn has_progress(&self) -> Result<()> {
        let before = self.written().len();

        until(
            "writes work again",
            async || Ok(self.written().len() > before + 5),
        )
        .await
    }

    /// Compares the records with the objects of every server and with the watched events.
    pub async fn end(self, cluster: &Cluster) -> Result<()> {
        self.over.store(true, Ordering::Release);

        for writer in self.writers {
            writer.await??;
        }

        let seen = self.watcher.await??;

        let (written, unknown) = self
            .book
            .lock()
            .expect("no panic while the lock is held")
            .judge(&seen)?;

        for host in 0..3 {
            let (_, list) = cluster[host]
                .api()
                .await?
                .send(Method::GET, CONFIGMAPS, None)
                .await?;

            let mut there = names(&list);
            there.retain(|name| name.starts_with("load-"));

            if let Some(lost) = written.difference(&there).next() {
                bail!("{lost} was acknowledged and is not on server {host}");
            }

            if let Some(strange) = there
                .iter()
                .find(|name| !written.contains(*name) && !unknown.contains(*name))
            {
                bail!("{strange} is on server {host}, but no client wrote it");
            }
        }

        eprintln!(
            "{} writes were acknowledged, {} had no answer",
            written.len(),
            unknown.len()
        );

        Ok(())
    }
}

/// Writes new names to a server until the end of the load. After a failure it connects again.
async fn write(
    endpoint: AdminEndpoint,
    host: usize,
    book: Arc<Mutex<Book>>,
    over: Arc<AtomicBool>,
) -> Result<()> {
    let mut number = 0_u64;

    while !over.load(Ordering::Acquire) {
        let Ok(mut api) = endpoint.connect().await else {
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        };

        while !over.load(Ordering::Acquire) {
            number += 1;
            let name = format!("load-{host}-{number}");
            let body = object(&name);
            let sending = api.send(Method::POST, CONFIGMAPS, Some(&body));
            let answer = tokio::time::timeout(Duration::from_millis(500), sending).await;
            let mut book = book.lock().expect("no panic while the lock is held");

            match answer {
                Ok(Ok((StatusCode::CREATED, answer))) => {
                    let revision = answer["metadata"]["resourceVersion"].as_str();

                    book.written
                        .insert(name, revision.context("a resourceVersion")?.parse()?);

                    let now = Instant::now();

                    if let Some(last) = book.last.replace(now) {
                        book.gap = book.gap.max(now - last);
                    }
                }
                Ok(Ok((status, answer))) if !status.is_server_error() => bail!("{name}: {status} {answer}"),
                Ok(Ok(_) | Err(_)) | Err(_) => {
                    book.unknown.insert(name);
                    break;
                }
            }
        }
    }

    Ok(())
}

/// Watches one server after the other, each from the revision of the last event.
async fn watch(
    endpoints: [AdminEndpoint; 3],
    mut after: String,
    over: Arc<AtomicBool>,
) -> Result<Vec<(u64, String)>> {
    let mut seen = Vec::new();
    let mut host = 0;
    let mut silent = 0;

    // After the end of the load, it continues until no more events arrive.
    while silent < 3 {
        host = (host + 1) % 3;
        let path = format!("{CONFIGMAPS}?watch=1&resourceVersion={after}");
        let opened = async { endpoints[host].connect().await?.watch(&path).await };

        let Ok(mut watch) = opened.await else {
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        };

        let mut came = false;

        loop {
            let event = match tokio::time::timeout(Duration::from_secs(1), watch.next()).await {
                Ok(Ok(Some(event))) => event,
                _ => break,
            };

            if event["type"] == "ERROR" {
                bail!("the watch after {after} ended with {event}");
            }

            let metadata = &event["object"]["metadata"];

            let revision = metadata["resourceVersion"]
                .as_str()
                .context("an event has a revision")?;

            after = revision.to_owned();
            came = true;
            let name = metadata["name"].as_str().context("an object has a name")?;
            seen.push((revision.parse()?, name.to_owned()));
        }

        silent = if over.load(Ordering::Acquire) && !came {
            silent + 1
        } else {
            0
        };
    }

    Ok(seen)
}
