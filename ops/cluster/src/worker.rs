//! A worker node without a control plane as a member of its cluster. It joins through the API, gets its certificates through
//! CertificateSigningRequests, and follows the servers and the CA of the cluster.
//!
//! Files in the data directory: the CA certificate and the settings of the cluster, the node's certificates, the key of the
//! host, and the addresses of all servers, so that the node starts while the one that it joined through is down.

mod authorities;
mod certificates;
mod files;
mod host_key;
mod join;
mod tunnel;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use access::pki::{CertificateAuthority, IssuedCertificate};
use apiserver::signing::HOST_KEY;
use command::failure::{Failure, FailureCode, FailureContext};
use command::private_file::write_private;
use controller_runtime::panics::retrying;
use controller_runtime::{ResourceType, TypedWatcher, WatchSource, WatcherEvent};
use jiff::Timestamp;
use k8s::k8s_openapi::api::core::v1::Endpoints;
use k8s::k8s_openapi::api::core::v1::Node as NodeObject;
use node_problems::NodeProblems;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::sync::watch;

use crate::config::cluster::{ClusterSettings, RequestedSettings};
use crate::servers::{self, ServerPool};
use crate::{annotation, node, shared_address, transport};
use authorities::TrustedAuthorities;
use certificates::{NodeCertificate, NodeCertificateKind};
use files::SERVERS;
use tunnel::NodeTunnel;
use values::command_line;

pub(crate) use certificates::renewal as certificate_renewal;
pub use join::JoinTarget;
pub use tunnel::TunnelMode;

/// Pause after a certificate could not be renewed.
const RETRY: Duration = Duration::from_secs(10);
/// How long a node waits for a certificate with addresses that it can do without. The cluster leaves the request open if
/// another host has one of them.
const OPTIONAL_MAX: Duration = Duration::from_secs(5);
const NODE_USER_PREFIX: &str = "system:node:";
const NO_NAMESPACE: &str = "";

/// Carries each new serving certificate to the node agent.
pub type ServingChannel = (
    watch::Sender<nodeagent::ServerTls>,
    watch::Receiver<nodeagent::ServerTls>,
);

/// A worker node that has joined its cluster and has a valid client certificate.
pub struct JoinedWorker {
    joined: JoinedCluster,
    servers: Arc<ServerPool>,
    /// The id of the key of this host.
    host_key: String,
}

/// What the cluster reports about a worker node.
pub struct WorkerReadiness {
    name: String,
    /// `None` if the node is Ready.
    unready_message: Option<String>,
}

/// The authorities and settings of the cluster that this node has joined, from its data directory.
struct JoinedCluster {
    dir: PathBuf,
    authorities: TrustedAuthorities,
    cluster: ClusterSettings,
    /// The token with which the node was started. It joins again with it when its certificate is revoked.
    target: Option<JoinTarget>,
}

impl JoinedWorker {
    /// Reads the data directory of the node with this name and address, and joins the cluster first if necessary.
    ///
    /// # Errors
    /// The cluster refuses this node or has other settings than `requested`, or the data directory cannot be used.
    pub async fn open(
        dir: &Path,
        join: Option<JoinTarget>,
        name: &str,
        address: IpAddr,
        requested: &RequestedSettings,
    ) -> Result<Self, Failure> {
        files::check(dir, join.is_some())?;

        let mut joined = JoinedCluster::obtain(dir, join.as_ref(), (name, address)).await?;
        joined.cluster.compare(requested)?;

        let now = Timestamp::now();
        let certificate =
            NodeCertificate::load(dir, NodeCertificateKind::Client, now).ok_or_else(|| expired(dir))?;

        joined.check_name(&certificate, name)?;
        let host_key = host_key::load_or_create(dir)?.id();
        let tls = joined.tls(&certificate.issued)?;

        let given = join.as_ref().map(|target| target.server().to_owned());
        joined.target = join;
        let mut addresses = read_servers(dir);
        if let Some(given) = &given {
            addresses.push(given.clone());
        }

        // The first one has worked, and may not be among the endpoints.
        let Some(joined_through) = given.or_else(|| addresses.first().cloned()) else {
            return Err(no_server(dir));
        };

        let servers = ServerPool::new(addresses, tls);
        servers.set_joined(joined_through);

        Ok(Self {
            joined,
            servers,
            host_key,
        })
    }

