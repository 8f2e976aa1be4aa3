//! Writes Event objects about the actions of a controller.
//!
//! Recording never blocks and never fails a reconcile. Events are combined and limited before they enter the backlog, and
//! repetitions increase a count. If the backlog is full nevertheless, the namespace with the most events loses one.
//!
//! Upstream: `k8s.io/client-go/tools/record`, `k8s.io/client-go/tools/events`.

mod correlate;
mod digest;
mod expiry;

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use values::time;

use self::correlate::EventCorrelator;
use self::digest::EventDigest;
pub use self::expiry::EventExpiry;
use crate::client::{Client, PatchKind};
use crate::failure;
use crate::fair_queue;
use crate::metadata::ObjectMetadata;
use crate::resource::{ObjectPath, ResourceType};

/// Events that wait to be written. Further ones are dropped, because the server is slower than the
/// controller.
const BACKLOG_MAX: usize = 8192;
/// Writes that are taken from the backlog together. An event of another namespace waits for them.
const BATCH_MAX: usize = 512;
/// Objects whose events are written at the same time. Each write waits for the disk, as those of the controller's workers do.
const WRITERS: usize = 16;
/// Shortest time between two log lines about dropped events.
const DROPS_LOGGED_EVERY: Duration = Duration::from_secs(60);
/// Events that are remembered to count their repetitions, as in upstream's cache.
const REMEMBERED_MAX: usize = 4096;
/// Shortest time between two updates of a series after its start.
const SERIES_REFRESH: SignedDuration = SignedDuration::from_mins(30);
/// Time limit for one write, so that a write without an answer does not block the backlog.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

static EVENTS: ResourceType = ResourceType::namespaced("", "v1", "events", "Event");
static SERIES_EVENTS: ResourceType = ResourceType::namespaced("events.k8s.io", "v1", "events", "Event");

/// The type of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EventType {
    /// Normal operation.
    Normal,
    /// A problem that a user may have to solve.
    Warning,
}

/// The object that an event is about.
#[allow(missing_docs, reason = "the fields are named as in the API")]
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectReference {
    pub api_version: String,
    pub kind: String,
    /// Empty for cluster-scoped objects.
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// The version that caused the event, or empty.
    pub resource_version: String,
}

impl ObjectReference {
    /// A reference to an object of this resource.
    pub fn new(resource: &ResourceType, metadata: &ObjectMetadata) -> ObjectReference {
        ObjectReference {
            api_version: resource.api_version(),
            kind: resource.kind.to_string(),
            namespace: metadata.namespace.clone(),
            name: metadata.name.clone(),
            uid: metadata.uid.clone(),
            resource_version: metadata.resource_version.clone(),
        }
    }

    /// It is the same for all versions of the object.
    fn digest(&self) -> EventDigest {
        EventDigest::of((
            &self.api_version,
            &self.kind,
            &self.namespace,
            &self.name,
            &self.uid,
        ))
    }

    fn tree(&self) -> Value {
        let mut tree =
            json!({ "kind": self.kind, "name": self.name, "uid": self.uid, "apiVersion": self.api_version });

        for (field, value) in [
            ("namespace", &self.namespace),
            ("resourceVersion", &self.resource_version),
        ] {
            if !value.is_empty() {
                tree[field] = value.as_str().into();
            }
        }

        tree
    }
}

/// The event API that a component uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventApi {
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
    regarding: ObjectReference,
    severity: EventType,
    reason: String,
    action: String,
    message: String,
    at: Timestamp,
}

/// Records the events of one component. Clones share its backlog.
#[derive(Clone)]
pub struct EventRecorder {
    source: Arc<EventSource>,
    writes: fair_queue::FairSender<EventWrite>,
}

impl EventRecorder {
    /// Starts a task that writes the events of `component` until cancelled.
    pub fn start(
        client: Client,
        component: &str,
        style: EventApi,
        cancel: CancellationToken,
    ) -> EventRecorder {
        let (writes, backlog) = fair_queue::channel(BACKLOG_MAX);

        let source = Arc::new(EventSource {
            client,
            component: component.to_owned(),
            style,
            recent: Mutex::default(),
        });

        let writer = Arc::clone(&source);

        tasks::spawn(async move {
            tokio::select! {
                () = cancel.cancelled() => {}
                () = writer.write_all(backlog) => {}
            }
        });

        EventRecorder { source, writes }
    }

