//! The large responses that clients have not read yet, by party. A party that does not read its responses gets no further
//! large ones, and its streams wait.

use super::budget::{BudgetShare, RequestBudget};
use axum::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use listener::TrackedConnection;
use std::collections::{BTreeMap, HashMap};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};
use tokio::sync::Notify;
use tokio::time::Instant;

use parking_lot::{Mutex, MutexGuard};

/// Unread bytes from which on a party waits. More would not make its clients faster.
const PARTY_BYTES_MAX: usize = 32 << 20;
/// The same if it has no room in the budget. Its streams must go on, because only that releases what they keep.
const CROWDED_PARTY_BYTES_MAX: usize = 1 << 20;
/// What the buffers hold of a response of unknown length that another server sends.
const STREAMED_BYTES: usize = 512 << 10;
/// A party without room loses the connections of its responses of this age, so that one hung client does not stop the others
/// of its party. It is the time that upstream gives every response.
const AGE_MAX: Duration = Duration::from_secs(60);
/// Interval at which a waiting stream looks for hung clients, and for room that other parties have made.
const LOOK_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct UnsentResponses {
    budget: Arc<RequestBudget>,
    state: Mutex<UnsentState>,
}

#[derive(Default)]
struct UnsentState {
    parties: HashMap<Arc<str>, PartyResponses, foldhash::fast::RandomState>,
    counted: u64,
}

struct PartyResponses {
    bytes: usize,
    share: BudgetShare,
    /// The oldest response comes first.
    responses: BTreeMap<u64, (Instant, TrackedConnection)>,
    /// Wakes one of the streams that wait for room.
    released: Arc<Notify>,
}

/// Counts a response until it is dropped.
pub(super) struct UnsentGuard {
    unsent: Arc<UnsentResponses>,
    party: Arc<str>,
    number: u64,
    bytes: usize,
}

/// A body or a piece of it. The connection keeps a piece until it is written.
struct CountedBody<T>(T, Arc<UnsentGuard>);

/// The memory that a response holds until it is read.
pub(super) fn bytes_of(body: &Body) -> usize {
    let exact = http_body::Body::size_hint(body).exact();
    exact.map_or(STREAMED_BYTES, |bytes| usize::try_from(bytes).unwrap_or_default())
}

impl UnsentResponses {
    pub(super) fn new(budget: Arc<RequestBudget>) -> Arc<Self> {
        Arc::new(Self {
            budget,
            state: Mutex::default(),
        })
    }

    pub(super) fn has_room(&self, party: &str) -> bool {
        self.state().check_room(party).is_ok()
    }

    pub(super) fn count(self: &Arc<Self>, party: &str, connection: TrackedConnection, body: Body) -> Body {
        let counted = self.state().add(self, party.into(), connection, bytes_of(&body));
        Body::new(CountedBody(body, Arc::new(counted)))
    }

    /// Waits until the party has room, and counts a piece of a stream.
    pub(super) async fn reserve(
        self: &Arc<Self>,
        party: &Arc<str>,
        connection: &TrackedConnection,
        bytes: usize,
    ) -> UnsentGuard {
        let mut woken_by: Option<Arc<Notify>> = None;

        loop {
            let released = {
                let mut state = self.state();

                match state.check_room(party) {
                    Err(released) => released,
                    Ok(()) => {
                        // The room may be enough for the next stream as well.
                        woken_by.iter().for_each(|released| released.notify_one());
                        return state.add(self, party.clone(), connection.clone(), bytes);
                    }
                }
            };

            // Boxed, so that this rare case does not enlarge every open watch.
            let _ = Box::pin(tokio::time::timeout(LOOK_PAUSE, released.notified())).await;
            woken_by = Some(released);
        }
    }

    fn state(&self) -> MutexGuard<'_, UnsentState> {
        self.state.lock()
    }
}

impl UnsentState {
    /// Fails with the signal for room if the party has none.
    fn check_room(&self, party: &str) -> Result<(), Arc<Notify>> {
        let Some(party) = self.parties.get(party).filter(|party| party.is_full()) else {
            return Ok(());
        };

        for (_, connection) in party
            .responses
            .values()
            .take_while(|(began, _)| began.elapsed() >= AGE_MAX)
        {
            connection.close_at(SystemTime::UNIX_EPOCH);
        }

        Err(party.released.clone())
    }

    fn add(
        &mut self,
        unsent: &Arc<UnsentResponses>,
        party: Arc<str>,
        connection: TrackedConnection,
        bytes: usize,
    ) -> UnsentGuard {
        self.counted += 1;

        let own = self
            .parties
            .entry(party.clone())
            .or_insert_with(|| PartyResponses {
                bytes: 0,
                share: unsent.budget.share(party.clone()),
                responses: BTreeMap::new(),
                released: Arc::default(),
            });

        own.set(own.bytes + bytes);
        own.responses.insert(self.counted, (Instant::now(), connection));

        UnsentGuard {
            unsent: unsent.clone(),
            party,
            number: self.counted,
            bytes,
        }
    }
}

impl PartyResponses {
    fn is_full(&self) -> bool {
        self.bytes >= PARTY_BYTES_MAX || (self.bytes >= CROWDED_PARTY_BYTES_MAX && !self.share.has_room())
    }

    fn set(&mut self, bytes: usize) {
        self.bytes = bytes;
        self.share.set(bytes);
    }
}

impl UnsentGuard {
    pub(super) fn resize(&mut self, bytes: usize) {
        let mut state = self.unsent.state();

        let own = state
            .parties
            .get_mut(&self.party)
            .expect("a party exists as long as its responses");

        own.set(own.bytes - self.bytes + bytes);
        self.bytes = bytes;
    }
}

impl Drop for UnsentGuard {
    fn drop(&mut self) {
        let mut state = self.unsent.state();

        let own = state
            .parties
            .get_mut(&self.party)
            .expect("a party exists as long as its responses");

        own.set(own.bytes - self.bytes);
        own.responses.remove(&self.number);
        own.released.notify_one();

        if own.responses.is_empty() {
            state.parties.remove(&self.party);
        }
    }
}

impl AsRef<[u8]> for CountedBody<Bytes> {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl http_body::Body for CountedBody<Body> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.0).poll_frame(context);
        polled.map_ok(|frame| frame.map_data(|piece| Bytes::from_owner(CountedBody(piece, self.1.clone()))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}