    /// The settings of the cluster.
    pub fn cluster(&self) -> &ClusterSettings {
        &self.joined.cluster
    }

    /// An API client with the certificate of the node.
    pub fn client(&self, user_agent: &'static str) -> kube::Client {
        transport::client(&self.servers, user_agent, None)
    }

    /// The serving certificate of the node agent, in a channel that [`Self::keep`] updates.
    ///
    /// # Errors
    /// The node has none yet, and a temporary one cannot be created.
    pub fn serving(&self, name: &str, address: IpAddr) -> Result<ServingChannel, Failure> {
        self.joined.serving(name, address)
    }

    /// Connects to each address that `moved` reports for a server, for as long as the result is polled.
    pub fn follow_moves(
        &self,
        moved: watch::Receiver<Option<SocketAddr>>,
    ) -> impl Future<Output = ()> + use<> {
        let servers = self.servers.clone();
        async move { retrying("server-moves", || servers.follow_moves(moved.clone())).await }
    }

    /// Keeps the node a member of its cluster for as long as it is polled. `names` are those of the serving certificate: the
    /// name of the node, its address, and its external addresses. A tunnel leads to the node agent at `agent`.
    pub async fn keep(
        self,
        client: kube::Client,
        names: Vec<String>,
        mode: TunnelMode,
        agent: SocketAddr,
        serving: watch::Sender<nodeagent::ServerTls>,
        problems: NodeProblems,
    ) {
        let tunnel = NodeTunnel::new(mode, agent);
        let servers = self.servers.clone();
        let watch_addresses = || shared_address::watch(&problems, &servers, || tunnel.is_unneeded());

        tokio::join!(
            Arc::new(self.joined).keep(client, self.servers, names, self.host_key, &tunnel, serving),
            retrying("shared-address", watch_addresses),
        );
    }
}

/// Whether the node with this data directory has joined a cluster.
pub fn has_joined(dir: &Path) -> bool {
    dir.join(join::AUTHORITY).exists()
}

/// The name of the node that has joined with the certificates in `dir`, and an API client with its permissions.
///
/// # Errors
/// The node has not joined yet, or its certificate has expired.
pub fn node_client(dir: &Path) -> Result<(String, kube::Client), Failure> {
    let joined = JoinedCluster::read(dir)?;

    let certificate = NodeCertificate::load(dir, NodeCertificateKind::Client, Timestamp::now())
        .ok_or_else(|| expired(dir))?;

    let name = certificate.issued.common_name().unwrap_or_default();
    let name = name.trim_start_matches(NODE_USER_PREFIX).to_owned();
    let servers = ServerPool::new(read_servers(dir), joined.tls(&certificate.issued)?);

    Ok((name, transport::client(&servers, "kontiki", None)))
}

/// Asks the cluster about the node that has joined with the certificates in `dir`.
///
/// # Errors
/// The node has not joined yet, or no server answers.
pub async fn readiness(dir: &Path) -> Result<WorkerReadiness, Failure> {
    let (name, client) = node_client(dir)?;
    let client = controller_runtime::Client::new(client);

    let found = client
        .get::<NodeObject>(&ResourceType::of::<NodeObject>(), NO_NAMESPACE, &name)
        .await;

    let found = found.step(&format!("cannot read the node {name}"))?;

    let unready_message = if node::is_ready(&found) {
        None
    } else {
        Some(node::unready_message(&found))
    };

    Ok(WorkerReadiness {
        name,
        unready_message,
    })
}

impl WorkerReadiness {
    /// Whether the node is not Ready because no CNI plugin is installed.
    pub fn lacks_network(&self) -> bool {
        self.unready_message.as_deref().is_some_and(node::lacks_network)
    }

    /// The name of the node.
    ///
    /// # Errors
    /// The node is not Ready.
    pub fn require_ready(self) -> Result<String, Failure> {
        let Self {
            name,
            unready_message,
        } = self;

        let Some(message) = unready_message else {
            return Ok(name);
        };

        let command = command_line!("kubectl describe node {}", name);
        Err(
            Failure::new(FailureCode::Other, format!("node {name} is not Ready"))
                .why(message)
                .fix(format!("see its conditions: {command}")),
        )
    }
}

