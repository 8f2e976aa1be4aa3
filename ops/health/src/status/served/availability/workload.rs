//! What a Deployment, a StatefulSet or a DaemonSet says about its pods and its rollout. Pure.

use std::collections::BTreeMap;

use controller_runtime::{ObjectMetadata, ResourceType};
use jiff::SignedDuration;
use json_tree::Value;
use netproxy::views::UntypedObject;
use raft_store::Key;

use super::super::outcome::FindingObject;
use super::super::pods::WorkloadPod;
use super::super::sources::condition;

pub(super) const DEPLOYMENT: &str = "deployment";
pub(super) const STATEFUL_SET: &str = "statefulset";
pub(super) const TEMPLATE_HASH: &str = "pod-template-hash";
const REVISION_HASH: &str = "controller-revision-hash";

/// For the kinds without a deadline of their own. It is the default of a Deployment.
const ROLLOUT_DEADLINE: SignedDuration = SignedDuration::from_mins(10);

pub(super) static KINDS: [WorkloadKind; 3] = [
    WorkloadKind {
        name: DEPLOYMENT,
        resource: ResourceType::namespaced("apps", "v1", "deployments", "Deployment"),
        keep: |object| kept(object, is_deployment_rolling),
        is_rolling: is_deployment_rolling,
        template_label: TEMPLATE_HASH,
    },
    WorkloadKind {
        name: STATEFUL_SET,
        resource: ResourceType::namespaced("apps", "v1", "statefulsets", "StatefulSet"),
        keep: |object| kept(object, is_stateful_set_rolling),
        is_rolling: is_stateful_set_rolling,
        template_label: REVISION_HASH,
    },
    WorkloadKind {
        name: "daemonset",
        resource: ResourceType::namespaced("apps", "v1", "daemonsets", "DaemonSet"),
        keep: |object| kept(object, is_daemon_set_rolling),
        is_rolling: is_daemon_set_rolling,
        template_label: "pod-template-generation",
    },
];

pub(super) struct WorkloadKind {
    /// Its singular name in kubectl.
    pub(super) name: &'static str,
    pub(super) resource: ResourceType,
    /// Returns a workload that lacks a ready pod, or is in a rollout.
    pub(super) keep: fn(UntypedObject) -> Option<UntypedObject>,
    is_rolling: fn(&UntypedObject) -> bool,
    /// The label that tells the pods of different templates apart.
    template_label: &'static str,
}

pub(super) struct Workload {
    pub(super) kind: &'static WorkloadKind,
    pub(super) subject: String,
    pub(super) object: UntypedObject,
    /// The value of that label for its present template. A Deployment does not have it itself.
    pub(super) template_id: Option<String>,
}

/// What a version of a workload says about its pods, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PodReadiness {
    /// It does not exist, or is scaled to zero.
    Unwanted,
    NoneReady,
    SomeReady,
    AllReady,
}

/// The pods of a namespace by the kind and the name of their workload.
pub(super) struct PodsByOwner(BTreeMap<(String, String), Vec<WorkloadPod>>);

fn kept(object: UntypedObject, is_rolling: fn(&UntypedObject) -> bool) -> Option<UntypedObject> {
    let needs_attention = match PodReadiness::of(&object.spec, &object.status) {
        PodReadiness::Unwanted => false,
        PodReadiness::NoneReady | PodReadiness::SomeReady => true,
        PodReadiness::AllReady => is_rolling(&object),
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

/// The kind and the name of the workload of a pod.
fn owner(pod: &ObjectMetadata) -> Option<(String, String)> {
    let owner = pod.controller()?;

    // The name of a ReplicaSet is that of its Deployment with the hash of the template.
    let deployment = pod
        .labels
        .get(TEMPLATE_HASH)
        .and_then(|hash| owner.name.strip_suffix(hash.as_str())?.strip_suffix('-'));

    Some(match deployment {
        Some(name) => (DEPLOYMENT.to_owned(), name.to_owned()),
        None => (owner.kind.to_lowercase(), owner.name.clone()),
    })
}

impl PodReadiness {
    pub(super) fn of(spec: &Value, status: &Value) -> Self {
        let wanted = spec["replicas"]
            .as_u64()
            .or(status["desiredNumberScheduled"].as_u64());

        let ready = status["readyReplicas"]
            .as_u64()
            .or(status["numberReady"].as_u64());

        match (wanted.unwrap_or(0), ready.unwrap_or(0)) {
            (0, _) => Self::Unwanted,
            (_, 0) => Self::NoneReady,
            (wanted, ready) if ready < wanted => Self::SomeReady,
            _ => Self::AllReady,
        }
    }
}

impl Workload {
    pub(super) fn new(kind: &'static WorkloadKind, object: UntypedObject) -> Self {
        let template_id = match kind.name {
            DEPLOYMENT => None,
            STATEFUL_SET => object.status["updateRevision"].as_str().map(str::to_owned),
            _ => object
                .metadata
                .annotations
                .get("deprecated.daemonset.template.generation")
                .cloned(),
        };

        Self {
            kind,
            template_id,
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

    pub(super) fn readiness(&self) -> PodReadiness {
        PodReadiness::of(&self.object.spec, &self.object.status)
    }

    pub(super) fn is_down(&self) -> bool {
        self.readiness() == PodReadiness::NoneReady
    }

    pub(super) fn is_rolling(&self) -> bool {
        (self.kind.is_rolling)(&self.object)
    }

    /// Whether a pod has the present template, as far as that is known.
    pub(super) fn is_current(&self, pod: &WorkloadPod) -> bool {
        let own = pod.metadata.labels.get(self.kind.template_label);
        self.template_id.as_ref().is_none_or(|wanted| own == Some(wanted))
    }

    pub(super) fn has_created(&self, pod: &ObjectMetadata) -> bool {
        owner(pod).is_some_and(|(kind, name)| kind == self.kind.name && name == self.object.metadata.name)
    }

    /// How long a new pod may take. The controller of a Deployment begins anew whenever an old pod becomes ready.
    pub(super) fn deadline(&self) -> SignedDuration {
        let seconds = self.object.spec["progressDeadlineSeconds"].as_i64();
        seconds.map_or(ROLLOUT_DEADLINE, SignedDuration::from_secs)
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
            .get(REVISION_HASH)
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
            if let Some(workload) = owner(&pod.metadata) {
                by_owner.entry(workload).or_default().push(pod);
            }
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
