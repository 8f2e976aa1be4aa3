//! The settings of the agent. It reads neither configuration files nor environment variables.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use json_tree::Value;
use k8s_openapi::api::core::v1::Taint;
use node_problems::NodeProblems;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::AgentMetrics;
use crate::images::ImageSources;
use crate::model::gates::NodeGates;
use crate::settings::KubeletConfiguration;

/// Highest number of pods on a node, unless another one is chosen.
pub const MAX_PODS: u32 = 110;

/// Where sysfs has the CPUs and the NUMA nodes.
pub(crate) const TOPOLOGY_DIR: &str = "/sys/devices/system";

/// Settings of one agent. [`AgentOptions::new`] returns the defaults of an installed node.
#[derive(Debug, Clone)]
pub struct AgentOptions {
    /// Name of the Node object, and value of the label on every sandbox that the agent owns.
    pub node_name: String,
    /// Address that is reported as InternalIP.
    pub node_ip: IpAddr,
    /// Second address, of the other IP family, if the node has one.
    pub node_ip_secondary: Option<IpAddr>,
    /// Addresses that are reported as ExternalIP.
    pub external_ips: Vec<IpAddr>,
    /// Pod ranges of the node, one per IP family. If empty, the agent waits for `spec.podCIDRs` of the Node object.
    pub pod_cidrs: Vec<String>,
    /// Directory of the pods' volumes. CSI drivers and other tools expect `/var/lib/kubelet`.
    pub pods_dir: PathBuf,
    /// Directory of the container logs. Log collectors expect `/var/log/pods`.
    pub logs_dir: PathBuf,
    /// Directory for links `<pod>_<namespace>_<container>-<id>.log` to the logs. `None` creates no links.
    pub log_links_dir: Option<PathBuf>,
    /// Directory for the CNI configuration: the `conf_dir` of the runtime. `None` writes no configuration.
    pub cni_conf_dir: Option<PathBuf>,
    /// Directory in which the host-local CNI plugin stores address leases.
    pub cni_state_dir: PathBuf,
    /// The largest packet that pods send; that of Ethernet if `None`.
    pub pod_mtu: Option<u32>,
    /// A check that must pass before a container of a pod with its own network starts.
    pub network_gate: Option<NetworkGate>,
    /// A check that must pass before the node is Ready.
    pub host_check: Option<HostCheck>,
    /// A check that must pass before the directory of the built-in volumes is read or changed.
    pub volume_disk: Option<VolumeDisk>,
    /// Whether a cloud-controller-manager initializes the Node object and keeps its addresses.
    pub has_cloud_provider: bool,
    /// The CRI socket, as a path or a `unix://` URL.
    pub runtime_endpoint: String,
    /// Parent of all pods' cgroups in every hierarchy. If empty, the agent creates no cgroups.
    pub cgroup_root: String,
    /// Raises negative OOM scores to zero. Needed where root lacks CAP_SYS_RESOURCE.
    pub restrict_oom_score_adj: bool,
    /// Whether the host uses SELinux, so that the runtime has to relabel volumes.
    pub has_selinux: bool,
    /// DNS servers of pods with the policy ClusterFirst.
    pub cluster_dns: Vec<IpAddr>,
    /// Domain of the cluster's DNS names.
    pub cluster_domain: String,
    /// The resolv.conf that pods with the DNS policy Default get.
    pub resolv_conf: PathBuf,
    /// Version that is reported as kubeletVersion.
    pub version: String,
    /// How users bring an image to this node if it cannot be pulled, for example a command. Pods whose image cannot be
    /// pulled show it.
    pub image_advice: Option<String>,
    /// Mirrors, logins and archives of images.
    pub images: ImageSources,
    /// Whether the servers may offer images that other nodes have. Upstream's API server does not.
    pub has_cluster_images: bool,
    /// Additional labels for the Node object.
    pub node_labels: Vec<(String, String)>,
    /// Taints that the Node object gets when it is registered for the first time.
    pub node_taints: Vec<Taint>,
    /// Highest number of pods on the node.
    pub max_pods: u32,
    /// Resources that pods may not request.
    pub reserved: ReservedResources,
    /// Settings with the names of upstream's KubeletConfiguration.
    pub kubelet: KubeletConfiguration,
    /// Returns the gates that the settings of the cluster enable. The caller has the table of all gates.
    pub gates_of_settings: fn(&BTreeMap<String, String>) -> NodeGates,
    /// The directory in which the kernel describes the CPUs and the NUMA nodes.
    pub topology_dir: PathBuf,
    /// Address of the HTTPS server. Port 0 selects a free port. The Node object contains the port.
    pub listen: SocketAddr,
    /// Certificates of the HTTPS server. Without them the server does not start.
    pub tls: Option<ServerTls>,
    /// Later certificates, which new connections use without a restart.
    pub renewed_tls: Option<watch::Receiver<ServerTls>>,
    /// Receives the address that an API server reports after it has moved; `None` if the caller has no use for it.
    pub moved_server: Option<watch::Sender<Option<SocketAddr>>>,
    /// CPU and memory to report instead of the host's, for nodes that share one host.
    pub capacity: CapacityOverrides,
    /// Cancelled when the host shuts down. The agent then ends its pods, and stops.
    pub host_stopping: CancellationToken,
    /// Turns the interval of the lease or of the status into the time until it is next written. In the process of a server,
    /// that can share a sync with the renewals of the server.
    pub until_renewal: fn(Duration) -> Duration,
    /// How often the lease is renewed.
    pub lease_pace: ::controller_runtime::LeasePace,
    /// The metrics that the agent updates.
    pub metrics: AgentMetrics,
    /// Where the agent reports that it can start no sandbox, or lacks the disk of its volumes.
    pub problems: NodeProblems,
}

