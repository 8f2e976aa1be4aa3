//! A record of the writes that a server has acknowledged, kept by the clients that write. The effects of faults are
//! checked against this record and not against what the server reports.
//!
//! A write whose answer was lost because of a fault may or may not have taken effect; both results are correct.

use std::collections::{BTreeMap, HashMap};

use anyhow::{Context, Result, bail};
use http::{Method, StatusCode};
use serde_json::{Value, json};

use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::api::{ApiAccess, ApiConnection};
use crate::random::Random;

/// The collection that the writers use.
pub const CONFIGMAPS: &str = "/api/v1/namespaces/default/configmaps";
/// Number of writers at the same time.
const WRITERS: u64 = 4;
/// Number of names per writer: few, so that names are created, changed and deleted repeatedly.
const NAMES: u64 = 12;
/// The tests require more than four writes for each fault.
const ACKNOWLEDGED_MIN: usize = 5;

/// The state of an object according to the answers to its writer.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ObjectPresence {
    Absent,
    Present { content: String, revision: u64 },
}

/// The states that an object may have after the next start: the acknowledged one, or that after a write without an
/// answer.
#[derive(Debug, Clone)]
struct PossibleStates {
    acknowledged: ObjectPresence,
    /// The content after the write without an answer. `Some(None)` stands for a deletion.
    attempted: Option<Option<String>>,
}

type WriterLedger = BTreeMap<String, PossibleStates>;
/// The record of one writer, and the resourceVersions that it received.
type Written = (WriterLedger, Vec<u64>);

/// How a writer treats a refused write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalPolicy {
    /// As an error, because the test gives the server no reason to refuse it.
    Fail,
    /// As the end of the shift, if the status is 5xx, because a failing disk refuses writes. It is unknown whether the
    /// write took effect.
    Stop,
}

/// The records of all writers, and every resourceVersion that they received.
pub struct WriteLedger {
    books: Vec<WriterLedger>,
    given: Revisions,
    random: Random,
    round: u64,
}

/// Running writers.
pub struct RunningWriters {
    writers: Vec<JoinHandle<Result<Written>>>,
    /// The number of acknowledged writes that have a resourceVersion.
    acknowledged: watch::Receiver<usize>,
}

impl RunningWriters {
    /// Waits until some writes are acknowledged, so that a fault has something to lose on a busy machine too. Also returns if
    /// all writers have ended; [`WriteLedger::end`] then has their errors.
    pub async fn until_acknowledged(&mut self) {
        let _ = self
            .acknowledged
            .wait_for(|count| *count >= ACKNOWLEDGED_MIN)
            .await;
    }
}

impl WriteLedger {
    pub fn new(seed: u64) -> Self {
        let books = (0..WRITERS).map(|_| WriterLedger::new()).collect();

        Self {
            books,
            given: Revisions::default(),
            random: Random(seed),
            round: 0,
        }
    }

    /// Starts the writers. Each writes until its connection breaks or a refusal ends its shift.
    pub fn begin(&mut self, access: &ApiAccess, refusal: RefusalPolicy) -> RunningWriters {
        let round = self.round;
        let books = std::mem::take(&mut self.books);
        let (counter, acknowledged) = watch::channel(0);

        let start = |(book, number)| {
            let writer = LedgerWriter {
                number,
                round,
                random: self.random.fork(),
                refusal,
                counter: counter.clone(),
            };

            tokio::spawn(writer.write(access.clone(), book))
        };

        RunningWriters {
            writers: books.into_iter().zip(0..).map(start).collect(),
            acknowledged,
        }
    }

    /// Waits for the writers and returns the number of acknowledged writes. Fails if a write was refused that should
    /// not have been, or if a resourceVersion was used before.
    pub async fn end(&mut self, shift: RunningWriters) -> Result<usize> {
        let mut written = Vec::new();

        for writer in shift.writers {
            let (book, revisions) = writer.await?.with_context(|| format!("round {}", self.round))?;
            self.books.push(book);
            written.extend(revisions);
        }

        let count = written.len();
        self.given.add_all(self.round, written)?;
        self.round += 1;
        Ok(count)
    }

    /// The total number of acknowledged writes.
    pub fn acknowledged(&self) -> usize {
        self.given.by_round.len()
    }

    /// The content of any existing object.
    pub fn some_content(&self) -> Option<&str> {
        self.books
            .iter()
            .flat_map(BTreeMap::values)
            .find_map(|belief| match &belief.acknowledged {
                ObjectPresence::Present { content, .. } => Some(content.as_str()),
                ObjectPresence::Absent => None,
            })
    }

