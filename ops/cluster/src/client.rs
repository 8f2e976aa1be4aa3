//! API clients inside this process. They use neither sockets nor TLS, but their requests pass through the same chain as
//! all others. The writes of a fenced client carry the term they were made in, and the store refuses them in any other
//! term.

use std::task::{Context, Poll};

use access::UserInfo;
use apiserver::{ApiServer, Fence, LoopbackClient};
use kube::Client;

/// Adds the fence, if any, to every request.
#[derive(Clone)]
struct FencedService {
    inner: LoopbackClient,
    fence: Option<Fence>,
}

/// Returns a client with the given identity. If `term` is set, writes succeed only in that term.
pub fn local(api: &ApiServer, identity: UserInfo, user_agent: &str, term: Option<u64>) -> Client {
    let service = FencedService {
        inner: api.local(identity, user_agent),
        fence: term.map(Fence),
    };

    Client::new(service, "default")
}

/// Returns a client for a connection that the API server has provided.
pub fn unfenced(inner: LoopbackClient) -> Client {
    Client::new(FencedService { inner, fence: None }, "default")
}

impl tower::Service<http::Request<kube::client::Body>> for FencedService {
    type Response = <LoopbackClient as tower::Service<http::Request<kube::client::Body>>>::Response;
    type Error = <LoopbackClient as tower::Service<http::Request<kube::client::Body>>>::Error;
    type Future = <LoopbackClient as tower::Service<http::Request<kube::client::Body>>>::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        tower::Service::<http::Request<kube::client::Body>>::poll_ready(&mut self.inner, context)
    }

    fn call(&mut self, mut request: http::Request<kube::client::Body>) -> Self::Future {
        if let Some(fence) = self.fence {
            request.extensions_mut().insert(fence);
        }

        self.inner.call(request)
    }
}
