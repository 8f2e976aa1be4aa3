//! API clients of a worker node. Their requests go to the server that [`ServerPool`] selects.
//!
//! reqwest cannot use the connections of that pool, which end when their server is given up.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, Uri, header};
use hyper::body::Incoming;
use hyper_util::client::legacy::{Client, Error, ResponseFuture};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kube::client::Body;

use crate::servers::{ServerPool, ServerStream};

/// Connections without a request that are kept. Each watch has a connection of its own. When many pods change at once, each further
/// request needs a TLS handshake. The newest connection is used first, so the others end after 90 seconds.
const IDLE_MAX: usize = 32;

/// Returns a client with the certificate of `servers`, or with a token.
pub(crate) fn client(
    servers: &Arc<ServerPool>,
    user_agent: &'static str,
    token: Option<&str>,
) -> kube::Client {
    let connections = Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_max_idle_per_host(IDLE_MAX)
        .build(ServerConnector(servers.clone()));

    let authorization = token.map(|token| {
        let mut value = HeaderValue::from_str(&format!("Bearer {token}")).expect("letters and digits");
        value.set_sensitive(true);
        value
    });

    kube::Client::new(
        ApiTransport {
            connections,
            authorization,
            user_agent,
        },
        "default",
    )
}

/// An API client for one server, `HOST:PORT`.
pub fn client_of_server(server: String, tls: rustls::ClientConfig, user_agent: &'static str) -> kube::Client {
    client(&ServerPool::new(vec![server], tls), user_agent, None)
}

struct ApiTransport {
    connections: Client<ServerConnector, Body>,
    authorization: Option<HeaderValue>,
    user_agent: &'static str,
}

impl tower::Service<Request<Body>> for ApiTransport {
    type Response = Response<Incoming>;
    type Error = Error;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> ResponseFuture {
        // The connector selects the server; the name only keeps the URI complete.
        let target = request
            .uri()
            .path_and_query()
            .map_or("/", |target| target.as_str());

        *request.uri_mut() = format!("https://kubernetes.default.svc{target}")
            .parse()
            .expect("a valid target");

        let headers = request.headers_mut();
        headers.insert(header::USER_AGENT, HeaderValue::from_static(self.user_agent));

        if let Some(authorization) = &self.authorization {
            headers.insert(header::AUTHORIZATION, authorization.clone());
        }

        self.connections.request(request)
    }
}

#[derive(Clone)]
struct ServerConnector(Arc<ServerPool>);

impl tower::Service<Uri> for ServerConnector {
    type Response = TokioIo<ServerStream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TokioIo<ServerStream>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let servers = self.0.clone();
        Box::pin(async move { servers.connect().await.map(TokioIo::new) })
    }
}