    /// Writes a normal event that is never repeated. It does not pass the backlog, so that none is dropped however many there
    /// are; the caller bounds the number of calls at a time.
    pub fn write_single(
        &self,
        regarding: ObjectReference,
        (reason, action): (&str, &str),
        message: String,
    ) -> BoxFuture<'_, ()> {
        let reason = reason.to_owned();
        let action = action.to_owned();

        let note = PendingEvent {
            regarding,
            severity: EventType::Normal,
            reason,
            action,
            message,
            at: crate::clock::now(),
        };

        Box::pin(async move { logged(&note, self.source.create(&note, &new_name(&note), 1)).await })
    }

    /// Records one event.
    pub fn event(&self, regarding: ObjectReference, severity: EventType, reason: &str, message: String) {
        self.event_of_action(regarding, severity, (reason, ""), message);
    }

    /// Records one event with the `action` that events.k8s.io/v1 requires.
    pub fn event_of_action(
        &self,
        regarding: ObjectReference,
        severity: EventType,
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

        let mut recent = self.source.recent.lock();

        if recent
            .plan(&self.source.style, note)
            .is_some_and(|write| !self.send(write))
        {
            recent.dropped += 1;

            if recent
                .drops_logged
                .is_none_or(|at| at.elapsed() >= DROPS_LOGGED_EVERY)
            {
                recent.drops_logged = Some(tokio::time::Instant::now());
                tracing::warn!(reason, total = recent.dropped, "events dropped, backlog full");
            }
        }
    }

    /// Records a warning that every node reports. Its name follows from its content, so that only the first one is stored.
    pub fn common_warning(&self, regarding: ObjectReference, reason: &str, message: String) {
        let hash =
            BuildHasherDefault::<DefaultHasher>::default().hash_one((&regarding.uid, reason, &message));

        let name = format!("{}.{hash:x}", regarding.name);
        let severity = EventType::Warning;
        let identity = EventDigest::of((regarding.digest(), severity, reason, &message));
        let reason = reason.to_owned();
        let action = String::new();
        let at = crate::clock::now();

        let note = PendingEvent {
            regarding,
            severity,
            reason,
            action,
            message,
            at,
        };

        self.send(EventWrite {
            identity,
            note,
            name,
            count: 1,
            patch: None,
        });
    }

    fn send(&self, write: EventWrite) -> bool {
        self.writes.send(&write.note.regarding.namespace.clone(), write)
    }
}

/// The creation of an event, or a change of its count.
struct EventWrite {
    /// Of the object, the type, the reason and a text. Repetitions have the same.
    identity: EventDigest,
    note: PendingEvent,
    name: String,
    count: i64,
    patch: Option<Value>,
}

struct WrittenEvent {
    name: String,
    count: i64,
    written: Timestamp,
}

impl WrittenEvent {
    /// Counts a repetition. Returns a patch with the new count, if one is due.
    fn repeat(&mut self, style: &EventApi, message: &str, now: Timestamp) -> Option<Value> {
        self.count += 1;

        let patch = match style {
            EventApi::Count => {
                json!({ "count": self.count, "lastTimestamp": time::format(now), "message": message })
            }
            // A series is written when it starts and then at most every `SERIES_REFRESH`.
            EventApi::Series { .. }
                if self.count == 2 || now.duration_since(self.written) > SERIES_REFRESH =>
            {
                json!({ "series": { "count": self.count, "lastObservedTime": time::format_micro(now) } })
            }
            EventApi::Series { .. } => return None,
        };

        self.written = now;
        Some(patch)
    }
}

/// The component that reports events.
struct EventSource {
    client: Client,
    component: String,
    style: EventApi,
    recent: Mutex<RecentEvents>,
}

