//! Validation of `status.collisionCount`, the number of name collisions of a workload, which may only
//! increase.

use json_tree::Value;

use crate::field::{self, FieldError, FieldPath};
use crate::tree::int_at;

/// Returns an error when the count is lower than before.
pub(super) fn not_decremented(new: &Value, old: &Value) -> Option<FieldError> {
    let count = int_at(new, "status.collisionCount");
    let before = int_at(old, "status.collisionCount");

    before
        .filter(|before| count.is_none_or(|count| count < *before))
        .map(|_| {
            let path = FieldPath::new("status.collisionCount");
            field::invalid(&path, count.unwrap_or(0), "cannot be decremented")
        })
}
