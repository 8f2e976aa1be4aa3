//! The client: one connection to each member, opened on first use and again after an error.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use proto::peer::peer_client::PeerClient;
use proto::peer::snapshot_chunk::Part;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};

use super::chunks::{sent, spool};
use super::rights::PeerRole;
use super::streams::AppendStreams;
use super::{CONNECT_MAX, KEEP_ALIVE, MESSAGE_BYTES_MAX, PEER_NAME};
use crate::member_id::MemberId;
use crate::peers::{PeerReply, PeerRequest, PeerTransport, TransportError};

/// Sends requests to members over gRPC.
pub struct GrpcTransport {
    tls: TlsConnector,
    connections: Arc<Mutex<PeerConnections>>,
    /// The addresses at which servers of other clusters answered. Each is logged once.
    foreign_servers: Arc<Mutex<HashSet<String>>>,
}

/// By member and address: a new witness may have the address of one that was removed.
type PeerConnections = HashMap<(MemberId, String), Arc<PeerConnection>>;

struct PeerConnection {
    channel: Channel,
    streams: AppendStreams,
}

impl PeerConnection {
    fn client(&self) -> PeerClient<Channel> {
        PeerClient::new(self.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }
}

impl GrpcTransport {
    /// Uses the client certificate and the trusted authority of a TLS configuration.
    pub fn new(mut tls: rustls::ClientConfig) -> Self {
        tls.alpn_protocols = vec![b"h2".to_vec()];

        Self {
            tls: TlsConnector::from(Arc::new(tls)),
            connections: Arc::default(),
            foreign_servers: Arc::default(),
        }
    }
}

impl PeerTransport for GrpcTransport {
    fn call(
        &self,
        to: MemberId,
        address: &str,
        request: PeerRequest,
    ) -> BoxFuture<'static, Result<PeerReply, TransportError>> {
        let tls = self.tls.clone();
        let connections = self.connections.clone();
        let address = address.to_owned();
        let foreign_servers = self.foreign_servers.clone();

        async move {
            let key = (to, address);
            let address = &key.1;
            let known = lock(&connections).get(&key).cloned();

            let connection = match known {
                Some(connection) => connection,
                None => {
                    let channel = Box::pin(connected(tls, to, address)).await.map_err(|error| {
                        if matches!(error, ConnectError::OtherCluster)
                            && lock(&foreign_servers).insert(address.clone())
                        {
                            tracing::error!(server = address, "{error}");
                        }

                        TransportError {
                            reason: error.to_string(),
                            may_have_arrived: false,
                        }
                    })?;

                    lock(&foreign_servers).remove(address);

                    let connection = Arc::new(PeerConnection {
                        channel,
                        streams: AppendStreams::default(),
                    });

                    lock(&connections).insert(key.clone(), connection.clone());
                    connection
                }
            };

            // A member that cannot give its history still replicates over this connection.
            let is_aside = matches!(request, PeerRequest::History(_));

            let reply = match request {
                PeerRequest::Append(request) => connection
                    .streams
                    .append(|| connection.client(), request)
                    .await
                    .map(PeerReply::Append),
                request => Box::pin(send(connection.client(), request)).await,
            };

            reply.map_err(|status| {
                // The next request opens a new connection. If that fails, the request has certainly not arrived.
                if !(is_aside && is_refusal(&status)) {
                    lock(&connections).remove(&key);
                }

                TransportError {
                    reason: status.to_string(),
                    may_have_arrived: !is_refusal(&status),
                }
            })
        }
        .boxed()
    }
}

/// Whether the other member has read the request and refused it.
fn is_refusal(status: &tonic::Status) -> bool {
    matches!(
        status.code(),
        tonic::Code::FailedPrecondition | tonic::Code::InvalidArgument
    )
}

/// The reason why there is no connection to a member.
#[derive(Debug, thiserror::Error)]
enum ConnectError {
    /// The certificate of the server was not issued by the authority of this cluster.
    #[error(
        "the server belongs to another cluster; if its cluster was made with `kontiki recover`, remove the data of \
         this server and join again"
    )]
    OtherCluster,
    #[error("no connection within {CONNECT_MAX:?}")]
    TimedOut,
    /// The address is invalid, or TCP, TLS or HTTP/2 has failed. The text includes all causes.
    #[error("{}", chain(.0))]
    Transport(tonic::transport::Error),
}

