//! The server: accepts connections of other members and answers their requests.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use listener::{ConnectionTracker, TrackedStream};
use parking_lot::Mutex;
use proto::peer as wire;
use proto::peer::peer_server::{Peer, PeerServer};
use proto::peer::snapshot_chunk::Part;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status, Streaming};

use super::chunks::{sent, spool};
use super::rights::PeerRole;
use super::{CONNECT_MAX, KEEP_ALIVE, MESSAGE_BYTES_MAX};
use crate::member_id::MemberId;
use crate::peers::{PeerRefusal, PeerReply, PeerRequest, SnapshotDestination};
use crate::store::Store;

/// Maximum number of accepted connections that wait for the gRPC server. There are only a few members.
const OPENING_MAX: usize = 16;

/// Number of connections before their handshake, and of those of members.
const CONNECTIONS_MAX: usize = 256;
/// Time from the handshake to the first byte. From then on, pings test the connection.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Number of concurrent requests of a connection. It is far above the seats of a server, so a vote never waits for it.
const STREAMS_MAX: u32 = 8192;
/// Shortest time between two warnings about failed handshakes, which any client can cause.
const WARNING_PAUSE: Duration = Duration::from_secs(1);

/// The largest frame of HTTP/2. With the default of 16 KiB, a batch of entries takes many writes to the socket.
const FRAME_BYTES_MAX: u32 = 64 << 10;

/// Whether a witness was a member and has been removed. The membership alone cannot tell: a member that lags does not know a new
/// witness either, and may need its entries.
pub type IsRemoved = fn(&Store, MemberId) -> bool;

/// Answers members on a listener until `stop` is cancelled. Clients without a certificate of the authority in `tls` are
/// refused. A panic while connections are accepted continues in the caller, which can then serve again.
///
/// # Errors
/// The listener failed.
pub fn serve(
    store: Store,
    listener: TcpListener,
    tls: rustls::ServerConfig,
    is_removed: IsRemoved,
    stop: CancellationToken,
) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        // The connections run beside the engine, and end if this future is dropped.
        let stop = stop.child_token();
        let _ending = stop.clone().drop_guard();
        let runtime = store.runtime().clone();

        match runtime
            .spawn(serve_here(
                PeerService {
                    store,
                    is_removed,
                    stop,
                },
                listener.into_std()?,
                tls,
            ))
            .await
        {
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            served => served?,
        }
    })
}

fn serve_here(
    service: PeerService,
    listener: std::net::TcpListener,
    mut tls: rustls::ServerConfig,
) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        let listener = TcpListener::from_std(listener)?;
        let stop = service.stop.clone();
        tls.alpn_protocols = vec![b"h2".to_vec()];
        listener::forbid_resumption(&mut tls);
        let (sender, opened) = mpsc::channel(OPENING_MAX);
        let accepting = accept(listener, TlsAcceptor::from(Arc::new(tls)), sender);
        let accepting = stop.clone().run_until_cancelled_owned(accepting).map(Ok);
        let service = PeerServer::new(service).max_decoding_message_size(MESSAGE_BYTES_MAX);

        let serving = Server::builder()
            .http2_keepalive_interval(Some(KEEP_ALIVE))
            .http2_keepalive_timeout(Some(KEEP_ALIVE))
            .initial_stream_window_size(Some(1 << 20))
            .initial_connection_window_size(Some(4 << 20))
            .max_concurrent_streams(Some(STREAMS_MAX))
            .max_frame_size(Some(FRAME_BYTES_MAX))
            .add_service(service)
            .serve_with_incoming_shutdown(ReceiverStream::new(opened), stop.cancelled_owned());

        futures::future::try_join(accepting, serving)
            .await
            .map(drop)
            .map_err(io::Error::other)
    })
}

