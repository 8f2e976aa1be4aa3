//! Passes the requests of other members for a summary to the owner of the store. The store does not interpret a summary.
//!
//! The requests do not involve the engine, so a member also answers while its disk has failed or its state is wrong.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use proto::peer::{SummaryReply, SummaryRequest};
use tokio::sync::{mpsc, oneshot};

/// Number of requests that may wait for the owner. Each other member sends one at a time.
const WAITING_MAX: usize = 16;

/// The message of a request, which is usually empty, and the channel for the answer.
pub type SummaryQuery = (Bytes, oneshot::Sender<Bytes>);

/// The channel to the owner of a store.
#[derive(Debug, Default)]
pub struct SummaryChannel(Mutex<Option<mpsc::Sender<SummaryQuery>>>);

impl SummaryChannel {
    /// Returns the requests from now on. The receiver of an earlier call gets no more.
    pub fn requests(&self) -> mpsc::Receiver<SummaryQuery> {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        *self.0.lock() = Some(sender);
        receiver
    }

    /// The summary in the reply is empty if the owner gives none. `now` is the time since 1970.
    pub(crate) async fn answer(&self, request: &SummaryRequest, now: Duration) -> SummaryReply {
        let owner = self.0.lock().clone();
        let (sender, answer) = oneshot::channel();
        let question = (request.message.clone(), sender);

        let summary = match owner
            .filter(|_| !request.is_probe)
            .map(|owner| owner.try_send(question))
        {
            Some(Ok(())) => answer.await.unwrap_or_default(),
            Some(Err(_)) | None => Bytes::new(),
        };

        SummaryReply {
            summary,
            time_ms: u64::try_from(now.as_millis()).unwrap_or(u64::MAX).max(1),
        }
    }
}
