//! Encodes the events of a watch, and sends each when there is room for it.

use super::{WatchServer, WatchStop};
use crate::filters::bodies::{PASS_BYTES_MAX, SendPermit};
use crate::handlers::registry::pod_facts;
use crate::resources::clock;
use crate::resources::encoding::frames::{FrameKey, TableFrame};
use crate::resources::encoding::negotiate::ResponseShape;
use crate::resources::encoding::render;
use crate::resources::status::{ApiError, ApiResult};
use crate::resources::storage::codec::ResponseContent;
use bytes::Bytes;
use mvcc::{Entry, Revision};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Time for which a watch keeps the changes that it has taken from the store while its client does not read.
const STALL_AFTER: Duration = Duration::from_secs(1);
/// Bytes around the object of an event.
const ENVELOPE_BYTES: usize = 128;

/// An event that is not encoded yet.
#[derive(Clone, Copy)]
pub(super) struct PendingWatchEvent<'a> {
    pub(super) word: &'static str,
    pub(super) entry: &'a Arc<Entry>,
    pub(super) revision: Revision,
    /// Whether it is for a change, and not a part of the initial state.
    pub(super) is_change: bool,
}

impl PendingWatchEvent<'_> {
    pub(super) fn expected_bytes(&self) -> usize {
        self.entry.object.bytes.len() + ENVELOPE_BYTES
    }
}

impl WatchServer {
    /// Encodes and sends an event. If it does not fit into the room, this returns its size.
    pub(super) async fn try_send(
        &self,
        room: SendPermit,
        event: PendingWatchEvent<'_>,
    ) -> Result<Option<usize>, WatchStop> {
        let is_costly = event.expected_bytes() > PASS_BYTES_MAX;
        let frame = self.encoded(self.context.step(is_costly, || self.frame(event)).await);

        if !room.fits(frame.len()) {
            return Ok(Some(frame.len()));
        }

        self.send(room, frame).map(|()| None)
    }

    /// Encodes an event. Events for changes are cached and shared with other watches; those of the initial
    /// state are not, and neither are lean ones, which cost less than the cache, and those for the pods of one node, which
    /// rarely have a second reader.
    fn frame(
        &self,
        PendingWatchEvent {
            word,
            entry,
            revision,
            is_change,
        }: PendingWatchEvent<'_>,
    ) -> ApiResult<Bytes> {
        let mut renderer = self.context.renderer(&self.kind, self.accepted)?;
        let is_table = matches!(self.accepted.shape, ResponseShape::Table(_));
        let first = self.first.load(Relaxed);
        renderer.is_lean = self.is_lean;

        if is_table {
            // A watch lasts long: ages in tables refer to the time of the event.
            renderer.now = clock::now(&self.context.server.env);
        }

        let is_reduced = self.node.as_ref().is_some_and(|node| node.hides(entry));

        let make = || match is_reduced {
            true => renderer.event(
                word,
                ResponseContent::Tree(&pod_facts::of(renderer, entry, revision)?),
                first,
            ),
            false => renderer.event(word, ResponseContent::Entry(entry, revision), first),
        };

        let is_of_one_node = self.selection.options.fields.required("spec.nodeName").is_some();

        if !is_change || self.is_lean || is_of_one_node {
            return make();
        }

        let table = is_table.then(|| TableFrame {
            first,
            include: renderer.include,
            second: renderer.now.as_second(),
        });

        let kind = self.kind.id;
        let accepted = self.accepted;

        let key = FrameKey {
            revision: revision.0,
            word,
            kind,
            accepted,
            table,
            is_reduced,
        };

        self.context.server.frames.get(revision.0, key, make)
    }

    pub(super) fn bookmark(&self, revision: Revision, initial_end: bool) -> ApiResult<Bytes> {
        self.context.renderer(&self.kind, self.accepted)?.bookmark(
            revision,
            initial_end,
            self.first.load(Relaxed),
        )
    }

    pub(super) async fn send_bookmark(&self, revision: Revision) -> Result<(), WatchStop> {
        self.send_small(self.bookmark(revision, false)).await
    }

    pub(super) async fn fail(&self, error: &ApiError) -> Result<(), WatchStop> {
        self.release();

        self.send_at_last(render::error_event(error, self.accepted))
            .await?;

        Err(WatchStop::Ended)
    }

    /// The event, or one with its error.
    pub(super) fn encoded(&self, frame: ApiResult<Bytes>) -> Bytes {
        frame.unwrap_or_else(|error| render::error_event(&error, self.accepted))
    }

    /// Sends an event without an object.
    pub(super) async fn send_small(&self, frame: ApiResult<Bytes>) -> Result<(), WatchStop> {
        let frame = self.encoded(frame);
        let room = self.room(frame.len()).await?;
        self.send(room, frame)
    }

    /// Sends an event without an object, however long the client needs.
    pub(super) async fn send_at_last(&self, frame: Bytes) -> Result<(), WatchStop> {
        let room = self.room_at_last(frame.len()).await?;
        self.send(room, frame)
    }

    fn send(&self, room: SendPermit, frame: Bytes) -> Result<(), WatchStop> {
        self.first.store(false, Relaxed);
        self.reported.blocked_ms.store(0, Relaxed);
        Ok(self.outlet.send(room, frame)?)
    }

    /// Waits for room. A client that takes long stalls the watch.
    pub(super) async fn room(&self, bytes: usize) -> Result<SendPermit, WatchStop> {
        if let Some(room) = self.outlet.room_now(bytes) {
            return Ok(room?);
        }

        let patience = if self.context.memory.is_some() {
            STALL_AFTER
        } else {
            Duration::MAX
        };

        let waiting = Box::pin(tokio::time::timeout(patience, self.room_at_last(bytes)));

        waiting
            .await
            .unwrap_or(Err(WatchStop::Stalled { bytes, after: None }))
    }

    pub(super) async fn room_at_last(&self, bytes: usize) -> Result<SendPermit, WatchStop> {
        Ok(Box::pin(self.wait_for(self.outlet.room(bytes))).await??)
    }

    /// Waits for the client until the watch is over, and reports it as blocked until its next event.
    pub(super) async fn wait_for<T>(&self, room: impl Future<Output = T>) -> Result<T, WatchStop> {
        let blocked = async {
            let now_ms = clock::now(&self.context.server.env).as_millisecond();

            let _ = self
                .reported
                .blocked_ms
                .compare_exchange(0, now_ms, Relaxed, Relaxed);

            self.context
                .server
                .stopping
                .run_until_cancelled(tokio::time::sleep_until(self.deadline))
                .await
        };

        tokio::select! {
            biased;
            room = room => Ok(room),
            _ = blocked => Err(WatchStop::Ended),
        }
    }
}