impl JoinedCluster {
    /// Reads what the node knows. A node that has not joined yet does so first.
    async fn obtain(dir: &Path, join: Option<&JoinTarget>, own: (&str, IpAddr)) -> Result<Self, Failure> {
        let authority = dir.join(join::AUTHORITY);
        let now = Timestamp::now();

        // A certificate without the authority is of no use.
        let certificate = if authority.exists() {
            NodeCertificate::load(dir, NodeCertificateKind::Client, now)
        } else {
            None
        };

        let is_early = certificate
            .as_ref()
            .is_some_and(|certificate| certificate.issued.is_early(now));

        let replaced = match join {
            Some(target) if certificate.is_none() => {
                target.join(dir, own).await?;
                return Self::read(dir);
            }
            Some(target) if is_early => target.join(dir, own).await.is_ok(),
            Some(_) | None => false,
        };

        // The clock of this host may be the wrong one, and the certificate works then.
        if is_early && !replaced {
            let fix = "compare `date` here and on a server; if both are right, start with --join URL --token-file FILE";
            tracing::warn!(fix, "the certificate of this node is not valid yet");
        }

        Self::read(dir)
    }

    fn read(dir: &Path) -> Result<Self, Failure> {
        let authority = dir.join(join::AUTHORITY);

        if !authority.exists() {
            return Err(
                Failure::new(FailureCode::Usage, "this node belongs to no cluster yet").fix(
                    "pass the address of a server and a token: --join https://HOST:6443 --token-file FILE",
                ),
            );
        }

        let authority_pem = std::fs::read_to_string(&authority).step("cannot read the cluster CA")?;

        CertificateDer::from_pem_slice(authority_pem.as_bytes())
            .step(&format!("cannot use {}", authority.display()))?;

        let cluster = ClusterSettings::read(dir)?.unwrap_or_default();

        Ok(Self {
            dir: dir.to_owned(),
            authorities: TrustedAuthorities::new(&authority, authority_pem),
            cluster,
            target: None,
        })
    }

    fn check_name(&self, certificate: &NodeCertificate, name: &str) -> Result<(), Failure> {
        let user = certificate.issued.common_name().unwrap_or_default();
        let before = user.trim_start_matches(NODE_USER_PREFIX);

        if before == name {
            return Ok(());
        }

        Err(Failure::new(
            FailureCode::Conflict,
            format!("this node has joined the cluster as {before}, not as {name}"),
        )
        .why(format!("its certificate is in {}", certificate.path().display()))
        .fix(format!(
            "keep the name with --name {before}\nto join as {name}: delete {} and pass --join again",
            self.dir.display()
        )))
    }

    fn tls(&self, client: &IssuedCertificate) -> Result<rustls::ClientConfig, Failure> {
        self.authorities.tls(client)
    }

    /// The serving certificate of the node agent. Until the cluster has signed one, it is a temporary one that the API server
    /// does not accept.
    fn serving(&self, name: &str, address: IpAddr) -> Result<ServingChannel, Failure> {
        let now = Timestamp::now();

        let issued = match NodeCertificate::load(&self.dir, NodeCertificateKind::Serving, now) {
            Some(certificate) => certificate.issued,
            None => {
                let names = [name.to_owned(), address.to_string()];
                let temporary = CertificateAuthority::create("kontiki-temporary", now);
                let issued = temporary.and_then(|authority| authority.node_server(name, &names, now));
                issued.step("cannot create a temporary certificate")?
            }
        };

        Ok(watch::channel(self.server_tls(&issued)))
    }

    fn server_tls(&self, issued: &IssuedCertificate) -> nodeagent::ServerTls {
        nodeagent::ServerTls {
            certificate_pem: issued.certificate_pem(),
            key_pem: issued.key_pem(),
            client_ca_pem: self.authorities.pem(),
        }
    }

