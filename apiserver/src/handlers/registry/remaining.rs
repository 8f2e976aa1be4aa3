//! The objects that a list or the beginning of a watch still has to send. They cost nothing while the store has their versions.
//! A slow client keeps them beyond that, and they then count for its party.

use crate::filters::bodies::{ResponseSender, SendPermit};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use mvcc::{Entry, Revision};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Interval at which the memory is counted again.
const COUNT_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct UnsentObjects {
    entries: VecDeque<Arc<Entry>>,
    stored_bytes: usize,
    /// The revision at which the store has them; `None` for copies that a conversion webhook has made.
    revision: Option<Revision>,
    /// The memory of the response besides its objects.
    other_bytes: usize,
    count_at: Instant,
}

/// Why no further object is sent.
pub(super) enum SendInterruption {
    ClientGone,
    NoMemory(Box<ApiError>),
}

pub(super) fn stored_bytes<'a>(entries: impl IntoIterator<Item = &'a Arc<Entry>>) -> usize {
    entries.into_iter().map(|entry| entry.object.bytes.len()).sum()
}

impl UnsentObjects {
    /// Fails if the party has no room.
    pub(super) fn new(
        context: &RequestContext,
        entries: Vec<Arc<Entry>>,
        revision: Option<Revision>,
        other_bytes: usize,
    ) -> ApiResult<Self> {
        let other_bytes = other_bytes + entries.capacity() * size_of::<Arc<Entry>>();
        let stored_bytes = stored_bytes(&entries);
        let count_at = Instant::now() + COUNT_PAUSE;

        let remaining = Self {
            entries: entries.into(),
            stored_bytes,
            revision,
            other_bytes,
            count_at,
        };

        remaining.count(context)?;
        Ok(remaining)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.entries.iter()
    }

    /// Forgets the first objects.
    pub(super) fn advance(&mut self, count: usize) {
        self.stored_bytes -= self
            .entries
            .drain(..count)
            .map(|entry| entry.object.bytes.len())
            .sum::<usize>();
    }

    /// Waits for room for the next piece. A watch that takes long gives its seats back.
    pub(super) async fn room(
        &mut self,
        context: &RequestContext,
        outlet: &ResponseSender,
        bytes: usize,
    ) -> Result<SendPermit, SendInterruption> {
        loop {
            if Instant::now() >= self.count_at {
                context.initial_seats.iter().for_each(|seats| seats.release());
                self.count(context)
                    .map_err(|error| SendInterruption::NoMemory(Box::new(error)))?;
                self.count_at = Instant::now() + COUNT_PAUSE;
            }

            if let Ok(room) = tokio::time::timeout_at(self.count_at, outlet.room(bytes)).await {
                return room.map_err(|_| SendInterruption::ClientGone);
            }
        }
    }

    fn count(&self, context: &RequestContext) -> ApiResult<()> {
        let is_shared = self
            .revision
            .is_some_and(|revision| revision >= context.server.store.oldest());

        context.keep(self.other_bytes + if is_shared { 0 } else { self.stored_bytes })
    }
}
