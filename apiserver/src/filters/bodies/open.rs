//! What open requests and streams count in the budget. Their limit is not a number, because the accounts of one namespace can
//! have tens of thousands of watches in a large cluster.

use super::budget::{BudgetShare, RequestBudget};
use super::{SMALL_BYTES, retry_later};
use crate::resources::status::ApiResult;
use listener::TrackedConnection;
use std::sync::Arc;

use parking_lot::Mutex;

/// The state of a request or a watch, with the bytes that its [outlet](super::outlet) may hold without room.
const REQUEST_BYTES: usize = 24 << 10;
/// The buffers of a connection to a node or a pod that is copied as it is, and of one whose response passes through hyper twice.
const TUNNEL_BYTES: usize = 256 << 10;
const FORWARDED_BYTES: usize = 1 << 20;
/// Number of forms in which a request holds its head: as it arrived, decoded, and as selectors or a user.
const HEAD_COPIES: usize = 4;

pub(crate) struct OpenRequests(pub(super) Arc<RequestBudget>);

/// What determines the memory of an open request.
pub(crate) struct RequestShape {
    pub(crate) head_bytes: usize,
    /// The part of its body that the connection may buffer before the server reads it.
    pub(crate) buffered_bytes: usize,
    /// Whether it is a stream from another server.
    pub(crate) is_forwarded: bool,
    pub(crate) upgrades: bool,
}

/// Counts a request of a client until it is dropped.
pub(crate) struct RequestMemory {
    pub(crate) party: Arc<str>,
    pub(super) connection: TrackedConnection,
    /// What it counts without the objects that it keeps.
    own_bytes: usize,
    share: Mutex<BudgetShare>,
}

impl OpenRequests {
    /// Fails if the party has too many.
    pub(crate) fn add(
        &self,
        party: &str,
        connection: TrackedConnection,
        shape: &RequestShape,
    ) -> ApiResult<Arc<RequestMemory>> {
        let buffers = match (shape.is_forwarded, shape.upgrades) {
            (false, _) => shape.buffered_bytes,
            (true, true) => TUNNEL_BYTES,
            (true, false) => FORWARDED_BYTES,
        };

        let party = Arc::<str>::from(party);
        let own_bytes = REQUEST_BYTES + HEAD_COPIES * shape.head_bytes + buffers;
        let mut share = self.0.share(party.clone());

        if !share.resize(own_bytes) {
            return Err(retry_later(
                "this user has too many open requests and streams for the memory of this server; close some, or retry later",
            ));
        }

        Ok(Arc::new(RequestMemory {
            party,
            connection,
            own_bytes,
            share: Mutex::new(share),
        }))
    }
}

impl RequestMemory {
    /// Sets the size of what only this request keeps in memory, such as versions that the store no longer has.
    pub(crate) fn keep(&self, bytes: usize) -> ApiResult<()> {
        let kept = if bytes > SMALL_BYTES { bytes } else { 0 };

        if self.share.lock().resize(self.own_bytes + kept) {
            return Ok(());
        }

        Err(retry_later(
            "the unfinished reads of this user keep too many objects in memory; read or close them, or retry later",
        ))
    }
}
