//! Published ports: forwards connections on the machine's loopback interface into the cluster.
//!
//! The listening sockets are created in the machine's network namespace. They therefore accept connections on the
//! machine, while the forwarded connections start on a node. `kontiki local` changes the ports of a running cluster
//! through a socket in the cluster's directory: it sends the list of all wanted ports, and the load balancer answers with
//! the port that it cannot open, if there is one.

use std::collections::HashMap;
use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use command::failure::{Failure, FailureCode, FailureContext};
use k8s::k8s_openapi::api::core::v1::{Service, ServicePort};
use kube::Client;
use nix::sched::{CloneFlags, setns};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use super::backends::BalancerBackends;
use crate::layout::ClusterLayout;
use crate::published::{PortTarget, PublishedPort};

/// Maximum number of connections per published port. Each holds two sockets and 16 KiB of buffers.
const CONNECTIONS_MAX: usize = 1024;
/// How long a request to change the ports may take.
const REQUEST_MAX: Duration = Duration::from_secs(10);
/// Maximum size of a request: more ports than a machine has use.
const REQUEST_BYTES_MAX: u64 = 64 * 1024;

/// How long the address of a Service is used without asking for it again.
const ADDRESS_AGE_MAX: Duration = Duration::from_secs(1);
/// How long the API may take to answer if the address of the Service is known from before.
const ANSWER_MAX: Duration = Duration::from_millis(300);

/// The published ports of a cluster before a server runs.
pub struct BoundPorts {
    ports: Vec<(TcpListener, PublishedPort)>,
    requests: UnixListener,
    /// The machine's network namespace, for ports that are published later.
    machine: File,
}

/// A port that cannot be opened.
#[derive(Debug, Serialize, Deserialize)]
struct PortError {
    port: u16,
    why: String,
}

impl PortError {
    fn failure(self, cluster: &ClusterLayout) -> Failure {
        let forget = crate::clusters::about(&format!("port remove {}", self.port), &cluster.name);

        Failure::new(
            FailureCode::Conflict,
            format!("cannot listen on port {} of 127.0.0.1", self.port),
        )
        .why(self.why)
        .fix(format!(
            "choose another port with -p HOST_PORT:SERVICE, or stop the program that uses port {}\n\
                 if the cluster was created with this port, remove it with: {forget}",
            self.port
        ))
    }
}

/// Listens on the published ports. Must be called in the machine's network namespace.
///
/// # Errors
/// A port is in use.
pub fn bind(ports: &[PublishedPort], cluster: &ClusterLayout) -> Result<BoundPorts, Failure> {
    let bound = ports.iter().map(|to| Ok((listen(to.port)?, to.clone())));

    let bound = bound
        .collect::<Result<_, PortError>>()
        .map_err(|refused| refused.failure(cluster))?;

    let socket = cluster.ports_socket();

    // The socket of an earlier process.
    let _ = std::fs::remove_file(&socket);
    let requests = UnixListener::bind(&socket).step("cannot create the socket for published ports")?;
    requests.set_nonblocking(true).step("cannot prepare a socket")?;
    let machine = File::open("/proc/self/ns/net").step("cannot open the network namespace")?;

    Ok(BoundPorts {
        ports: bound,
        requests,
        machine,
    })
}

fn listen(port: u16) -> Result<TcpListener, PortError> {
    let bound = TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    let listener = bound.and_then(|listener| listener.set_nonblocking(true).map(|()| listener));

    listener.map_err(|error| PortError {
        port,
        why: error.to_string(),
    })
}

/// Changes the published ports of a running cluster to `ports`.
///
/// # Errors
/// A port is in use; then the published ports remain as they are. Or the load balancer does not respond.
pub fn change(cluster: &ClusterLayout, ports: &[PublishedPort]) -> Result<(), Failure> {
    use std::io::{Read, Write};

    let asked = || -> std::io::Result<Option<PortError>> {
        let mut stream = UnixStream::connect(cluster.ports_socket())?;
        stream.set_read_timeout(Some(REQUEST_MAX))?;
        stream.write_all(&serde_json::to_vec(ports)?)?;
        stream.shutdown(std::net::Shutdown::Write)?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer)?;
        Ok(serde_json::from_slice(&answer)?)
    };

    match asked() {
        Ok(None) => Ok(()),
        Ok(Some(refused)) => Err(refused.failure(cluster)),
        Err(error) => Err(Failure::new(
            FailureCode::Conflict,
            format!("cannot change the ports of cluster {}", cluster.name),
        )
        .why(error)
        .fix(format!(
            "start it again: {}",
            crate::clusters::restart(&cluster.name, "")
        ))),
    }
}

