//! Requests over the network. A client in memory counts as a component of the server, which has no budget for unread responses.

use std::sync::Arc;

use access::groups;
use access::pki::{CertificateAuthority, RenewableCertificate, trusting};
use apiserver::ServingTls;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

/// Fewer than the server accepts.
const STREAMS_A_CONNECTION: usize = 200;
/// What the client holds of a response that it does not read.
const WINDOW_BYTES: u32 = 16 << 10;

/// The administrator as a client with TLS and HTTP/2.
pub(super) struct TlsClient {
    port: u16,
    connector: TlsConnector,
}

impl TlsClient {
    /// Also returns the certificates of the server on this listener.
    pub(super) fn to(listener: &TcpListener) -> (Self, ServingTls) {
        let now = jiff::Timestamp::now();
        let authority = CertificateAuthority::create("kubernetes", now).expect("a CA");

        let server = authority
            .server("localhost", &["127.0.0.1".to_owned()], now)
            .expect("a certificate");

        let admin = authority
            .client("admin", Some(groups::MASTERS), now)
            .expect("a certificate");

        let roots = vec![authority.certificate().clone()];
        let identity = (vec![admin.certificate.clone()], admin.key());
        let connector = Arc::new(trusting(roots.clone(), Some(identity)).expect("a client")).into();
        let certificate = RenewableCertificate::of(&server).expect("a certificate with its key");
        let port = listener.local_addr().expect("an address").port();

        (
            Self { port, connector },
            ServingTls {
                certificate,
                client_roots: roots,
            },
        )
    }

    /// Sends a request several times. The responses stay open until they are dropped.
    pub(super) async fn open(&self, request: &Request<Full<Bytes>>, count: usize) -> Vec<Response<Incoming>> {
        let mut request = request.clone();

        *request.uri_mut() = format!("https://127.0.0.1{}", request.uri())
            .parse()
            .expect("a URL");

        let mut responses = Vec::new();

        while responses.len() < count {
            let mut sender = self.connect().await;

            for _ in 0..STREAMS_A_CONNECTION.min(count - responses.len()) {
                responses.push(sender.send_request(request.clone()).await.expect("a response"));
            }
        }

        responses
    }

    async fn connect(&self) -> http2::SendRequest<Full<Bytes>> {
        let stream = TcpStream::connect(("127.0.0.1", self.port))
            .await
            .expect("a connection");

        stream.set_nodelay(true).expect("a socket");
        let name = "127.0.0.1".try_into().expect("a name");
        let stream = self.connector.connect(name, stream).await.expect("a handshake");
        let mut builder = http2::Builder::new(TokioExecutor::new());

        builder
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(16 << 20);

        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await.expect("HTTP/2");
        tokio::spawn(connection);
        sender
    }
}
