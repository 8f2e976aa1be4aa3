//! Composes a server from the components of this workspace: the store, the API server, the controllers and the
//! scheduler while this member leads, and on a worker node the node agent and the service proxy. It decides which
//! identity each component's API client has. [`AgentHandle`] is a worker node without a control plane, and [`separate`] runs
//! one component against any API server.

mod acme;
mod addressing;
mod agent;
mod audit;
mod certificates;
mod conventions;
mod dev;
mod disks;
mod for_tests;
mod health;
mod host_shutdown;
mod host_watch;
mod images;
mod kubelet;
mod leading;
mod lease_pace;
mod metrics;
mod network;
mod node;
mod notifications;
mod prepared;
mod proxy;
mod runtime_classes;
pub mod scheduler;
pub mod separate;
mod vip;
mod vip_check;
mod volumes;
pub mod witness;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use access::authn::AnonymousAuthConfig;
use access::{AuthorizationMode, UserInfo, groups, users};
use apiserver::{ApiServer, ExternalAuthenticators, RequestHeaderConfig};
use command::failure::{Failure, FailureCode, FailureContext};
use command::process::{STOP_MAX, signalled};
use controller_runtime::panics::{restarting, retrying};
use jiff::SignedDuration;
use kontiki_cluster::config::cluster::{ClusterSettings, RequestedSettings};
use kontiki_cluster::config::features::EnabledComponents;
use kontiki_cluster::flag_settings::FlagSettings;
use kontiki_cluster::keys::sealing::KmsEndpoint;
use kontiki_cluster::keys::signing::{AdoptKeys, SigningRotator};
use kontiki_cluster::peers::{ClusterPeers, PeersConfig};
use kontiki_cluster::witness::WitnessSupervisor;
use kontiki_cluster::{client, manifests, succession};
use node_problems::NodeProblems;
use raft_store::Store;
use tokio_util::sync::CancellationToken;

use prepared::PreparedServer;
use tasks::TaskSet;

pub use addressing::{NodeAddressing, NodePortAddresses};
pub use agent::{AgentConfig, AgentHandle};
pub use audit::AuditConfig;
pub use for_tests::TestServer;
pub use host_watch::HostWatch;
pub use kubelet::check_host;
pub use node::{NodeConfig, NodeProfile};

/// The configuration of a server.
pub struct ServerConfig {
    /// The data directory; `None` keeps all data in memory.
    pub data_dir: Option<PathBuf>,
    /// Sockets for the API server. They are already listening.
    pub listeners: Vec<std::net::TcpListener>,
    /// The file that the administrator's kubeconfig is written to.
    pub kubeconfig: PathBuf,
    /// The address of the API server in the kubeconfig.
    pub public: SocketAddr,
    /// The address at which other hosts and pods reach the API of this server.
    pub advertise: SocketAddr,
    /// The name of the context in the kubeconfig.
    pub context: Option<String>,
    pub audit: AuditConfig,
    /// The worker node in this process, if any.
    pub node: Option<NodeConfig>,
    /// The parts of the network that run; `None` for a server that never has nodes.
    pub features: Option<EnabledComponents>,
    /// The wanted settings of a new cluster.
    pub cluster: RequestedSettings,
    /// Names in the serving certificate in addition to those that every cluster has.
    pub extra_names: Vec<String>,
    /// Authentication and authorization of requests.
    pub access: AccessConfig,
    /// The source of the administrator's permissions.
    pub administrator: AdminPermissions,
    /// Whether the server starts without a key that stored Secrets need. They can then only be listed and deleted.
    pub accept_unreadable_secrets: bool,
    pub extras: ServerExtras,
    /// Time without a report after which a node is not ready; the default if `None`.
    pub node_grace: Option<SignedDuration>,
    /// The profiles and extenders of the scheduler; the defaults if `None`.
    pub scheduler: Option<controllers::scheduler::SchedulerConfig>,
    /// Connections to other servers; `None` for a server that never gets any. Requires a data directory.
    pub peers: Option<PeersConfig>,
    /// What another program has prepared for a server that only it uses.
    pub test: Option<TestServer>,
}

