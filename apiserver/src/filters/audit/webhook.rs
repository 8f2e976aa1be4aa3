//! Sends audit events to a webhook in batches. Requests only append to a bounded buffer; an event whose party has no room there
//! is dropped and counted. An event leaves the buffer when the webhook has answered, so the webhook may get it twice.
//!
//! The blocking modes use the same buffer, and a request waits for the [`DeliveryReceipt`] of its event. Concurrent requests
//! therefore share a batch, and a client that disconnects does not take its event back.
//!
//! Upstream: `k8s.io/apiserver/plugin/pkg/audit/webhook`, `k8s.io/apiserver/plugin/pkg/audit/buffered`,
//! `k8s.io/apiserver/plugin/pkg/audit/truncate`.

use super::buffer_shares::{BufferShares, PartyId};
use super::throttle::{AuditThrottle, BatchTokens};
use crate::config_files::ConfigFileError;
use crate::remote::{self, HttpsError, RemoteWebhook};
use bytes::Bytes;
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use parking_lot::{Mutex, MutexGuard};

/// Size limits of the buffer and of a batch. Events with bodies can have megabytes, so their number is no bound.
const WAITING_BYTES_MAX: usize = 32 << 20;
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Time limit of a request, as upstream.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Answers with an error after which a batch is dropped, so that one that the webhook cannot accept does not stop all others.
const REFUSALS_MAX: u32 = 5;
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The longest pause while requests wait for a webhook that cannot be reached, so that they continue soon after its return.
const BLOCKING_PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long a request waits for the delivery of an event.
const BLOCKING_MAX: Duration = Duration::from_secs(30);
/// How long a server that stops sends the rest.
const FLUSH_MAX: Duration = Duration::from_secs(5);

/// The settings of an audit webhook.
#[derive(Clone, Debug)]
pub struct AuditWebhook {
    /// Kubeconfig with the address and credentials of the webhook.
    pub kubeconfig: PathBuf,
    /// Number of events of one party that wait. The buffer has room for twice as many.
    pub buffer_max: usize,
    /// Number of events in a batch.
    pub batch_max: usize,
    /// How long an event waits for further ones.
    pub wait_max: Duration,
    /// Pause after the first failure; each further one is 1.5 times as long.
    pub backoff: Duration,
    /// Whether requests wait for the webhook.
    pub mode: AuditWebhookMode,
    /// Applies only in the mode `Batch`.
    pub throttle: Option<AuditThrottle>,
    /// Without it, only the buffer limits the size of an event.
    pub truncation: Option<AuditTruncation>,
}

/// Whether requests wait for an audit webhook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditWebhookMode {
    /// No request waits.
    Batch,
    /// A request waits for the delivery of its events, and continues if that fails.
    Blocking,
    /// The same, but a request is refused if its event of the stage `RequestReceived` is not delivered.
    BlockingStrict,
}

/// The size limits of an audit webhook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuditTruncation {
    /// A larger event loses its bodies, and is dropped if it is still larger.
    pub event_bytes_max: usize,
    /// Limit of the events in a batch.
    pub batch_bytes_max: usize,
}

/// Tells a request that the webhook has accepted its event. The channel is closed if the event is dropped.
pub(crate) struct DeliveryReceipt(oneshot::Receiver<()>);

pub(crate) struct AuditWebhookBackend {
    settings: AuditWebhook,
    remote: RemoteWebhook,
    waiting: Mutex<EventBuffer>,
    added: Notify,
    lost: AtomicU64,
    oversized: AtomicU64,
    refused_requests: AtomicU64,
}

#[derive(Default)]
struct EventBuffer {
    events: VecDeque<BufferedEvent>,
    counts: BufferShares,
    bytes: BufferShares,
    /// Number of events that have left the buffer.
    gone: u64,
}

struct BufferedEvent {
    party: PartyId,
    json: Bytes,
    /// The other end of the request's receipt.
    waiter: Option<oneshot::Sender<()>>,
}

/// An EventList, and the number of events that are gone after it.
struct AuditBatch {
    body: Bytes,
    until: u64,
}

/// Why the webhook has not accepted a batch.
#[derive(Debug, thiserror::Error)]
enum DeliveryError {
    #[error(transparent)]
    Unreached(HttpsError),
    #[error("it answered with status {0}")]
    Refused(http::StatusCode),
}

