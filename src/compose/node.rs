//! The components of a worker node: the node agent, the service proxy, and the routes to the pods of other nodes. They run in
//! the process of a server or of `kontiki agent`.

mod host;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use access::pki::ServerCertificates;
use access::{UserInfo, users};
use apiserver::ApiServer;
use command::failure::{Failure, FailureCode, FailureContext};
use controller_runtime::panics::{restarting, retrying};
use controller_runtime::{ResourceType, TypedWatcher, WatchSource, WatcherEvent};
use futures::FutureExt as _;
use k8s::k8s_openapi::api::core::v1 as core;
use kontiki_cluster::client;
use kontiki_cluster::config::cluster::ClusterSettings;
use kontiki_cluster::config::features::{EnabledComponents, OptionalComponent};
use kontiki_cluster::node::{AGENT_PORT, DNS_PORT, is_ready, unready_message};
use kontiki_cluster::renewal::{NodeServingCertificate, server_tls};
use kontiki_cluster::skew::VERSION;
use netproxy::host::CopyConfinement;
use netproxy::model::{HostReservations, IpRange};
use node_problems::NodeProblems;
use tasks::TaskSet;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::addressing::{self, NodeAddressing};
use super::host_shutdown::HostShutdown;
use super::metrics::MetricsByComponent;
use super::network;

/// The API server's defaults and validation of pods, which the node agent applies to static pods.
const POD_RULES: nodeagent::PodRules = nodeagent::PodRules {
    default: |pod| {
        kinds::strategy("", "v1", "pods")
            .expect("a built-in kind")
            .default(pod)
    },
    validate: |pod| {
        let errors = kinds::strategy("", "v1", "pods")
            .expect("a built-in kind")
            .validate(pod);

        if errors.is_empty() {
            Ok(())
        } else {
            Err(kinds::field::summary(&errors))
        }
    },
};

/// How long a node may take to become Ready before the reason is logged. The time doubles with each message.
const UNREADY_LOGGED_AFTER: Duration = Duration::from_secs(30);
const UNREADY_LOGGED_AFTER_MAX: Duration = Duration::from_secs(3600);

/// Labels, taints and resources of a Node object.
#[derive(Clone, Debug)]
pub struct NodeProfile {
    /// Labels in addition to those that every node has.
    pub labels: Vec<(String, String)>,
    /// Taints that the node gets when it is registered for the first time.
    pub taints: Vec<core::Taint>,
    /// Highest number of pods.
    pub max_pods: u32,
    /// What pods may not request.
    pub reserved: nodeagent::ReservedResources,
    /// Settings with the names of upstream's KubeletConfiguration.
    pub kubelet: nodeagent::KubeletConfiguration,
    /// Where the node gets its images.
    pub images: nodeagent::ImageFiles,
    /// Gets the socket of a runtime that does not inherit the environment, and the hosts that it must reach without a proxy.
    pub pass_proxy: fn(&Path, &str),
    /// How the node is reached besides its own address.
    pub addressing: NodeAddressing,
    /// Settings with the names of kube-proxy's flags.
    pub proxy: netproxy::ServiceProxySettings,
    /// Whether pods reach everything even if the cluster is a copy.
    pub allows_egress: bool,
}

impl Default for NodeProfile {
    fn default() -> Self {
        Self {
            labels: Vec::new(),
            taints: Vec::new(),
            max_pods: nodeagent::MAX_PODS,
            reserved: nodeagent::ReservedResources::default(),
            kubelet: nodeagent::KubeletConfiguration::default(),
            images: nodeagent::ImageFiles::default(),
            pass_proxy: |_, _| (),
            addressing: NodeAddressing::default(),
            proxy: netproxy::ServiceProxySettings::default(),
            allows_egress: false,
        }
    }
}

