//! What a Deployment, a StatefulSet or a DaemonSet says about its pods and its rollout. Pure.

use std::collections::BTreeMap;

use controller_runtime::ResourceType;
use netproxy::views::UntypedObject;
use raft_store::Key;

use super::super::outcome::FindingObject;
use super::super::pods::WorkloadPod;
use super::super::sources::condition;
use super::outage::PodReadiness;

pub(super) const DEPLOYMENT: &str = "deployment";
pub(super) const STATEFUL_SET: &str = "statefulset";

pub(super) static KINDS: [WorkloadKind; 3] = [
    WorkloadKind {
        name: DEPLOYMENT,
        resource: ResourceType::namespaced("apps", "v1", "deployments", "Deployment"),
        keep: |object| kept(object, is_deployment_rolling),
    },
    WorkloadKind {
        name: STATEFUL_SET,
        resource: ResourceType::namespaced("apps", "v1", "statefulsets", "StatefulSet"),
        keep: |object| kept(object, is_stateful_set_rolling),
    },
    WorkloadKind {
        name: "daemonset",
        resource: ResourceType::namespaced("apps", "v1", "daemonsets", "DaemonSet"),
        keep: |object| kept(object, is_daemon_set_rolling),
    },
];

pub(super) struct WorkloadKind {
    /// Its singular name in kubectl.
    pub(super) name: &'static str,
    pub(super) resource: ResourceType,
    /// Returns a workload that has no ready pod, or is in a rollout.
    pub(super) keep: fn(UntypedObject) -> Option<UntypedObject>,
}

pub(super) struct Workload {
    pub(super) kind: &'static WorkloadKind,
    pub(super) subject: String,
    pub(super) object: UntypedObject,
}

/// The pods of a namespace by the kind and the name of their workload.
pub(super) struct PodsByOwner(BTreeMap<(String, String), Vec<WorkloadPod>>);

fn kept(object: UntypedObject, is_rolling: fn(&UntypedObject) -> bool) -> Option<UntypedObject> {
    let needs_attention = match PodReadiness::of(&object.spec, &object.status) {
        PodReadiness::Unwanted => false,
        PodReadiness::NoneReady => true,
        PodReadiness::Ready => is_rolling(&object),
    };

    (needs_attention && !object.metadata.deleting()).then_some(object)
}

fn is_deployment_rolling(UntypedObject { spec, status, .. }: &UntypedObject) -> bool {
    let progress = condition(status, "Progressing");
    spec["paused"] != true && !progress.is_null() && progress["reason"] != "NewReplicaSetAvailable"
}

fn is_stateful_set_rolling(object: &UntypedObject) -> bool {
    let has_two_revisions = object.status["currentRevision"] != object.status["updateRevision"]
        || count(object, "updatedReplicas") < count(object, "replicas");

    has_two_revisions && Some(count(object, "readyReplicas")) < object.spec["replicas"].as_u64()
}

fn is_daemon_set_rolling(object: &UntypedObject) -> bool {
    let wanted = count(object, "desiredNumberScheduled");
    let has_surged = object.spec["updateStrategy"]["rollingUpdate"]["maxUnavailable"] == 0;

    count(object, "updatedNumberScheduled") < wanted && (has_surged || count(object, "numberReady") < wanted)
}

fn count(object: &UntypedObject, field: &str) -> u64 {
    object.status[field].as_u64().unwrap_or(0)
}

impl Workload {
    pub(super) fn new(kind: &'static WorkloadKind, object: UntypedObject) -> Self {
        Self {
            kind,
            subject: FindingObject::new(kind.name, &object.metadata).subject(),
            object,
        }
    }

    pub(super) fn about(&self) -> FindingObject<'_> {
        FindingObject::new(self.kind.name, &self.object.metadata)
    }

    pub(super) fn namespace(&self) -> &str {
        &self.object.metadata.namespace
    }

    pub(super) fn key(&self) -> Key {
        let resource = format!("{}.apps", self.kind.resource.plural);
        Key::new(resource, self.namespace(), &*self.object.metadata.name)
    }

    pub(super) fn is_down(&self) -> bool {
        PodReadiness::of(&self.object.spec, &self.object.status) == PodReadiness::NoneReady
    }

    pub(super) fn has_missed_deadline(&self) -> bool {
        let progress = condition(&self.object.status, "Progressing");

        self.is_observed()
            && self.object.spec["paused"] != true
            && progress["reason"] == "ProgressDeadlineExceeded"
    }

    /// Whether its controller leaves a pod that is not ready in place when the template changes.
    pub(super) fn keeps_broken_pods(&self) -> bool {
        self.kind.name == STATEFUL_SET || self.object.spec["updateStrategy"]["type"] == "OnDelete"
    }

    /// Whether a pod of a StatefulSet would come back with another template if it were deleted.
    pub(super) fn has_abandoned(&self, pod: &WorkloadPod) -> bool {
        let UntypedObject { spec, status, .. } = &self.object;
        let partition = spec["updateStrategy"]["rollingUpdate"]["partition"].as_u64();
        let ordinal = pod
            .metadata
            .name
            .rsplit('-')
            .next()
            .and_then(|end| end.parse().ok());
        let wanted = if ordinal < partition {
            "currentRevision"
        } else {
            "updateRevision"
        };

        let revisions = pod
            .metadata
            .labels
            .get("controller-revision-hash")
            .zip(status[wanted].as_str());

        self.is_observed() && !pod.metadata.deleting() && revisions.is_some_and(|(own, wanted)| own != wanted)
    }

    /// Whether the status belongs to the present spec.
    fn is_observed(&self) -> bool {
        self.object.status["observedGeneration"].as_i64() >= Some(self.object.metadata.generation)
    }
}

impl PodsByOwner {
    pub(super) fn new(pods: Vec<WorkloadPod>) -> Self {
        let mut by_owner = BTreeMap::<_, Vec<_>>::new();

        for pod in pods {
            let Some(owner) = pod.metadata.controller() else {
                continue;
            };

            // The name of a ReplicaSet is that of its Deployment with the hash of the template.
            let deployment = pod
                .metadata
                .labels
                .get("pod-template-hash")
                .and_then(|hash| owner.name.strip_suffix(hash.as_str())?.strip_suffix('-'));

            let workload = match deployment {
                Some(name) => (DEPLOYMENT.to_owned(), name.to_owned()),
                None => (owner.kind.to_lowercase(), owner.name.clone()),
            };

            by_owner.entry(workload).or_default().push(pod);
        }

        Self(by_owner)
    }

    pub(super) fn take(&mut self, workload: &Workload) -> Vec<WorkloadPod> {
        let owner = (
            workload.kind.name.to_owned(),
            workload.object.metadata.name.clone(),
        );
        self.0.remove(&owner).unwrap_or_default()
    }
}
