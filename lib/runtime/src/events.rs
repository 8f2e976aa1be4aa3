//! Writes Event objects about the actions of a controller.
//!
//! Recording never blocks and never fails a reconcile: if the backlog is full, the event is dropped.
//! Repetitions of an event increase its count.
//!
//! Upstream: `k8s.io/client-go/tools/record`, `k8s.io/client-go/tools/events`.

mod correlate;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use values::time;

use self::correlate::Correlator;
use crate::client::{Client, PatchKind};
use crate::failure;
use crate::metadata::Metadata;
use crate::resource::Resource;

/// Events that wait to be written. Further ones are dropped, because the server is slower than the
/// controller.
const BACKLOG_MAX: usize = 1000;
/// Events that are remembered to count their repetitions, as in upstream's cache.
const REMEMBERED_MAX: usize = 4096;
/// Shortest time between two updates of a series after its start.
const SERIES_REFRESH: SignedDuration = SignedDuration::from_mins(30);
/// Time limit for one write, so that a write without an answer does not block the backlog.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

static EVENTS: Resource = Resource::namespaced("", "v1", "events", "Event");
static SERIES_EVENTS: Resource = Resource::namespaced("events.k8s.io", "v1", "events", "Event");

/// The type of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Normal operation.
    Normal,
    /// A problem that a user may have to solve.
    Warning,
}

/// The object that an event is about.
#[allow(missing_docs, reason = "the fields are named as in the API")]
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Regarding {
    pub api_version: String,
    pub kind: String,
    /// Empty for cluster-scoped objects.
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// The version that caused the event, or empty.
    pub resource_version: String,
}

impl Regarding {
    /// A reference to an object of this resource.
    pub fn new(resource: &Resource, metadata: &Metadata) -> Regarding {
        Regarding {
            api_version: resource.api_version(),
            kind: resource.kind.to_string(),
            namespace: metadata.namespace.clone(),
            name: metadata.name.clone(),
            uid: metadata.uid.clone(),
            resource_version: metadata.resource_version.clone(),
        }
    }

    fn tree(&self) -> Value {
        let mut tree =
            json!({ "kind": self.kind, "name": self.name, "uid": self.uid, "apiVersion": self.api_version });
        for (field, value) in [("namespace", &self.namespace), ("resourceVersion", &self.resource_version)] {
            if !value.is_empty() {
                tree[field] = value.as_str().into();
            }
        }
        tree
    }
}

/// The event API that a component uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Style {
    /// core/v1, where a repeated event has a `count`.
    Count,
    /// events.k8s.io/v1, where a repeated event has a `series`.
    Series {
        /// The value of `reportingInstance`.
        instance: String,
    },
}

#[derive(Debug)]
struct PendingEvent {
    regarding: Regarding,
    severity: Severity,
    reason: String,
    action: String,
    message: String,
    at: Timestamp,
}

/// Records the events of one component. Clones share its backlog.
#[derive(Clone)]
pub struct Recorder {
    source: Arc<Source>,
    notes: mpsc::Sender<PendingEvent>,
}

impl Recorder {
    /// Starts a task that writes the events of `component` until cancelled.
    pub fn start(client: Client, component: &str, style: Style, cancel: CancellationToken) -> Recorder {
        let (notes, backlog) = mpsc::channel(BACKLOG_MAX);
        let source = Arc::new(Source { client, component: component.to_owned(), style });
        let writer = Writer {
            source: Arc::clone(&source),
            known: BTreeMap::new(),
            correlator: Correlator::default(),
            order: VecDeque::new(),
        };
        tokio::spawn(async move {
            tokio::select! {
                () = cancel.cancelled() => {}
                () = writer.write_all(backlog) => {}
            }
        });
        Recorder { source, notes }
    }

    /// Writes a normal event that is never repeated. It does not pass the backlog, so that none is dropped however many there
    /// are; the caller bounds the number of calls at a time.
    pub fn write_single(
        &self,
        regarding: Regarding,
        (reason, action): (&str, &str),
        message: String,
    ) -> BoxFuture<'_, ()> {
        let (reason, action) = (reason.to_owned(), action.to_owned());
        let note = PendingEvent {
            regarding,
            severity: Severity::Normal,
            reason,
            action,
            message,
            at: crate::clock::now(),
        };
        Box::pin(async move { logged(&note, self.source.create(&note, &note.message)).await })
    }

    /// Records one event.
    pub fn event(&self, regarding: Regarding, severity: Severity, reason: &str, message: String) {
        self.event_of_action(regarding, severity, (reason, ""), message);
    }

    /// Records one event with the `action` that events.k8s.io/v1 requires.
    pub fn event_of_action(
        &self,
        regarding: Regarding,
        severity: Severity,
        (reason, action): (&str, &str),
        message: String,
    ) {
        let note = PendingEvent {
            regarding,
            severity,
            reason: reason.to_owned(),
            action: action.to_owned(),
            message,
            at: crate::clock::now(),
        };
        if self.notes.try_send(note).is_err() {
            tracing::warn!(reason, "event dropped, backlog full");
        }
    }
}

type Identity = (Regarding, Severity, String, String);

struct WrittenEvent {
    name: String,
    count: i64,
    written: Timestamp,
}

