//! Applies JSON patches of webhooks and policies, with the error texts of upstream's library. Pure.
//!
//! Upstream: `gopkg.in/evanphx/json-patch.v4`.

use kinds::tree;
use schema::Tree;
use schema::patch::{JsonPatcher, PatchError};

/// Why an operation cannot be applied.
pub(super) struct JsonPatchError {
    pub(super) text: String,
    /// Whether the operation is a `test` that found another value.
    pub(super) is_test: bool,
}

/// Applies the operations in order. After an error, the object contains the changes of the operations before.
pub(super) fn apply(object: &mut Tree, operations: &Tree) -> Result<(), JsonPatchError> {
    let mut patcher = JsonPatcher::default();

    for operation in operations.as_array().into_iter().flatten() {
        patcher.apply(object, operation).map_err(|error| JsonPatchError {
            text: if let PatchError::TooLarge(text) = error {
                text
            } else {
                inapplicable(operation)
            },
            is_test: tree::str_at(operation, "op") == "test",
        })?;
    }

    Ok(())
}

fn inapplicable(operation: &Tree) -> String {
    let text = |name: &str| tree::str_at(operation, name);
    let path = text("path");

    match text("op") {
        "test" => format!("testing value {path} failed: test failed"),
        "remove" => {
            let key = path.rsplit('/').next().unwrap_or_default();

            format!(
                "error in remove for path: '{path}': Unable to remove nonexistent key: {key}: missing value"
            )
        }
        op @ ("add" | "replace" | "move" | "copy") => {
            format!("error in {op} for path: '{path}': missing value")
        }
        other => format!("Unexpected kind: {other}"),
    }
}
