//! A worker node without a control plane. It joins a cluster as a [`JoinedWorker`], and then runs the same components as the node of
//! a server.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use command::failure::Failure;
use command::process::{STOP_MAX, signalled};
use kontiki_cluster::config::cluster::{ClusterSettings, RequestedSettings};
use kontiki_cluster::node::AGENT_PORT;
use kontiki_cluster::worker::{JoinTarget, JoinedWorker};
use tasks::TaskSet;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::metrics::MetricsByComponent;
use super::node::{self, NodeConfig};

/// The configuration of a worker node without a control plane.
pub struct AgentConfig {
    /// The directory for certificates and what the node knows about its cluster.
    pub data_dir: PathBuf,
    /// The cluster to join. A node that has joined needs none.
    pub join: Option<JoinTarget>,
    pub node: NodeConfig,
    /// Settings of the cluster in the configuration of this node. They are only compared.
    pub cluster: RequestedSettings,
}

/// A running worker node.
pub struct AgentHandle {
    name: String,
    socket: PathBuf,
    client: kube::Client,
    stop: CancellationToken,
    shutdown: super::host_shutdown::HostShutdown,
    tasks: TaskSet,
    failed: mpsc::Receiver<Failure>,
}

impl AgentHandle {
    /// Joins the cluster if necessary, and starts all components.
    ///
    /// # Errors
    /// The cluster refuses this node, or the data directory cannot be used.
    pub async fn start(config: AgentConfig) -> Result<Self, Failure> {
        let node = config.node;

        let worker = JoinedWorker::open(
            &config.data_dir,
            config.join,
            &node.name,
            node.address,
            &config.cluster,
        )
        .await?;

        let client = worker.client("kubelet");
        let (moved_server, server_moves) = watch::channel(None);
        let (serving, renewed) = worker.serving(&node.name, node.address)?;

        let clients = node::NodeClients {
            agent: client.clone(),
            proxy: worker.client("kube-proxy"),
            is_separate: false,
            is_of_server: false,
            lease_pace: controller_runtime::LeasePace::default(),
            tls: serving.borrow().clone(),
            renewed: Some(renewed),
            moved_server: Some(moved_server),
            volume_disk: Some(super::disks::of_volumes(&config.data_dir)),
            agent_dir: Some(config.data_dir),
        };

        let tunnel_mode = node.profile.addressing.tunnel;
        let agent_address = SocketAddr::new(node.address, AGENT_PORT);
        let certificate_names = node.names();
        let problems = node.problems.clone();

        let stop = CancellationToken::new();
        let mut tasks = TaskSet::default();
        tasks.spawn_until(&stop, worker.follow_moves(server_moves));

        let mut agent = Self::spawn_components(clients, node, worker.cluster(), stop, tasks)?;

        let membership = worker.keep(
            client,
            certificate_names,
            tunnel_mode,
            agent_address,
            serving,
            problems,
        );
        agent.tasks.spawn_until(&agent.stop, membership);

        Ok(agent)
    }

    /// Starts only the node agent, as a client of any API server.
    ///
    /// # Errors
    /// The host does not fit the settings.
    pub(super) fn separate(
        clients: node::NodeClients,
        node: NodeConfig,
        cluster: &ClusterSettings,
    ) -> Result<Self, Failure> {
        Self::spawn_components(
            clients,
            node,
            cluster,
            CancellationToken::new(),
            TaskSet::default(),
        )
    }

    fn spawn_components(
        clients: node::NodeClients,
        node: NodeConfig,
        cluster: &ClusterSettings,
        stop: CancellationToken,
        mut tasks: TaskSet,
    ) -> Result<Self, Failure> {
        let (report_failure, failed) = mpsc::channel(4);
        let name = node.name.clone();
        let socket = node.runtime_endpoint.clone();
        let client = clients.agent.clone();

        let shutdown = node::spawn(
            &mut tasks,
            clients,
            (node, cluster, &MetricsByComponent::default()),
            &stop,
            report_failure,
        )?;

        Ok(Self {
            name,
            socket,
            client,
            stop,
            shutdown,
            tasks,
            failed,
        })
    }

    /// Logs what the node waits for, until it is Ready.
    pub fn log_node(&mut self) {
        let logging = node::log_start(self.client.clone(), self.name.clone(), self.socket.clone());

        self.tasks.spawn_until(&self.stop, logging);
    }

    /// Waits until the node is Ready.
    ///
    /// # Errors
    /// The node is not Ready within `timeout`.
    pub async fn ready(&self, timeout: Duration) -> Result<(), Failure> {
        node::ready_within(self.client.clone(), &self.name, timeout).await
    }

    /// An API client with the permissions of the node.
    pub fn client(&self) -> kube::Client {
        self.client.clone()
    }

    /// A token that is cancelled when the node begins to shut down.
    pub fn stopping(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Runs until SIGINT or SIGTERM. The containers continue to run afterwards, unless the host shuts down.
    ///
    /// # Errors
    /// A component failed and cannot recover.
    pub async fn until_stopped(self) -> Result<(), Failure> {
        self.until(signalled()).await
    }

    /// Runs until a future ends, and returns its result.
    ///
    /// # Errors
    /// The future or a component failed.
    pub async fn until<T>(mut self, ended: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let result = tokio::select! {
            ended = ended => ended,
            Some(failure) = self.failed.recv() => Err(failure),
        };

        self.shutdown.end_pods_if_begun().await;
        self.stop.cancel();

        let ended = self.tasks.join();

        if tokio::time::timeout(STOP_MAX, ended).await.is_err() {
            tracing::warn!(timeout = ?STOP_MAX, "components did not shut down in time");
        }

        result
    }
}