/// The configuration of a worker node.
pub struct NodeConfig {
    /// Name of the Node object.
    pub name: String,
    /// The node's address.
    pub address: IpAddr,
    /// The node's second address in a cluster with two families, if it was given.
    pub ipv6: Option<std::net::Ipv6Addr>,
    /// The ranges that the node's pods get addresses from; those that the cluster assigns if empty.
    pub pod_cidrs: Vec<String>,
    /// The parts of the network that run.
    pub features: EnabledComponents,
    /// Labels, taints and resources of the Node object.
    pub profile: NodeProfile,
    /// Socket of the container runtime.
    pub runtime_endpoint: PathBuf,
    /// Directory of the pods' volumes.
    pub pods_dir: PathBuf,
    /// Directory of the containers' logs.
    pub logs_dir: PathBuf,
    /// Directory for links to the logs, in which log collectors find them.
    pub log_links_dir: Option<PathBuf>,
    /// Directory from which the runtime reads its CNI configuration. `None` leaves the configuration and the network of the
    /// pods to another program.
    pub cni_conf_dir: Option<PathBuf>,
    /// Whether packets to the pods of other nodes use VXLAN even in the same network.
    pub always_tunnels: bool,
    /// Directory in which the CNI plugins record the pods' addresses.
    pub cni_data_dir: PathBuf,
    /// The parent cgroup of all pods.
    pub cgroup_parent: String,
    /// Root may not lower the OOM scores of processes.
    pub restrict_oom_score_adj: bool,
    /// How Services are implemented.
    pub proxy_mode: netproxy::ProxyMode,
    /// The servers that resolve names outside the cluster; those in /etc/resolv.conf if empty.
    pub name_servers: Vec<SocketAddr>,
    /// How users bring an image to this node if it cannot be pulled.
    pub image_advice: Option<String>,
    /// Where its components record what the node reports to the cluster.
    pub problems: NodeProblems,
}

impl NodeConfig {
    fn effective_proxy_mode(&self) -> netproxy::ProxyMode {
        if self.cni_conf_dir.is_some() {
            self.proxy_mode
        } else {
            self.proxy_mode.beside_another_plugin()
        }
    }

    fn reservations(&self, cluster: &ClusterSettings) -> HostReservations {
        let mut reservations = self.profile.addressing.reservations(cluster);

        // Another CNI plugin may take the addresses of pods from a network that also has load balancers.
        if self.cni_conf_dir.is_some() {
            reservations.pod_ranges = cluster
                .cluster_cidr
                .texts()
                .iter()
                .filter_map(|text| IpRange::parse(text))
                .collect();
        }

        reservations
    }

    /// The names for the certificate of the node agent: that of the node, its address, and its external addresses.
    pub(super) fn names(&self) -> Vec<String> {
        // A cloud provider lists the addresses of the node, and the cluster signs only listed ones.
        let external = self
            .profile
            .addressing
            .external
            .iter()
            .filter(|_| self.features.cloud_provider.is_none());

        let external = external
            .filter(|address| **address != self.address)
            .map(ToString::to_string);

        [self.name.clone(), self.address.to_string()]
            .into_iter()
            .chain(external)
            .collect()
    }
}

/// How the components of a node reach the API, and the certificate of the node agent.
pub(super) struct NodeClients {
    pub(super) agent: kube::Client,
    pub(super) proxy: kube::Client,
    /// Whether the cluster's DNS and Services are left to other processes.
    pub(super) is_separate: bool,
    /// Whether the node runs in the process of a server.
    pub(super) is_of_server: bool,
    pub(super) lease_pace: controller_runtime::LeasePace,
    pub(super) tls: nodeagent::ServerTls,
    /// Later certificates of the node agent.
    pub(super) renewed: Option<watch::Receiver<nodeagent::ServerTls>>,
    /// Receives the address of a server that has moved.
    pub(super) moved_server: Option<watch::Sender<Option<SocketAddr>>>,
    /// The directory with the certificates of an agent that has joined.
    pub(super) agent_dir: Option<PathBuf>,
    /// `None` without a data directory.
    pub(super) volume_disk: Option<nodeagent::VolumeDisk>,
}

