//! Serves the UDP listeners of Gateways. Each address and port of a client is a flow with one backend and a socket of its own, on
//! which the answers return.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use netproxy::shares::{CapacityHold, network};
use node_problems::{NodeProblem, NodeProblems};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

use super::clients::AdmittedClients;
use super::endpoints::fingerprint;
use super::relay::IngressProxy;
use super::rule::ActiveBackend;
use super::workers::ProxyWorkers;
use crate::config::ListenerAddress;

const DATAGRAM_BYTES_MAX: usize = 64 << 10;
/// How often a flow checks that its backend is still one of its route.
const CHECKED_EVERY: Duration = Duration::from_secs(2);
/// The checks after which a flow without datagrams ends. Two minutes are the least that RFC 4787 allows a NAT.
const IDLE_CHECKS_MAX: u32 = 60;

/// The UDP socket of a listener at one address of this node.
struct DatagramListener {
    socket: UdpSocket,
    proxy: Arc<IngressProxy>,
    address: ListenerAddress,
    clients: AdmittedClients,
}

struct DatagramFlow {
    client: SocketAddr,
    backend: SocketAddr,
    socket: UdpSocket,
    has_moved: AtomicBool,
    hold: CapacityHold,
}

/// Listens on a node port at each address of the node, so that an answer has the source that the kernel can translate back.
pub async fn listen(
    (addresses, port): (Vec<IpAddr>, u16),
    (proxy, workers): (Arc<IngressProxy>, Arc<ProxyWorkers>),
    address: ListenerAddress,
    clients: AdmittedClients,
    problems: &NodeProblems,
) {
    let mut sockets = JoinSet::new();

    for own in addresses {
        let proxy = proxy.clone();
        let address = address.clone();
        let clients = clients.clone();
        let binding = bind((own, port).into(), problems.clone());
        let serving = async move { serve(binding.await, proxy, address, clients).await };
        sockets.spawn_on(serving, &workers.least_busy().runtime);
    }

    sockets.join_next().await;
}

async fn bind(address: SocketAddr, problems: NodeProblems) -> UdpSocket {
    loop {
        match UdpSocket::bind(address).await {
            Ok(socket) => return socket,
            Err(error) => tracing::debug!(%address, %error, "cannot listen on a UDP port, retrying"),
        }

        tokio::time::sleep(CHECKED_EVERY).await;
        problems.note(NodeProblem::IngressPort, address.port());
    }
}

pub async fn serve(
    socket: UdpSocket,
    proxy: Arc<IngressProxy>,
    address: ListenerAddress,
    clients: AdmittedClients,
) {
    let listener = Arc::new(DatagramListener {
        socket,
        proxy,
        address,
        clients,
    });
    let mut flows = HashMap::<SocketAddr, Arc<DatagramFlow>>::new();
    let mut answering = JoinSet::new();
    let mut datagram = vec![0; DATAGRAM_BYTES_MAX];

    loop {
        // Ended flows are removed first, so that a flood cannot keep their sockets open.
        let received = tokio::select! {
            biased;
            Some(ended) = answering.join_next() => {
                if let Ok(client) = ended {
                    flows.remove(&client);
                }

                continue;
            }
            received = listener.socket.recv_from(&mut datagram) => received,
        };

        let Ok((length, client)) = received else {
            continue;
        };

        let flow = match flows.get(&client) {
            Some(flow) => flow.clone(),
            None => {
                let Some(flow) = listener.open(client).await.map(Arc::new) else {
                    continue;
                };

                answering.spawn(listener.clone().answer(flow.clone()));
                flows.insert(client, flow.clone());
                flow
            }
        };

        flow.has_moved.store(true, Relaxed);

        // The kernel reports an earlier datagram that found no backend.
        if let Err(error) = flow.socket.send(&datagram[..length]).await
            && error.kind() == io::ErrorKind::ConnectionRefused
        {
            flow.hold.eviction().cancel();
        }
    }
}

impl DatagramListener {
    async fn open(&self, client: SocketAddr) -> Option<DatagramFlow> {
        if !self.clients.include(client) {
            return None;
        }

        let rule = self
            .proxy
            .table
            .stream(&self.address, "")
            .filter(|rule| !rule.config.is_closed)?;
        let backend = self
            .proxy
            .endpoints
            .of(&rule.by_weight()?.config)?
            .in_turn()
            .next()?;

        let hold = self.proxy.flows.enter(network(client.ip()), None);
        hold.assign(&rule.policy.tenant.name);
        hold.take_slot();

        if hold.eviction().is_cancelled() {
            return None;
        }

        Some(DatagramFlow {
            client,
            backend,
            socket: netproxy::policy::udp_socket_of_ingress(backend).await.ok()?,
            has_moved: AtomicBool::new(true),
            hold,
        })
    }

    /// Passes on the answers of the backend until the flow ends, and returns its client.
    async fn answer(self: Arc<Self>, flow: Arc<DatagramFlow>) -> SocketAddr {
        let mut checks = tokio::time::interval(CHECKED_EVERY);
        let mut idle_checks = 0;

        while idle_checks < IDLE_CHECKS_MAX {
            tokio::select! {
                () = flow.hold.eviction().cancelled() => break,
                _ = checks.tick() => {
                    if !self.has_backend(flow.backend) {
                        break;
                    }

                    idle_checks = if flow.has_moved.swap(false, Relaxed) { 0 } else { idle_checks + 1 };
                }
                _ = flow.socket.readable() => {
                    if self.pass_back(&flow).is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock) {
                        break;
                    }

                    tokio::task::coop::consume_budget().await;
                }
            }
        }

        flow.client
    }

    /// No flow keeps a buffer while it waits, so an answer is dropped if the socket has no room for it.
    fn pass_back(&self, flow: &DatagramFlow) -> io::Result<()> {
        let mut datagram = Vec::with_capacity(DATAGRAM_BYTES_MAX);
        flow.socket.try_recv_buf(&mut datagram)?;
        flow.has_moved.store(true, Relaxed);
        self.socket.try_send_to(&datagram, flow.client).map(drop)
    }

    fn has_backend(&self, address: SocketAddr) -> bool {
        let has_it = |ActiveBackend { config, .. }: &ActiveBackend| {
            let endpoints = self.proxy.endpoints.of(config).filter(|_| config.weight > 0);
            endpoints.is_some_and(|all| all.beginning_at(config, fingerprint(config, address)).is_some())
        };

        let rule = self.proxy.table.stream(&self.address, "");
        rule.is_some_and(|rule| rule.backends.iter().any(has_it))
    }
}
