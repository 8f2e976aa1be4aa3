//! Limits the work of checking a value against a schema.
//!
//! It is the product of both: each item can meet thousands of alternatives, enumerated values, keys or states of a pattern. The
//! checks count their steps as [`work`] and return early at the limit. What they have found is then incomplete, and `not` or an
//! unchanged value could turn it into a success, so the only result is the error of the limit.

use schema::budget::TreeSize;
use schema::work;

use crate::field::{self, FieldErrors, FieldPath};

/// The steps for one object, or for the defaults and the types of the rules of a definition. That is about a second. An ordinary value takes 50, and a text one
/// more for each byte and pattern, so an object of 3 MiB needs a tenth of it.
pub(super) const STEPS_MAX: u64 = 250_000_000;
/// The steps for visiting a value, with its path.
pub(super) const VISIT: usize = 32;
/// The steps for finding a name in an object or a schema.
pub(super) const LOOKUP: usize = 4;

/// Runs checks within a limit. `path` is the field of the error if they exceed it.
pub(super) fn limited<T>(steps: u64, path: &FieldPath, checks: impl FnOnce() -> T) -> Result<T, FieldErrors> {
    work::limited(steps, checks).map_err(|_| {
        let text = format!(
            "validation takes more than {steps} steps; use shorter lists and texts, or simplify the patterns, enumerations, \
             alternatives and rules of the schema"
        );

        field::forbidden(path, text).into()
    })
}

/// Counts steps, and returns whether the checks may continue.
pub(super) fn spend(steps: usize) -> bool {
    work::spend(steps).is_ok()
}

/// The steps for comparing or measuring a tree.
pub(super) fn of_pass(size: TreeSize) -> usize {
    2 * size.values + size.bytes / 32
}

#[cfg(test)]
mod tests;
