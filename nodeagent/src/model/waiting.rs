//! The reasons why a container does not run yet.

use super::backoff::RetryBackoff;

/// The reason why a container does not run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerWaiting {
    /// Reason in CamelCase, as in the status.
    pub reason: String,
    /// Explanation for users.
    pub message: String,
}

/// The state of the pulls of one image.
#[derive(Debug, Clone)]
pub struct PullState {
    /// Time of the last failure, and the delay.
    pub backoff: RetryBackoff,
    /// The last failure, as `reason: message`.
    pub error: String,
}
