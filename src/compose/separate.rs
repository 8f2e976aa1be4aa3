//! Runs one component in a process of its own, as a client of the API server in a kubeconfig. It takes the place of upstream's
//! component, with the same identity and permissions.

mod accounts;

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use access::pki::{CertificateAuthority, IssuedCertificate};
use command::failure::{Failure, FailureCode, FailureContext};
use command::process::{STOP_MAX, signals};
use controllers::LeaderElector;
use futures::future::BoxFuture;
use kontiki_cluster::config::cluster::ClusterSettings;
use kontiki_cluster::node::DNS_PORT;
use node_problems::NodeProblems;
use tokio_util::sync::CancellationToken;

use super::certificates::{AuthoritySigner, TokenSigner};
use super::node::{self, NodeConfig};
use super::{AgentHandle, network};
use accounts::AccountClientBuilder;

pub use kontiki_cluster::kubeconfig::KubeconfigClient;

const MANAGER: &str = "kube-controller-manager";
const SCHEDULER: &str = "kube-scheduler";

/// The settings of the controllers, with the keys that they sign with.
pub struct ControllersConfig {
    pub options: controllers::ControllerOptions,
    /// Signs CertificateSigningRequests.
    pub authority: Option<CertificateAuthority>,
    /// Signs the tokens in Secrets.
    pub token_key: Option<access::tokens::TokenSigningKey>,
    /// Whether each controller acts as its own service account.
    pub uses_accounts: bool,
}

/// The settings of the service proxy.
pub struct ProxyConfig {
    /// Where node ports open.
    pub addressing: super::NodeAddressing,
    pub node: String,
    pub address: IpAddr,
    pub ipv6: Option<Ipv6Addr>,
    pub mode: netproxy::ProxyMode,
    pub settings: netproxy::ServiceProxySettings,
    /// Whether it answers at the cluster's DNS address.
    pub has_dns: bool,
    pub cluster: ClusterSettings,
}

/// Runs the controllers while this process holds their Lease.
///
/// # Errors
/// The Lease was lost.
pub async fn controllers(api: KubeconfigClient, wanted: ControllersConfig) -> Result<(), Failure> {
    let own = api.client(MANAGER);
    let mut options = wanted.options;
    options.is_elected = true;

    options.certificates = wanted
        .authority
        .map(|authority| Arc::new(AuthoritySigner(Arc::new(authority))) as _);

    options.tokens = wanted
        .token_key
        .map(|key| Arc::new(TokenSigner(access::tokens::ServiceAccountSigner::with_key(key))) as _);

    let accounts = AccountClientBuilder::new(&api, MANAGER);

    let client_for = |user: &str| {
        accounts
            .client(user)
            .filter(|_| wanted.uses_accounts)
            .unwrap_or_else(|| own.clone())
    };

    elected(
        own.clone(),
        MANAGER,
        Box::new(|stop| controllers::run(client_for, options, stop)),
    )
    .await
}

/// Runs the scheduler while this process holds its Lease.
///
/// # Errors
/// The Lease was lost.
pub async fn scheduler(
    api: KubeconfigClient,
    mut config: controllers::scheduler::SchedulerConfig,
) -> Result<(), Failure> {
    let client = api.client(SCHEDULER);
    config.is_elected = true;
    let seed = u64::from(std::process::id());
    let metrics = controllers::ControllerMetrics::default();
    let work = |stop| controllers::scheduler::run(|_| client.clone(), config, seed, metrics, stop);
    elected(client.clone(), SCHEDULER, Box::new(work)).await
}

type LeaderTask<'a> = Box<dyn FnOnce(CancellationToken) -> BoxFuture<'static, ()> + 'a>;

/// Nothing fences the writes of a former holder here. Therefore the process ends when it loses the Lease, as upstream's does.
async fn elected(client: kube::Client, lease: &'static str, work: LeaderTask<'_>) -> Result<(), Failure> {
    let mut stopped = std::pin::pin!(signals()?);

    // Processes in containers may have the same host name and the same process id.
    let mut election = LeaderElector::new(
        client,
        lease,
        &format!("{:x}", jiff::Timestamp::now().as_nanosecond()),
    );

    tokio::select! {
        result = &mut stopped => return result,
        () = election.win() => {}
    }

    let stop = CancellationToken::new();
    let working = tasks::spawn(work(stop.clone()));

    let result = tokio::select! {
        result = stopped => result,
        why = election.hold() => Err(Failure::new(FailureCode::Unavailable, format!("lost the lease {lease}"))
            .why(why)
            .fix("start this process again; a service manager should do so")),
    };

    stop.cancel();

    if result.is_ok() && tokio::time::timeout(STOP_MAX, working).await.is_ok() {
        election.resign().await;
    }

    result
}

/// Runs the node agent. Without `serving`, its certificate is signed by no authority of the cluster, as a kubelet's is.
///
/// # Errors
/// The host does not fit the settings, or the agent failed.
pub async fn agent(
    api: KubeconfigClient,
    (node, cluster): (NodeConfig, ClusterSettings),
    serving: Option<IssuedCertificate>,
    client_ca_pem: String,
) -> Result<(), Failure> {
    let now = jiff::Timestamp::now();
    let names = [node.name.clone(), node.address.to_string()];
    let own = || CertificateAuthority::create(&node.name, now)?.node_server(&node.name, &names, now);

    let serving = serving
        .map_or_else(own, Ok)
        .step("cannot create the node agent's certificate")?;

    let tls = nodeagent::ServerTls {
        certificate_pem: serving.certificate_pem(),
        key_pem: serving.key_pem(),
        client_ca_pem,
    };

    let client = api.client("kubelet");

    let clients = node::NodeClients {
        agent: client.clone(),
        proxy: client,
        is_separate: true,
        is_of_server: false,
        lease_pace: controller_runtime::LeasePace::default(),
        tls,
        renewed: None,
        moved_server: None,
        agent_dir: None,
        volume_disk: None,
    };

    let mut agent = AgentHandle::separate(clients, node, &cluster)?;
    agent.log_node();
    agent.until_stopped().await
}

/// Runs the service proxy. Its rules remain afterwards.
///
/// # Errors
/// The host does not fit the settings, or the proxy failed.
pub async fn proxy(api: KubeconfigClient, wanted: ProxyConfig) -> Result<(), Failure> {
    node::check_mode(wanted.mode)?;

    let cluster = &wanted.cluster;
    let addresses = network::addresses(wanted.address, wanted.ipv6, cluster)?;

    let options = netproxy::ServiceProxyOptions {
        openings: wanted.addressing.openings(&addresses, cluster),
        reservations: wanted.addressing.reservations(cluster),
        addresses,
        dns_listen: SocketAddr::new(wanted.address, DNS_PORT),
        dns_address: wanted.has_dns.then_some(cluster.cluster_dns),
        has_services: true,
        domain: cluster.cluster_domain.clone(),
        pod_cidrs: cluster.cluster_cidr.texts(),
        foreign_pods: None,
        node: wanted.node,
        mode: wanted.mode,
        settings: wanted.settings,
        upstreams: netproxy::dns::DnsUpstreams::default(),
        metrics: netproxy::ProxyMetrics::default(),
        problems: NodeProblems::default(),
        verdict: None,
    };

    tokio::select! {
        result = signals()? => result,
        result = netproxy::run(api.client("kube-proxy"), options, CancellationToken::new()) => {
            result.step("the service proxy failed")
        }
    }
}