impl NodeClients {
    /// For the node in the process of a server. Each component has its own identity. `pki` is the folder for the certificate
    /// of the node agent. The second value renews it.
    ///
    /// # Errors
    /// The agent's certificate cannot be created.
    pub(super) fn of_server(
        api: &ApiServer,
        material: &ServerCertificates,
        node: &NodeConfig,
        pki: Option<&Path>,
    ) -> Result<(Self, NodeServingCertificate), Failure> {
        let names = [node.names(), vec!["127.0.0.1".to_owned(), "localhost".to_owned()]].concat();

        let serving = material
            .node_server(pki, &node.name, &names, jiff::Timestamp::now())
            .step("cannot create the node agent's certificate")?;

        let tls = server_tls(&serving, material);
        let (used, renewed) = watch::channel(tls.clone());

        let clients = Self {
            agent: client::local(api, UserInfo::node(&node.name), "kubelet", None),
            proxy: client::local(
                api,
                UserInfo::authenticated(users::PROXY, &[]),
                "kube-proxy",
                None,
            ),
            is_separate: false,
            is_of_server: true,
            lease_pace: controller_runtime::LeasePace::default(),
            tls,
            renewed: Some(renewed),
            moved_server: None,
            agent_dir: None,
            volume_disk: None,
        };

        Ok((
            clients,
            NodeServingCertificate {
                node: node.name.clone(),
                names,
                used,
            },
        ))
    }
}

/// Starts the node agent, the service proxy and the routes to the pods of other nodes. A component that cannot go on sends its
/// failure to `failed`.
///
/// # Errors
/// The host does not support the requested proxy mode.
pub(super) fn spawn(
    tasks: &mut TaskSet,
    clients: NodeClients,
    (node, cluster, metrics): (NodeConfig, &ClusterSettings, &MetricsByComponent),
    stop: &CancellationToken,
    failed: mpsc::Sender<Failure>,
) -> Result<HostShutdown, Failure> {
    check_mode(node.proxy_mode)?;
    let mut options = agent_options(&node, cluster);
    options.volume_disk.clone_from(&clients.volume_disk);
    let resolv_conf = super::kubelet::apply(&mut options)?;

    if clients.is_of_server && options.reserved.memory_bytes == 0 {
        options.reserved.memory_bytes =
            super::kubelet::memory_of_server(nodeagent::HostCapacity::memory_bytes());
    }

    let addresses = network::addresses(node.address, node.ipv6, cluster)?;
    options.node_ip_secondary = addresses.get(1).copied();
    let openings = node.profile.addressing.openings(&addresses, cluster);
    let pod_cidrs = cluster.cluster_cidr.texts();

    let foreign_pods = node
        .cni_conf_dir
        .is_none()
        .then(|| netproxy::ForeignPods::outside(&pod_cidrs));

    let ranges = pod_cidrs.iter().filter_map(|text| IpRange::parse(text));
    let confinement = CopyConfinement::new(ranges.collect());

    if !clients.is_separate {
        let own = (addresses.as_slice(), &openings);
        let policies = spawn_features(tasks, &clients, (&node, cluster, metrics), own, stop);
        let gate = policies.or(foreign_pods.clone().map(network::foreign_gate));
        options.network_gate = Some(network::confined_gate(confinement.clone(), gate));
        spawn_confinement(tasks, &clients, confinement.clone(), &node.profile, stop);
    }

    let verdict = host::spawn(tasks, &clients, (&node, cluster), &mut options, stop);
    host::spawn_report(tasks, &clients, (&node, metrics), stop);
    options.pod_mtu = netproxy::routes::mtu(node.address).ok();
    options.images = prepare_pulls(&node, cluster)?;
    options.has_cluster_images = !clients.is_separate;

    // If all nodes renewed their leases at the same instant, a large cluster would have bursts.
    if clients.is_of_server {
        options.until_renewal = |every| apiserver::until_renewal(jiff::Timestamp::now(), every);
    }

    options.lease_pace = clients.lease_pace;
    options.tls = Some(clients.tls);
    options.renewed_tls = clients.renewed;
    options.moved_server = clients.moved_server;
    options.metrics = metrics.agent.clone();

    let shutdown = spawn_agent(
        tasks,
        clients.agent.clone(),
        options,
        stop.clone(),
        failed.clone(),
    );

    if node.cni_conf_dir.is_some() {
        let routes = route_options(&node, cluster, clients.agent, verdict.clone());
        spawn_routes(tasks, clients.proxy.clone(), routes, stop);
    }

    if clients.is_separate {
        return Ok(shutdown);
    }

    let options = netproxy::ServiceProxyOptions {
        reservations: node.reservations(cluster),
        mode: node.effective_proxy_mode(),
        node: node.name,
        addresses,
        openings,
        dns_listen: SocketAddr::new(node.address, DNS_PORT),
        dns_address: Some(cluster.cluster_dns),
        has_services: node.features.has(OptionalComponent::Proxy),
        domain: cluster.cluster_domain.clone(),
        pod_cidrs,
        foreign_pods,
        settings: node.profile.proxy,
        upstreams: netproxy::dns::DnsUpstreams {
            file: resolv_conf,
            fixed: node.name_servers,
            confinement,
        },
        metrics: metrics.proxy.clone(),
        problems: node.problems,
        verdict,
    };

    tasks.spawn(run_proxy(clients.proxy, options, stop.clone(), failed));
    Ok(shutdown)
}

