//! Sends the events of a busy watch in batches. Each piece of a response costs a record of TLS, a system call and a packet, which
//! is more than all other work on an event.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;

use crate::filters::bodies::{BrokenResponse, PieceReceiver};

/// The number of waiting events that are taken at once, and the size up to which they are joined. Larger ones fill their packets.
const EVENTS_MAX: usize = 32;
const JOINED_BYTES_MAX: usize = 96 << 10;

/// About three times the CPU time of a piece. So the watches of one resource take a third of a core for their pieces at most.
const REST_PER_WATCHER: Duration = Duration::from_micros(50);
/// Timers have steps of a millisecond.
const REST_MIN: Duration = Duration::from_millis(1);
const REST_MAX: Duration = Duration::from_millis(100);

/// The events count as unsent until the connection drops their copy.
struct JoinedEvents {
    bytes: Vec<u8>,
    _events: Vec<Bytes>,
}

/// How long a watch collects changes after it has sent some, if each change wakes this many watches. The first change after a
/// pause never waits.
pub(super) fn rest(watchers: usize) -> Option<Duration> {
    let rest = REST_PER_WATCHER.saturating_mul(watchers.try_into().unwrap_or(u32::MAX));
    (rest >= REST_MIN).then(|| rest.min(REST_MAX))
}

/// The body with the events of a watch.
pub(super) fn body(events: PieceReceiver) -> Body {
    let batches = ReceiverStream::new(events).ready_chunks(EVENTS_MAX);
    Body::from_stream(batches.flat_map(|batch| futures::stream::iter(joined(batch))))
}

fn joined(batch: Vec<Result<Bytes, BrokenResponse>>) -> Vec<Result<Bytes, BrokenResponse>> {
    let length: usize = batch.iter().flatten().map(Bytes::len).sum();

    if batch.len() == 1 || length > JOINED_BYTES_MAX || batch.iter().any(Result::is_err) {
        return batch;
    }

    let events: Vec<Bytes> = batch.into_iter().flatten().collect();
    vec![Ok(Bytes::from_owner(JoinedEvents {
        bytes: events.concat(),
        _events: events,
    }))]
}

impl AsRef<[u8]> for JoinedEvents {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined_lengths(lengths: &[usize]) -> Vec<usize> {
        let batch = lengths
            .iter()
            .map(|length| Ok(vec![b'e'; *length].into()))
            .collect();
        joined(batch).iter().flatten().map(Bytes::len).collect()
    }

    #[test]
    fn small_events_are_joined_and_large_ones_are_not_copied() {
        assert_eq!(joined_lengths(&[1000, 2000, 3000]), [6000]);
        assert_eq!(joined_lengths(&[1000, 500_000]), [1000, 500_000]);
    }

    #[test]
    fn only_a_crowd_of_watches_rests() {
        assert_eq!(rest(19), None);
        assert_eq!(rest(200), Some(Duration::from_millis(10)));
        assert_eq!(rest(5000), Some(REST_MAX));
    }
}