/// A function that waits until the NetworkPolicies of a pod apply. It takes the pod's name, uid and addresses; its error says
/// why they do not apply.
#[derive(Clone)]
pub struct NetworkGate(pub Arc<GateFn>);

type GateFn = dyn Fn(::controller_runtime::ObjectKey, String, Vec<IpAddr>) -> BoxFuture<'static, Result<(), String>>
    + Send
    + Sync;

impl std::fmt::Debug for NetworkGate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NetworkGate")
    }
}

/// A function that returns why the host cannot run pods, or `None` if it can. It takes whether the node is Ready now.
#[derive(Clone)]
pub struct HostCheck(pub Arc<dyn Fn(bool) -> Option<String> + Send + Sync>);

impl std::fmt::Debug for HostCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("HostCheck")
    }
}

/// A blocking function that fails, with a text for users, while the disk with the built-in volumes is missing.
#[derive(Clone)]
pub struct VolumeDisk(pub Arc<dyn Fn() -> Result<(), String> + Send + Sync>);

impl std::fmt::Debug for VolumeDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("VolumeDisk")
    }
}

/// The API server's rules for pods, which the agent applies to static pods.
///
/// The program that embeds the agent passes them in, so that the agent does not depend on the rules of all kinds.
#[derive(Debug, Clone, Copy)]
pub struct PodRules {
    /// Sets the defaults that the schema does not contain.
    pub default: fn(&mut Value),
    /// Checks a new pod. The error lists the invalid fields in the API server's words.
    pub validate: fn(&Value) -> Result<(), String>,
}

/// Replacements for the measured capacity.
#[derive(Debug, Clone, Copy, Default)]
pub struct CapacityOverrides {
    /// Thousandths of a core.
    pub cpu_millis: Option<u64>,
    /// Bytes.
    pub memory_bytes: Option<u64>,
}

/// Resources of the node that pods may not request, because the system and Kubernetes need them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReservedResources {
    /// Thousandths of a core.
    pub cpu_millis: u64,
    /// Bytes.
    pub memory_bytes: u64,
    /// Bytes of the file system with the pods' volumes.
    pub disk_bytes: u64,
}

/// Certificates of the HTTPS server, in PEM.
#[derive(Clone)]
pub struct ServerTls {
    /// The server's certificate chain, leaf first.
    pub certificate_pem: String,
    /// Private key of the server's certificate.
    pub key_pem: String,
    /// CAs that sign the accepted client certificates.
    pub client_ca_pem: String,
}

impl std::fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServerTls").finish_non_exhaustive()
    }
}

impl AgentOptions {
    /// Returns the defaults of an installed node.
    pub fn new(node_name: impl Into<String>, node_ip: IpAddr) -> Self {
        AgentOptions {
            node_name: node_name.into(),
            node_ip,
            node_ip_secondary: None,
            external_ips: Vec::new(),
            pod_cidrs: Vec::new(),
            pods_dir: "/var/lib/kubelet".into(),
            logs_dir: "/var/log/pods".into(),
            log_links_dir: Some("/var/log/containers".into()),
            cni_conf_dir: Some("/etc/cni/net.d".into()),
            cni_state_dir: "/var/lib/cni/networks".into(),
            pod_mtu: None,
            network_gate: None,
            host_check: None,
            volume_disk: None,
            has_cloud_provider: false,
            runtime_endpoint: "unix:///run/containerd/containerd.sock".into(),
            cgroup_root: "/kubepods".into(),
            restrict_oom_score_adj: false,
            has_selinux: crate::selinux::is_enabled(),
            cluster_dns: vec![IpAddr::from([10, 96, 0, 10])],
            cluster_domain: "cluster.local".into(),
            resolv_conf: "/etc/resolv.conf".into(),
            version: k8s::version::GIT_VERSION.into(),
            image_advice: None,
            images: ImageSources::default(),
            has_cluster_images: false,
            node_labels: Vec::new(),
            node_taints: Vec::new(),
            max_pods: MAX_PODS,
            reserved: ReservedResources::default(),
            kubelet: KubeletConfiguration::default(),
            gates_of_settings: |_| NodeGates::default(),
            topology_dir: TOPOLOGY_DIR.into(),
            listen: SocketAddr::from(([0, 0, 0, 0], 10250)),
            tls: None,
            renewed_tls: None,
            moved_server: None,
            capacity: CapacityOverrides::default(),
            host_stopping: CancellationToken::new(),
            until_renewal: std::convert::identity,
            lease_pace: ::controller_runtime::LeasePace::default(),
            metrics: AgentMetrics::default(),
            problems: NodeProblems::default(),
        }
    }

    /// Returns the directory of a pod, `<pods_dir>/pods/<uid>`.
    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.pods_dir.join("pods").join(uid)
    }

    /// Returns the directory of the records that outlive a restart of the agent.
    pub fn state_dir(&self) -> PathBuf {
        self.pods_dir.join("agent")
    }

    /// Returns the log directory of a pod. Log collectors expect this name.
    pub fn pod_log_dir(&self, namespace: &str, name: &str, uid: &str) -> PathBuf {
        self.logs_dir.join(format!("{namespace}_{name}_{uid}"))
    }
}
