//! The resources that controllers refer to by name.

use runtime::Resource;

pub(crate) static NAMESPACES: Resource = Resource::cluster("", "v1", "namespaces", "Namespace");
pub(crate) static PODS: Resource = Resource::namespaced("", "v1", "pods", "Pod");
pub(crate) static NODES: Resource = Resource::cluster("", "v1", "nodes", "Node");
pub(crate) static CLAIMS: Resource =
    Resource::namespaced("", "v1", "persistentvolumeclaims", "PersistentVolumeClaim");
pub(crate) static VOLUMES: Resource = Resource::cluster("", "v1", "persistentvolumes", "PersistentVolume");
pub(crate) static STORAGE_CLASSES: Resource =
    Resource::cluster("storage.k8s.io", "v1", "storageclasses", "StorageClass");
pub(crate) static CSI_NODES: Resource = Resource::cluster("storage.k8s.io", "v1", "csinodes", "CSINode");
pub(crate) static AUTOSCALERS: Resource =
    Resource::namespaced("autoscaling", "v2", "horizontalpodautoscalers", "HorizontalPodAutoscaler");
pub(crate) static POD_METRICS: Resource =
    Resource::namespaced("metrics.k8s.io", "v1beta1", "pods", "PodMetrics");
pub(crate) static RESOURCE_QUOTAS: Resource =
    Resource::namespaced("", "v1", "resourcequotas", "ResourceQuota");
pub(crate) static ATTRIBUTES_CLASSES: Resource =
    Resource::cluster("storage.k8s.io", "v1", "volumeattributesclasses", "VolumeAttributesClass");
pub(crate) static SERVICES: Resource = Resource::namespaced("", "v1", "services", "Service");
pub(crate) static ENDPOINTS: Resource = Resource::namespaced("", "v1", "endpoints", "Endpoints");
pub(crate) static CONFIG_MAPS: Resource = Resource::namespaced("", "v1", "configmaps", "ConfigMap");
pub(crate) static SECRETS: Resource = Resource::namespaced("", "v1", "secrets", "Secret");
pub(crate) static CLUSTER_ROLES: Resource =
    Resource::cluster("rbac.authorization.k8s.io", "v1", "clusterroles", "ClusterRole");
pub(crate) static SERVICE_ACCOUNTS: Resource =
    Resource::namespaced("", "v1", "serviceaccounts", "ServiceAccount");
pub(crate) static REPLICA_SETS: Resource = Resource::namespaced("apps", "v1", "replicasets", "ReplicaSet");
pub(crate) static DEPLOYMENTS: Resource = Resource::namespaced("apps", "v1", "deployments", "Deployment");
pub(crate) static LEASES: Resource = Resource::namespaced("coordination.k8s.io", "v1", "leases", "Lease");
pub(crate) static SERVICE_CIDRS: Resource =
    Resource::cluster("networking.k8s.io", "v1", "servicecidrs", "ServiceCIDR");
pub(crate) static IP_ADDRESSES: Resource =
    Resource::cluster("networking.k8s.io", "v1", "ipaddresses", "IPAddress");
pub(crate) static SIGNING_REQUESTS: Resource =
    Resource::cluster("certificates.k8s.io", "v1", "certificatesigningrequests", "CertificateSigningRequest");
pub(crate) static SUBJECT_ACCESS_REVIEWS: Resource =
    Resource::cluster("authorization.k8s.io", "v1", "subjectaccessreviews", "SubjectAccessReview");
pub(crate) static ENDPOINT_SLICES: Resource =
    Resource::namespaced("discovery.k8s.io", "v1", "endpointslices", "EndpointSlice");
pub(crate) static REPLICATION_CONTROLLERS: Resource =
    Resource::namespaced("", "v1", "replicationcontrollers", "ReplicationController");
pub(crate) static JOBS: Resource = Resource::namespaced("batch", "v1", "jobs", "Job");
pub(crate) static CRON_JOBS: Resource = Resource::namespaced("batch", "v1", "cronjobs", "CronJob");
pub(crate) static BUDGETS: Resource =
    Resource::namespaced("policy", "v1", "poddisruptionbudgets", "PodDisruptionBudget");
pub(crate) static STATEFUL_SETS: Resource = Resource::namespaced("apps", "v1", "statefulsets", "StatefulSet");
pub(crate) static DAEMON_SETS: Resource = Resource::namespaced("apps", "v1", "daemonsets", "DaemonSet");
pub(crate) static CONTROLLER_REVISIONS: Resource =
    Resource::namespaced("apps", "v1", "controllerrevisions", "ControllerRevision");
pub(crate) static CSI_DRIVERS: Resource =
    Resource::cluster("storage.k8s.io", "v1", "csidrivers", "CSIDriver");
pub(crate) static CSI_CAPACITIES: Resource =
    Resource::namespaced("storage.k8s.io", "v1", "csistoragecapacities", "CSIStorageCapacity");
pub(crate) static ATTACHMENTS: Resource =
    Resource::cluster("storage.k8s.io", "v1", "volumeattachments", "VolumeAttachment");
pub(crate) static DEVICE_CLASSES: Resource =
    Resource::cluster("resource.k8s.io", "v1", "deviceclasses", "DeviceClass");
pub(crate) static RESOURCE_SLICES: Resource =
    Resource::cluster("resource.k8s.io", "v1", "resourceslices", "ResourceSlice");
pub(crate) static RESOURCE_CLAIMS: Resource =
    Resource::namespaced("resource.k8s.io", "v1", "resourceclaims", "ResourceClaim");
pub(crate) static CLAIM_TEMPLATES: Resource =
    Resource::namespaced("resource.k8s.io", "v1", "resourceclaimtemplates", "ResourceClaimTemplate");
pub(crate) static POD_GROUPS: Resource =
    Resource::namespaced("scheduling.k8s.io", "v1alpha2", "podgroups", "PodGroup");
pub(crate) static MIGRATIONS: Resource = Resource::cluster(
    "storagemigration.k8s.io",
    "v1beta1",
    "storageversionmigrations",
    "StorageVersionMigration",
);
pub(crate) static TAINT_RULES: Resource =
    Resource::cluster("resource.k8s.io", "v1beta2", "devicetaintrules", "DeviceTaintRule");
pub(crate) static TRUST_BUNDLES: Resource =
    Resource::cluster("certificates.k8s.io", "v1beta1", "clustertrustbundles", "ClusterTrustBundle");
pub(crate) static POD_CERTIFICATE_REQUESTS: Resource =
    Resource::namespaced("certificates.k8s.io", "v1beta1", "podcertificaterequests", "PodCertificateRequest");
pub(crate) static API_SERVICES: Resource =
    Resource::cluster("apiregistration.k8s.io", "v1", "apiservices", "APIService");
pub(crate) static DEFINITIONS: Resource =
    Resource::cluster("apiextensions.k8s.io", "v1", "customresourcedefinitions", "CustomResourceDefinition");