fn spawn_confinement(
    tasks: &mut TaskSet,
    clients: &NodeClients,
    confinement: CopyConfinement,
    profile: &NodeProfile,
    stop: &CancellationToken,
) {
    let agent = controller_runtime::Client::new(clients.agent.clone());
    let proxy = controller_runtime::Client::new(clients.proxy.clone());
    let is_waived = profile.allows_egress;
    let keep = move || confinement.clone().keep(agent.clone(), proxy.clone(), is_waived);

    tasks.spawn_until(stop, retrying("copy-confinement", keep));
}

fn spawn_agent(
    tasks: &mut TaskSet,
    client: kube::Client,
    mut options: nodeagent::AgentOptions,
    stop: CancellationToken,
    failed: mpsc::Sender<Failure>,
) -> HostShutdown {
    let shutdown = HostShutdown::default();
    options.host_stopping = shutdown.begun.clone();
    let running = shutdown.ended.clone().drop_guard();

    tasks.spawn(async move {
        let _running = running;
        let start = |stop| nodeagent::run(client.clone(), options.clone(), POD_RULES, stop);

        if let Some(Err(error)) = restarting("node-agent", stop, start).await {
            report(
                &failed,
                Failure::new(FailureCode::Other, "the node agent failed").why(causes(&error)),
            )
            .await;
        }
    });

    shutdown
}

/// `client` has the permissions of the node agent.
fn route_options(
    node: &NodeConfig,
    cluster: &ClusterSettings,
    client: kube::Client,
    verdict: Option<netproxy::host::NetworkReadiness>,
) -> netproxy::routes::RouteOptions {
    netproxy::routes::RouteOptions {
        node: Some(netproxy::routes::OwnNodeHandle {
            name: node.name.clone(),
            client,
            verdict,
        }),
        address: node.address,
        pod_cidrs: cluster.cluster_cidr.texts(),
        encrypts: cluster.pod_encryption,
        always_tunnels: node.always_tunnels,
    }
}

async fn run_proxy(
    client: kube::Client,
    options: netproxy::ServiceProxyOptions,
    stop: CancellationToken,
    failed: mpsc::Sender<Failure>,
) {
    if let Err(error) = netproxy::run(client, options, stop).await {
        report(
            &failed,
            Failure::new(FailureCode::Other, "the service proxy failed").why(error),
        )
        .await;
    }
}