async fn accept(
    listener: TcpListener,
    tls: TlsAcceptor,
    opened: mpsc::Sender<io::Result<AcceptedConnection>>,
) {
    let connections = ConnectionTracker::authenticating("peers", CONNECTIONS_MAX, CONNECTIONS_MAX);
    let warned = Arc::new(Mutex::new(None::<Instant>));

    loop {
        let (tcp, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // Usually the process has too many open files. Pausing lets other connections close first.
                tracing::warn!(%error, "failed to accept a connection on the peer port");
                tokio::time::sleep(CONNECT_MAX).await;
                continue;
            }
        };

        let Some(connection) = connections.admit(from.ip()) else {
            continue;
        };

        let tls = tls.clone();
        let opened = opened.clone();
        let warned = warned.clone();

        tasks::spawn(async move {
            match open(&tls, TrackedStream::new(tcp, &connection), &connection, from.ip()).await {
                // Sending fails if the server is stopping.
                Ok(stream) => drop(opened.send(Ok(stream)).await),
                Err(error) => {
                    let mut warned = warned.lock();

                    if warned.is_none_or(|at| at.elapsed() >= WARNING_PAUSE) {
                        *warned = Some(Instant::now());
                        tracing::warn!(%from, %error, "refused a connection on the peer port");
                    }
                }
            }
        });
    }
}

async fn open(
    tls: &TlsAcceptor,
    socket: TrackedStream,
    connection: &listener::TrackedConnection,
    from: std::net::IpAddr,
) -> io::Result<AcceptedConnection> {
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake timed out");
    let mut stream = timeout(CONNECT_MAX, tls.accept(socket)).await.map_err(late)??;

    // All members have the same name.
    connection.authenticate(&from.to_string());

    if let Some(expiry) = stream.get_ref().1.peer_certificates().and_then(listener::expiry) {
        connection.close_at(expiry);
    }

    timeout(SILENCE_MAX, stream.fill_buf()).await??;
    Ok(AcceptedConnection(stream))
}

/// A connection after the TLS handshake. The client has a valid certificate.
struct AcceptedConnection(TlsStream<TrackedStream>);

impl Connected for AcceptedConnection {
    type ConnectInfo = PeerRole;

    fn connect_info(&self) -> PeerRole {
        PeerRole::of(self.0.get_ref().1.peer_certificates())
    }
}

impl AsyncRead for AcceptedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for AcceptedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

#[derive(Clone)]
struct PeerService {
    store: Store,
    is_removed: IsRemoved,
    stop: CancellationToken,
}

impl PeerService {
    async fn answer(&self, caller: PeerRole, request: PeerRequest) -> Result<PeerReply, Status> {
        caller.check(&request, |id| (self.is_removed)(&self.store, id))?;
        let from = request.envelope().map_or(0, |envelope| envelope.from);

        self.store.answer(request).await.map_err(|refused| match refused {
            PeerRefusal::Cluster { .. }
            | PeerRefusal::Member { .. }
            | PeerRefusal::NotLeader
            | PeerRefusal::History { .. } => Status::failed_precondition(refused.to_string()),
            PeerRefusal::Malformed { .. } => {
                // The sender runs a newer version or is damaged. Without this line the reason would only be in its log.
                tracing::error!(from, error = %refused, "refused a request of another server");
                Status::invalid_argument(refused.to_string())
            }
            PeerRefusal::Stopped => Status::unavailable(refused.to_string()),
        })
    }
}

/// Returns the reply that belongs to the request. Any other reply is a bug in this member.
macro_rules! answered {
    ($self:ident, $name:ident($request:ident)) => {
        answered!(
            $self,
            PeerRole::of_request(&$request),
            PeerRequest::$name($request.into_inner()),
            $name
        )
    };
    ($self:ident, $caller:expr, $request:expr, $name:ident) => {
        match $self.answer($caller, $request).await? {
            PeerReply::$name(reply) => Ok(Response::new(reply)),
            _ => Err(Status::internal(OTHER_REPLY)),
        }
    };
}

const OTHER_REPLY: &str = "the reply is of another type than the request";

#[tonic::async_trait]
impl Peer for PeerService {
    async fn append(
        &self,
        request: Request<wire::AppendRequest>,
    ) -> Result<Response<wire::AppendReply>, Status> {
        answered!(self, Append(request))
    }

    type AppendStreamStream = BoxStream<'static, Result<wire::AppendReply, Status>>;

