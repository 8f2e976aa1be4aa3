//! The large responses that clients have not read yet, by party. A party that does not read its responses gets no further
//! large ones.

use axum::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use listener::Connection;
use std::collections::{BTreeMap, HashMap};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

/// Unread bytes from which on a party has no room, and the lower number that applies while all parties have the total.
const PARTY_BYTES_MAX: usize = 64 << 20;
const CROWDED_PARTY_BYTES_MAX: usize = 1 << 20;
const TOTAL_BYTES_MAX: usize = 128 << 20;
/// What the buffers hold of a response that is encoded while it is sent.
const STREAMED_BYTES: usize = 512 << 10;
/// A party without room loses the connections of its responses of this age, so that one hung client does not stop the others
/// of its party. It is the time that upstream gives every response.
const AGE_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct UnsentResponses(Mutex<State>);

#[derive(Default)]
struct State {
    parties: HashMap<Arc<str>, Party>,
    total: usize,
    counted: u64,
}

#[derive(Default)]
struct Party {
    bytes: usize,
    /// The oldest response comes first.
    responses: BTreeMap<u64, (Instant, Connection)>,
}

/// Counts a response until it is dropped.
struct UnsentGuard {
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
    exact.map_or(STREAMED_BYTES, |bytes| usize::try_from(bytes).unwrap_or(usize::MAX).min(TOTAL_BYTES_MAX))
}

impl UnsentResponses {
    pub(super) fn has_room(&self, party: &str) -> bool {
        let state = self.state();
        let bytes_max = if state.total < TOTAL_BYTES_MAX { PARTY_BYTES_MAX } else { CROWDED_PARTY_BYTES_MAX };
        let Some(party) = state.parties.get(party).filter(|party| party.bytes >= bytes_max) else {
            return true;
        };
        for (_, connection) in party.responses.values().take_while(|(began, _)| began.elapsed() >= AGE_MAX) {
            connection.close_at(SystemTime::UNIX_EPOCH);
        }
        false
    }

    pub(super) fn count(self: &Arc<Self>, party: &str, connection: Connection, body: Body) -> Body {
        let (party, bytes, mut state) = (Arc::<str>::from(party), bytes_of(&body), self.state());
        state.total += bytes;
        state.counted += 1;
        let number = state.counted;
        let own = state.parties.entry(party.clone()).or_default();
        own.bytes += bytes;
        own.responses.insert(number, (Instant::now(), connection));
        Body::new(CountedBody(body, Arc::new(UnsentGuard { unsent: self.clone(), party, number, bytes })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for UnsentGuard {
    fn drop(&mut self) {
        let mut state = self.unsent.state();
        state.total -= self.bytes;
        let own = state.parties.get_mut(&self.party).expect("a party exists as long as its responses");
        own.bytes -= self.bytes;
        own.responses.remove(&self.number);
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
