//! Validation of provisioners and of driver parameters, which several kinds have.

use json_tree::Value;

use crate::field::{self, FieldErrors, FieldPath};
use crate::names::qualified_name;
use crate::tree::entries_at;

/// Maximum number of parameters.
const ENTRIES_MAX: usize = 512;

/// Maximum total size of all keys and values.
const BYTES_MAX: usize = 256 * 1024;

/// Whether the parameters may be empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EmptyParameters {
    Allowed,
    Refused,
}

/// Validates the name of a provisioner, which is not necessarily a CSI driver.
pub(super) fn provisioner(name: &str, path: &FieldPath) -> FieldErrors {
    if name.is_empty() {
        return field::required(path, "").into();
    }

    let lower = name.to_lowercase();
    field::invalid_each(path, &lower, qualified_name(&lower))
}

/// Validates the parameters of a class.
pub(super) fn validate(class: &Value, emptiness: EmptyParameters) -> FieldErrors {
    let path = FieldPath::new("parameters");
    let entries = entries_at(class, "parameters");

    if entries.len() > ENTRIES_MAX {
        return field::too_long(&path, ENTRIES_MAX).into();
    }

    let mut errors: FieldErrors = entries
        .iter()
        .filter(|(key, _)| key.is_empty())
        .map(|(key, _)| field::invalid(&path, *key, "field can not be empty."))
        .collect();

    if entries
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum::<usize>()
        > BYTES_MAX
    {
        errors.push(field::too_long(&path, BYTES_MAX));
    }

    if entries.is_empty() && emptiness == EmptyParameters::Refused {
        errors.push(field::required(&path, "must contain at least one key/value pair"));
    }

    errors
}
