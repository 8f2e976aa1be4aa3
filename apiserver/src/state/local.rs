//! The API in memory: a tower service whose requests go through the same chain
//! as those from the network. The identity of the caller is set at creation.

use crate::filters::authentication::{RequestOrigin, TransportIdentity};
use crate::filters::metrics::{ComponentRequests, CountedRequest};
use access::UserInfo;
use axum::body::Body;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{HeaderValue, USER_AGENT};
use http::{Request, Response};
use raft_store::RewindEpoch;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

/// Sends a request through the chain of one server.
type Handler = dyn Fn(RequestOrigin, Request<Body>) -> BoxFuture<'static, Result<Response<Body>, Infallible>>
    + Send
    + Sync;

/// An in-memory client of the API server. A request may carry a
/// [`crate::Fence`] in its extensions.
#[derive(Clone)]
pub struct LoopbackClient {
    handler: Arc<Handler>,
    identity: Arc<UserInfo>,
    user_agent: HeaderValue,
    counts: Arc<ComponentRequests>,
    /// The requests are refused after this epoch.
    epoch: Option<RewindEpoch>,
}

impl LoopbackClient {
    pub(super) fn new(
        handler: Arc<Handler>,
        counts: Arc<ComponentRequests>,
        identity: UserInfo,
        user_agent: &str,
    ) -> Self {
        let user_agent = HeaderValue::from_str(user_agent).unwrap_or(HeaderValue::from_static("unknown"));

        Self {
            handler,
            identity: Arc::new(identity),
            user_agent,
            counts,
            epoch: None,
        }
    }

    pub(crate) fn pinned(self, epoch: Option<RewindEpoch>) -> Self {
        Self { epoch, ..self }
    }
}

impl<B> tower::Service<Request<B>> for LoopbackClient
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = CountedRequest<BoxFuture<'static, Result<Self::Response, Self::Error>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let mut request = request.map(Body::new);

        request
            .headers_mut()
            .entry(USER_AGENT)
            .or_insert_with(|| self.user_agent.clone());

        if let Some(epoch) = self.epoch {
            request.extensions_mut().insert(epoch);
        }

        let origin = RequestOrigin {
            caller: TransportIdentity::Known(self.identity.clone()),
            peer: None,
        };

        let method = request.method().clone();
        let answer = (self.handler)(origin, request);
        CountedRequest::new(answer, self.counts.clone(), &method)
    }
}
