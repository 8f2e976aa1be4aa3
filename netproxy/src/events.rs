//! The events that report the start of the proxy, and the ports that it cannot open.
//!
//! Upstream: `cmd/kube-proxy/app`, `pkg/proxy/healthcheck`.

use std::io;
use std::net::SocketAddr;

use controller_runtime::{EventRecorder, EventType, ObjectMetadata, ObjectReference};

use crate::mode::ProxyMode;
use crate::model::ServiceId;
use crate::views::{NODES, SERVICES};

/// What the proxy serves at a port.
#[derive(Clone)]
pub(crate) enum PortPurpose {
    Health,
    Metrics,
    /// The health check of a Service with this uid.
    Service(ServiceId, String),
}

#[derive(Clone)]
pub(crate) struct ProxyEvents {
    recorder: EventRecorder,
    node: ObjectReference,
}

impl ProxyEvents {
    pub(crate) fn new(recorder: EventRecorder, node: &str) -> Self {
        // As in the events of the node agent, the name is also the uid. `kubectl describe node` searches for it.
        let metadata = ObjectMetadata {
            name: node.to_owned(),
            uid: node.to_owned(),
            ..ObjectMetadata::default()
        };

        Self {
            recorder,
            node: ObjectReference::new(&NODES, &metadata),
        }
    }

    pub(crate) fn started(&self, mode: ProxyMode) {
        let message = format!("Starting the service proxy in {mode} mode.");
        self.recorder
            .event(self.node.clone(), EventType::Normal, "Starting", message);
    }

    pub(crate) fn port_failed(&self, purpose: &PortPurpose, address: SocketAddr, error: &io::Error) {
        let (regarding, reason) = match purpose {
            PortPurpose::Health => (self.node.clone(), "FailedToStartProxierHealthcheck"),
            PortPurpose::Metrics => (self.node.clone(), "FailedToStartMetricServer"),
            PortPurpose::Service(id, uid) => (service_reference(id, uid), "FailedToStartServiceHealthcheck"),
        };

        let message = format!(
            "node {} cannot listen on {address}, retrying: {error}",
            self.node.name
        );
        self.recorder
            .event(regarding, EventType::Warning, reason, message);
    }
}

pub(crate) fn service_reference(id: &ServiceId, uid: &str) -> ObjectReference {
    let metadata = ObjectMetadata {
        namespace: id.namespace.clone(),
        name: id.name.clone(),
        uid: uid.to_owned(),
        ..ObjectMetadata::default()
    };

    ObjectReference::new(&SERVICES, &metadata)
}
