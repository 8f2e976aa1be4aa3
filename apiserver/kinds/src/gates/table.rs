//! What each feature gate brings.

use json_tree::Value;
use schema::preview::DefinitionField;

/// A feature gate of upstream that a cluster can enable.
#[derive(Debug)]
pub struct FeatureGate {
    /// Upstream's name.
    pub name: &'static str,
    /// The resources as group, version and plural. They are stored in this version. The preview also serves them as `v1`, if the
    /// tables have that.
    pub resources: &'static [(&'static str, &'static str, &'static str)],
    /// Its roles and bindings. Those that every cluster has contain only their further rules.
    pub roles: &'static str,
    /// A gate that must be enabled with it.
    pub needs: Option<&'static str>,
    /// Fields of the spec of pods and of their templates. `*` is each item of a list.
    pub(super) pod_fields: &'static [&'static str],
    /// Other fields of a spec.
    pub(super) fields: &'static [GatedField],
    /// Fields that only the next release has. They are known only with the preview.
    pub(super) preview_fields: &'static [DefinitionField<'static>],
    /// Fields that may be 0, with the name of their resource in the store. The strategy requires at least 1.
    pub(super) zeros: &'static [(&'static str, &'static str)],
    /// What it changes in a component, beyond acting on its resources and fields.
    pub(super) behavior: Option<GatedBehavior>,
    /// Whether the next release of Kubernetes enables it by default.
    pub(super) is_in_preview: bool,
}

/// A field that is dropped without its gate, and gets a default with it.
#[derive(Debug)]
pub(super) struct GatedField {
    /// The name of its resource in the store.
    pub(super) stored_as: &'static str,
    pub(super) path: &'static str,
    pub(super) default: fn() -> Value,
}

/// An effect of a gate that no object shows, so a component has to ask for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GatedBehavior {
    /// Each PersistentVolumeClaim has the condition `Unused`.
    ReportUnusedClaims,
    /// The scheduler prefers the nodes with the most storage for a pod's new volumes.
    ScoreStorage,
    /// Admission webhooks are not called for token reviews and access reviews.
    HideReviewsFromWebhooks,
    /// An autoscaler has a generation, and its status names the observed one.
    CountAutoscalerGenerations,
    /// Huge pages do not count as available memory for evictions.
    SubtractHugePages,
    /// A server reads webhooks and admission policies from files.
    ReadAdmissionManifests,
    /// A node can protect and throttle the memory of containers.
    ProtectMemory,
    /// Pod-level resources get their defaults after mutating admission.
    DefaultPodResourcesLate,
    /// With empty pod-level resources, the containers decide the QoS class.
    IgnoreEmptyPodResources,
    /// A node lists its pods to local programs.
    ServePodsApi,
    /// An autoscaler is not handled again until the cache shows its last status.
    AwaitAutoscalerStatus,
    /// A watch that begins with all objects can be compressed.
    CompressWatchLists,
}