/// Optional parts of a server.
#[derive(Default)]
pub struct ServerExtras {
    /// The name under which commands show a server that has no node.
    pub name: Option<String>,
    /// The addresses at which clients outside the cluster reach this server.
    pub external: Vec<std::net::IpAddr>,
    /// The registries.yaml of a server without a node, with which it asks for shared images.
    pub registries: Option<PathBuf>,
    /// The provider that is to hold the encryption keys; `None` keeps them as they are.
    pub holder: Option<KmsEndpoint>,
    /// The receiver of traces.
    pub collector: Option<apiserver::TraceCollector>,
    pub is_without_page: bool,
    /// Whether this server runs no controllers while it leads.
    pub is_without_controllers: bool,
    /// The limits and rates of the controllers while this server leads.
    pub controllers: controllers::ControllerSettings,
    /// Settings of the running cluster from the flags of this server.
    pub given: FlagSettings,
    /// The problems of its host, which its status names.
    pub problems: NodeProblems,
    /// Set for a server for tests.
    pub dev: Option<DevOptions>,
}

/// The options of a server for tests. Only such a server saves states.
#[derive(Clone, Copy, Debug, Default)]
pub struct DevOptions {
    /// The number of generated nodes. Without it, the simulated nodes of the data directory stay as they are.
    pub nodes: Option<u32>,
}

/// Authentication and authorization of requests.
pub struct AccessConfig {
    /// Whether requests without credentials are accepted.
    pub anonymous: AnonymousAuthConfig,
    /// Authenticators for tokens that the cluster did not issue.
    pub remotes: ExternalAuthenticators,
    /// The authorizers, in the order in which they are asked.
    pub authorizers: Vec<AuthorizationMode>,
    /// The webhooks among them.
    pub webhooks: std::sync::Arc<apiserver::AuthorizationWebhooks>,
    /// The proxies in front of this server that name the user of a request.
    pub request_header: Option<RequestHeaderConfig>,
}

impl Default for AccessConfig {
    fn default() -> Self {
        Self {
            anonymous: AnonymousAuthConfig::default(),
            remotes: ExternalAuthenticators::default(),
            authorizers: AuthorizationMode::DEFAULT.to_vec(),
            webhooks: Default::default(),
            request_header: None,
        }
    }
}

/// The source of the administrator's permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminPermissions {
    /// Membership in `system:masters`, which bypasses RBAC and cannot be revoked: for short-lived clusters.
    Privileged,
    /// Membership in a group that is bound to cluster-admin; deleting the binding revokes the permissions.
    ByRole,
}

/// A running server.
pub struct ServerHandle {
    /// `None` without a worker node.
    shutdown: Option<host_shutdown::HostShutdown>,
    advertising: kontiki_cluster::advertising::EndpointAdvertiser,
    api: ApiServer,
    store: Store,
    stop: CancellationToken,
    /// Cancelled last: the other members need this one until its store has shut down.
    peering: CancellationToken,
    tasks: TaskSet,
    /// Name and runtime socket of the worker node.
    node: Option<(String, PathBuf)>,
    failed: tokio::sync::mpsc::Receiver<Failure>,
    /// The ranges of the addresses of pods.
    pod_ranges: Vec<String>,
}

impl ServerHandle {
    /// Starts all components; returns once the API is ready.
    ///
    /// # Errors
    /// The data directory, the keys or the sockets cannot be used, or no cluster admits this server.
    pub async fn start(config: ServerConfig) -> Result<Self, Failure> {
        match config.extras.dev {
            Some(options) => Box::pin(dev::start(config, options)).await,
            None => Self::compose(config).await,
        }
    }