    /// Runs the tasks that keep the node a member of its cluster. `host_key` is the id of the key of this host.
    async fn keep(
        self: Arc<Self>,
        client: kube::Client,
        servers: Arc<ServerPool>,
        names: Vec<String>,
        host_key: String,
        tunnel: &NodeTunnel,
        serving: watch::Sender<nodeagent::ServerTls>,
    ) {
        let name = names[0].clone();

        let use_new_authorities = || {
            serving.send_modify(|tls| tls.client_ca_pem = self.authorities.pem());
            let own = NodeCertificate::load(&self.dir, NodeCertificateKind::Client, Timestamp::now());

            if let Some(own) = own
                && let Ok(tls) = self.tls(&own.issued)
            {
                servers.set_tls(tls);
            }
        };

        let follow_authorities = || self.authorities.follow(client.clone(), &use_new_authorities);
        let report_authorities = || self.authorities.report(client.clone(), &self.dir, &name);
        let publish_host_key = || annotation::keep(client.clone(), &name, HOST_KEY, &host_key);
        let follow_servers = || self.clone().follow_servers(client.clone(), servers.clone());
        let renew_client = || {
            self.clone()
                .renew_client(client.clone(), servers.clone(), name.clone())
        };
        let renew_serving = || {
            self.clone()
                .renew_serving(client.clone(), &names, tunnel, serving.clone())
        };

        tokio::join!(
            retrying("authorities", follow_authorities),
            retrying("authority-report", report_authorities),
            retrying("host-key", publish_host_key),
            retrying("tunnel", || tunnel.keep(&servers, client.clone(), &name)),
            retrying("server-list", follow_servers),
            retrying("server-check", || servers.check()),
            retrying("client-certificate", renew_client),
            retrying("revoked-certificate", || self.replace_revoked(&servers, &name)),
            retrying("serving-certificate", renew_serving),
        );
    }

    /// Keeps the list of servers up to date, in memory and on disk.
    async fn follow_servers(self: Arc<Self>, client: kube::Client, servers: Arc<ServerPool>) {
        let source = WatchSource::all(&ResourceType::of::<Endpoints>()).fields("metadata.name=kubernetes");
        let mut endpoints = TypedWatcher::<Endpoints>::new(controller_runtime::Client::new(client), source);

        loop {
            let found = match endpoints.next().await {
                WatcherEvent::Listed(found) => found,
                WatcherEvent::Applied(found) => vec![found],
                WatcherEvent::Deleted(_) => continue,
            };

            let found = found
                .iter()
                .find(|found| found.metadata.namespace.as_deref() == Some("default"));

            let addresses = found.map(servers::addresses).unwrap_or_default();

            if addresses.is_empty() {
                continue;
            }

            let kept = servers.to_keep(&addresses).join("\n") + "\n";

            if let Err(failure) = write_private(&self.dir.join(SERVERS), &kept) {
                tracing::warn!(%failure, "cannot store the addresses of the servers");
            }

            servers.set_known(addresses);
        }
    }