#[derive(Default)]
struct RecentEvents {
    known: BTreeMap<EventDigest, WrittenEvent>,
    correlator: EventCorrelator,
    order: VecDeque<EventDigest>,
    expiry: EventExpiry,
    dropped: u64,
    drops_logged: Option<tokio::time::Instant>,
}

impl RecentEvents {
    /// The write that an event needs, if any.
    fn plan(&mut self, style: &EventApi, note: PendingEvent) -> Option<EventWrite> {
        if let Some(oldest) = self.expiry.due(note.at) {
            self.known.retain(|_, known| known.written >= oldest);
            self.order.retain(|identity| self.known.contains_key(identity));
            self.correlator.forget_before(oldest);
        }

        let regarding = note.regarding.digest();

        let (message, text) = match style {
            EventApi::Count => {
                let kind = (regarding, note.severity, note.reason.as_str());
                self.correlator.message(kind, &note.message, note.at)
            }
            // A series ignores the message, so that `1 Insufficient cpu` and `2 Insufficient cpu` belong to
            // one.
            EventApi::Series { .. } => (note.message.clone(), note.action.clone()),
        };

        let identity = EventDigest::of((regarding, note.severity, &note.reason, text));
        let is_allowed = *style != EventApi::Count || self.correlator.allows(regarding, note.at);
        let note = PendingEvent { message, ..note };

        if let Some(known) = self.known.get_mut(&identity) {
            let patch = known
                .repeat(style, &note.message, note.at)
                .filter(|_| is_allowed)?;

            return Some(EventWrite {
                identity,
                note,
                name: known.name.clone(),
                count: known.count,
                patch: Some(patch),
            });
        }

        let name = is_allowed.then(|| new_name(&note))?;

        self.remember(
            identity,
            WrittenEvent {
                name: name.clone(),
                count: 1,
                written: note.at,
            },
        );

        Some(EventWrite {
            identity,
            note,
            name,
            count: 1,
            patch: None,
        })
    }

    fn remember(&mut self, identity: EventDigest, known: WrittenEvent) {
        if self.known.insert(identity, known).is_none() {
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
        Ok(Err(error)) if failure::is_already_exists(&error) => {}
        // The server has logged it once.
        Ok(Err(error)) if failure::is_out_of_space(&error) => {}
        Ok(Err(error)) => {
            tracing::warn!(
                reason = note.reason,
                error = failure::message(&error),
                "failed to write event"
            )
        }
        Err(_) => tracing::warn!(reason = note.reason, "failed to write event in time"),
    }
}

impl EventSource {
    async fn write_all(&self, mut backlog: fair_queue::FairReceiver<EventWrite>) {
        while let Some(first) = backlog.recv().await {
            let mut writes = vec![first];
            writes.extend(std::iter::from_fn(|| backlog.try_recv()).take(BATCH_MAX - 1));

            futures::stream::iter(by_object(writes))
                .for_each_concurrent(WRITERS, |writes| self.write_in_order(writes))
                .await;
        }
    }

    async fn write_in_order(&self, writes: Vec<EventWrite>) {
        for write in &writes {
            panics::contained(
                "events",
                &write.note.regarding.name,
                logged(&write.note, self.write(write)),
            )
            .await;
        }
    }

    async fn write(
        &self,
        EventWrite {
            identity,
            note,
            name,
            count,
            patch,
        }: &EventWrite,
    ) -> Result<(), kube::Error> {
        if let Some(patch) = patch {
            let path = ObjectPath::namespaced(event_namespace(note), name);

            match self
                .client
                .patch(self.resource(), path, PatchKind::Strategic, patch)
                .await
            {
                // The event has expired, or its creation has failed.
                Err(error) if failure::is_not_found(&error) => {}
                answer => return answer.map(drop),
            }
        }

        let created = self.create(note, name, *count).await;

        if created.as_ref().is_err_and(failure::is_already_exists) {
            // Another event of the same moment has the name, and a repetition must not count for that one.
            self.recent.lock().known.remove(identity);
        }

        created
    }