/// Whether a connection has failed because the certificate of the other side is not accepted.
fn is_of_other_cluster(error: &(dyn std::error::Error + 'static)) -> bool {
    let io = error
        .downcast_ref::<std::io::Error>()
        .and_then(std::io::Error::get_ref);

    let tls = io.and_then(|inner| inner.downcast_ref::<rustls::Error>());

    matches!(tls, Some(rustls::Error::InvalidCertificate(_)))
        || error.source().is_some_and(is_of_other_cluster)
}

fn lock<T>(shared: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    shared.lock().expect("no panic while the lock is held")
}

async fn connected(tls: TlsConnector, member: MemberId, address: &str) -> Result<Channel, ConnectError> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(ConnectError::Transport)?
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(Some(1 << 20))
        .initial_connection_window_size(Some(4 << 20));

    let to = address.to_owned();

    let connector = tower::service_fn(move |_| {
        let tls = tls.clone();
        let to = to.clone();

        async move {
            let tcp = TcpStream::connect(&to).await?;
            tcp.set_nodelay(true)?;
            let name = ServerName::try_from(PEER_NAME).expect("a name of letters");
            let stream = tls.connect(name, tcp).await?;

            if !PeerRole::of(stream.get_ref().1.peer_certificates()).may_answer_for(member) {
                return Err(std::io::Error::other(
                    "a witness with another number answers at this address",
                ));
            }

            Ok(TokioIo::new(stream))
        }
    });

    match tokio::time::timeout(CONNECT_MAX, endpoint.connect_with_connector(connector)).await {
        Ok(Err(error)) if is_of_other_cluster(&error) => Err(ConnectError::OtherCluster),
        Ok(connected) => connected.map_err(ConnectError::Transport),
        Err(_) => Err(ConnectError::TimedOut),
    }
}

/// The text of an error and its causes.
fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();

    while let Some(error) = source {
        text = format!("{text}: {error}");
        source = error.source();
    }

    text
}

async fn send(mut client: PeerClient<Channel>, request: PeerRequest) -> Result<PeerReply, tonic::Status> {
    Ok(match request {
        PeerRequest::Append(request) => PeerReply::Append(client.append(request).await?.into_inner()),
        PeerRequest::Vote(request) => PeerReply::Vote(client.vote(request).await?.into_inner()),
        PeerRequest::PreVote(request) => PeerReply::Vote(client.pre_vote(request).await?.into_inner()),
        PeerRequest::Snapshot(offer, body) => {
            PeerReply::Snapshot(client.install_snapshot(sent(offer, body)).await?.into_inner())
        }
        PeerRequest::Transfer(request) => {
            PeerReply::Transfer(client.transfer_leader(request).await?.into_inner())
        }
        PeerRequest::ReadIndex(request) => {
            PeerReply::ReadIndex(client.read_index(request).await?.into_inner())
        }
        PeerRequest::Propose(request) => PeerReply::Propose(client.propose(request).await?.into_inner()),
        PeerRequest::Admit(request) => PeerReply::Admit(client.admit(request).await?.into_inner()),
        PeerRequest::Remove(request) => PeerReply::Remove(client.remove(request).await?.into_inner()),
        PeerRequest::History(request) => {
            PeerReply::History(client.fetch_history(request).await?.into_inner())
        }
        PeerRequest::Summary(request) => {
            PeerReply::Summary(client.fetch_summary(request).await?.into_inner())
        }
        PeerRequest::Fetch(request, destination) => {
            let mut chunks = client.fetch_snapshot(request).await?.into_inner();

            if !matches!(
                chunks.message().await?.and_then(|chunk| chunk.part),
                Some(Part::Offer(_))
            ) {
                return Err(tonic::Status::internal(
                    "the snapshot does not start with an offer",
                ));
            }

            PeerReply::Fetch(spool(destination.receive(), chunks).await?)
        }
    })
}