impl WrittenEvent {
    /// Counts a repetition. Returns the event's name and a patch with the new count, if one is due.
    fn repeat(&mut self, style: &Style, message: &str, now: Timestamp) -> Option<(String, Value)> {
        self.count += 1;
        let patch = match style {
            Style::Count => {
                json!({ "count": self.count, "lastTimestamp": time::format(now), "message": message })
            }
            // A series is written when it starts and then at most every `SERIES_REFRESH`.
            Style::Series { .. } if self.count == 2 || now.duration_since(self.written) > SERIES_REFRESH => {
                json!({ "series": { "count": self.count, "lastObservedTime": time::format_micro(now) } })
            }
            Style::Series { .. } => return None,
        };
        self.written = now;
        Some((self.name.clone(), patch))
    }
}

/// The component that reports events.
struct Source {
    client: Client,
    component: String,
    style: Style,
}

struct Writer {
    source: Arc<Source>,
    known: BTreeMap<Identity, WrittenEvent>,
    correlator: Correlator,
    order: VecDeque<Identity>,
}

impl Writer {
    async fn write_all(mut self, mut backlog: mpsc::Receiver<PendingEvent>) {
        while let Some(note) = backlog.recv().await {
            panics::contained("events", &note.regarding.name, logged(&note, self.write(&note))).await;
        }
    }

    async fn write(&mut self, note: &PendingEvent) -> Result<(), kube::Error> {
        let regarding = Regarding { resource_version: String::new(), ..note.regarding.clone() };
        let (message, text) = match self.source.style {
            Style::Count => {
                let kind = (&regarding, note.severity, note.reason.as_str());
                self.correlator.message(kind, &note.message, note.at)
            }
            // A series ignores the message, so that `1 Insufficient cpu` and `2 Insufficient cpu` belong to
            // one.
            Style::Series { .. } => (note.message.clone(), note.action.clone()),
        };
        let identity = (regarding, note.severity, note.reason.clone(), text);
        let patch =
            self.known.get_mut(&identity).map(|known| known.repeat(&self.source.style, &message, note.at));
        if self.source.style == Style::Count && !self.correlator.allows(&identity.0, note.at) {
            return Ok(());
        }
        let namespace = event_namespace(note);
        match patch {
            Some(None) => return Ok(()),
            Some(Some((name, patch))) => {
                let path = (namespace, name.as_str(), "");
                match self
                    .source
                    .client
                    .patch(self.source.resource(), path, PatchKind::Strategic, &patch)
                    .await
                {
                    Err(error) if failure::is_not_found(&error) => {
                        self.known.remove(&identity);
                    }
                    answer => return answer.map(|_| ()),
                }
            }
            None => {}
        }
        let name = self.source.create(note, &message).await?;
        self.remember(identity, WrittenEvent { name, count: 1, written: note.at });
        Ok(())
    }

    fn remember(&mut self, identity: Identity, known: WrittenEvent) {
        if self.known.insert(identity.clone(), known).is_none() {
            self.order.push_back(identity);
        }
        while self.order.len() > REMEMBERED_MAX {
            if let Some(oldest) = self.order.pop_front() {
                self.known.remove(&oldest);
            }
        }
    }
}

/// Waits for a write and logs its failure.
async fn logged<T>(note: &PendingEvent, write: impl Future<Output = Result<T, kube::Error>>) {
    match tokio::time::timeout(WRITE_TIMEOUT, write).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) if failure::is_namespace_terminating(&error) || failure::is_not_found(&error) => {}
        // The server has logged it once.
        Ok(Err(error)) if failure::is_out_of_space(&error) => {}
        Ok(Err(error)) => {
            tracing::warn!(reason = note.reason, error = failure::message(&error), "failed to write event")
        }
        Err(_) => tracing::warn!(reason = note.reason, "failed to write event in time"),
    }
}

impl Source {
    /// Creates an event and returns its name.
    async fn create(&self, note: &PendingEvent, message: &str) -> Result<String, kube::Error> {
        let (namespace, name) =
            (event_namespace(note), format!("{}.{:x}", note.regarding.name, note.at.as_nanosecond()));
        self.client
            .create(self.resource(), (namespace, "", ""), &self.tree(note, message, (namespace, &name)))
            .await?;
        Ok(name)
    }

    fn resource(&self) -> &'static Resource {
        match self.style {
            Style::Count => &EVENTS,
            Style::Series { .. } => &SERIES_EVENTS,
        }
    }

    fn tree(&self, note: &PendingEvent, message: &str, (namespace, name): (&str, &str)) -> Value {
        let severity = match note.severity {
            Severity::Normal => "Normal",
            Severity::Warning => "Warning",
        };
        let metadata = json!({ "name": name, "namespace": namespace });
        match &self.style {
            Style::Count => json!({
                "apiVersion": "v1",
                "kind": "Event",
                "metadata": metadata,
                "involvedObject": note.regarding.tree(),
                "reason": note.reason,
                "message": message,
                "source": { "component": self.component },
                "firstTimestamp": time::format(note.at),
                "lastTimestamp": time::format(note.at),
                "count": 1,
                "type": severity,
                "reportingComponent": self.component,
                "reportingInstance": "",
            }),
            Style::Series { instance } => json!({
                "apiVersion": "events.k8s.io/v1",
                "kind": "Event",
                "metadata": metadata,
                "eventTime": time::format_micro(note.at),
                "reportingController": self.component,
                "reportingInstance": instance,
                "action": note.action,
                "reason": note.reason,
                "regarding": note.regarding.tree(),
                "note": message,
                "type": severity,
            }),
        }
    }
}

fn event_namespace(note: &PendingEvent) -> &str {
    // Events about cluster-scoped objects belong to the namespace `default`.
    if note.regarding.namespace.is_empty() { "default" } else { &note.regarding.namespace }
}
