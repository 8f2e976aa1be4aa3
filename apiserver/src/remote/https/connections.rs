//! Opens the connections of a client, and keeps them for its next requests.

use super::{HttpsError, failed};
use crate::remote::proxy::{EgressRoute, EgressStream};
use access::pki::connect_error;
use axum::body::Body;
use bytes::Bytes;
use dialer::{Http1Client, Http1Sender};
use http::{Request, Response};
use http_body_util::Full;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Incoming;
use rustls::pki_types::ServerName;
use std::error::Error as _;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use parking_lot::Mutex;

/// Number of connections without a request that a client keeps. More requests at the same time open more connections, which
/// are closed afterwards.
const IDLE_MAX: usize = 16;
/// Time after which a connection is not used again, as in Go. A load balancer may have forgotten it.
const IDLE_TIME_MAX: Duration = Duration::from_secs(90);

/// Clones share the open connections.
#[derive(Clone)]
pub(super) struct HttpsPool {
    connector: TlsConnector,
    /// The name that the server's certificate must have, if it is not the host of the URL.
    pub(super) server_name: Option<ServerName<'static>>,
    pub(super) route: EgressRoute,
    idle: Option<Arc<Mutex<Vec<IdleConnection>>>>,
}

/// Where a connection leads.
#[derive(PartialEq, Eq)]
pub(super) struct DialTarget {
    pub(super) address: (String, u16),
    /// The host of the URL; `None` without TLS.
    pub(super) secured_host: Option<String>,
}

struct IdleConnection {
    destination: DialTarget,
    sender: Http1Sender,
    since: Instant,
}

impl HttpsPool {
    pub(super) fn new(connector: TlsConnector) -> Self {
        Self {
            connector,
            server_name: None,
            route: EgressRoute::Direct,
            idle: None,
        }
    }

    pub(super) fn keep_idle(&mut self) {
        self.idle = Some(Arc::default());
    }

    pub(super) async fn send(
        &self,
        destination: DialTarget,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, HttpsError> {
        let (sender, answer) = self.exchange(&destination, request).await?;

        // It is not ready for another request before the body has ended.
        self.keep(IdleConnection {
            destination,
            sender,
            since: Instant::now(),
        });

        Ok(answer)
    }

    /// Sends a request on a connection that ends with its answer.
    pub(super) async fn send_once(
        &self,
        destination: &DialTarget,
        request: Request<UnsyncBoxBody<Bytes, std::io::Error>>,
    ) -> Result<Response<Incoming>, HttpsError> {
        let mut sender = handshake(self.connect(destination).await?).await?;

        sender
            .send_request(request.map(Body::new))
            .await
            .map_err(|error| unanswered(&error))
    }

    /// The server may close an open connection at any time. As in Go, the next one is then used if nothing was sent, or if the
    /// request only reads.
    async fn exchange(
        &self,
        destination: &DialTarget,
        request: Request<Full<Bytes>>,
    ) -> Result<(Http1Sender, Response<Incoming>), HttpsError> {
        let repeatable = request.method().is_safe().then(|| request.clone());
        let copy = || Some(repeatable.clone()?.map(Body::new));
        let mut request = request.map(Body::new);

        while let Some(mut sender) = self.kept(destination) {
            match sender.try_send_request(request).await {
                Ok(answer) => return Ok((sender, answer)),
                Err(mut error) => match error.take_message().or_else(copy) {
                    Some(again) => request = again,
                    None => return Err(unanswered(&error.into_error())),
                },
            }
        }

        let mut sender = handshake(self.connect(destination).await?).await?;

        let answer = sender
            .send_request(request)
            .await
            .map_err(|error| unanswered(&error))?;

        Ok((sender, answer))
    }

    async fn connect(&self, destination: &DialTarget) -> Result<Box<dyn EgressStream>, HttpsError> {
        let (host, port) = &destination.address;
        let stream = self.route.connect(host, *port).await.map_err(HttpsError::Dial)?;

        let Some(host) = &destination.secured_host else {
            return Ok(stream);
        };

        let name = self
            .server_name
            .clone()
            .map_or_else(|| ServerName::try_from(host.clone()), Ok);

        let name = name.map_err(|error| failed(&error))?;
        let secured = self.connector.connect(name, stream).await;
        let secured = secured.map_err(|error| unsecured(&error))?;
        Ok(Box::new(dialer::LenientTlsStream(secured)))
    }

    /// Takes a connection that is still open.
    fn kept(&self, destination: &DialTarget) -> Option<Http1Sender> {
        let mut idle = self.idle.as_ref()?.lock();
        idle.retain(|one| !one.sender.is_closed() && one.since.elapsed() < IDLE_TIME_MAX);

        let at = idle
            .iter()
            .rposition(|one| one.destination == *destination && one.sender.is_ready())?;

        Some(idle.remove(at).sender)
    }

    fn keep(&self, connection: IdleConnection) {
        let Some(idle) = &self.idle else { return };
        let mut idle = idle.lock();

        if idle.len() == IDLE_MAX {
            idle.remove(0);
        }

        idle.push(connection);
    }
}

async fn handshake(stream: Box<dyn EgressStream>) -> Result<Http1Sender, HttpsError> {
    let opened = Http1Client::open(stream).await;
    Ok(opened.map_err(|error| failed(&error))?.sender)
}

fn is_lost(error: &std::io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof
    )
}

