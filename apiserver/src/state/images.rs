//! The interface between the server and the code that distributes images.

use crate::filters::parties::PartyShares;
use access::UserInfo;
use access::rbac::RequestAttributes;
use axum::body::Body;
use futures::future::BoxFuture;
use http::{Method, Response};
use std::sync::{Arc, OnceLock, Weak};

/// Number of transfers above which a party gets only 4. Otherwise it gets half as many. Each takes up to 1 MiB of memory.
const TRANSFERS_MAX: usize = 128;

/// Serves the paths below `/kontiki/v1/images`.
pub trait ImageEndpoints: Send + Sync {
    /// Responds to a request of any authenticated user.
    fn serve(self: Arc<Self>, request: ImageRequest, body: Body) -> BoxFuture<'static, Response<Body>>;
}

/// A request whose permissions have not been checked.
pub struct ImageRequest {
    /// The method.
    pub method: Method,
    /// The rest of the path, without a slash before it.
    pub endpoint: String,
    /// The decoded query.
    pub parameters: Vec<(String, String)>,
    /// The sender, or the user that it impersonates.
    pub user: Arc<UserInfo>,
    /// Asks all authorizers whether the user has a permission. The error is the message for the user.
    pub authorize: Box<Authorize>,
}

type Authorize = dyn Fn(RequestAttributes) -> BoxFuture<'static, Result<(), String>> + Send + Sync;

/// What a server holds for these requests.
pub(crate) struct ImageService {
    /// They hold the server, so it must not hold them.
    pub(crate) endpoints: OnceLock<Weak<dyn ImageEndpoints>>,
    pub(crate) transfers: Arc<PartyShares>,
}

impl Default for ImageService {
    fn default() -> Self {
        Self {
            endpoints: OnceLock::new(),
            transfers: PartyShares::new(TRANSFERS_MAX),
        }
    }
}