/// The published ports of a running cluster.
struct OpenPorts {
    /// The task of a port ends when its sender is dropped.
    open: HashMap<u16, watch::Sender<PublishedPort>>,
    machine: File,
    inside: Arc<ServiceResolver>,
}

/// Finds the address of a published Service, and the hosts through which it is reached.
struct ServiceResolver {
    backends: Arc<BalancerBackends>,
    client: Client,
    /// The last known address of each target, with the time when it was read.
    known: Mutex<HashMap<PortTarget, (Instant, ForwardAddress)>>,
}

/// What a published port leads to in the network of the cluster.
#[derive(Clone, Copy)]
enum ForwardAddress {
    Service(SocketAddr),
    /// A port of every node.
    Node(u16),
}

impl BoundPorts {
    /// Forwards connections, and changes the ports on request, until `stop`.
    ///
    /// # Errors
    /// A socket cannot be used.
    pub fn start(
        self,
        backends: Arc<BalancerBackends>,
        client: Client,
        stop: CancellationToken,
    ) -> Result<(), Failure> {
        let inside = Arc::new(ServiceResolver {
            backends,
            client,
            known: Mutex::default(),
        });

        let mut ports = OpenPorts {
            open: HashMap::new(),
            machine: self.machine,
            inside,
        };

        for (listener, to) in self.ports {
            ports
                .serve(listener, to)
                .step("cannot listen on a published port")?;
        }

        let requests =
            tokio::net::UnixListener::from_std(self.requests).step("cannot listen for changed ports")?;

        tasks::spawn(stop.run_until_cancelled_owned(async move {
            loop {
                match requests.accept().await {
                    Ok((stream, _)) => ports.respond(stream).await,
                    Err(error) => {
                        tracing::warn!(%error, "failed to accept a request for published ports");
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                }
            }
        }));

        Ok(())
    }
}

impl OpenPorts {
    async fn respond(&mut self, mut stream: tokio::net::UnixStream) {
        let responded = tokio::time::timeout(REQUEST_MAX, async {
            let mut request = Vec::new();

            (&mut stream)
                .take(REQUEST_BYTES_MAX)
                .read_to_end(&mut request)
                .await?;

            let refused = self.change(serde_json::from_slice(&request)?).err();
            stream.write_all(&serde_json::to_vec(&refused)?).await
        });

        if let Ok(Err(error)) = responded.await {
            tracing::warn!(%error, "failed to respond to a request for published ports");
        }
    }

    /// Opens and closes ports until they are those of `wanted`. Changes nothing if one of them cannot be opened.
    fn change(&mut self, wanted: Vec<PublishedPort>) -> Result<(), PortError> {
        let mut opened = Vec::new();

        for to in wanted.iter().filter(|to| !self.open.contains_key(&to.port)) {
            opened.push((self.listen_on_machine(to.port)?, to.clone()));
        }

        self.open
            .retain(|port, _| wanted.iter().any(|to| to.port == *port));

        for to in wanted {
            if let Some(known) = self.open.get(&to.port) {
                known.send_replace(to);
            }
        }

        for (listener, to) in opened {
            let port = to.port;

            self.serve(listener, to).map_err(|error| PortError {
                port,
                why: error.to_string(),
            })?;
        }

        Ok(())
    }

    /// Creates a socket in the machine's network namespace, in a thread that exists only for that.
    fn listen_on_machine(&self, port: u16) -> Result<TcpListener, PortError> {
        let bind = || {
            setns(&self.machine, CloneFlags::CLONE_NEWNET).map_err(|error| PortError {
                port,
                why: error.to_string(),
            })?;

            listen(port)
        };

        std::thread::scope(|scope| scope.spawn(bind).join()).expect("the thread does not panic")
    }

    fn serve(&mut self, listener: TcpListener, to: PublishedPort) -> std::io::Result<()> {
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let port = to.port;
        let (sender, current) = watch::channel(to);
        tasks::spawn(serve(listener, current, self.inside.clone()));
        self.open.insert(port, sender);
        Ok(())
    }
}

/// Forwards the connections of one published port until the sender of `to` is dropped.
async fn serve(
    listener: tokio::net::TcpListener,
    mut to: watch::Receiver<PublishedPort>,
    inside: Arc<ServiceResolver>,
) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));

    loop {
        let accepted = tokio::select! {
            changed = to.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
            accepted = listener.accept() => accepted,
        };

        let to = to.borrow().clone();

        let inbound = match accepted {
            Ok((inbound, _)) => inbound,
            Err(error) => {
                tracing::warn!(port = to.port, %error, "failed to accept a connection on a published port");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };

        let Ok(permit) = permits.clone().acquire_owned().await else {
            return;
        };

        let inside = inside.clone();

        tasks::spawn(async move {
            if let Err(error) = inside.forward(inbound, &to.to).await {
                tracing::info!(published = %to, %error, "failed to forward a connection");
            }

            drop(permit);
        });
    }
}

