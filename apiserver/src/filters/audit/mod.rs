//! The audit log: an audit policy decides what is recorded of a request ([`policy`]), events are serialized
//! to JSON ([`event`]) and written to a file ([`log`]) and to a [`webhook`].
//!
//! Upstream: `k8s.io/apiserver/pkg/audit`.

mod buffer_shares;
mod event;
mod log;
mod merge;
mod object_identity;
mod policy;
pub(crate) mod redact;
mod routine;
mod throttle;
mod webhook;

pub(crate) use event::{AuditEventDraft, AuditedRequest, AuditedResponse, SourceAddresses};
pub use log::AuditLimits;
pub(crate) use object_identity::ObjectIdentity;
pub(crate) use policy::{AuditLevel, AuditStage};
pub use throttle::AuditThrottle;
pub(crate) use webhook::DeliveryReceipt;
pub use webhook::{AuditTruncation, AuditWebhook, AuditWebhookMode};

use crate::config_files::ConfigFileError;
use buffer_shares::PartyId;
use jiff::Timestamp;
use log::AuditLog;
use policy::AuditPolicy;
use std::cell::RefCell;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use webhook::AuditWebhookBackend;

/// Capacity of the buffer that a thread keeps for its events; an event of level Metadata takes about a fifth
/// of it.
const LINE_BYTES_KEPT: usize = 4096;

thread_local! {
    /// Buffer in which this thread serializes an event before adding it to the log.
    static LINE: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Why the audit log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum AuditError {
    /// The audit policy is invalid.
    #[error("invalid audit policy: {why}")]
    Policy {
        /// What is wrong with it.
        why: String,
    },
    /// The file or its folder cannot be created or opened.
    #[error(transparent)]
    Log(#[from] std::io::Error),
}

/// Reads an audit policy and checks it.
pub fn read_audit_policy(path: &Path) -> Result<String, ConfigFileError> {
    let text = access::text_file::read(path)?;

    AuditPolicy::parse(&text).map_err(|why| ConfigFileError::Content {
        path: path.to_owned(),
        why,
    })?;

    Ok(text)
}

/// An audit log with its policy.
pub struct Auditor {
    policy: AuditPolicy,
    log: Option<AuditLog>,
    pub(crate) webhook: Option<AuditWebhookBackend>,
    made: AtomicU64,
}

impl Auditor {
    /// Opens an audit log. Without a policy, the metadata of all requests except probes and routine is recorded.
    ///
    /// # Errors
    /// The policy is invalid, or the file cannot be opened.
    pub fn open(policy: Option<&str>, path: &Path, limits: AuditLimits) -> Result<Self, AuditError> {
        let auditor = Self::without_file(policy)?;

        Ok(Self {
            log: Some(AuditLog::open(path, limits)?),
            ..auditor
        })
    }

    /// Like [`Auditor::open`], for events that only a webhook gets.
    ///
    /// # Errors
    /// The policy is invalid.
    pub fn without_file(policy: Option<&str>) -> Result<Self, AuditError> {
        let policy = match policy {
            Some(text) => AuditPolicy::parse(text).map_err(|why| AuditError::Policy { why })?,
            None => AuditPolicy::builtin(),
        };

        Ok(Self {
            policy,
            log: None,
            webhook: None,
            made: AtomicU64::new(0),
        })
    }

    /// Also sends the events to a webhook.
    ///
    /// # Errors
    /// Its kubeconfig cannot be used.
    pub fn with_webhook(self, settings: AuditWebhook) -> Result<Self, ConfigFileError> {
        Ok(Self {
            webhook: Some(AuditWebhookBackend::new(settings)?),
            ..self
        })
    }

    /// Starts the record of a request; `None` if the policy ignores the request.
    pub(crate) fn begin(&self, mut request: AuditedRequest, is_in_process: bool) -> Option<AuditEventDraft> {
        let mut decision = *self.policy.decide(&request.user, &request.info);

        decision.only_failures = is_in_process
            && self.policy.is_builtin
            && routine::is_routine(
                &request.user,
                &request.info,
                request.uri.query().unwrap_or_default(),
            );

        if decision.level == AuditLevel::None {
            return None;
        }

        // With a policy of their own, administrators get the events of upstream.
        if self.policy.is_builtin
            && let Some(redacted) = redact::arguments(&request.uri)
        {
            request.uri = redacted;
        }

        Some(AuditEventDraft::new(request, decision))
    }

    /// Writes the event of a stage unless the policy omits it. Returns a receipt if the request has to wait for the webhook.
    pub(crate) fn record(
        &self,
        draft: &AuditEventDraft,
        stage: AuditStage,
        outcome: Option<&AuditedResponse<'_>>,
        now: Timestamp,
    ) -> Option<DeliveryReceipt> {
        let has_failed = outcome.is_some_and(|outcome| outcome.code >= 400);
        let is_omitted = draft.decision.only_failures && !has_failed;

        if is_omitted || !draft.decision.records(stage) {
            return None;
        }

        self.made.fetch_add(1, Ordering::Relaxed);
        let party = PartyId::of(super::parties::party(draft.user()));

        LINE.with_borrow_mut(|line| {
            draft.write(stage, outcome, now, line);

            if let Some(log) = &self.log {
                log.add(party, line);
            }

            let receipt = self.webhook.as_ref().and_then(|webhook| {
                if let Some(outcome) = outcome
                    && webhook.is_too_large(line)
                {
                    line.clear();
                    draft.write_truncated(stage, outcome, now, line);
                }

                webhook.add(party, line)
            });

            // Do not keep the memory that an event with a large body needed.
            line.clear();
            line.shrink_to(LINE_BYTES_KEPT);

            receipt
        })
    }

    /// Number of events written or dropped so far.
    pub(crate) fn made(&self) -> u64 {
        self.made.load(Ordering::Relaxed)
    }

    /// Number of events dropped because the disk was slower than the requests.
    pub(crate) fn lost(&self) -> u64 {
        self.log.as_ref().map_or(0, AuditLog::lost)
    }

    /// Waits until all events recorded so far are written. Blocks the thread.
    pub fn flush(&self) {
        if let Some(log) = &self.log {
            log.flush();
        }
    }
}
