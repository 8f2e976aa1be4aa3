//! Upgrade from 0.5.0: that version sends a request about backups as base64 in the query, and answers with 200 and a `Result`.
//!
//! `upgrade plan` and `upgrade apply` of this version send such requests to its servers. Its `upgrade apply` sends one to a server
//! of this version when it is repeated. Their other requests, and those of hosts that join, are the same in both versions.

use apiserver::FailureStatus;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use command::failure::Failure;
use json_tree::{Value, json};
use serde::de::{DeserializeOwned, IgnoredAny};

use super::wire;

/// The request of a command of 0.5.0.
pub(super) fn body_in(parameters: &[(String, String)]) -> Option<Vec<u8>> {
    match parameters {
        [(encoded, value)] if value.is_empty() => URL_SAFE_NO_PAD.decode(encoded).ok(),
        _ => None,
    }
}

/// The response to such a command. It shows the cause of a failure only for an error of the server.
pub(super) fn response(result: Result<Value, Failure>) -> Result<Value, FailureStatus> {
    result.map(|answer| json!({"Ok": answer})).map_err(|failure| {
        let FailureStatus(mut status) = wire::status_of(&failure);
        status["code"] = json!(500);
        FailureStatus(status)
    })
}

/// Whether a server of 0.5.0 has answered a request without a query. It has executed nothing.
pub(super) fn is_refusal(response: &[u8]) -> bool {
    matches!(
        serde_json::from_slice::<Result<IgnoredAny, Failure>>(response),
        Ok(Err(_))
    )
}

/// The path of a request for such a server.
pub(super) fn path_with(path: &str, body: &[u8]) -> String {
    format!("{path}?{}", URL_SAFE_NO_PAD.encode(body))
}

/// Decodes the answer of such a server.
pub(super) fn decode_response<T: DeserializeOwned>(response: &[u8]) -> Result<T, Failure> {
    wire::decode_response::<Result<T, Failure>>(response)?
}