/// The fields of the next release that the preview stores without a gate. Upstream's kubelets report this one.
pub(super) const UNGATED_PREVIEW_FIELDS: &[DefinitionField<'static>] =
    &[("io.k8s.api.core.v1.NodeSystemInfo", "runningInUserNamespace")];

const PLAIN: FeatureGate = FeatureGate {
    name: "",
    resources: &[],
    roles: "",
    needs: None,
    pod_fields: &[],
    fields: &[],
    preview_fields: &[],
    zeros: &[],
    behavior: None,
    is_in_preview: true,
};

/// All gates, in the order of their names. The served release has them off by default, or lacks them.
pub const GATES: &[FeatureGate] = &[
    FeatureGate {
        name: "ClusterTrustBundle",
        resources: &[("certificates.k8s.io", "v1beta1", "clustertrustbundles")],
        roles: include_str!("trust_bundles.txt"),
        ..PLAIN
    },
    FeatureGate {
        name: "ClusterTrustBundleProjection",
        needs: Some("ClusterTrustBundle"),
        pod_fields: &["volumes.*.projected.sources.*.clusterTrustBundle"],
        ..PLAIN
    },
    FeatureGate {
        name: "DRADeviceTaintRules",
        resources: &[("resource.k8s.io", "v1beta2", "devicetaintrules")],
        roles: include_str!("taint_rules.txt"),
        ..PLAIN
    },
    FeatureGate {
        name: "ExcludeAdmissionWebhookVirtualResources",
        behavior: Some(GatedBehavior::HideReviewsFromWebhooks),
        ..PLAIN
    },
    FeatureGate {
        name: "GangScheduling",
        needs: Some("GenericWorkload"),
        is_in_preview: false,
        ..PLAIN
    },
    FeatureGate {
        name: "GenericWorkload",
        resources: &[
            ("scheduling.k8s.io", "v1alpha2", "podgroups"),
            ("scheduling.k8s.io", "v1alpha2", "workloads"),
        ],
        roles: include_str!("pod_groups.txt"),
        // The scheduler has no way to ignore the policy of a group.
        needs: Some("GangScheduling"),
        pod_fields: &["schedulingGroup"],
        is_in_preview: false,
        ..PLAIN
    },
    FeatureGate {
        name: "HPAGeneration",
        preview_fields: &[(
            "io.k8s.api.autoscaling.v2.HorizontalPodAutoscalerCondition",
            "observedGeneration",
        )],
        behavior: Some(GatedBehavior::CountAutoscalerGenerations),
        ..PLAIN
    },
    FeatureGate {
        name: "HPAScaleToZero",
        zeros: &[("horizontalpodautoscalers.autoscaling", "spec.minReplicas")],
        ..PLAIN
    },
    FeatureGate {
        name: "HugepageAwareEviction",
        behavior: Some(GatedBehavior::SubtractHugePages),
        ..PLAIN
    },
    FeatureGate {
        name: "ManifestBasedAdmissionControlConfig",
        behavior: Some(GatedBehavior::ReadAdmissionManifests),
        ..PLAIN
    },
    FeatureGate {
        name: "MaxUnavailableStatefulSet",
        fields: &[GatedField {
            stored_as: "statefulsets.apps",
            path: "spec.updateStrategy.rollingUpdate.maxUnavailable",
            default: || Value::from(1_i64),
        }],
        ..PLAIN
    },
    FeatureGate {
        name: "MemoryQoS",
        behavior: Some(GatedBehavior::ProtectMemory),
        ..PLAIN
    },
    FeatureGate {
        name: "PersistentVolumeClaimUnusedSinceTime",
        behavior: Some(GatedBehavior::ReportUnusedClaims),
        ..PLAIN
    },
    FeatureGate {
        name: "PodCertificateRequest",
        resources: &[("certificates.k8s.io", "v1beta1", "podcertificaterequests")],
        roles: include_str!("pod_certificates.txt"),
        pod_fields: &["volumes.*.projected.sources.*.podCertificate"],
        ..PLAIN
    },
    FeatureGate {
        name: "PodLevelResourcesFixDefaulting",
        behavior: Some(GatedBehavior::DefaultPodResourcesLate),
        ..PLAIN
    },
    FeatureGate {
        name: "PodLevelResourcesFixKubeletQOSClass",
        behavior: Some(GatedBehavior::IgnoreEmptyPodResources),
        ..PLAIN
    },
    FeatureGate {
        name: "PodsAPI",
        behavior: Some(GatedBehavior::ServePodsApi),
        ..PLAIN
    },
    FeatureGate {
        name: "StaleControllerConsistencyHPA",
        behavior: Some(GatedBehavior::AwaitAutoscalerStatus),
        ..PLAIN
    },
    FeatureGate {
        name: "StorageCapacityScoring",
        behavior: Some(GatedBehavior::ScoreStorage),
        ..PLAIN
    },
    FeatureGate {
        name: "StorageVersionMigrator",
        resources: &[("storagemigration.k8s.io", "v1beta1", "storageversionmigrations")],
        roles: include_str!("migrations.txt"),
        ..PLAIN
    },
    FeatureGate {
        name: "VolumeLimitScaling",
        fields: &[GatedField {
            stored_as: "csidrivers.storage.k8s.io",
            path: "spec.preventPodSchedulingIfMissing",
            default: || Value::from(false),
        }],
        ..PLAIN
    },
    FeatureGate {
        name: "WatchListCompression",
        behavior: Some(GatedBehavior::CompressWatchLists),
        ..PLAIN
    },
];