/// Gives the runtime its proxy and its mirrors.
fn prepare_pulls(node: &NodeConfig, cluster: &ClusterSettings) -> Result<nodeagent::ImageSources, Failure> {
    let exceptions = kontiki_cluster::config::proxy::exceptions_of_runtime(cluster, &node.name, node.address);
    (node.profile.pass_proxy)(&node.runtime_endpoint, &exceptions);

    node.profile.images.apply().map_err(|error| {
        let failure = Failure::new(FailureCode::Usage, "cannot apply the settings for images");
        failure.why(error).fix("correct the file, and start again")
    })
}

/// Starts the routes to the pods of other nodes.
pub(super) fn spawn_routes(
    tasks: &mut TaskSet,
    client: kube::Client,
    options: netproxy::routes::RouteOptions,
    stop: &CancellationToken,
) {
    let start = move |stop| netproxy::routes::run(client.clone(), options.clone(), stop);
    tasks.spawn(restarting("routes", stop.clone(), start).map(drop));
}

/// Checks that the kernel supports a mode of the service proxy.
pub(super) fn check_mode(mode: netproxy::ProxyMode) -> Result<(), Failure> {
    netproxy::usable(mode).map_err(|error| {
        Failure::new(FailureCode::Unfit, "cannot start the service proxy")
            .why(error)
            .fix("use --proxy-mode auto")
    })
}

/// Starts the ingress proxy and NetworkPolicies, and publishes the addresses of load balancers.
fn spawn_features(
    tasks: &mut TaskSet,
    clients: &NodeClients,
    (node, cluster, metrics): (&NodeConfig, &ClusterSettings, &MetricsByComponent),
    (addresses, openings): (&[IpAddr], &netproxy::model::NodeExposure),
    stop: &CancellationToken,
) -> Option<nodeagent::NetworkGate> {
    let client = controller_runtime::Client::new(clients.proxy.clone());
    let enforces = node.features.has(OptionalComponent::NetworkPolicy);

    let families = if enforces {
        cluster.cluster_cidr.families()
    } else {
        Vec::new()
    };

    let (enforcing, gate) = network::policies(client.clone(), &node.name, families, node.problems.clone());
    let addresses = addresses.to_vec();
    let logs_requests = node.features.ingress_access_log;
    let metrics = metrics.proxy.clone();
    let problems = node.problems.clone();
    let node_ports = openings.ranges.clone();
    let pod_ranges = cluster.cluster_cidr;

    let name = node.name.clone();

    let options = move || ingress::IngressProxyOptions {
        addresses: addresses.clone(),
        node_ports: node_ports.clone(),
        pod_ranges: pod_ranges.all().collect(),
        logs_requests,
        metrics: metrics.clone(),
        problems: problems.clone(),
    };

    let serve = move |stop| ingress::serve(client.clone(), name.clone(), options.clone(), stop);

    if node.features.has(OptionalComponent::Ingress) {
        tasks.spawn(restarting("ingress-proxy", stop.clone(), serve).map(drop));
    } else {
        netproxy::held_sockets::keep_listeners(&std::collections::BTreeSet::new());
    }

    for task in [
        enforcing,
        addressing::publish(&clients.agent, &node.name, openings).boxed(),
    ] {
        tasks.spawn_until(stop, task);
    }

    gate
}

async fn report(failed: &mpsc::Sender<Failure>, failure: Failure) {
    // The receiver is dropped when the server shuts down, and then nothing has to be reported.
    let _ = failed.send(failure).await;
}

fn causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();

    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }

    text
}

