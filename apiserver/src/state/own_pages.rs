//! The interface to the pages of the program that embeds this server.

use crate::polling::before;
use crate::resources::encoding::reply::{self, ApiResponse};
use axum::body::Body;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::request::Parts;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Prefix of the pages of the program that embeds this server. They are no part of the Kubernetes API, and check
/// credentials and permissions themselves. The audit log records their requests without bodies.
pub const OWN_PAGES: &str = "/kontiki/";

/// Size limit of a body. The largest one has the encryption keys of a cluster, with less than 100 bytes for each.
const BODY_BYTES_MAX: usize = 1 << 20;
/// How long a client may take to send it.
const BODY_WAIT_MAX: Duration = Duration::from_secs(60);

/// Handles a request for a page under [`OWN_PAGES`], given the address of the client. Returns `None` if there is no such page.
pub type OwnPages = Arc<
    dyn Fn(&Parts, Option<IpAddr>, OwnPageBody<'_>) -> Option<BoxFuture<'static, OwnPageResponse>>
        + Send
        + Sync,
>;

/// Marks a request whose user the server has authenticated and authorized. If [`OwnPages`] returns `None`, the server checks
/// the user and calls it again with this extension.
#[derive(Clone, Copy)]
pub struct AuthorizedRequest;

/// The body of a request. The server discards it unless the page reads it.
pub struct OwnPageBody<'a>(pub(crate) &'a mut Option<Body>);

/// The response of a page under [`OWN_PAGES`].
#[derive(Default)]
pub struct OwnPageResponse {
    /// The HTTP status code.
    pub status: u16,
    /// The body.
    pub text: String,
    /// Whether the body is declared as JSON.
    pub is_json: bool,
    /// The holder of the credential, for the audit log; `None` if it was refused.
    pub user: Option<access::UserInfo>,
    /// What the audit log records in the place of the body.
    pub annotations: Vec<(String, String)>,
}

impl OwnPageBody<'_> {
    /// Takes the body. The result is `None` if it is too large, or does not arrive whole and in time.
    pub fn read(self) -> BoxFuture<'static, Option<Bytes>> {
        let body = self.0.take();

        Box::pin(async move {
            let reading = std::pin::pin!(axum::body::to_bytes(body?, BODY_BYTES_MAX));
            before(Instant::now() + BODY_WAIT_MAX, reading).await?.ok()
        })
    }
}

impl OwnPageResponse {
    /// Moves the body into a response.
    pub(crate) fn take_reply(&mut self) -> ApiResponse {
        let text = std::mem::take(&mut self.text);

        if self.is_json {
            reply::bytes(self.status, "application/json", text)
        } else {
            reply::text(self.status, text)
        }
    }
}
