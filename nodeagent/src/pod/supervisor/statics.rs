//! Static pods, which come from files of the node, and the objects that show them in the API.
//!
//! A changed file has another hash, and therefore another pod with the same name, which starts when the old one has
//! ended.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use super::{DesiredPod, Supervisor};
use crate::events::EventType;
use crate::model::failure::PodFailureReason;
use crate::model::{resources, spec};
use crate::node::labels::NodeLabels;
use crate::node::object;
use crate::statics::mirror::{MirrorPod, MirrorView, StaticPod};

impl Supervisor {
    /// Starts the pods of new files, and ends those whose files no longer exist.
    pub(super) fn sync_statics(&mut self) {
        let wanted = self.sources.files.pods();

        for (uid, handle) in &self.handles {
            let desired = handle.desired.borrow().clone();

            if spec::is_static(&desired.pod) && !desired.removed && !wanted.contains_key(uid) {
                handle.desired.send_modify(|desired| desired.removed = true);
            }
        }

        for (uid, pod) in wanted {
            // A pod that is still ending starts again after that.
            if !self.handles.contains_key(&uid) {
                self.start_static(uid, pod);
            }
        }

        self.sync_mirrors();
    }

    fn start_static(&mut self, uid: String, mut pod: Arc<Pod>) {
        // The API server decides the class of other pods. With this gate, the containers of both kinds decide it.
        if self.context.gates().ignores_empty_pod_resources
            && !resources::has_pod_level(&pod)
            && let Some(spec) = &mut Arc::make_mut(&mut pod).spec
        {
            spec.resources = None;
        }

        let (refused, victims) = match self.admit(&pod) {
            Ok(victims) => (None, victims),
            // A static pod also starts if no preemption can make room.
            Err(refused) => (
                Some(refused).filter(|refused| !matches!(refused.reason, PodFailureReason::OutOf(_))),
                Vec::new(),
            ),
        };

        if let Some(refused) = &refused {
            self.context.recorder.pod(
                &pod,
                EventType::Warning,
                &refused.reason.to_string(),
                refused.message.clone(),
            );
        }

        self.assign(
            uid,
            DesiredPod {
                pod,
                object: None,
                removed: false,
                refused,
                deferred: None,
                ending: None,
            },
            &victims,
        );
    }

    /// Passes the status that the API has to the workers of the static pods, and tells what the API has to show.
    pub(super) fn sync_mirrors(&mut self) {
        let mut view = MirrorView {
            is_known: *self.pods.is_listed.borrow(),
            ..MirrorView::default()
        };

        for handle in self.handles.values() {
            let desired = handle.desired.borrow().clone();

            if !spec::is_static(&desired.pod) {
                continue;
            }

            let mirror = self
                .mirrors
                .values()
                .find(|mirror| is_mirror_of(mirror, &desired.pod));

            let object = mirror.map(|mirror| spec::uid(mirror).to_owned());
            let status = mirror.and_then(|mirror| mirror.status.clone());
            let version = mirror.and_then(|mirror| mirror.metadata.resource_version.clone());

            if object != desired.object
                || status != desired.pod.status
                || version != desired.pod.metadata.resource_version
            {
                handle.desired.send_modify(|desired| {
                    desired.object = object;
                    let pod = Arc::make_mut(&mut desired.pod);
                    pod.status = status;
                    pod.metadata.resource_version = version;
                });
            }

            view.pods.push(StaticPod {
                pod: self.plain(&desired.pod),
                ends: desired.removed,
            });
        }

        view.pods.sort_by(|a, b| spec::uid(&a.pod).cmp(spec::uid(&b.pod)));
        view.mirrors = self.mirrors.values().map(MirrorPod::of).collect();
        self.sources.mirrors.set(view);
    }

    /// Returns the pod without its status, which the workers report.
    fn plain(&self, pod: &Arc<Pod>) -> Arc<Pod> {
        let wanted = self.sources.files.pods().get(spec::uid(pod)).cloned();

        wanted.unwrap_or_else(|| {
            Arc::new(Pod {
                status: None,
                ..Pod::clone(pod)
            })
        })
    }

    /// The labels of the node. Before its registration, only those that the agent sets are known.
    pub(super) fn node_labels(&self) -> NodeLabels {
        let known = self
            .fresh_labels
            .clone()
            .or_else(|| self.sources.labels.borrow().clone());

        known.unwrap_or_else(|| object::own_labels(&self.context.options, &self.context.facts))
    }
}

fn is_mirror_of(mirror: &Pod, pod: &Pod) -> bool {
    spec::name(mirror) == spec::name(pod)
        && spec::namespace(mirror) == spec::namespace(pod)
        && spec::annotation(mirror, spec::MIRROR) == Some(spec::uid(pod))
}
