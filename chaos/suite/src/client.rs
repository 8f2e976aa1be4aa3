//! A client of the cluster. It sends each request once, and moves to another server if one does not answer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use serde_json::{Value, json};
use tests::random::Random;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::cluster::{ApiServers, NoReplyError, WorkloadRequest};
use crate::history::{EntryOutcome, HistoryEntry, HistoryFact, HistoryRecorder, Revision, RunMicros};

/// How long a client waits for an answer during the load.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// How long it waits for the answer to a request that has to succeed.
const PATIENT_ANSWER_MAX: Duration = Duration::from_secs(15);
const RETRY: Duration = Duration::from_millis(250);
/// The time after which the server ends a watch. Shortly before, it sends a bookmark.
const WATCH_SECONDS: u64 = 4;
/// Percentage of requests after which a client changes its server without a reason.
const MOVE_PERCENT: u64 = 10;

pub struct WorkloadClient {
    pub servers: Arc<dyn ApiServers>,
    pub history: HistoryRecorder,
    /// Cancelled when all faults are healed.
    pub over: CancellationToken,
    pub random: Random,
    /// The server of the next request.
    pub server: usize,
    /// The shortest average pause between two operations.
    pub pause_min_ms: u64,
}

/// A completed request.
#[derive(Debug)]
pub struct RecordedResponse {
    pub began: RunMicros,
    pub ended: RunMicros,
    pub server: usize,
    pub outcome: EntryOutcome,
    /// 0 if no answer arrived.
    pub code: u16,
    pub body: Value,
}

impl RecordedResponse {
    pub fn is_ok(&self) -> bool {
        self.outcome == EntryOutcome::Ok
    }
}

/// Objects by their names.
pub type ObjectsByName = BTreeMap<String, Value>;

impl WorkloadClient {
    /// Another client with random numbers of its own.
    pub fn fork(&mut self) -> Self {
        self.server = (self.server + 1) % self.servers.count();

        Self {
            servers: self.servers.clone(),
            history: self.history.clone(),
            over: self.over.clone(),
            random: self.random.fork(),
            ..*self
        }
    }

    /// Pauses for about this time. Returns false when the load is over.
    pub async fn goes_on(&mut self, pause_ms: u64) -> bool {
        let pause = 1 + self.random.below(2 * pause_ms.max(self.pause_min_ms));

        self.over
            .run_until_cancelled(sleep(Duration::from_millis(pause)))
            .await
            .is_some()
    }

    /// A value that no other operation writes.
    pub fn unique(&self) -> u64 {
        self.history.now()
    }

    pub async fn send(&mut self, request: WorkloadRequest) -> RecordedResponse {
        self.send_within(request, ANSWER_MAX).await
    }

    async fn send_within(&mut self, request: WorkloadRequest, limit: Duration) -> RecordedResponse {
        let began = self.history.now();
        let server = self.server;

        let reply = timeout(limit, self.servers.send(server, request))
            .await
            .unwrap_or(Err(NoReplyError::Unanswered));

        let outcome = match reply {
            Ok((200..300, _)) => EntryOutcome::Ok,
            Ok((400..500 | 503, _)) | Err(NoReplyError::NotSent) => EntryOutcome::Failed,
            _ => EntryOutcome::Unknown,
        };

        let (code, body) = reply.unwrap_or_default();

        if !(200..500).contains(&code) || self.random.below(100) < MOVE_PERCENT {
            self.move_on();
        }

        RecordedResponse {
            began,
            ended: self.history.now(),
            server,
            outcome,
            code,
            body,
        }
    }

    /// Selects another server.
    pub fn move_on(&mut self) {
        let count = self.servers.count();
        self.server = (self.server + 1 + self.random.below(count.max(2) as u64 - 1) as usize) % count;
    }

    pub fn record(&self, answer: &RecordedResponse, fact: HistoryFact) {
        let RecordedResponse {
            began,
            ended,
            server,
            outcome,
            ..
        } = *answer;

        self.history.record(HistoryEntry {
            began,
            ended,
            server: Some(server),
            outcome,
            fact,
        });
    }