    async fn create(&self, note: &PendingEvent, name: &str, count: i64) -> Result<(), kube::Error> {
        let path = ObjectPath::collection_in(event_namespace(note));

        self.client
            .submit(self.resource(), path, &self.tree(note, name, count))
            .await
    }

    fn resource(&self) -> &'static ResourceType {
        match self.style {
            EventApi::Count => &EVENTS,
            EventApi::Series { .. } => &SERIES_EVENTS,
        }
    }

    fn tree(&self, note: &PendingEvent, name: &str, count: i64) -> Value {
        let namespace = event_namespace(note);
        let message = &note.message;

        let severity = match note.severity {
            EventType::Normal => "Normal",
            EventType::Warning => "Warning",
        };

        let metadata = json!({ "name": name, "namespace": namespace });

        match &self.style {
            EventApi::Count => json!({
                "apiVersion": "v1",
                "kind": "Event",
                "metadata": metadata,
                "involvedObject": note.regarding.tree(),
                "reason": note.reason,
                "message": message,
                "source": { "component": self.component },
                "firstTimestamp": time::format(note.at),
                "lastTimestamp": time::format(note.at),
                "count": count,
                "type": severity,
                "reportingComponent": self.component,
                "reportingInstance": "",
            }),
            EventApi::Series { instance } => json!({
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

/// The writes about each object in their order. Of successive patches of one event, only the last is needed.
fn by_object(writes: Vec<EventWrite>) -> Vec<Vec<EventWrite>> {
    let mut objects = BTreeMap::<String, Vec<EventWrite>>::new();

    for write in writes {
        let earlier = objects.entry(write.note.regarding.uid.clone()).or_default();
        earlier.pop_if(|last| last.name == write.name && last.patch.is_some() && write.patch.is_some());
        earlier.push(write);
    }

    objects.into_values().collect()
}

fn new_name(note: &PendingEvent) -> String {
    format!("{}.{:x}", note.regarding.name, note.at.as_nanosecond())
}

fn event_namespace(note: &PendingEvent) -> &str {
    // Events about cluster-scoped objects belong to the namespace `default`.
    if note.regarding.namespace.is_empty() {
        "default"
    } else {
        &note.regarding.namespace
    }
}

#[test]
fn a_burst_of_events_needs_few_writes() {
    let mut recent = RecentEvents::default();

    let writes = (0..5000).filter_map(|number| {
        let owner = ObjectMetadata {
            uid: (number % 10).to_string(),
            ..ObjectMetadata::default()
        };

        let note = PendingEvent {
            regarding: ObjectReference::new(&EVENTS, &owner),
            severity: EventType::Normal,
            reason: "SuccessfulCreate".to_owned(),
            action: String::new(),
            message: format!("Created pod: {number}"),
            at: Timestamp::from_nanosecond(number).unwrap(),
        };

        recent.plan(&EventApi::Count, note)
    });

    let writes: Vec<EventWrite> = writes.collect();
    assert_eq!(writes.len(), 10 * 25);

    for writes in by_object(writes) {
        assert_eq!(
            writes.iter().map(|write| write.count).collect::<Vec<_>>(),
            [1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 16]
        );

        assert!(
            writes[10]
                .note
                .message
                .starts_with("(combined from similar events): Created pod: 24")
        );
    }
}

#[test]
fn only_events_that_are_repeated_stay_in_memory() {
    let mut recent = RecentEvents::default();

    for hour in 0..100 {
        for (uid, count) in [("lasting".to_owned(), hour + 1), (hour.to_string(), 1)] {
            let note = PendingEvent {
                regarding: ObjectReference::new(
                    &EVENTS,
                    &ObjectMetadata {
                        uid,
                        ..ObjectMetadata::default()
                    },
                ),
                severity: EventType::Warning,
                reason: "Failed".to_owned(),
                action: String::new(),
                message: String::new(),
                at: Timestamp::from_second(hour * 3600).unwrap(),
            };

            assert_eq!(recent.plan(&EventApi::Count, note).unwrap().count, count);
        }
    }

    assert_eq!((recent.known.len(), recent.order.len()), (5, 5));
}