    async fn compose(config: ServerConfig) -> Result<Self, Failure> {
        let ports = config
            .peers
            .iter()
            .map(|peers| peers.address.port())
            .chain([config.advertise.port()])
            .collect();

        let mut prepared = PreparedServer::new(config).await?;
        note_address(&prepared);
        let api = prepared.api.clone();
        let store = prepared.store.clone();
        let stop = CancellationToken::new();
        let mut tasks = TaskSet::default();
        volumes::serve_restores(&mut tasks, &mut prepared, &stop);
        let dir = prepared.config.data_dir.as_deref();
        let lineage = &prepared.material.lineage;
        let users = succession::KeyConsumers::new(dir, lineage, &api, &prepared.tokens)?;

        tasks.spawn(prepared.reporter.run(
            client::local(&api, observer(), "kontiki-status", None),
            stop.clone(),
        ));

        images::spawn(&mut tasks, &prepared, &stop);

        for listener in std::mem::take(&mut prepared.config.listeners) {
            serve(&mut tasks, &api, listener)?;
        }

        // The bootstrap waits for a quorum, whose absence is worth a notification.
        notifications::spawn(&mut tasks, &prepared, &stop);
        let bootstrapping = bootstrap(&api, &store, prepared.peers.as_ref());

        prepared
            .config
            .extras
            .given
            .apply_after(bootstrapping, (&api, &store), dir)
            .await?;

        let upgraded = api.clone();
        tasks.spawn_until(&stop, async move { upgraded.keep_earlier_defaults().await });
        volumes::spawn(&mut tasks, &prepared, &stop);
        let adoptions = spawn_keys(&mut tasks, &mut prepared, &stop);

        let PreparedServer {
            config,
            cluster,
            material,
            mut renewal,
            peers,
            metrics,
            ..
        } = prepared;

        renewal.write_kubeconfig(&store.view(), &material)?;

        let leader = leading::ControllerInputs {
            issuer: users.issuer(),
            server_names: config.extra_names.clone(),
            cluster: cluster.clone(),
            tokens: prepared.tokens,
            metrics: metrics.controllers.clone(),
            features: config.features.clone(),
            ports,
            is_for_tests: config.test.is_some() && config.extras.dev.is_none_or(|dev| dev.nodes.is_none()),
            is_paused: config.extras.is_without_controllers,
            scheduler: config.scheduler.clone().unwrap_or_default(),
            node_grace: config.node_grace.unwrap_or(controllers::NODE_GRACE),
            settings: config.extras.controllers,
            lease_pace: lease_pace::of_server(&config, &store),
        };

        if !config.test.as_ref().is_some_and(TestServer::is_standalone) {
            leading::spawn(&mut tasks, &api, &store, &leader, &stop);
        }

        let advertising = prepared.advertising;
        advertising
            .clone()
            .spawn(&mut tasks, &api, config.extras.name.clone(), &stop);

        spawn_routes(&mut tasks, &api, (&config, peers.is_some()), &cluster, &stop);
        spawn_content(&mut tasks, &api, &store, &config, &stop);

        if let (Some(token), Some(dir)) = (prepared.server_token, config.data_dir.clone()) {
            let client = client::local(&api, administrator(), "kontiki", None);

            let following =
                async move { retrying("server-token", || token.follow(client.clone(), &dir)).await };

            tasks.spawn_until(&stop, following);
        }

        let (sender, failed) = tokio::sync::mpsc::channel(4);

        let node = config
            .node
            .as_ref()
            .map(|node| (node.name.clone(), node.runtime_endpoint.clone()));

        if let Some(peers) = peers {
            tasks.spawn(run_backups(prepared.backups, stop.clone()));
            let watching = report_exclusion(peers, store.clone(), sender.clone());
            tasks.spawn_until(&stop, watching);
        }

        let mut shutdown = None;

        if let Some(node) = config.node {
            let (mut clients, serving) = node::NodeClients::of_server(&api, &material, &node, renewal.dir())?;
            clients.volume_disk = config.data_dir.as_deref().map(disks::of_volumes);
            clients.lease_pace = leader.lease_pace;
            renewal.add_node(serving);

            shutdown = Some(node::spawn(
                &mut tasks,
                clients,
                (node, &cluster, &metrics),
                &stop,
                sender,
            )?);
        }

        tasks.spawn_until(&stop, renewal.run(users, adoptions));

        let peering = prepared.peering;
        let pod_ranges = cluster.cluster_cidr.texts();

        Ok(Self {
            advertising,
            api,
            store,
            stop,
            peering,
            tasks,
            node,
            shutdown,
            failed,
            pod_ranges,
        })
    }

    /// An API client with the permissions of the administrator.
    pub fn admin(&self) -> kube::Client {
        client::local(&self.api, administrator(), "kontiki", None)
    }

    /// Holds an address while this server leads, and checks otherwise that the API responds there at `port`.
    pub fn hold(&mut self, vip: netproxy::VirtualIp, port: u16, problems: NodeProblems) {
        let checking = vip_check::run((vip.address(), port).into(), self.store.clone(), problems.clone());

        self.tasks.spawn_until(&self.stop, checking);

        self.tasks
            .spawn(vip::keep(vip, self.store.clone(), problems, self.stop.clone()));
    }