    /// Sends and records a request that no check looks at.
    pub async fn drive(&mut self, request: WorkloadRequest) -> RecordedResponse {
        let text = format!("{} {}", request.method, request.path);
        let answer = self.send(request).await;

        self.record(
            &answer,
            HistoryFact::Request(format!("{text}: {} at {}", answer.code, revision(&answer.body))),
        );

        answer
    }

    /// Repeats a request until it succeeds, or until the object that it creates exists. With `only`, no other server is asked.
    pub async fn insist(&mut self, request: WorkloadRequest, only: Option<usize>) -> RecordedResponse {
        loop {
            self.server = only.unwrap_or(self.server);
            let answer = self.send_within(request.clone(), PATIENT_ANSWER_MAX).await;

            if answer.is_ok() || answer.body["reason"] == "AlreadyExists" {
                return answer;
            }

            let text = format!(
                "{} {}: {} {}",
                request.method, request.path, answer.code, answer.body["message"]
            );

            self.record(&answer, HistoryFact::Request(text));
            sleep(RETRY).await;
        }
    }

    pub async fn create(&mut self, collection: &str, object: Value) {
        self.insist(WorkloadRequest::post(collection, object), None).await;
    }

    /// Reads something until it is as wanted, and returns it.
    pub async fn until(&mut self, path: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
        loop {
            let answer = self.insist(WorkloadRequest::get(path), None).await;

            if is_wanted(&answer.body) {
                return answer.body;
            }

            sleep(RETRY * 4).await;
        }
    }

    /// Watches a collection for some seconds. Has no events if the server does not answer.
    pub async fn watch(&mut self, collection: &str, after: Revision) -> BoxStream<'static, Value> {
        let options = format!("watch=1&allowWatchBookmarks=true&timeoutSeconds={WATCH_SECONDS}");

        let opening = self.servers.watch(
            self.server,
            format!("{collection}?{options}&resourceVersion={after}"),
        );

        let events = timeout(ANSWER_MAX, opening).await.ok().flatten();
        let limit = sleep(Duration::from_secs(WATCH_SECONDS + 1));
        futures::stream::iter(events).flatten().take_until(limit).boxed()
    }

    /// Passes every state of a collection to `see`. Never returns. States are skipped only if a watch cannot resume.
    pub async fn follow(mut self, collection: &str, mut see: impl FnMut(&ObjectsByName)) {
        loop {
            let list = self.insist(WorkloadRequest::get(collection), None).await.body;

            let mut objects: ObjectsByName = items(&list)
                .iter()
                .map(|item| (name(item).to_owned(), item.clone()))
                .collect();

            let mut after = revision(&list);
            see(&objects);

            'resumable: loop {
                sleep(RETRY / 5).await;
                let mut events = self.watch(collection, after).await;

                while let Some(mut event) = events.next().await {
                    let object = event["object"].take();
                    after = after.max(revision(&object));

                    match event["type"].as_str() {
                        Some("ERROR") if object["code"] == 410 => break 'resumable,
                        Some("ADDED" | "MODIFIED") => objects.insert(name(&object).to_owned(), object),
                        Some("DELETED") => objects.remove(name(&object)),
                        _ => continue,
                    };

                    see(&objects);
                }

                self.move_on();
            }
        }
    }
}

/// The number in a text of JSON, or 0.
pub fn number(text: &Value) -> u64 {
    text.as_str()
        .and_then(|text| text.parse().ok())
        .unwrap_or_default()
}

pub fn revision(object: &Value) -> Revision {
    number(&object["metadata"]["resourceVersion"])
}

pub fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

pub fn items(list: &Value) -> &[Value] {
    list["items"].as_array().map(Vec::as_slice).unwrap_or_default()
}

/// The numbers in the names of a list that consist of a prefix and a number.
pub fn numbered(list: &Value, prefix: &str) -> Vec<u64> {
    items(list)
        .iter()
        .filter_map(|item| name(item).strip_prefix(prefix)?.parse().ok())
        .collect()
}

/// A ConfigMap with one value.
pub fn config_map(name: impl ToString, value: u64) -> Value {
    json!({"metadata": {"name": name.to_string()}, "data": {"value": value.to_string()}})
}
