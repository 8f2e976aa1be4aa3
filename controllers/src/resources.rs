//! The resources that controllers refer to by name.

use controller_runtime::ResourceType;

pub(crate) static NAMESPACES: ResourceType = ResourceType::cluster("", "v1", "namespaces", "Namespace");
pub(crate) static PODS: ResourceType = ResourceType::namespaced("", "v1", "pods", "Pod");
pub(crate) static NODES: ResourceType = ResourceType::cluster("", "v1", "nodes", "Node");

pub(crate) static CLAIMS: ResourceType =
    ResourceType::namespaced("", "v1", "persistentvolumeclaims", "PersistentVolumeClaim");

pub(crate) static VOLUMES: ResourceType =
    ResourceType::cluster("", "v1", "persistentvolumes", "PersistentVolume");

pub(crate) static STORAGE_CLASSES: ResourceType =
    ResourceType::cluster("storage.k8s.io", "v1", "storageclasses", "StorageClass");

pub(crate) static CSI_NODES: ResourceType =
    ResourceType::cluster("storage.k8s.io", "v1", "csinodes", "CSINode");

pub(crate) static AUTOSCALERS: ResourceType = ResourceType::namespaced(
    "autoscaling",
    "v2",
    "horizontalpodautoscalers",
    "HorizontalPodAutoscaler",
);

pub(crate) static POD_METRICS: ResourceType =
    ResourceType::namespaced("metrics.k8s.io", "v1beta1", "pods", "PodMetrics");

pub(crate) static RESOURCE_QUOTAS: ResourceType =
    ResourceType::namespaced("", "v1", "resourcequotas", "ResourceQuota");

pub(crate) static ATTRIBUTES_CLASSES: ResourceType = ResourceType::cluster(
    "storage.k8s.io",
    "v1",
    "volumeattributesclasses",
    "VolumeAttributesClass",
);

pub(crate) static SERVICES: ResourceType = ResourceType::namespaced("", "v1", "services", "Service");
pub(crate) static ENDPOINTS: ResourceType = ResourceType::namespaced("", "v1", "endpoints", "Endpoints");
pub(crate) static CONFIG_MAPS: ResourceType = ResourceType::namespaced("", "v1", "configmaps", "ConfigMap");
pub(crate) static SECRETS: ResourceType = ResourceType::namespaced("", "v1", "secrets", "Secret");

pub(crate) static CLUSTER_ROLES: ResourceType =
    ResourceType::cluster("rbac.authorization.k8s.io", "v1", "clusterroles", "ClusterRole");

pub(crate) static SERVICE_ACCOUNTS: ResourceType =
    ResourceType::namespaced("", "v1", "serviceaccounts", "ServiceAccount");

pub(crate) static REPLICA_SETS: ResourceType =
    ResourceType::namespaced("apps", "v1", "replicasets", "ReplicaSet");

pub(crate) static DEPLOYMENTS: ResourceType =
    ResourceType::namespaced("apps", "v1", "deployments", "Deployment");

pub(crate) static LEASES: ResourceType =
    ResourceType::namespaced("coordination.k8s.io", "v1", "leases", "Lease");

pub(crate) static SERVICE_CIDRS: ResourceType =
    ResourceType::cluster("networking.k8s.io", "v1", "servicecidrs", "ServiceCIDR");

pub(crate) static IP_ADDRESSES: ResourceType =
    ResourceType::cluster("networking.k8s.io", "v1", "ipaddresses", "IPAddress");

pub(crate) static SIGNING_REQUESTS: ResourceType = ResourceType::cluster(
    "certificates.k8s.io",
    "v1",
    "certificatesigningrequests",
    "CertificateSigningRequest",
);

pub(crate) static SUBJECT_ACCESS_REVIEWS: ResourceType = ResourceType::cluster(
    "authorization.k8s.io",
    "v1",
    "subjectaccessreviews",
    "SubjectAccessReview",
);

