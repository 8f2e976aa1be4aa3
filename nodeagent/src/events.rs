//! Events about pods and the node, as `kubectl describe` shows them.
//!
//! A repeated event increases the count of the existing object. Recording neither blocks nor fails: events wait in a
//! bounded queue, and are dropped if the API server is unavailable for long.
//!
//! Upstream: `k8s.io/client-go/tools/record`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ::controller_runtime::{Client, PatchKind, ResourceType, fair_queue};
use controller_runtime::ObjectPath;
use jiff::Timestamp;
use json_tree::json;
use k8s_openapi::api::core::v1::{Event, Node, ObjectReference, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use tokio::sync::broadcast;

use crate::model::spec;
use crate::request;

/// Number of events that may wait to be written. Beyond it, the namespace with the most events loses one.
const QUEUE_MAX: usize = 1024;
/// Number of warnings that a receiver may lag behind before it misses one.
const WARNINGS_MAX: usize = 64;
/// Number of events whose repetitions are counted. The oldest one is forgotten first.
const REMEMBERED_MAX: usize = 4096;
/// Bytes of a message. It holds the output of a probe, and can quote any part of a pod.
const MESSAGE_BYTES_MAX: usize = 16 << 10;

/// The type of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventType {
    Normal,
    Warning,
}

/// Queues events. Clones share one queue.
#[derive(Clone)]
pub struct NodeEventRecorder {
    queue: fair_queue::FairSender<QueuedEvent>,
    warnings: broadcast::Sender<(String, String)>,
}

struct QueuedEvent {
    about: ObjectReference,
    severity: EventType,
    reason: String,
    message: String,
    annotations: BTreeMap<String, String>,
    at: Timestamp,
}

impl NodeEventRecorder {
    /// Starts the task that writes the events.
    pub fn new(client: Client, node_name: String) -> Self {
        let (queue, mut records) = fair_queue::channel(QUEUE_MAX);

        tasks::spawn(async move {
            let mut attempts = ::controller_runtime::panics::PanicBackoff::of("events");

            while attempts
                .run("", write(client.clone(), node_name.clone(), &mut records))
                .await
                .is_none()
            {}
        });

        NodeEventRecorder {
            queue,
            warnings: broadcast::Sender::new(WARNINGS_MAX),
        }
    }

    /// Receives the warnings from now on: the uid of the object, and the message.
    pub fn warnings(&self) -> broadcast::Receiver<(String, String)> {
        self.warnings.subscribe()
    }

    /// Records an event about a pod.
    pub fn pod(&self, pod: &Pod, severity: EventType, reason: &str, message: impl Into<String>) {
        self.record(reference(pod, None), severity, reason, message.into());
    }

    /// Records a warning about a pod, with annotations for programs.
    pub fn annotated(&self, pod: &Pod, reason: &str, message: String, annotations: BTreeMap<String, String>) {
        self.queue(
            reference(pod, None),
            EventType::Warning,
            reason,
            message,
            annotations,
        );
    }

    /// Records an event about a container of a pod.
    pub fn container(
        &self,
        pod: &Pod,
        container: &str,
        severity: EventType,
        reason: &str,
        message: impl Into<String>,
    ) {
        let path = spec::container(pod, container).map(|(role, _)| role.field_path(container));
        self.record(reference(pod, path), severity, reason, message.into());
    }

    /// Records an event about the node.
    pub fn node(&self, node: &Node, severity: EventType, reason: &str, message: impl Into<String>) {
        let name = node.metadata.name.clone();

        let about = ObjectReference {
            kind: Some("Node".into()),
            // Upstream's kubelet uses the name as uid, and viewers search for it.
            uid: name.clone(),
            name,
            ..ObjectReference::default()
        };

        self.record(about, severity, reason, message.into());
    }

    fn record(&self, about: ObjectReference, severity: EventType, reason: &str, message: String) {
        self.queue(about, severity, reason, message, BTreeMap::new());
    }

    fn queue(
        &self,
        about: ObjectReference,
        severity: EventType,
        reason: &str,
        message: String,
        annotations: BTreeMap<String, String>,
    ) {
        let message = message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)].to_owned();

        if severity == EventType::Warning {
            // Usually there is no receiver.
            let _ = self
                .warnings
                .send((about.uid.clone().unwrap_or_default(), message.clone()));
        }

        let record = QueuedEvent {
            about,
            severity,
            reason: reason.to_owned(),
            message,
            annotations,
            at: Timestamp::now(),
        };

        if !self
            .queue
            .send(&record.about.namespace.clone().unwrap_or_default(), record)
        {
            tracing::debug!(reason, "event queue is full, dropped an event");
        }
    }
}

