//! Rejects a new pod whose required node affinity excludes this node, or that does not tolerate its NoExecute taints.
//!
//! The watch of the Node can lag behind that of the pods, and a rejection is final. The supervisor therefore reads the Node
//! before it rejects a pod for its labels or taints.

use ::controller_runtime::WatcherEvent;
use api_objects::node_affinity::NodeIdentity;
use k8s_openapi::api::core::v1::Pod;

use super::{Supervisor, needs_admission};
use crate::gates;
use crate::model::failure::PodFailure;
use crate::model::spec;
use crate::node::labels::{NodeLabels, note_taints};
use crate::node::sync;
use crate::pod::admission;

impl Supervisor {
    /// Reads the labels of the node if those of the watch exclude a new pod of the event, and the gates if
    /// the known ones do.
    pub(super) async fn read_labels_for(&mut self, event: &WatcherEvent<Pod>) {
        let pods = match event {
            WatcherEvent::Listed(pods) => pods.as_slice(),
            WatcherEvent::Applied(pod) => std::slice::from_ref(pod),
            WatcherEvent::Deleted(_) => return,
        };

        let is_new = |pod: &&Pod| {
            let is_mirror = spec::annotation(pod, spec::MIRROR).is_some();
            !is_mirror && !self.handles.contains_key(spec::uid(pod)) && needs_admission(pod)
        };

        if pods
            .iter()
            .filter(is_new)
            .any(|pod| self.admit_sysctls(pod).is_err())
        {
            gates::refresh(&self.context).await;
        }

        if pods
            .iter()
            .filter(is_new)
            .any(|pod| self.selects(pod, &self.node_labels()).is_err())
        {
            let node = sync::get(&self.context).await.ok();
            node.iter().for_each(|node| note_taints(&self.context, node));
            self.fresh_labels = node.map(|node| node.metadata.labels.unwrap_or_default());
        }
    }

    /// Also checks the storage. Labels and taints reject no pod if they could not be read, or if the pod's directory shows that
    /// an earlier agent has accepted it.
    pub(super) fn admit_affinity(&self, pod: &Pod) -> Result<(), PodFailure> {
        self.admit_storage(pod)?;

        match &self.fresh_labels {
            Some(labels) if !self.context.options.pod_dir(spec::uid(pod)).exists() => {
                self.selects(pod, labels)
            }
            _ => Ok(()),
        }
    }

    /// Accepts a critical pod, and one whose directory shows that an earlier agent has accepted it.
    fn admit_storage(&self, pod: &Pod) -> Result<(), PodFailure> {
        if self.context.options.pod_dir(spec::uid(pod)).exists() || crate::model::resources::is_critical(pod)
        {
            return Ok(());
        }

        admission::admit_storage(pod, &self.others(pod), &self.context.facts)
    }

    fn selects(&self, pod: &Pod, labels: &NodeLabels) -> Result<(), PodFailure> {
        admission::admit_affinity(
            pod,
            NodeIdentity {
                name: &self.context.options.node_name,
                labels,
            },
        )?;

        admission::admit_taints(pod, &self.context.node_pressure.borrow().taints)
    }
}