    /// Compares the objects of the server with the records. Fails if an acknowledged write is lost, if an object exists
    /// that was never written, or if the resourceVersion has decreased.
    pub async fn check(&mut self, api: &mut ApiConnection) -> Result<()> {
        let (status, list) = api.send(Method::GET, CONFIGMAPS, None).await?;

        if status != StatusCode::OK {
            bail!("list: {status} {list}");
        }

        let now = revision_of(&list)?;

        if now < self.given.highest {
            bail!("resourceVersion went back from {} to {now}", self.given.highest);
        }

        self.given.highest = now;
        let mut there = objects(&list)?;

        for (name, belief) in self.books.iter_mut().flat_map(BTreeMap::iter_mut) {
            let seen = there.remove(name).unwrap_or(ObjectPresence::Absent);
            let attempted = belief.attempted.take();

            let took_effect = attempted.is_some_and(|attempted| match (&seen, attempted) {
                (ObjectPresence::Absent, None) => true,
                (ObjectPresence::Present { content, .. }, Some(attempted)) => *content == attempted,
                _ => false,
            });

            if seen != belief.acknowledged && !took_effect {
                bail!(
                    "{name}: acknowledged as {:?}, but now it is {seen:?}",
                    belief.acknowledged
                );
            }

            if let ObjectPresence::Present { revision, .. } = &seen
                && *revision > now
            {
                bail!("{name}: revision {revision} is newer than the list's {now}");
            }

            belief.acknowledged = seen;
        }

        there.retain(|name, _| name.starts_with('w'));

        if !there.is_empty() {
            bail!("no writer created {there:?}");
        }

        Ok(())
    }
}

struct LedgerWriter {
    number: u64,
    round: u64,
    random: Random,
    refusal: RefusalPolicy,
    counter: watch::Sender<usize>,
}

impl LedgerWriter {
    /// Creates, changes and deletes objects, and records every answer.
    async fn write(mut self, access: ApiAccess, mut book: WriterLedger) -> Result<Written> {
        let mut revisions = Vec::new();

        let Ok(mut api) = access.connect().await else {
            return Ok((book, revisions));
        };

        for step in 0_u64.. {
            let name = format!("w{}-{}", self.number, self.random.below(NAMES));

            let belief = book.entry(name.clone()).or_insert(PossibleStates {
                acknowledged: ObjectPresence::Absent,
                attempted: None,
            });

            let content = format!("content-{}-{}-{step}", self.number, self.round);
            let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"c": content}});
            let path = format!("{CONFIGMAPS}/{name}");
            let delete = self.random.below(3) == 0;

            let (method, path, body, attempted) = match (&belief.acknowledged, delete) {
                (ObjectPresence::Absent, _) => {
                    (Method::POST, CONFIGMAPS, Some(&object), Some(content.clone()))
                }
                (ObjectPresence::Present { .. }, true) => (Method::DELETE, path.as_str(), None, None),
                (ObjectPresence::Present { .. }, false) => {
                    (Method::PUT, path.as_str(), Some(&object), Some(content.clone()))
                }
            };

            belief.attempted = Some(attempted.clone());

            let Ok((status, answer)) = api.send(method.clone(), path, body).await else {
                break;
            };

            if status.is_server_error() && self.refusal == RefusalPolicy::Stop {
                break;
            }

            if !status.is_success() {
                bail!("{method} {path}: {status} {answer}");
            }

            belief.attempted = None;

            belief.acknowledged = match attempted {
                None => ObjectPresence::Absent,
                Some(content) => {
                    let revision = revision_of(&answer)?;
                    revisions.push(revision);
                    self.counter.send_modify(|count| *count += 1);
                    ObjectPresence::Present { content, revision }
                }
            };
        }

        Ok((book, revisions))
    }
}

fn objects(list: &Value) -> Result<HashMap<String, ObjectPresence>> {
    let items = list["items"].as_array().context("a list has items")?;

    items
        .iter()
        .map(|item| {
            let name = item["metadata"]["name"]
                .as_str()
                .context("an object has a name")?
                .to_owned();

            let content = item["data"]["c"].as_str().unwrap_or_default().to_owned();

            Ok((
                name,
                ObjectPresence::Present {
                    content,
                    revision: revision_of(item)?,
                },
            ))
        })
        .collect()
}

fn revision_of(object: &Value) -> Result<u64> {
    let text = object["metadata"]["resourceVersion"]
        .as_str()
        .context("an object has a resourceVersion")?;

    Ok(text.parse()?)
}

/// The resourceVersions in the answers to writes, with their rounds.
#[derive(Default)]
struct Revisions {
    by_round: HashMap<u64, u64>,
    highest: u64,
}

impl Revisions {
    /// Checks that the revisions of a round are new, and higher than all revisions known at its beginning.
    fn add_all(&mut self, round: u64, revisions: Vec<u64>) -> Result<()> {
        let known = self.highest;

        for revision in revisions {
            if revision <= known {
                bail!("round {round} received {revision} although {known} was known before");
            }

            if let Some(before) = self.by_round.insert(revision, round) {
                bail!("rounds {before} and {round} both received {revision}");
            }

            self.highest = self.highest.max(revision);
        }

        Ok(())
    }
}