impl ServiceResolver {
    async fn forward(
        &self,
        inbound: TcpStream,
        to: &PortTarget,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let address = self.address(to).await?;

        let seen_from = |host: &crate::layout::HostLayout| match address {
            ForwardAddress::Service(address) => address,
            ForwardAddress::Node(port) => SocketAddr::from((host.address(), port)),
        };

        let outbound = self.backends.connect(seen_from).await?;
        listener::relay(inbound, outbound).await;
        Ok(())
    }

    /// The address of a target. While no server answers, it is the last known one.
    async fn address(&self, to: &PortTarget) -> Result<ForwardAddress, AddressError> {
        let known = self
            .known
            .lock()
            .expect("no panic while the lock is held")
            .get(to)
            .copied();

        let reading = read_address(to, self.client.clone());

        let read = match known {
            Some((read_at, address)) if read_at.elapsed() < ADDRESS_AGE_MAX => return Ok(address),
            Some((_, address)) => match tokio::time::timeout(ANSWER_MAX, reading).await {
                Ok(Ok(read)) => read,
                Ok(Err(error)) if error.is_about_service() => return Err(error),
                _ => return Ok(address),
            },
            None => reading.await?,
        };

        let mut all = self.known.lock().expect("no panic while the lock is held");
        all.insert(to.clone(), (Instant::now(), read));
        Ok(read)
    }
}

/// Why the address of a Service is not known.
#[derive(Debug, thiserror::Error)]
enum AddressError {
    #[error(transparent)]
    Api(#[from] kube::Error),
    #[error("service {namespace}/{name} has no such port")]
    NoSuchPort { namespace: String, name: String },
    #[error(transparent)]
    PortNumber(#[from] std::num::TryFromIntError),
    #[error(transparent)]
    ClusterIp(#[from] std::net::AddrParseError),
}

impl AddressError {
    /// Whether the error is about the Service, and not about a server that is starting, stopping or without a leader.
    fn is_about_service(&self) -> bool {
        match self {
            Self::Api(error) => matches!(error, kube::Error::Api(status) if status.code == 404),
            Self::NoSuchPort { .. } | Self::PortNumber(_) | Self::ClusterIp(_) => true,
        }
    }
}

async fn read_address(to: &PortTarget, client: Client) -> Result<ForwardAddress, AddressError> {
    let (namespace, name, port) = match to {
        PortTarget::NodePort(port) => return Ok(ForwardAddress::Node(*port)),
        PortTarget::Service {
            namespace,
            name,
            port,
        } => (namespace, name, port),
    };

    let service: Service = controller_runtime::Client::new(client)
        .get(
            &controller_runtime::ResourceType::of::<Service>(),
            namespace,
            name,
        )
        .await?;

    let spec = service.spec.unwrap_or_default();
    let ports = spec.ports.unwrap_or_default();

    let port = select_port(&ports, port.as_deref()).ok_or_else(|| AddressError::NoSuchPort {
        namespace: namespace.clone(),
        name: name.clone(),
    })?;

    // The machine reaches nodes with IPv4, where a Service of IPv6 has no node port.
    let is_ipv4 = spec
        .cluster_ip
        .as_ref()
        .is_some_and(|address| !address.contains(':'));

    if let Some(node_port) = port.node_port.filter(|_| is_ipv4) {
        return Ok(ForwardAddress::Node(u16::try_from(node_port)?));
    }

    let address: IpAddr = spec.cluster_ip.unwrap_or_default().parse()?;

    Ok(ForwardAddress::Service(SocketAddr::from((
        address,
        u16::try_from(port.port)?,
    ))))
}

fn select_port<'a>(ports: &'a [ServicePort], wanted: Option<&str>) -> Option<&'a ServicePort> {
    let Some(wanted) = wanted else {
        return ports.first();
    };

    ports
        .iter()
        .find(|port| port.name.as_deref() == Some(wanted) || port.port.to_string() == wanted)
}
