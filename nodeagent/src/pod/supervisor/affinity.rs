//! Rejects a new pod whose required node affinity excludes this node.
//!
//! The watch of the Node can lag behind that of the pods, and a rejection is final. The supervisor therefore reads the Node
//! before it rejects a pod for its labels.

use ::runtime::Event;
use api_objects::node_affinity::NodeIdentity;
use k8s_openapi::api::core::v1::Pod;

use super::{Supervisor, needs_admission};
use crate::node::labels::Labels;
use crate::node::sync;
use crate::pod::failure::PodFailure;
use crate::pod::{admission, spec};

impl Supervisor {
    /// Reads the labels of the node if those of the watch exclude a new pod of the event.
    pub(super) async fn read_labels_for(&mut self, event: &Event<Pod>) {
        let pods = match event {
            Event::Listed(pods) => pods.as_slice(),
            Event::Applied(pod) => std::slice::from_ref(pod),
            Event::Deleted(_) => return,
        };
        let is_new = |pod: &&Pod| {
            let is_mirror = spec::annotation(pod, spec::MIRROR).is_some();
            !is_mirror && !self.handles.contains_key(spec::uid(pod)) && needs_admission(pod)
        };
        if pods.iter().filter(is_new).any(|pod| self.selects(pod, &self.node_labels()).is_err()) {
            let node = sync::get(&self.shared).await.ok();
            self.fresh_labels = node.map(|node| node.metadata.labels.unwrap_or_default());
        }
    }

    /// Accepts the pod if the labels could not be read, or if its directory shows that an earlier agent has accepted it.
    pub(super) fn admit_affinity(&self, pod: &Pod) -> Result<(), PodFailure> {
        match &self.fresh_labels {
            Some(labels) if !self.shared.options.pod_dir(spec::uid(pod)).exists() => {
                self.selects(pod, labels)
            }
            _ => Ok(()),
        }
    }

    fn selects(&self, pod: &Pod, labels: &Labels) -> Result<(), PodFailure> {
        admission::admit_affinity(pod, NodeIdentity { name: &self.shared.options.node_name, labels })
    }
}