/// The error of a TLS handshake.
fn unsecured(error: &std::io::Error) -> HttpsError {
    let text = connect_error(error);

    if is_lost(error) {
        HttpsError::Lost(text)
    } else {
        HttpsError::Transport(text)
    }
}

/// The text of hyper's error lacks its cause.
pub(super) fn unanswered(error: &hyper::Error) -> HttpsError {
    let cause = std::iter::successors(error.source(), |&cause| cause.source())
        .find_map(|cause| cause.downcast_ref::<std::io::Error>());

    let text = cause.map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"));

    if cause.is_some_and(is_lost) || error.is_incomplete_message() || error.is_canceled() {
        HttpsError::Lost(text)
    } else {
        HttpsError::Transport(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test]
    async fn a_connection_that_ends_in_the_handshake_or_the_body_is_lost() {
        assert!(matches!(
            unsecured(&ErrorKind::UnexpectedEof.into()),
            HttpsError::Lost(_)
        ));

        assert!(matches!(
            unsecured(&ErrorKind::InvalidData.into()),
            HttpsError::Transport(_)
        ));

        let (near, mut far) = tokio::io::duplex(1024);
        let mut sender = Http1Client::open(near).await.unwrap().sender;

        let answering = async {
            far.read_u8().await.unwrap();

            far.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\ncut")
                .await
                .unwrap();
        };

        let (answer, ()) = tokio::join!(sender.send_request(Request::new(Body::empty())), answering);
        drop(far);
        let error = answer.unwrap().into_body().collect().await.unwrap_err();
        assert!(matches!(unanswered(&error), HttpsError::Lost(_)), "{error:?}");
    }

    /// The pools take a connection only while it is ready. It would otherwise give the surplus to the next user as a response.
    #[tokio::test(start_paused = true)]
    async fn a_connection_with_unexpected_bytes_is_not_ready_again() {
        let response = format!(
            "HTTP/1.1 200 OK\r\n{}content-length: 2\r\n\r\nok",
            "set-cookie: a\r\n".repeat(500)
        );

        for (method, at_once, later, is_ready) in [
            ("GET", "", "", true),
            ("GET", "HTTP/1.1 200 OK\r\n\r\n", "", false),
            ("GET", "", "HTTP/1.1 200 OK\r\n\r\n", false),
            ("HEAD", "", "", false),
        ] {
            let (near, mut far) = tokio::io::duplex(64 << 10);
            let mut sender = Http1Client::open(near).await.unwrap().sender;

            let answering = async {
                far.read_u8().await.unwrap();

                far.write_all([&response, at_once].concat().as_bytes())
                    .await
                    .unwrap();
            };

            let request = http::Request::builder()
                .method(method)
                .body(Body::empty())
                .unwrap();

            let (answer, ()) = tokio::join!(sender.send_request(request), answering);
            answer.unwrap().into_body().collect().await.unwrap();
            let _ = far.write_all(later.as_bytes()).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
            assert_eq!(sender.is_ready(), is_ready, "{method} {at_once:?} {later:?}");
        }
    }
}
