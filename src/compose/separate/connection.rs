//! API clients for the server of a kubeconfig.

use std::sync::Arc;

use http::{HeaderValue, Request, Response, header};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use kube::client::Body;
use tower::BoxError;

/// The connections to an API server, which its clients share.
#[derive(Clone)]
pub struct Connection(Arc<apiserver::Client>);

impl Connection {
    pub fn new(client: apiserver::Client) -> Self {
        Self(Arc::new(client))
    }

    /// The authorities of the server in PEM; empty if the kubeconfig names none.
    pub fn authority(&self) -> &str {
        self.0.authority()
    }

    /// Connections without the client certificate, which would take precedence over a token.
    pub(super) fn anonymous(&self) -> Self {
        Self::new(self.0.anonymous())
    }

    /// A client with the credentials of the kubeconfig.
    pub(super) fn client(&self, user_agent: &'static str) -> kube::Client {
        let connection = self.clone();
        let send = move |request| {
            let connection = connection.clone();
            async move { connection.send(request, user_agent).await }
        };
        kube::Client::new(tower::service_fn(send), "default")
    }

    pub(super) async fn send(
        &self,
        request: Request<Body>,
        user_agent: &'static str,
    ) -> Result<Response<Incoming>, BoxError> {
        let (mut head, body) = request.into_parts();
        head.headers.insert(header::USER_AGENT, HeaderValue::from_static(user_agent));
        let body = body.collect().await?.to_bytes();
        Ok(self.0.stream(Request::from_parts(head, body)).await?)
    }
}