fn reference(pod: &Pod, field_path: Option<String>) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".into()),
        kind: Some("Pod".into()),
        namespace: pod.metadata.namespace.clone(),
        name: pod.metadata.name.clone(),
        uid: pod.metadata.uid.clone(),
        resource_version: pod.metadata.resource_version.clone(),
        field_path,
    }
}

/// Two events with equal fields are repetitions: uid and field path of the object, severity, reason, message.
type EventDedupKey = (String, String, String, String, String);

struct RecordedEvent {
    namespace: String,
    name: String,
    count: i32,
    last: Timestamp,
}

#[derive(Default)]
struct RecordedEvents {
    written: BTreeMap<EventDedupKey, RecordedEvent>,
    order: VecDeque<EventDedupKey>,
    expiry: ::controller_runtime::events::EventExpiry,
}

impl RecordedEvents {
    fn remember(&mut self, identity: EventDedupKey, written: RecordedEvent) {
        if let Some(oldest) = self.expiry.due(written.last) {
            self.written.retain(|_, written| written.last >= oldest);
            self.order.retain(|identity| self.written.contains_key(identity));
        }

        self.order.push_back(identity.clone());
        self.written.insert(identity, written);

        if self.order.len() > REMEMBERED_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.written.remove(&oldest);
        }

        assert_eq!(
            self.order.len(),
            self.written.len(),
            "each counted event has one place in the order"
        );
    }
}

async fn write(client: Client, node_name: String, records: &mut fair_queue::FairReceiver<QueuedEvent>) {
    let node_name: Arc<str> = node_name.into();
    let mut history = RecordedEvents::default();

    while let Some(record) = records.recv().await {
        let identity = (
            record.about.uid.clone().unwrap_or_default(),
            record.about.field_path.clone().unwrap_or_default(),
            format!("{:?}", record.severity),
            record.reason.clone(),
            record.message.clone(),
        );

        if let Some(written) = history.written.get_mut(&identity) {
            written.count += 1;
            written.last = record.at;

            if request::within(request::LONG, repeat(&client, written, record.at))
                .await
                .is_ok()
            {
                continue;
            }

            // The event has expired or its creation failed, so a new one is created.
            history.written.remove(&identity);
            history.order.retain(|other| *other != identity);
        }

        match request::within(request::LONG, create(&client, &node_name, record)).await {
            Ok(written) => history.remember(identity, written),
            Err(error) => tracing::debug!(%error, "failed to write event"),
        }
    }
}

async fn repeat(client: &Client, written: &RecordedEvent, at: Timestamp) -> Result<(), kube::Error> {
    let patch = json!({ "count": written.count, "lastTimestamp": Time(at) });
    let path = ObjectPath::namespaced(&written.namespace, &written.name);

    client
        .patch(&ResourceType::of::<Event>(), path, PatchKind::Strategic, &patch)
        .await
        .map(drop)
}

async fn create(client: &Client, node_name: &str, record: QueuedEvent) -> Result<RecordedEvent, kube::Error> {
    let namespace = record.about.namespace.clone().unwrap_or_else(|| "default".into());

    let name = format!(
        "{}.{:x}",
        record.about.name.clone().unwrap_or_default(),
        record.at.as_nanosecond()
    );

    let mut event = json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": { "name": name, "namespace": namespace },
        "involvedObject": record.about,
        "reason": record.reason,
        "message": record.message,
        "type": format!("{:?}", record.severity),
        "source": { "component": "kubelet", "host": node_name },
        "firstTimestamp": Time(record.at),
        "lastTimestamp": Time(record.at),
        "count": 1,
        "reportingComponent": "kubelet",
        "reportingInstance": node_name,
    });

    if !record.annotations.is_empty() {
        event["metadata"]["annotations"] = json!(record.annotations);
    }

    client
        .create(
            &ResourceType::of::<Event>(),
            ObjectPath::collection_in(&namespace),
            &event,
        )
        .await?;

    Ok(RecordedEvent {
        namespace,
        name,
        count: 1,
        last: record.at,
    })
}