impl AuditWebhookBackend {
    pub(super) fn new(settings: AuditWebhook) -> Result<Self, ConfigFileError> {
        let remote = remote::read(&settings.kubeconfig)?;

        Ok(Self {
            settings,
            remote,
            waiting: Mutex::default(),
            added: Notify::new(),
            lost: AtomicU64::new(0),
            oversized: AtomicU64::new(0),
            refused_requests: AtomicU64::new(0),
        })
    }

    /// Whether an event has to be truncated.
    pub(super) fn is_too_large(&self, event: &[u8]) -> bool {
        self.settings
            .truncation
            .is_some_and(|limits| event.len() > limits.event_bytes_max)
    }

    /// Adds an event. Returns a receipt in the blocking modes.
    pub(super) fn add(&self, party: PartyId, event: &[u8]) -> Option<DeliveryReceipt> {
        let (waiter, receiver) = self.is_blocking().then(oneshot::channel).unzip();

        if !self.is_too_large(event) {
            self.enqueue(party, event, waiter);
        } else if (self.oversized.fetch_add(1, Ordering::Relaxed) + 1).is_power_of_two() {
            tracing::warn!(
                dropped = self.oversized(),
                "an audit event is too large even without its bodies, dropping it"
            );
        }

        receiver.map(DeliveryReceipt)
    }

    /// Waits for the delivery of an event, and returns whether it has succeeded. `stopping` ends [`Self::run`], and is `None` before
    /// its start. Without that task, the request sends the events itself.
    pub(crate) async fn confirm(
        &self,
        receipt: DeliveryReceipt,
        stopping: Option<&CancellationToken>,
    ) -> bool {
        let DeliveryReceipt(mut receiver) = receipt;

        if let Some(stopping) = stopping {
            let waiting = tokio::time::timeout(BLOCKING_MAX, &mut receiver);

            if let Some(answer) = stopping.run_until_cancelled(waiting).await {
                return matches!(answer, Ok(Ok(())));
            }
        }

        self.flush().await;
        receiver.try_recv().is_ok()
    }

    /// Whether a request is refused after its first event was not delivered. Counts the refusal.
    pub(crate) fn refuse_unaudited(&self) -> bool {
        let is_strict = self.settings.mode == AuditWebhookMode::BlockingStrict;
        self.refused_requests
            .fetch_add(is_strict.into(), Ordering::Relaxed);

        is_strict
    }

    fn enqueue(&self, party: PartyId, event: &[u8], waiter: Option<oneshot::Sender<()>>) {
        let mut waiting = self.waiting();

        if !waiting
            .counts
            .has_room(party, 1, self.settings.buffer_max.saturating_mul(2))
            || !waiting.bytes.has_room(party, event.len(), WAITING_BYTES_MAX)
        {
            drop(waiting);

            if self
                .lost
                .fetch_add(1, Ordering::Relaxed)
                .wrapping_add(1)
                .is_power_of_two()
            {
                tracing::warn!(
                    dropped = self.lost(),
                    "the buffer of the audit webhook is full, dropping events"
                );
            }

            return;
        }

        waiting.counts.add(party, 1);
        waiting.bytes.add(party, event.len());

        waiting.events.push_back(BufferedEvent {
            party,
            json: Bytes::copy_from_slice(event),
            waiter,
        });

        if waiting.events.len() == 1 || self.has_batch(&waiting) {
            self.added.notify_one();
        }
    }

    /// Number of events dropped so far.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Number of events dropped for their size.
    pub(crate) fn oversized(&self) -> u64 {
        self.oversized.load(Ordering::Relaxed)
    }

    pub(crate) fn refused_requests(&self) -> u64 {
        self.refused_requests.load(Ordering::Relaxed)
    }

    /// Sends batches for ever.
    pub(crate) async fn run(&self) {
        let mut tokens = match self.settings.throttle {
            Some(throttle) if !self.is_blocking() => Some(BatchTokens::new(throttle, Instant::now())),
            _ => None,
        };

        loop {
            self.until(|waiting| !waiting.events.is_empty()).await;

            // After the time, the batch is sent as it is.
            let _ = tokio::time::timeout(
                self.settings.wait_max,
                self.until(|waiting| self.has_batch(waiting)),
            )
            .await;

            if let Some(tokens) = &mut tokens {
                tokio::time::sleep(tokens.take(Instant::now())).await;
            }

            if let Some(batch) = self.batch() {
                self.deliver(&batch).await;
            }
        }
    }

