//! Tells the owners of Services what the proxy has left out, in events and in the log.

use std::collections::BTreeMap;
use std::time::Duration;

use controller_runtime::events::EventApi;
use controller_runtime::{Client, EventRecorder, EventType, ObjectReference};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::events::{ProxyEvents, service_reference};
use crate::inputs::ProxyInputs;
use crate::model::ServiceId;

/// Time after which a change of a Service repeats its report. The event has expired by then.
const REPEAT_AFTER: Duration = Duration::from_secs(3600);

pub(super) struct ServiceReporter {
    recorder: EventRecorder,
    node: String,
    /// The last report about each Service that has omissions.
    written: BTreeMap<ServiceId, (Vec<String>, Instant)>,
}

impl ServiceReporter {
    pub(super) fn new(client: Client, node: &str) -> Self {
        // The task of the recorder ends when it is dropped.
        let recorder = EventRecorder::start(client, "kube-proxy", EventApi::Count, CancellationToken::new());

        Self {
            recorder,
            node: node.to_owned(),
            written: BTreeMap::new(),
        }
    }

    /// Writes the events about the proxy itself through the same recorder.
    pub(super) fn events(&self) -> ProxyEvents {
        ProxyEvents::new(self.recorder.clone(), &self.node)
    }

    /// Reports the parts of a changed Service that no node serves.
    pub(super) fn omissions(&mut self, inputs: &ProxyInputs, id: &ServiceId) {
        let omissions = inputs.omissions(id);
        let before = self.written.remove(id);

        let Some(regarding) = regarding(inputs, id).filter(|_| !omissions.is_empty()) else {
            return;
        };

        let recent = before.filter(|(said, at)| *said == omissions && at.elapsed() < REPEAT_AFTER);

        for why in omissions.iter().filter(|_| recent.is_none()) {
            tracing::warn!(
                namespace = id.namespace,
                name = id.name,
                why,
                "leaving out a part of a Service"
            );

            self.recorder
                .common_warning(regarding.clone(), "PartlyServed", why.clone());
        }

        self.written
            .insert(id.clone(), recent.unwrap_or((omissions, Instant::now())));
    }

    pub(super) fn rejection(&self, inputs: &ProxyInputs, id: &ServiceId, error: &std::io::Error) {
        tracing::warn!(namespace = id.namespace, name = id.name, %error, "the kernel rejects the rules of a Service");

        // The error quotes rules, which may be those of other Services.
        let message = format!(
            "the kernel of node {} rejects the rules of this Service, so the last accepted ones stay; the log of the node has \
             the reason",
            self.node
        );

        if let Some(regarding) = regarding(inputs, id) {
            self.recorder
                .event(regarding, EventType::Warning, "RulesRejected", message);
        }
    }
}

fn regarding(inputs: &ProxyInputs, id: &ServiceId) -> Option<ObjectReference> {
    Some(service_reference(id, inputs.uid(id)?))
}