    /// Renews the client certificate. New connections use the new one.
    async fn renew_client(self: Arc<Self>, client: kube::Client, servers: Arc<ServerPool>, name: String) {
        let client = controller_runtime::Client::new(client);
        let mut current = NodeCertificate::load(&self.dir, NodeCertificateKind::Client, Timestamp::now());

        loop {
            self.authorities.due(current.as_ref()).await;

            match NodeCertificate::request(&client, &self.dir, NodeCertificateKind::Client, (&name, &[]))
                .await
            {
                Ok(renewed) => {
                    match self.tls(&renewed.issued) {
                        Ok(tls) => servers.set_tls(tls),
                        Err(failure) => tracing::error!(%failure, "cannot use the renewed certificate"),
                    }

                    tracing::info!("renewed the client certificate of this node");
                    current = Some(renewed);
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot renew the client certificate of this node, retrying");
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }

    /// Joins again whenever the cluster refuses the client certificate, which ends with the Node object. The token decides whether
    /// this host may still be a node.
    async fn replace_revoked(&self, servers: &ServerPool, name: &str) {
        loop {
            servers.refused().await;

            match self.join_again(servers, name).await {
                Ok(()) => {
                    tracing::warn!("the certificate of this node was revoked, joined again with the token")
                }
                Err(failure) => {
                    tracing::error!(%failure, "the certificate of this node is revoked, retrying to join");
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }

    async fn join_again(&self, servers: &ServerPool, name: &str) -> Result<(), Failure> {
        let Some(target) = &self.target else {
            return Err(Failure::new(FailureCode::Permission, "this node has no token")
                .fix("start it with --join https://HOST:6443 --token-file FILE"));
        };

        target.join_again(&self.dir, name, servers.used()).await?;

        let certificate = NodeCertificate::load(&self.dir, NodeCertificateKind::Client, Timestamp::now())
            .ok_or_else(|| expired(&self.dir))?;

        servers.set_tls(self.tls(&certificate.issued)?);
        servers.reconnect();
        Ok(())
    }

    /// Requests and renews the serving certificate. The cluster signs it for the addresses of the Node object, which the agent
    /// creates.
    async fn renew_serving(
        self: Arc<Self>,
        client: kube::Client,
        names: &[String],
        tunnel: &NodeTunnel,
        serving: watch::Sender<nodeagent::ServerTls>,
    ) {
        let mut current = NodeCertificate::load(&self.dir, NodeCertificateKind::Serving, Timestamp::now())
            .filter(|known| known.issued.is_for(names) && !known.issued.is_early(Timestamp::now()));

        wait_until_registered(client.clone(), &names[0], &names[1..]).await;
        let client = controller_runtime::Client::new(client);

        loop {
            self.authorities.due(current.as_ref()).await;

            match self.request_serving(&client, names, tunnel).await {
                Ok(renewed) => {
                    serving.send_replace(self.server_tls(&renewed.issued));
                    current = Some(renewed);
                }
                Err(error) => {
                    tracing::warn!(%error, "no serving certificate for this node yet: `kubectl logs` and `exec` do not work");
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }

    /// Several hosts can share an external address, and hosts behind different NAT devices their own. Through a tunnel, the
    /// servers verify only the name.
    async fn request_serving(
        &self,
        client: &controller_runtime::Client,
        names: &[String],
        tunnel: &NodeTunnel,
    ) -> Result<NodeCertificate, certificates::CertificateRequestError> {
        // The names begin with that of the node and its own address.
        const NAME_ONLY: usize = 1;
        const NAME_AND_ADDRESS: usize = 2;

        let request = |count: usize| {
            NodeCertificate::request(
                client,
                &self.dir,
                NodeCertificateKind::Serving,
                (&names[0], &names[..count]),
            )
        };

        if names.len() > NAME_AND_ADDRESS {
            if let Ok(answer) = tokio::time::timeout(OPTIONAL_MAX, request(names.len())).await {
                return answer;
            }

            tracing::info!(
                "the external addresses of this node were not approved, asking for a certificate without them"
            );
        }

        tokio::select! {
            answer = request(NAME_AND_ADDRESS) => answer,
            _ = futures::future::join(tokio::time::sleep(OPTIONAL_MAX), tunnel.needed()) => request(NAME_ONLY).await,
        }
    }
}

/// Waits until the Node object has the addresses.
async fn wait_until_registered(client: kube::Client, name: &str, wanted: &[String]) {
    let source = WatchSource::all(&ResourceType::of::<NodeObject>()).fields(&format!("metadata.name={name}"));
    let mut nodes = TypedWatcher::<NodeObject>::new(controller_runtime::Client::new(client), source);

    let has_address = |node: &NodeObject| {
        let addresses = node.status.as_ref().and_then(|status| status.addresses.as_ref());

        wanted.iter().all(|address| {
            addresses
                .into_iter()
                .flatten()
                .any(|known| known.address == *address)
        })
    };

    loop {
        let is_there = match nodes.next().await {
            WatcherEvent::Listed(nodes) => nodes.iter().any(has_address),
            WatcherEvent::Applied(node) => has_address(&node),
            WatcherEvent::Deleted(_) => false,
        };

        if is_there {
            return;
        }
    }
}

fn read_servers(dir: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(dir.join(SERVERS)).unwrap_or_default();

    // A line without its end may be cut.
    text.split_inclusive('\n')
        .filter_map(|line| line.strip_suffix('\n'))
        .filter(|line| !line.is_empty())
        .map(str::to_owned)
        .collect()
}

fn no_server(dir: &Path) -> Failure {
    let path = dir.join(SERVERS).display().to_string();

    Failure::new(FailureCode::Usage, "no server of the cluster is known")
        .why(format!("{path} is missing or has no address"))
        .fix(format!("name one: echo HOST:6443 >{path}"))
}

fn expired(dir: &Path) -> Failure {
    Failure::new(FailureCode::Permission, "this node has no valid certificate")
        .why(format!(
            "{} is missing, damaged or has expired",
            dir.join("client.pem").display()
        ))
        .fix("join the cluster again: pass --join URL --token-file FILE")
}
