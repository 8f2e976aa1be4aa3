//! Classifies failed requests.
//!
//! Upstream: `k8s.io/apimachinery/pkg/api/errors`.

use kube::Error;
use kube::core::Status;

fn status(error: &Error) -> Option<&Status> {
    match error {
        Error::Api(status) => Some(status),
        _ => None,
    }
}

fn has_reason(error: &Error, reason: &str) -> bool {
    status(error).is_some_and(|status| status.reason == reason)
}

/// The object or its collection does not exist.
pub fn is_not_found(error: &Error) -> bool {
    status(error).is_some_and(|status| status.code == 404)
}

/// The server has no such path. Unlike for a missing object, the answer is not a `Status`, or has no name.
pub fn is_unserved(error: &Error) -> bool {
    let named = |status: &Status| {
        status
            .details
            .as_ref()
            .is_some_and(|details| !details.name.is_empty())
    };

    is_not_found(error) && !status(error).is_some_and(named)
}

/// A precondition or the resource version did not match.
pub fn is_conflict(error: &Error) -> bool {
    has_reason(error, "Conflict")
}

/// An object of this name exists already.
pub fn is_already_exists(error: &Error) -> bool {
    has_reason(error, "AlreadyExists")
}

/// The server does not support this verb for the resource.
pub fn is_method_not_allowed(error: &Error) -> bool {
    status(error).is_some_and(|status| status.code == 405)
}

/// The server does not support this patch type for the resource.
pub fn is_unsupported_media_type(error: &Error) -> bool {
    status(error).is_some_and(|status| status.code == 415)
}

/// The object failed validation.
pub fn is_invalid(error: &Error) -> bool {
    has_reason(error, "Invalid")
}

/// The server refused the content of a request, and would do so again.
pub fn is_refusal(error: &Error) -> bool {
    status(error).is_some_and(|status| matches!(status.code, 400 | 403 | 422))
}

/// The server no longer has the history from the requested position on.
pub fn is_expired(error: &Error) -> bool {
    status(error).is_some_and(|status| status.code == 410)
}

/// The server refused to create an object because its namespace is being deleted.
pub fn is_namespace_terminating(error: &Error) -> bool {
    status(error)
        .and_then(|status| status.details.as_ref())
        .is_some_and(|details| {
            details
                .causes
                .iter()
                .any(|cause| cause.reason == "NamespaceTerminating")
        })
}

/// The server refused a write because its disk is full. Only the message tells this from other failures of the server.
pub(crate) fn is_out_of_space(error: &Error) -> bool {
    message(error).starts_with("no space left on ")
}

/// The write is no longer needed: the object exists already, it was deleted, or its namespace is being
/// deleted.
pub fn is_overtaken(error: &Error) -> bool {
    is_already_exists(error) || is_not_found(error) || is_namespace_terminating(error)
}

/// The message of the server, or the reason why there is no answer from it.
pub fn message(error: &Error) -> String {
    match status(error) {
        Some(status) => status.message.clone(),
        None => error.to_string(),
    }
}
