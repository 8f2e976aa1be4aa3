//! The subresources of the built-in kinds.

use super::SubresourceInfo;
use std::borrow::Cow;

/// A subresource of a built-in kind with the group and plural of its parent.
pub(super) struct BuiltInSubresource {
    pub(super) group: &'static str,
    pub(super) plural: &'static str,
    pub(super) sub: SubresourceInfo,
}

const fn sub(
    group: &'static str,
    plural: &'static str,
    name: &'static str,
    kind: (&'static str, &'static str, &'static str),
    verbs: &'static [&'static str],
) -> BuiltInSubresource {
    let sub = SubresourceInfo {
        name,
        kind_group: kind.0,
        kind_version: kind.1,
        kind: Cow::Borrowed(kind.2),
        verbs,
    };

    BuiltInSubresource { group, plural, sub }
}

pub(super) const READ_WRITE: &[&str] = &["get", "patch", "update"];
const CONNECT: &[&str] = &["create", "get"];
const PROXY: &[&str] = &["create", "delete", "get", "patch", "update"];

/// Every subresource of the built-in kinds, sorted by parent and name.
pub(super) static SUBRESOURCES: &[BuiltInSubresource] = &[
    sub("", "namespaces", "finalize", ("", "", "Namespace"), &["update"]),
    sub("", "namespaces", "status", ("", "", "Namespace"), READ_WRITE),
    sub("", "nodes", "proxy", ("", "", "NodeProxyOptions"), PROXY),
    sub("", "nodes", "status", ("", "", "Node"), READ_WRITE),
    sub(
        "",
        "persistentvolumeclaims",
        "status",
        ("", "", "PersistentVolumeClaim"),
        READ_WRITE,
    ),
    sub(
        "",
        "persistentvolumes",
        "status",
        ("", "", "PersistentVolume"),
        READ_WRITE,
    ),
    sub("", "pods", "attach", ("", "", "PodAttachOptions"), CONNECT),
    sub("", "pods", "binding", ("", "", "Binding"), &["create"]),
    sub("", "pods", "ephemeralcontainers", ("", "", "Pod"), READ_WRITE),
    sub("", "pods", "eviction", ("policy", "v1", "Eviction"), &["create"]),
    sub("", "pods", "exec", ("", "", "PodExecOptions"), CONNECT),
    sub("", "pods", "log", ("", "", "Pod"), &["get"]),
    sub(
        "",
        "pods",
        "portforward",
        ("", "", "PodPortForwardOptions"),
        CONNECT,
    ),
    sub("", "pods", "proxy", ("", "", "PodProxyOptions"), PROXY),
    sub("", "pods", "resize", ("", "", "Pod"), READ_WRITE),
    sub("", "pods", "status", ("", "", "Pod"), READ_WRITE),
    sub(
        "",
        "replicationcontrollers",
        "scale",
        ("autoscaling", "v1", "Scale"),
        READ_WRITE,
    ),
    sub(
        "",
        "replicationcontrollers",
        "status",
        ("", "", "ReplicationController"),
        READ_WRITE,
    ),
    sub(
        "",
        "resourcequotas",
        "status",
        ("", "", "ResourceQuota"),
        READ_WRITE,
    ),
    sub(
        "",
        "serviceaccounts",
        "token",
        ("authentication.k8s.io", "v1", "TokenRequest"),
        &["create"],
    ),
    sub("", "services", "proxy", ("", "", "ServiceProxyOptions"), PROXY),
    sub("", "services", "status", ("", "", "Service"), READ_WRITE),
    sub(
        "admissionregistration.k8s.io",
        "validatingadmissionpolicies",
        "status",
        ("", "", "ValidatingAdmissionPolicy"),
        READ_WRITE,
    ),
    sub(
        "apiextensions.k8s.io",
        "customresourcedefinitions",
        "status",
        ("", "", "CustomResourceDefinition"),
        READ_WRITE,
    ),
    sub(
        "apiregistration.k8s.io",
        "apiservices",
        "status",
        ("", "", "APIService"),
        READ_WRITE,
    ),
    sub("apps", "daemonsets", "status", ("", "", "DaemonSet"), READ_WRITE),
    sub(
        "apps",
        "deployments",
        "scale",
        ("autoscaling", "v1", "Scale"),
        READ_WRITE,
    ),
    sub(
        "apps",
        "deployments",
        "status",
        ("", "", "Deployment"),
        READ_WRITE,
    ),
    sub(
        "apps",
        "replicasets",
        "scale",
        ("autoscaling", "v1", "Scale"),
        READ_WRITE,
    ),
    sub(
        "apps",
        "replicasets",
        "status",
        ("", "", "ReplicaSet"),
        READ_WRITE,
    ),
    sub(
        "apps",
        "statefulsets",
        "scale",
        ("autoscaling", "v1", "Scale"),
        READ_WRITE,
    ),
    sub(
        "apps",
        "statefulsets",
        "status",
        ("", "", "StatefulSet"),
        READ_WRITE,
    ),
    sub(
        "autoscaling",
        "horizontalpodautoscalers",
        "status",
        ("", "", "HorizontalPodAutoscaler"),
        READ_WRITE,
    ),
    sub("batch", "cronjobs", "status", ("", "", "CronJob"), READ_WRITE),
    sub("batch", "jobs", "status", ("", "", "Job"), READ_WRITE),
    sub(
        "certificates.k8s.io",
        "certificatesigningrequests",
        "approval",
        ("", "", "CertificateSigningRequest"),
        READ_WRITE,
    ),
    sub(
        "certificates.k8s.io",
        "certificatesigningrequests",
        "status",
        ("", "", "CertificateSigningRequest"),
        READ_WRITE,
    ),
    sub(
        "certificates.k8s.io",
        "podcertificaterequests",
        "status",
        ("", "", "PodCertificateRequest"),
        READ_WRITE,
    ),
    sub(
        "flowcontrol.apiserver.k8s.io",
        "flowschemas",
        "status",
        ("", "", "FlowSchema"),
        READ_WRITE,
    ),
    sub(
        "flowcontrol.apiserver.k8s.io",
        "prioritylevelconfigurations",
        "status",
        ("", "", "PriorityLevelConfiguration"),
        READ_WRITE,
    ),
    sub(
        "networking.k8s.io",
        "ingresses",
        "status",
        ("", "", "Ingress"),
        READ_WRITE,
    ),
    sub(
        "networking.k8s.io",
        "servicecidrs",
        "status",
        ("", "", "ServiceCIDR"),
        READ_WRITE,
    ),
    sub(
        "policy",
        "poddisruptionbudgets",
        "status",
        ("", "", "PodDisruptionBudget"),
        READ_WRITE,
    ),
    sub(
        "resource.k8s.io",
        "devicetaintrules",
        "status",
        ("", "", "DeviceTaintRule"),
        READ_WRITE,
    ),
    sub(
        "resource.k8s.io",
        "resourceclaims",
        "status",
        ("", "", "ResourceClaim"),
        READ_WRITE,
    ),
    sub(
        "scheduling.k8s.io",
        "podgroups",
        "status",
        ("", "", "PodGroup"),
        READ_WRITE,
    ),
    sub(
        "storage.k8s.io",
        "volumeattachments",
        "status",
        ("", "", "VolumeAttachment"),
        READ_WRITE,
    ),
    sub(
        "storagemigration.k8s.io",
        "storageversionmigrations",
        "status",
        ("", "", "StorageVersionMigration"),
        READ_WRITE,
    ),
];