    async fn append_stream(
        &self,
        request: Request<Streaming<wire::AppendRequest>>,
    ) -> Result<Response<Self::AppendStreamStream>, Status> {
        let caller = PeerRole::of_request(&request);

        let step = move |(service, mut requests): (Self, Streaming<wire::AppendRequest>)| async move {
            let Some(request) = requests.message().await? else {
                return Ok(None);
            };

            match service.answer(caller, PeerRequest::Append(request)).await? {
                PeerReply::Append(reply) => Ok(Some((reply, (service, requests)))),
                _ => Err(Status::internal(OTHER_REPLY)),
            }
        };

        let replies = futures::stream::try_unfold((self.clone(), request.into_inner()), step);

        // The server waits for its streams when it stops.
        Ok(Response::new(
            replies.take_until(self.stop.clone().cancelled_owned()).boxed(),
        ))
    }

    async fn vote(&self, request: Request<wire::VoteRequest>) -> Result<Response<wire::VoteReply>, Status> {
        answered!(self, Vote(request))
    }

    async fn pre_vote(
        &self,
        request: Request<wire::VoteRequest>,
    ) -> Result<Response<wire::VoteReply>, Status> {
        answered!(
            self,
            PeerRole::of_request(&request),
            PeerRequest::PreVote(request.into_inner()),
            Vote
        )
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<wire::SnapshotChunk>>,
    ) -> Result<Response<wire::SnapshotReply>, Status> {
        let caller = PeerRole::of_request(&request);
        let mut chunks = request.into_inner();
        let first = chunks.message().await?.and_then(|chunk| chunk.part);

        let Some(Part::Offer(offer)) = first else {
            return Err(Status::invalid_argument(
                "the snapshot does not start with an offer",
            ));
        };

        // Before the snapshot takes space on the disk.
        let from = offer.envelope.as_ref().map_or(0, |envelope| envelope.from);
        caller.check_sender(from, |id| (self.is_removed)(&self.store, id))?;
        let body = spool(self.store.receive_snapshot(), chunks).await?;
        answered!(self, caller, PeerRequest::Snapshot(offer, body), Snapshot)
    }

    async fn transfer_leader(
        &self,
        request: Request<wire::TransferRequest>,
    ) -> Result<Response<wire::TransferReply>, Status> {
        answered!(self, Transfer(request))
    }

    async fn read_index(
        &self,
        request: Request<wire::ReadIndexRequest>,
    ) -> Result<Response<wire::ReadIndexReply>, Status> {
        answered!(self, ReadIndex(request))
    }

    async fn propose(
        &self,
        request: Request<wire::ProposeRequest>,
    ) -> Result<Response<wire::ProposeReply>, Status> {
        answered!(self, Propose(request))
    }

    async fn admit(
        &self,
        request: Request<wire::AdmitRequest>,
    ) -> Result<Response<wire::AdmitReply>, Status> {
        answered!(self, Admit(request))
    }

    async fn remove(
        &self,
        request: Request<wire::RemoveRequest>,
    ) -> Result<Response<wire::RemoveReply>, Status> {
        answered!(self, Remove(request))
    }

    async fn fetch_history(
        &self,
        request: Request<wire::HistoryRequest>,
    ) -> Result<Response<wire::HistoryReply>, Status> {
        answered!(self, History(request))
    }

    async fn fetch_summary(
        &self,
        request: Request<wire::SummaryRequest>,
    ) -> Result<Response<wire::SummaryReply>, Status> {
        answered!(self, Summary(request))
    }

    type FetchSnapshotStream = BoxStream<'static, Result<wire::SnapshotChunk, Status>>;

    async fn fetch_snapshot(
        &self,
        request: Request<wire::FetchRequest>,
    ) -> Result<Response<Self::FetchSnapshotStream>, Status> {
        let caller = PeerRole::of_request(&request);
        let request = PeerRequest::Fetch(request.into_inner(), SnapshotDestination::nowhere());

        match self.answer(caller, request).await? {
            PeerReply::Fetch(body) => {
                let chunks = sent(wire::SnapshotOffer::default(), body);
                Ok(Response::new(chunks.map(Ok).boxed()))
            }
            _ => Err(Status::internal(OTHER_REPLY)),
        }
    }
}