fn agent_options(node: &NodeConfig, cluster: &ClusterSettings) -> nodeagent::AgentOptions {
    let mut options = nodeagent::AgentOptions::new(&node.name, node.address);

    // Without a range, the agent waits for the one that the cluster assigns.
    options.pod_cidrs.clone_from(&node.pod_cidrs);
    options.has_cloud_provider = node.features.cloud_provider.is_some();
    options.external_ips.clone_from(&node.profile.addressing.external);
    options.node_labels.clone_from(&node.profile.labels);
    options.node_taints.clone_from(&node.profile.taints);
    options.max_pods = node.profile.max_pods;
    options.reserved = node.profile.reserved;
    options.kubelet.clone_from(&node.profile.kubelet);
    options.pods_dir.clone_from(&node.pods_dir);
    options.logs_dir.clone_from(&node.logs_dir);
    options.log_links_dir.clone_from(&node.log_links_dir);
    options.cni_conf_dir.clone_from(&node.cni_conf_dir);
    options.cni_state_dir.clone_from(&node.cni_data_dir);
    options.runtime_endpoint = format!("unix://{}", node.runtime_endpoint.display());
    options.cgroup_root.clone_from(&node.cgroup_parent);
    options.restrict_oom_score_adj = node.restrict_oom_score_adj;
    options.image_advice.clone_from(&node.image_advice);
    options.problems = node.problems.clone();
    options.cluster_dns = vec![cluster.cluster_dns];
    options.cluster_domain.clone_from(&cluster.cluster_domain);
    VERSION.clone_into(&mut options.version);
    options.listen = SocketAddr::new(node.address, AGENT_PORT);
    options
}

/// Logs what the node waits for, and returns when it is Ready.
pub(super) async fn log_start(client: kube::Client, name: String, socket: PathBuf) {
    if let Err(error) = tokio::net::UnixStream::connect(&socket).await {
        tracing::warn!(
            socket = %socket.display(),
            %error,
            "no container runtime found, so this server runs no pods yet; its API is available, and its node joins when \
             the runtime answers. To install one on Debian or Ubuntu: apt-get satisfy containerd runc \
             containernetworking-plugins. To run without a node: --no-agent"
        );
    }

    let mut pause = UNREADY_LOGGED_AFTER;

    while tokio::time::timeout(pause, ready(client.clone(), &name))
        .await
        .is_err()
    {
        let reason = unready_reason(client.clone(), &name).await;
        tracing::warn!(node = %name, %reason, "node is not Ready, waiting");
        pause = (pause * 2).min(UNREADY_LOGGED_AFTER_MAX);
    }

    tracing::info!(node = %name, "node is Ready");
}

/// Why the node is not Ready.
async fn unready_reason(client: kube::Client, name: &str) -> String {
    let client = controller_runtime::Client::new(client);

    match client
        .get::<core::Node>(&ResourceType::of::<core::Node>(), "", name)
        .await
    {
        Ok(node) => unready_message(&node),
        Err(error) if controller_runtime::failure::is_not_found(&error) => {
            "the container runtime does not answer, so the node is not registered".to_owned()
        }
        Err(error) => error.to_string(),
    }
}

/// Waits until the node is Ready, at most for `timeout`.
pub(super) async fn ready_within(client: kube::Client, name: &str, timeout: Duration) -> Result<(), Failure> {
    tokio::time::timeout(timeout, ready(client, name))
        .await
        .map_err(|_| {
            Failure::new(
                FailureCode::TimedOut,
                format!("node {name} is not Ready after {timeout:?}"),
            )
            .fix("see its conditions: kubectl describe node")
        })
}

/// Waits until the Node object has the condition Ready.
async fn ready(client: kube::Client, name: &str) {
    let source = WatchSource::all(&ResourceType::of::<core::Node>()).fields(&format!("metadata.name={name}"));
    let mut nodes = TypedWatcher::<core::Node>::new(controller_runtime::Client::new(client), source);

    loop {
        let is_ready = match nodes.next().await {
            WatcherEvent::Listed(nodes) => nodes.iter().any(is_ready),
            WatcherEvent::Applied(node) => is_ready(&node),
            WatcherEvent::Deleted(_) => false,
        };

        if is_ready {
            return;
        }
    }
}
