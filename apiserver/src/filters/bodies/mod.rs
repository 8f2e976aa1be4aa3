//! Bounds the memory of the requests in flight to half of the server's: a quarter for what they hold, and a quarter for the trees
//! that they build.
//!
//! All that a request of a client holds counts in one [`budget`]: its state while it is [`open`], its body, and its response while
//! that is [`unsent`]. A body is refused at once if it does not fit, because an unread one would block the other requests of its
//! HTTP/2 connection. The request then waits in a [`WeightedQueue`] until there is room for its trees, by its [`weight`]. That room
//! is apart from the budget, so that waiting requests cannot take it. A request holds one place in a queue at most, and a
//! transaction holds none while its items wait, so no request waits for itself. Small requests and the components of this process
//! pass both steps at once. A stream gets its pieces through a [`ResponseSender`]. [`processors`] keeps costly steps from the
//! threads that serve other requests, and [`abandoned`] stops them when their client has gone.

mod abandoned;
mod budget;
mod open;
mod processors;
mod response_sender;
#[cfg(test)]
mod tests;
mod unsent;
pub(crate) mod weight;
mod woken;

pub(crate) use abandoned::watched;
pub(crate) use open::{RequestMemory, RequestShape};
pub(crate) use processors::{CpuLimiter, pass};
pub(crate) use response_sender::{
    BrokenResponse, ClientGone, PieceReceiver, ResponseSender, SendPermit, StreamedResponse, UnwrittenBytes,
};
pub(crate) use woken::WhenWoken;

use crate::filters::parties::{QueuePermit, WeightedQueue, party};
use crate::polling::before;
use crate::resources::status::{ApiError, ApiResult};
use access::UserInfo;
use axum::body::Body;
use budget::{BudgetShare, RequestBudget};
use bytes::Bytes;
use futures::StreamExt as _;
use http_body::Body as _;
use listener::TrackedConnection;
use open::OpenRequests;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use unsent::UnsentResponses;

/// Size limit of a body, as in upstream.
pub(crate) const BYTES_MAX: usize = 3 << 20;
/// The part of the server's memory for the budget. The trees get as much.
const MEMORY_DIVISOR: usize = 4;
/// A body of this size is not counted. The seats of the priority levels bound their number.
const SMALL_BYTES: usize = 16 << 10;
/// Time that a client has for a body, and the number of bytes for which it gets another second. A request holds its seats
/// meanwhile, so this is shorter than the time that other requests wait for them.
const RECEIVE_MAX: Duration = Duration::from_secs(10);
const BYTES_PER_SECOND_MIN: u64 = 16 << 10;
/// Longest time to read the rest of a body that is not needed.
const DRAIN_MAX: Duration = Duration::from_secs(1);

/// A request of this weight does not wait: that of a Lease, an Event or a simple pod.
const FREE_WEIGHT: usize = 128 << 10;
/// A request above this weight has its own queue, so that ordinary objects never wait for it, and runs on its own thread.
const LIGHT_WEIGHT: usize = 2 << 20;
/// The trees that a write holds at a time.
const TREES: usize = 4;
/// Weight of the running requests of each queue on a large server. More would only compete for its processors.
const QUEUE_WEIGHT_MAX: usize = 48 << 20;
/// Longest time in a queue, which is also that for seats.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// One pass over this many bytes is too long for a thread that also serves other requests.
pub(crate) const PASS_BYTES_MAX: usize = 128 << 10;

/// The bodies of one server.
pub(crate) struct BodyLimiter {
    budget: Arc<RequestBudget>,
    light: Arc<WeightedQueue>,
    heavy: Arc<WeightedQueue>,
    unsent: Arc<UnsentResponses>,
    pub(crate) open: OpenRequests,
    pub(crate) processors: CpuLimiter,
}

/// The memory of one request. It is released when this is dropped.
#[derive(Default)]
pub(crate) struct MemoryShare {
    /// `None` for a component of this process: it has a fixed number of workers, and a request may be waiting for it.
    tenant: Option<Arc<UserInfo>>,
    reservation: Option<BudgetShare>,
    turn: Option<QueuePermit>,
    is_heavy: bool,
    /// The id of the kind, if the cost of the request's steps is measured.
    measured: Option<u32>,
}

