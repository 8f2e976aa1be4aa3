//! The hosts that connections can be forwarded to, and the health of their servers.
//!
//! Health only orders the servers and never excludes one, so a client still reaches a server while none is ready. For the
//! same reason, the balancer gives up a silent server only while another one is ready.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kontiki_cluster::administration::{AdminAccess, ServerProbe};
use kontiki_cluster::servers::ProbeResponse;
use nix::sched::{CloneFlags, setns};
use tokio::net::{TcpSocket, TcpStream};
use tokio_util::sync::CancellationToken;

use super::super::host::API_PORT;
use super::super::layout::{ClusterLayout, HostLayout, LocalRole};
use super::CONNECT_MAX;
use crate::clusters::hosts;

/// Pause between two checks of a server.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// How often the list of hosts is read.
const LIST_EVERY: Duration = Duration::from_secs(1);

/// The servers of a cluster, with their health.
pub struct BalancerBackends {
    cluster: ClusterLayout,
    servers: Mutex<BTreeMap<String, BackendServer>>,
    /// Rotates the list of servers for each connection, so that servers of equal health take turns.
    turn: AtomicUsize,
}

struct BackendServer {
    host: HostLayout,
    health: ProbeResponse,
    /// Cancelled when the server is silent while another one is ready.
    given_up: CancellationToken,
}

impl BalancerBackends {
    pub fn new(cluster: ClusterLayout) -> Self {
        Self {
            cluster,
            servers: Mutex::default(),
            turn: AtomicUsize::new(0),
        }
    }

    /// The servers in the order in which a client should try them, each with a token that is cancelled when it is given up.
    pub fn servers(&self) -> Vec<(HostLayout, CancellationToken)> {
        let mut servers: Vec<(ProbeResponse, HostLayout, CancellationToken)> = self
            .state()
            .values()
            .map(|server| (server.health, server.host.clone(), server.given_up.clone()))
            .collect();

        if servers.is_empty() {
            // The cluster is being created, and its keys do not exist yet.
            return vec![(self.cluster.server(), CancellationToken::new())];
        }

        let turn = self.turn.fetch_add(1, Ordering::Relaxed) % servers.len();
        servers.rotate_left(turn);
        servers.sort_by_key(|(health, ..)| *health);

        servers
            .into_iter()
            .map(|(_, host, given_up)| (host, given_up))
            .collect()
    }

    /// Connects to an address from a host of the cluster, because only hosts know the addresses of Services. A host whose
    /// server is ready is preferred.
    ///
    /// # Errors
    /// No host reaches the address. The error is that of the last one.
    pub async fn connect(&self, address: impl Fn(&HostLayout) -> SocketAddr) -> io::Result<TcpStream> {
        let mut last = io::Error::new(io::ErrorKind::NotFound, "the cluster has no host");

        for host in self.hosts() {
            match connect_from(&host, address(&host)).await {
                Ok(stream) => return Ok(stream),
                Err(error) => last = error,
            }
        }

        Err(last)
    }

    fn hosts(&self) -> Vec<HostLayout> {
        let mut hosts = hosts(&self.cluster);
        hosts.retain(HostLayout::has_node);
        let state = self.state();

        // Agents have no known health. They come before servers that do not work.
        hosts.sort_by_key(|host| {
            state
                .get(&host.name)
                .map_or(ProbeResponse::Unready, |server| server.health)
        });

        hosts
    }

    /// Follows the servers of the cluster and their health. Never returns.
    pub async fn follow(&self, access: &AdminAccess) {
        let mut checks = FuturesUnordered::new();
        let mut listing = tokio::time::interval(LIST_EVERY);

        loop {
            tokio::select! {
                _ = listing.tick() => {
                    let servers: Vec<HostLayout> =
                        hosts(&self.cluster).into_iter().filter(|host| host.role == LocalRole::Server).collect();

                    let address = |host: &HostLayout| format!("{}:{API_PORT}", host.address());
                    access.set_servers(servers.iter().map(address).collect());

                    for host in servers.into_iter().filter(|host| self.is_new(host)) {
                        let probe = access.probe(address(&host));
                        checks.push(self.check(host, probe));
                    }
                }
                Some(()) = checks.next() => {}
            }
        }
    }

    /// Remembers a server, and returns whether it was unknown.
    fn is_new(&self, host: &HostLayout) -> bool {
        let mut servers = self.state();

        if servers.contains_key(&host.name) {
            return false;
        }

        let server = BackendServer {
            host: host.clone(),
            health: ProbeResponse::Unready,
            given_up: CancellationToken::new(),
        };

        servers.insert(host.name.clone(), server);
        true
    }

    /// Checks a server until it is removed from the cluster.
    async fn check(&self, host: HostLayout, mut probe: ServerProbe) {
        while host.dir().exists() {
            let health = probe.check().await;
            self.learn(&host, health);
            probe.pause(CHECK_EVERY).await;
        }

        self.state().remove(&host.name);
    }

    /// Records the health of a server.
    pub fn learn(&self, host: &HostLayout, health: ProbeResponse) {
        let mut servers = self.state();

        if let Some(server) = servers.get_mut(&host.name)
            && server.health != health
        {
            tracing::info!(server = host.name, before = ?server.health, now = ?health, "health changed");
            server.health = health;

            if server.given_up.is_cancelled() {
                server.given_up = CancellationToken::new();
            }
        }

        if servers
            .values()
            .any(|server| server.health == ProbeResponse::Ready)
        {
            for server in servers
                .values()
                .filter(|server| server.health == ProbeResponse::Silent)
            {
                server.given_up.cancel();
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, BTreeMap<String, BackendServer>> {
        self.servers.lock().expect("no panic while the lock is held")
    }
}

/// Connects from the network namespace of a host, to which the socket then belongs.
async fn connect_from(host: &HostLayout, address: SocketAddr) -> io::Result<TcpStream> {
    let namespace = host.namespace_file();

    let create = move || {
        // A thread of its own, because the one of the runtime must stay in its namespace.
        let inside = || -> io::Result<TcpSocket> {
            setns(std::fs::File::open(&namespace)?, CloneFlags::CLONE_NEWNET)?;
            TcpSocket::new_v4()
        };

        std::thread::scope(|scope| scope.spawn(inside).join()).expect("the thread does not panic")
    };

    let socket = tasks::spawn_blocking(create).await??;

    match tokio::time::timeout(CONNECT_MAX, socket.connect(address)).await {
        Ok(result) => result,
        Err(_) => Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("{address} did not answer {} within {CONNECT_MAX:?}", host.name),
        )),
    }
}