    /// Sends the waiting events without pauses, until one attempt fails.
    pub(crate) async fn flush(&self) {
        let sending = async {
            while let Some(batch) = self.batch() {
                if self.send(&batch).await.is_err() {
                    break;
                }
            }
        };

        // What remains is reported below.
        let _ = tokio::time::timeout(FLUSH_MAX, sending).await;
        let events = self.waiting().events.len();

        if events > 0 {
            tracing::warn!(events, "the audit webhook has not received the last events");
        }
    }

    /// Sends a batch. While the webhook cannot be reached, it is kept.
    async fn deliver(&self, batch: &AuditBatch) {
        let mut pause = self.settings.backoff;
        let mut refusals = 0;

        while let Err(why) = self.send(batch).await {
            let is_refused = matches!(why, DeliveryError::Refused(_));
            refusals += u32::from(is_refused);

            if refusals == REFUSALS_MAX {
                let events = self.remove(batch).len() as u64;
                self.lost.fetch_add(events, Ordering::Relaxed);
                tracing::error!(events, %why, "the audit webhook refuses a batch, dropping it");
                return;
            }

            tracing::warn!(%why, "failed to send events to the audit webhook, retrying");

            if self.is_blocking() && !is_refused {
                tokio::time::sleep(pause.min(BLOCKING_PAUSE_MAX)).await;
            } else {
                tokio::time::sleep(pause).await;
            }

            pause = pause
                .saturating_add(pause / 2)
                .max(Duration::from_millis(10))
                .min(PAUSE_MAX);
        }
    }

    async fn send(&self, batch: &AuditBatch) -> Result<(), DeliveryError> {
        let answer = self
            .remote
            .https
            .post(&self.remote.url, batch.body.clone(), TIMEOUT)
            .await;

        let status = answer.map_err(DeliveryError::Unreached)?.status;

        if !status.is_success() {
            return Err(DeliveryError::Refused(status));
        }

        for waiter in self.remove(batch).into_iter().filter_map(|event| event.waiter) {
            // The request may have stopped waiting.
            let _ = waiter.send(());
        }

        Ok(())
    }

    fn batch(&self) -> Option<AuditBatch> {
        let (events, gone) = {
            let waiting = self.waiting();

            (
                waiting
                    .events
                    .iter()
                    .take(self.settings.batch_max)
                    .map(|event| event.json.clone())
                    .collect::<Vec<_>>(),
                waiting.gone,
            )
        };

        let mut body =
            br#"{"kind":"EventList","apiVersion":"audit.k8s.io/v1","metadata":{},"items":["#.to_vec();

        let mut until = gone;

        for event in &events {
            if until > gone {
                if body.len() + event.len() > self.batch_bytes_max() {
                    break;
                }

                body.push(b',');
            }

            body.extend_from_slice(event.trim_ascii_end());
            until += 1;
        }

        body.extend_from_slice(b"]}");

        (until > gone).then(|| AuditBatch {
            body: body.into(),
            until,
        })
    }

    /// Removes the events of a batch, unless a flush has done that. Returns them.
    fn remove(&self, batch: &AuditBatch) -> Vec<BufferedEvent> {
        let mut waiting = self.waiting();
        let count = batch.until.saturating_sub(waiting.gone);
        let mut removed = Vec::new();

        for _ in 0..count {
            let Some(event) = waiting.events.pop_front() else {
                break;
            };

            waiting.counts.remove(event.party, 1);
            waiting.bytes.remove(event.party, event.json.len());
            removed.push(event);
        }

        waiting.gone += count;
        removed
    }

    fn is_blocking(&self) -> bool {
        self.settings.mode != AuditWebhookMode::Batch
    }

    fn batch_bytes_max(&self) -> usize {
        self.settings.truncation.map_or(BATCH_BYTES_MAX, |limits| {
            limits.batch_bytes_max.min(BATCH_BYTES_MAX)
        })
    }

    /// Whether the waiting events are sent without waiting for further ones.
    fn has_batch(&self, waiting: &EventBuffer) -> bool {
        self.is_blocking()
            || waiting.events.len() >= self.settings.batch_max.min(self.settings.buffer_max)
            || waiting.bytes.total() >= self.batch_bytes_max()
    }

    async fn until(&self, holds: impl Fn(&EventBuffer) -> bool) {
        while !holds(&self.waiting()) {
            self.added.notified().await;
        }
    }

    fn waiting(&self) -> MutexGuard<'_, EventBuffer> {
        self.waiting.lock()
    }
}
