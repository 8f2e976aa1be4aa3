//! JSON patch, merge patch and strategic merge patch, with upstream's behaviour where the standards leave it open.
//!
//! A patch converts one tree to another. The caller then converts the result to the form of the schema: with
//! [`crate::decode::conform`] after the first two, and with [`restore`] after a strategic merge patch, for which
//! upstream uses another converter with other messages.
//!
//! Upstream: `k8s.io/apiserver/pkg/endpoints/handlers`.

mod directives;
mod go_text;
mod json;
mod members;
mod merge;
mod order;
mod strategic;

pub use go_text::go_text;
pub use json::{JsonPatcher, OPERATIONS_MAX, json, operations_schema};
pub use merge::merge;
pub use strategic::strategic;

use crate::Tree;
use crate::decode::{TypeError, conform};
use crate::node::Schema;

/// The reason why a patch cannot be applied. Each variant has its own response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatchError {
    /// The patch is malformed. The response is 400 with this message.
    #[error("{0}")]
    Malformed(String),
    /// An operation of a JSON patch cannot be applied. The response is 422 with upstream's general message.
    #[error("the server rejected our request due to an error in our request")]
    Refused,
    /// Lists of lists cannot be merged. The response is 422 with this message.
    #[error("{0}")]
    Unprocessable(String),
    /// The result would be too large or too deep. The response is 422 with this message.
    #[error("{0}")]
    TooLarge(String),
    /// An error for which upstream has no status. The response is 500 without a reason and with this message.
    #[error("{0}")]
    Broken(String),
}

/// Converts the result of a strategic merge patch to the form of the schema. The errors are those of [`restore_error`]. Returns
/// the unknown fields like [`conform`].
pub fn restore(schema: &Schema, tree: &mut Tree) -> Result<Vec<String>, String> {
    conform(schema, tree).map_err(restore_error)
}

/// Returns the message of upstream's converter for the result of a strategic merge patch (`cannot restore slice from map`).
pub fn restore_error(error: TypeError) -> String {
    match error {
        TypeError::Mismatch { kinds, go, .. } => not_restored(kinds, &go),
        other => other.to_string(),
    }
}

fn not_restored((from, to): (&str, &str), go: &str) -> String {
    match (from, to) {
        (_, "struct") => format!("cannot restore struct from: {from}"),
        (_, "map" | "slice") => format!("cannot restore {to} from {from}"),
        ("int64", "string") | ("float64", "int32" | "int64") => format!("cannot convert {from} to {go}"),
        (_, "encoded") => format!(
            "json: cannot unmarshal {} into Go value of type {go}",
            json_word(from)
        ),
        _ => format!("unrecognized type: {to}"),
    }
}

fn json_word(kind: &str) -> &str {
    match kind {
        "int64" | "float64" => "number",
        "map" => "object",
        "slice" => "array",
        other => other,
    }
}