    /// A token that is cancelled when the server begins to shut down.
    pub fn stopping(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Waits until the worker node in this process is Ready.
    ///
    /// # Errors
    /// The node is not Ready within `timeout`.
    pub async fn node_ready(&self, timeout: Duration) -> Result<(), Failure> {
        let Some((name, _)) = &self.node else {
            return Ok(());
        };

        node::ready_within(self.admin(), name, timeout).await
    }

    /// Logs what the worker node in this process waits for, until it is Ready. The API does not wait for it.
    pub fn log_node(&mut self) {
        let Some((name, socket)) = self.node.clone() else {
            return;
        };

        let logging = node::log_start(self.admin(), name, socket);

        self.tasks.spawn_until(&self.stop, logging);
    }

    /// Runs until SIGINT or SIGTERM, then shuts down the node's components, the controllers, the API server and the
    /// store.
    ///
    /// # Errors
    /// A component failed and cannot recover.
    pub async fn until_stopped(self) -> Result<(), Failure> {
        self.until(signalled()).await
    }

    /// Runs until a future ends, then shuts down in the same order. Returns the result of the future.
    ///
    /// # Errors
    /// The future or a component failed.
    pub async fn until<T>(mut self, ended: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let mut ended = std::pin::pin!(ended);

        let result = tokio::select! {
            ended = &mut ended => ended,
            // No orderly shutdown: it would wait for the store, which has stopped.
            failed = self.store.failed() => return Err(panicked(failed)),
            failure = self.failed.recv() => match failure {
                Some(failure) => Err(failure),
                // The channel closes when there is no node; then only the future ends the server.
                None => ended.await,
            },
        };

        if let Some(shutdown) = &self.shutdown {
            shutdown.end_pods_if_begun().await;
        }

        self.advertising
            .withdraw(&controller_runtime::Client::new(self.admin()))
            .await;

        // Transferred first, so that the cluster does not wait for an election.
        self.store.hand_over().await;
        self.stop.cancel();
        self.api.stop();
        let ended = self.tasks.join();

        if tokio::time::timeout(STOP_MAX, ended).await.is_err() {
            tracing::warn!(timeout = ?STOP_MAX, "components did not shut down in time");
        }

        self.api.flush_audit().await;
        self.store.shutdown().await;
        self.peering.cancel();
        result
    }
}

/// Lets commands on this host find a member of a cluster, whose port may come from a flag.
fn note_address(PreparedServer { config, peers, .. }: &PreparedServer) {
    if let (Some(dir), Some(_)) = (&config.data_dir, peers) {
        kontiki_cluster::config::own_url::note(
            dir,
            SocketAddr::new(config.public.ip(), config.advertise.port()),
        );
    }
}

/// Keeps the routes to pods that a server without a worker node needs for webhooks, aggregated APIs and the proxies of the
/// API. A server without peers is for tests, and no node joins it.
fn spawn_routes(
    tasks: &mut TaskSet,
    api: &ApiServer,
    (config, has_peers): (&ServerConfig, bool),
    cluster: &ClusterSettings,
    stop: &CancellationToken,
) {
    if config.node.is_some() || !has_peers {
        return;
    }

    let client = client::local(
        api,
        UserInfo::authenticated(users::PROXY, &[]),
        "kontiki-routes",
        None,
    );

    let pod_cidrs = cluster.cluster_cidr.texts();

    let options = netproxy::routes::RouteOptions {
        node: None,
        address: config.advertise.ip(),
        pod_cidrs,
        encrypts: false,
        always_tunnels: false,
    };

    node::spawn_routes(tasks, client, options, stop);
}

/// Applies the manifests of a server that can have nodes, and labels its own node.
fn spawn_content(
    tasks: &mut TaskSet,
    api: &ApiServer,
    store: &Store,
    config: &ServerConfig,
    stop: &CancellationToken,
) {
    let node = config.node.as_ref().map(|node| node.name.clone());

    if let Some(name) = node.clone() {
        let client = controller_runtime::Client::new(client::local(api, administrator(), "kontiki", None));

        let labelling = retrying("node-role", move || {
            conventions::label_node(client.clone(), name.clone())
        });

        tasks.spawn_until(stop, labelling);
    }

    let is_wanted = config.features.is_some() && !config.extras.is_without_controllers;

    let Some(dir) = config.data_dir.as_ref().filter(|_| is_wanted) else {
        return;
    };

    let user = UserInfo::authenticated(manifests::USER, &[groups::MASTERS]);
    let client = controller_runtime::Client::new(client::local(api, user, "kontiki-manifests", None));
    let name = node.or(config.extras.name.clone()).unwrap_or_default();
    let name = format!("{name} ({})", config.advertise.ip());
    let folder = dir.join(manifests::FOLDER);
    let store = store.clone();

    let applying = retrying("manifests", move || {
        manifests::ManifestController::new(client.clone(), store.clone(), name.clone(), folder.clone()).run()
    });

    tasks.spawn_until(stop, applying);
}

/// The identity of this process as a client of its own API.
fn administrator() -> UserInfo {
    UserInfo::authenticated(users::ADMIN, &[groups::MASTERS])
}

/// The identity with which this server evaluates the health of the cluster.
fn observer() -> UserInfo {
    UserInfo::authenticated(users::STATUS, &[groups::MASTERS])
}

/// Lets a member of a cluster take part in the rotations of keys, also for the witnesses. Returns the steps that it has to take.
fn spawn_keys(
    tasks: &mut TaskSet,
    prepared: &mut PreparedServer,
    stop: &CancellationToken,
) -> tokio::sync::mpsc::Receiver<AdoptKeys> {
    let (adoptions, steps) = tokio::sync::mpsc::channel(1);

    if let Some(peers) = &prepared.peers {
        let client = client::local(&prepared.api, administrator(), "kontiki", None);
        let supervision = WitnessSupervisor::new(peers, prepared.store.clone(), client);
        let supervising = retrying("witnesses", move || supervision.clone().run());
        tasks.spawn_until(stop, supervising);
    }

    if let Some((keys, requests)) = prepared.keys.take() {
        let signing = SigningRotator {
            pki: keys.dir.join("pki"),
            keyring: keys.keyring.clone(),
            store: prepared.store.clone(),
            client: controller_runtime::Client::new(client::local(
                &prepared.api,
                administrator(),
                "kontiki",
                None,
            )),
            api: prepared.api.clone(),
            signer: prepared.tokens.clone(),
            node: prepared.config.node.as_ref().map(|node| node.name.clone()),
            adoptions,
        };

        let running = keys.run(signing, prepared.backups.clone(), requests);
        tasks.spawn_until(stop, running);
    }

    steps
}

/// Answers API requests on a socket.
fn serve(tasks: &mut TaskSet, api: &ApiServer, listener: std::net::TcpListener) -> Result<(), Failure> {
    listener.set_nonblocking(true).step("cannot prepare a socket")?;
    let listener = tokio::net::TcpListener::from_std(listener).step("cannot listen for API requests")?;
    let api = api.clone();

    tasks.spawn(async move {
        if let Err(error) = api.serve(listener).await {
            tracing::error!(%error, "failed to serve the API");
        }
    });

    Ok(())
}

/// Creates the objects of every cluster. This waits for a leader, which never comes if the cluster was recovered without
/// this server.
async fn bootstrap(api: &ApiServer, store: &Store, peers: Option<&ClusterPeers>) -> Result<(), Failure> {
    let excluded = async {
        match peers {
            Some(peers) => peers.excluded(store).await,
            None => std::future::pending().await,
        }
    };

    let bootstrapping = async {
        kontiki_cluster::skew::exclude_outdated_members(store).await?;
        api.bootstrap().await;
        Ok(())
    };

    tokio::select! {
        result = bootstrapping => result,
        failure = excluded => Err(failure),
    }
}

async fn run_backups(backups: kontiki_backup::schedule::BackupRunner, stop: CancellationToken) {
    restarting("backups", stop, |stop| backups.run(stop))
        .await
        .unwrap_or(());
}

/// Reports when the cluster has excluded this server, which then ends.
async fn report_exclusion(peers: ClusterPeers, store: Store, failed: tokio::sync::mpsc::Sender<Failure>) {
    let failure = retrying("peer-exclusion", || peers.excluded(&store)).await;

    // The server may already be shutting down.
    let _ = failed.send(failure).await;
}

fn panicked(failed: raft_store::StorePanic) -> Failure {
    Failure::new(FailureCode::Other, "the store stopped after a panic")
        .why(format!("{failed}; the log above shows the location"))
        .fix("start the server again, acknowledged writes are on disk; please report the panic")
}
