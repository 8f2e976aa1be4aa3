//! Validation of the names of drivers, which volumes, attachments and resource claims contain.
//!
//! Upstream: `pkg/apis/core/validation`.

use crate::field::{self, FieldErrors, FieldPath};
use crate::names::dns_subdomain;

/// Maximum size of a driver's name.
const DRIVER_BYTES_MAX: usize = 63;

/// Validates the name of a CSI or DRA driver, which is a short subdomain that may contain upper-case letters.
pub(crate) fn driver_name(name: &str, path: &FieldPath) -> FieldErrors {
    if name.is_empty() {
        return field::required(path, "").into();
    }

    let mut errors = FieldErrors::new();

    if name.len() > DRIVER_BYTES_MAX {
        errors.push(field::too_long(path, DRIVER_BYTES_MAX));
    }

    errors.extend(field::invalid_each(
        path,
        name,
        dns_subdomain(&name.to_lowercase()),
    ));

    errors
}