pub(crate) static ENDPOINT_SLICES: ResourceType =
    ResourceType::namespaced("discovery.k8s.io", "v1", "endpointslices", "EndpointSlice");

pub(crate) static REPLICATION_CONTROLLERS: ResourceType =
    ResourceType::namespaced("", "v1", "replicationcontrollers", "ReplicationController");

pub(crate) static JOBS: ResourceType = ResourceType::namespaced("batch", "v1", "jobs", "Job");
pub(crate) static CRON_JOBS: ResourceType = ResourceType::namespaced("batch", "v1", "cronjobs", "CronJob");

pub(crate) static BUDGETS: ResourceType =
    ResourceType::namespaced("policy", "v1", "poddisruptionbudgets", "PodDisruptionBudget");

pub(crate) static STATEFUL_SETS: ResourceType =
    ResourceType::namespaced("apps", "v1", "statefulsets", "StatefulSet");

pub(crate) static DAEMON_SETS: ResourceType =
    ResourceType::namespaced("apps", "v1", "daemonsets", "DaemonSet");

pub(crate) static CONTROLLER_REVISIONS: ResourceType =
    ResourceType::namespaced("apps", "v1", "controllerrevisions", "ControllerRevision");

pub(crate) static CSI_DRIVERS: ResourceType =
    ResourceType::cluster("storage.k8s.io", "v1", "csidrivers", "CSIDriver");

pub(crate) static CSI_CAPACITIES: ResourceType = ResourceType::namespaced(
    "storage.k8s.io",
    "v1",
    "csistoragecapacities",
    "CSIStorageCapacity",
);

pub(crate) static ATTACHMENTS: ResourceType =
    ResourceType::cluster("storage.k8s.io", "v1", "volumeattachments", "VolumeAttachment");

pub(crate) static DEVICE_CLASSES: ResourceType =
    ResourceType::cluster("resource.k8s.io", "v1", "deviceclasses", "DeviceClass");

pub(crate) static RESOURCE_SLICES: ResourceType =
    ResourceType::cluster("resource.k8s.io", "v1", "resourceslices", "ResourceSlice");

pub(crate) static RESOURCE_CLAIMS: ResourceType =
    ResourceType::namespaced("resource.k8s.io", "v1", "resourceclaims", "ResourceClaim");

pub(crate) static CLAIM_TEMPLATES: ResourceType = ResourceType::namespaced(
    "resource.k8s.io",
    "v1",
    "resourceclaimtemplates",
    "ResourceClaimTemplate",
);

pub(crate) static POD_GROUPS: ResourceType =
    ResourceType::namespaced("scheduling.k8s.io", "v1alpha2", "podgroups", "PodGroup");

pub(crate) static MIGRATIONS: ResourceType = ResourceType::cluster(
    "storagemigration.k8s.io",
    "v1beta1",
    "storageversionmigrations",
    "StorageVersionMigration",
);

pub(crate) static TAINT_RULES: ResourceType = ResourceType::cluster(
    "resource.k8s.io",
    "v1beta2",
    "devicetaintrules",
    "DeviceTaintRule",
);

pub(crate) static TRUST_BUNDLES: ResourceType = ResourceType::cluster(
    "certificates.k8s.io",
    "v1beta1",
    "clustertrustbundles",
    "ClusterTrustBundle",
);

pub(crate) static POD_CERTIFICATE_REQUESTS: ResourceType = ResourceType::namespaced(
    "certificates.k8s.io",
    "v1beta1",
    "podcertificaterequests",
    "PodCertificateRequest",
);

pub(crate) static API_SERVICES: ResourceType =
    ResourceType::cluster("apiregistration.k8s.io", "v1", "apiservices", "APIService");

pub(crate) static DEFINITIONS: ResourceType = ResourceType::cluster(
    "apiextensions.k8s.io",
    "v1",
    "customresourcedefinitions",
    "CustomResourceDefinition",
);