impl MemoryShare {
    pub(crate) fn of(tenant: Option<Arc<UserInfo>>) -> Self {
        Self {
            tenant,
            ..Self::default()
        }
    }

    /// Makes the request run like a heavy one. It keeps no tree while it waits, so it needs no turn.
    pub(crate) fn set_heavy(&mut self) {
        self.is_heavy = true;
    }

    /// Measures the steps of the request, whose cost depends on what is stored for this kind.
    pub(crate) fn measure(&mut self, kind: u32) {
        self.measured = Some(kind);
    }
}

impl BodyLimiter {
    /// For a server that may use this much memory.
    pub(crate) fn new(memory_bytes: usize) -> Self {
        let part = memory_bytes / MEMORY_DIVISOR;
        let budget = RequestBudget::new(part);
        let light_weight = part / TREES / 4;
        let heavy_weight = part / TREES - light_weight;

        Self {
            light: WeightedQueue::new(light_weight.min(QUEUE_WEIGHT_MAX)),
            heavy: WeightedQueue::new(heavy_weight.min(QUEUE_WEIGHT_MAX)),
            unsent: UnsentResponses::new(budget.clone()),
            open: OpenRequests(budget.clone()),
            budget,
            processors: CpuLimiter::default(),
        }
    }

    /// Reads a body of at most `bytes_max`. After an error, the rest of it is left in `body`.
    pub(crate) async fn receive(
        &self,
        share: &mut MemoryShare,
        body: &mut Body,
        bytes_max: usize,
    ) -> ApiResult<Bytes> {
        // Most requests have no body.
        if body.is_end_stream() {
            return Ok(Bytes::new());
        }

        let declared = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        let began = Instant::now();
        let mut bytes = Vec::new();
        self.reserve(share, &mut bytes, declared, bytes_max)?;

        loop {
            let earned_seconds = bytes.len() as u64 / BYTES_PER_SECOND_MIN;
            let deadline = began + RECEIVE_MAX + Duration::from_secs(earned_seconds);

            let Some(piece) = next_piece(body, deadline).await? else {
                return Ok(bytes.into());
            };

            let needed = bytes.len() + piece.len();
            self.reserve(share, &mut bytes, needed, bytes_max)?;
            bytes.extend_from_slice(&piece);

            if body.is_end_stream() {
                return Ok(bytes.into());
            }
        }
    }

    /// Grows a buffer, and counts its whole capacity.
    fn reserve(
        &self,
        share: &mut MemoryShare,
        bytes: &mut Vec<u8>,
        needed: usize,
        bytes_max: usize,
    ) -> ApiResult<()> {
        if needed > bytes_max {
            return Err(too_large(bytes_max));
        }

        if needed > bytes.capacity() {
            let capacity = needed.max(bytes.capacity() * 2).min(bytes_max);
            self.count(share, capacity)?;
            bytes.reserve_exact(capacity - bytes.len());
        }

        Ok(())
    }

    /// Raises the number of bytes that a request holds to `bytes`.
    pub(crate) fn count(&self, share: &mut MemoryShare, bytes: usize) -> ApiResult<()> {
        if bytes <= SMALL_BYTES {
            return Ok(());
        }

        let Some(tenant) = &share.tenant else {
            return Ok(());
        };

        let reservation = share
            .reservation
            .get_or_insert_with(|| self.budget.share(party(tenant).into()));

        if !reservation.raise(bytes) {
            return Err(out_of_memory());
        }

        Ok(())
    }

    /// Waits until there is room for trees of this weight.
    pub(crate) async fn admit(&self, share: &mut MemoryShare, weight: usize) -> ApiResult<()> {
        share.is_heavy = weight > LIGHT_WEIGHT;

        if weight > FREE_WEIGHT
            && let Some(tenant) = &share.tenant
        {
            let queue = if share.is_heavy { &self.heavy } else { &self.light };

            let waiting = timeout(WAIT_MAX, queue.enter(party(tenant), weight));
            share.turn = Some(Box::pin(waiting).await.map_err(|_| out_of_memory())?);
        }

        // The response to a write cannot be refused afterwards, and is about as large as the request.
        if share.turn.is_some() || share.reservation.is_some() {
            self.check_unsent(share)?;
        }

        Ok(())
    }

