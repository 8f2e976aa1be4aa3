//! Validation of driver names and of driver parameters, which several kinds have.

use json_tree::Value;

use crate::field::{self, Errors, Path};
use crate::names::{dns_subdomain, qualified_name};
use crate::tree::entries_at;

/// Maximum number of parameters.
const ENTRIES_MAX: usize = 512;

/// Maximum total size of all keys and values.
const BYTES_MAX: usize = 256 * 1024;

/// Maximum size of a driver's name.
const DRIVER_BYTES_MAX: usize = 63;

/// Whether the parameters may be empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Emptiness {
    Allowed,
    Refused,
}

/// Validates the name of a provisioner, which is not necessarily a CSI driver.
pub(super) fn provisioner(name: &str, path: &Path) -> Errors {
    if name.is_empty() {
        return field::required(path, "").into();
    }
    let lower = name.to_lowercase();
    field::invalid_each(path, &lower, qualified_name(&lower))
}

/// Validates the parameters of a class.
pub(super) fn validate(class: &Value, emptiness: Emptiness) -> Errors {
    let path = Path::new("parameters");
    let entries = entries_at(class, "parameters");
    if entries.len() > ENTRIES_MAX {
        return field::too_long(&path, ENTRIES_MAX).into();
    }
    let mut errors: Errors = entries
        .iter()
        .filter(|(key, _)| key.is_empty())
        .map(|(key, _)| field::invalid(&path, *key, "field can not be empty."))
        .collect();
    if entries.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>() > BYTES_MAX {
        errors.push(field::too_long(&path, BYTES_MAX));
    }
    if entries.is_empty() && emptiness == Emptiness::Refused {
        errors.push(field::required(&path, "must contain at least one key/value pair"));
    }
    errors
}

/// Validates the name of a CSI or DRA driver, which is a short subdomain that may contain upper-case letters.
pub(crate) fn driver_name(name: &str, path: &Path) -> Errors {
    if name.is_empty() {
        return field::required(path, "").into();
    }
    let mut errors = Errors::new();
    if name.len() > DRIVER_BYTES_MAX {
        errors.push(field::too_long(path, DRIVER_BYTES_MAX));
    }
    errors.extend(field::invalid_each(path, name, dns_subdomain(&name.to_lowercase())));
    errors
}
