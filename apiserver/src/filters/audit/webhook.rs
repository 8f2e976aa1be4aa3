//! Sends audit events to a webhook in batches. Requests only append to a bounded buffer; an event whose party has no room there
//! is dropped and counted. An event leaves the buffer when the webhook has answered, so the webhook may get it twice.
//!
//! Upstream: `k8s.io/apiserver/plugin/pkg/audit/webhook`, `k8s.io/apiserver/plugin/pkg/audit/buffered`.

use super::buffer_shares::{BufferShares, PartyId};
use crate::config_files::ConfigFileError;
use crate::remote::{self, RemoteWebhook};
use bytes::Bytes;
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;

/// Size limits of the buffer and of a batch. Events with bodies can have megabytes, so their number is no bound.
const WAITING_BYTES_MAX: usize = 32 << 20;
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Time limit of a request, as upstream.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Answers with an error after which a batch is dropped, so that one that the webhook cannot accept does not stop all others.
const REFUSALS_MAX: u32 = 5;
const PAUSE_MAX: Duration = Duration::from_secs(60);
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
}

pub(crate) struct AuditWebhookBackend {
    settings: AuditWebhook,
    remote: RemoteWebhook,
    waiting: Mutex<EventBuffer>,
    added: Notify,
    lost: AtomicU64,
}

#[derive(Default)]
struct EventBuffer {
    events: VecDeque<(PartyId, Bytes)>,
    counts: BufferShares,
    bytes: BufferShares,
    /// Number of events that have left the buffer.
    gone: u64,
}

/// An EventList, and the number of events that are gone after it.
struct AuditBatch {
    body: Bytes,
    until: u64,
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
        })
    }

    pub(super) fn add(&self, party: PartyId, event: &[u8]) {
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
        waiting.events.push_back((party, Bytes::copy_from_slice(event)));

        if waiting.events.len() == 1 || self.has_batch(&waiting) {
            self.added.notify_one();
        }
    }

    /// Number of events dropped so far.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Sends batches for ever.
    pub(crate) async fn run(&self) {
        loop {
            self.until(|waiting| !waiting.events.is_empty()).await;

            // After the time, the batch is sent as it is.
            let _ = tokio::time::timeout(
                self.settings.wait_max,
                self.until(|waiting| self.has_batch(waiting)),
            )
            .await;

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

        while let Err((is_refused, why)) = self.send(batch).await {
            refusals += u32::from(is_refused);

            if refusals == REFUSALS_MAX {
                let events = self.remove(batch);
                self.lost.fetch_add(events, Ordering::Relaxed);
                tracing::error!(events, why, "the audit webhook refuses a batch, dropping it");
                return;
            }

            tracing::warn!(why, "failed to send events to the audit webhook, retrying");
            tokio::time::sleep(pause).await;

            pause = pause
                .saturating_add(pause / 2)
                .max(Duration::from_millis(10))
                .min(PAUSE_MAX);
        }
    }

    /// The error says whether the webhook has answered.
    async fn send(&self, batch: &AuditBatch) -> Result<(), (bool, String)> {
        let answer = self
            .remote
            .https
            .post(&self.remote.url, batch.body.clone(), TIMEOUT)
            .await;

        let status = answer.map_err(|error| (false, error.to_string()))?.status;

        if !status.is_success() {
            return Err((true, format!("it answered with status {status}")));
        }

        self.remove(batch);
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
                    .cloned()
                    .collect::<Vec<_>>(),
                waiting.gone,
            )
        };

        let mut body =
            br#"{"kind":"EventList","apiVersion":"audit.k8s.io/v1","metadata":{},"items":["#.to_vec();

        let mut until = gone;

        for (_, event) in &events {
            if until > gone {
                if body.len() + event.len() > BATCH_BYTES_MAX {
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

    /// Removes the events of a batch, unless a flush has done that. Returns their number.
    fn remove(&self, batch: &AuditBatch) -> u64 {
        let mut waiting = self.waiting();
        let count = batch.until.saturating_sub(waiting.gone);

        for _ in 0..count {
            let Some((party, event)) = waiting.events.pop_front() else {
                break;
            };

            waiting.counts.remove(party, 1);
            waiting.bytes.remove(party, event.len());
        }

        waiting.gone += count;
        count
    }

    fn has_batch(&self, waiting: &EventBuffer) -> bool {
        waiting.events.len() >= self.settings.batch_max.min(self.settings.buffer_max)
            || waiting.bytes.total() >= BATCH_BYTES_MAX
    }

    async fn until(&self, holds: impl Fn(&EventBuffer) -> bool) {
        while !holds(&self.waiting()) {
            self.added.notified().await;
        }
    }

    fn waiting(&self) -> MutexGuard<'_, EventBuffer> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