    /// Fails if the response to a read is large, and its party has not read enough of the earlier ones.
    pub(crate) fn check_response(&self, share: &MemoryShare, response: &Body) -> ApiResult<()> {
        if unsent::bytes_of(response) > SMALL_BYTES {
            self.check_unsent(share)
        } else {
            Ok(())
        }
    }

    fn check_unsent(&self, share: &MemoryShare) -> ApiResult<()> {
        if let Some(tenant) = &share.tenant
            && !self.unsent.has_room(party(tenant))
        {
            return Err(retry_later(
                "too many large responses to this user have not been read yet; retry later",
            ));
        }

        Ok(())
    }

    /// Counts a large response until its connection has written it.
    pub(crate) fn send(
        &self,
        share: &MemoryShare,
        connection: Option<TrackedConnection>,
        response: Body,
    ) -> Body {
        if let Some(tenant) = &share.tenant
            && let Some(connection) = connection
            && unsent::bytes_of(&response) > SMALL_BYTES
        {
            return self.unsent.count(party(tenant), connection, response);
        }

        response
    }

    /// The two ends of a response that is encoded while it is sent. `memory` is `None` for a component of this process.
    pub(crate) fn outlet(&self, memory: Option<Arc<RequestMemory>>) -> (ResponseSender, PieceReceiver) {
        ResponseSender::new(memory.map(|memory| (self.unsent.clone(), memory)))
    }

    /// Runs the work of an admitted request. Each step of a heavy one runs while another thread serves the other requests.
    pub(crate) async fn run<T>(&self, share: &MemoryShare, work: impl Future<Output = T>) -> T {
        let party = share.tenant.as_deref().map(party);

        if share.is_heavy {
            self.processors.run(party, work).await
        } else if let Some(party) = party
            && let Some(kind) = share.measured
        {
            self.processors.measure(party, kind, work).await
        } else {
            work.await
        }
    }
}

/// Discards the rest of a body, so that the client can finish sending and read the response. Returns whether the body has ended.
pub(crate) async fn drain(body: Body) -> bool {
    if body.is_end_stream() {
        return true;
    }

    let mut pieces = body.into_data_stream();
    let mut bytes = 0;

    let reading = async {
        // A body that is a little too large should get its status 413 as well.
        while bytes <= 8 * BYTES_MAX {
            match pieces.next().await {
                Some(Ok(piece)) => bytes += piece.len(),
                Some(Err(_)) => return false,
                None => return true,
            }
        }

        false
    };

    // The connection or stream is closed if a part is left.
    timeout(DRAIN_MAX, reading).await.unwrap_or(false)
}

async fn next_piece(body: &mut Body, deadline: Instant) -> ApiResult<Option<Bytes>> {
    match before(deadline, http_body_util::BodyExt::frame(body)).await {
        Some(None) => Ok(None),
        Some(Some(Ok(frame))) => Ok(Some(frame.into_data().unwrap_or_default())),
        Some(Some(Err(error))) => Err(ApiError::BadRequest(format!(
            "unable to read the request body: {error}"
        ))),
        None => Err(ApiError::Timeout(format!(
            "the request body arrives too slowly: after {RECEIVE_MAX:?}, it needs {BYTES_PER_SECOND_MIN} bytes per second"
        ))),
    }
}

fn too_large(bytes_max: usize) -> ApiError {
    ApiError::TooLarge(format!("Request entity too large: limit is {bytes_max}"))
}

fn out_of_memory() -> ApiError {
    retry_later("the server has no memory for another large request; retry later, or send fewer at once")
}

fn retry_later(text: &str) -> ApiError {
    ApiError::TooManyRequests {
        text: text.into(),
        causes: Vec::new(),
        retry_after: 1,
    }
}
