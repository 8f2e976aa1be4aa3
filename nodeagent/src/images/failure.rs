//! The failure of a pull, and the reason with which its container waits.

use crate::runtime::RuntimeError;

pub(super) const GENERIC_REASON: &str = "ErrImagePull";
const SPECIFIC_REASONS: [&str; 2] = ["RegistryUnavailable", "SignatureValidationFailed"];

#[derive(Debug, Clone)]
pub(super) struct PullFailure {
    /// Upstream's name for the cause, which the status of the container shows.
    pub reason: &'static str,
    /// The text for the user, in the status and in an event.
    pub message: String,
}

impl PullFailure {
    /// Adds a remark to the message, and keeps the reason.
    pub fn with_remark(&self, remark: &str) -> Self {
        PullFailure {
            reason: self.reason,
            message: format!("{}; {remark}", self.message),
        }
    }
}

impl From<String> for PullFailure {
    fn from(message: String) -> Self {
        PullFailure {
            reason: GENERIC_REASON,
            message,
        }
    }
}

/// The CRI tells two causes only by the first word of the runtime's message.
pub(super) fn pull_reason(error: &RuntimeError) -> &'static str {
    SPECIFIC_REASONS
        .into_iter()
        .find(|reason| error.message.starts_with(reason))
        .unwrap_or(GENERIC_REASON)
}
