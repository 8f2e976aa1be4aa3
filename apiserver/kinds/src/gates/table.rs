//! What each feature gate brings.

/// A feature gate of upstream that a cluster can enable.
#[derive(Debug)]
pub struct Gate {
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
    /// Other fields, with the name of their resource in the store and their default.
    pub(super) fields: &'static [(&'static str, &'static str, i64)],
    /// Fields that may be 0, with the name of their resource in the store. The strategy requires at least 1.
    pub(super) zeros: &'static [(&'static str, &'static str)],
    /// Whether the next release of Kubernetes enables it by default.
    pub(super) is_in_preview: bool,
    /// Whether servers from before the preview know it.
    pub(super) is_older: bool,
}

const NEW: Gate = Gate {
    name: "",
    resources: &[],
    roles: "",
    needs: None,
    pod_fields: &[],
    fields: &[],
    zeros: &[],
    is_in_preview: true,
    is_older: false,
};
const OLDER: Gate = Gate { is_older: true, ..NEW };

/// All gates, in the order of their names. Upstream has them off by default.
pub const GATES: &[Gate] = &[
    Gate {
        name: "ClusterTrustBundle",
        resources: &[("certificates.k8s.io", "v1beta1", "clustertrustbundles")],
        roles: include_str!("trust_bundles.txt"),
        ..NEW
    },
    Gate {
        name: "ClusterTrustBundleProjection",
        needs: Some("ClusterTrustBundle"),
        pod_fields: &["volumes.*.projected.sources.*.clusterTrustBundle"],
        ..NEW
    },
    Gate {
        name: "DRADeviceTaintRules",
        resources: &[("resource.k8s.io", "v1beta2", "devicetaintrules")],
        roles: include_str!("taint_rules.txt"),
        ..NEW
    },
    Gate { name: "GangScheduling", needs: Some("GenericWorkload"), is_in_preview: false, ..OLDER },
    Gate {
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
        ..OLDER
    },
    Gate {
        name: "HPAScaleToZero",
        zeros: &[("horizontalpodautoscalers.autoscaling", "spec.minReplicas")],
        ..NEW
    },
    Gate {
        name: "MaxUnavailableStatefulSet",
        fields: &[("statefulsets.apps", "spec.updateStrategy.rollingUpdate.maxUnavailable", 1)],
        ..OLDER
    },
    Gate {
        name: "PodCertificateRequest",
        resources: &[("certificates.k8s.io", "v1beta1", "podcertificaterequests")],
        roles: include_str!("pod_certificates.txt"),
        pod_fields: &["volumes.*.projected.sources.*.podCertificate"],
        ..NEW
    },
    Gate {
        name: "StorageVersionMigrator",
        resources: &[("storagemigration.k8s.io", "v1beta1", "storageversionmigrations")],
        roles: include_str!("migrations.txt"),
        ..OLDER
    },
];
