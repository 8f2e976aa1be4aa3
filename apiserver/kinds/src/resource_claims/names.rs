//! Names of pools, device attributes and shares.

use crate::driver::driver_name;
use crate::field::{self, FieldErrors, FieldPath};
use crate::names::{dns_label, dns_subdomain, pattern};

const POOL_BYTES_MAX: usize = 253;
const IDENTIFIER_BYTES_MAX: usize = 32;
const IDENTIFIER: &str = "[A-Za-z_][A-Za-z0-9_]*";
const IDENTIFIER_TEXT: &str = "a valid C identifier must start with alphabetic character or '_', followed by a string of alphanumeric characters or '_'";

/// Validates a label, such as the name of a device, a request or a counter.
pub(super) fn label(value: &str, path: &FieldPath) -> FieldErrors {
    field::invalid_each(path, value, dns_label(value))
}

/// Validates a subdomain.
pub(super) fn subdomain(value: &str, path: &FieldPath) -> FieldErrors {
    field::invalid_each(path, value, dns_subdomain(value))
}

/// Validates the name of a pool, which consists of subdomains separated by slashes.
pub(super) fn pool(name: &str, path: &FieldPath) -> FieldErrors {
    if name.is_empty() {
        return field::required(path, "").into();
    }

    let mut errors = FieldErrors::new();

    if name.len() > POOL_BYTES_MAX {
        errors.push(field::too_long(path, POOL_BYTES_MAX));
    }

    errors.extend(name.split('/').flat_map(|part| subdomain(part, path)));
    errors
}

/// Validates the name of an attribute or a capacity: an identifier with an optional domain. As upstream,
/// names with more than two parts are accepted.
pub(super) fn qualified(name: &str, path: &FieldPath) -> FieldErrors {
    match name.split('/').collect::<Vec<_>>()[..] {
        [id] => identifier(id, path),
        [domain, id] => {
            let mut errors = if domain.is_empty() {
                FieldErrors::from(field::invalid(path, "", "the domain must not be empty"))
            } else {
                driver_name(domain, path)
            };

            errors.extend(if id.is_empty() {
                FieldErrors::from(field::invalid(path, "", "the name must not be empty"))
            } else {
                identifier(id, path)
            });

            errors
        }
        _ => FieldErrors::new(),
    }
}

/// Like [`qualified`], but the domain is required.
pub(super) fn fully_qualified(name: &str, path: &FieldPath) -> FieldErrors {
    let mut errors = qualified(name, path);

    if !name.contains('/') {
        let text = "a fully qualified name must be a domain and a name separated by a slash";
        errors.push(field::invalid(path, name, text));
    }

    errors
}

fn identifier(id: &str, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    if id.len() > IDENTIFIER_BYTES_MAX {
        errors.push(field::too_long(path, IDENTIFIER_BYTES_MAX));
    }

    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';

    if id.is_empty() || !id.bytes().all(is_word) || id.starts_with(|first: char| first.is_ascii_digit()) {
        let text = pattern(IDENTIFIER_TEXT, IDENTIFIER, &["my_name", "MY_NAME", "MyName"]);
        errors.push(field::invalid(path, id, text));
    }

    errors
}

/// Validates the ID of a share, which is a UUID in lower case.
pub(super) fn share_id(id: &str, path: &FieldPath) -> FieldErrors {
    let dashes = [8, 13, 18, 23];

    let is_hex = id.bytes().enumerate().all(|(at, byte)| {
        if dashes.contains(&at) {
            byte == b'-'
        } else {
            byte.is_ascii_hexdigit()
        }
    });

    if id.len() != 36 {
        let text = format!("error validating uid: invalid UUID length: {}", id.len());
        return field::invalid(path, id, text).into();
    }

    if !is_hex {
        return field::invalid(path, id, "error validating uid: invalid UUID format").into();
    }

    if id != id.to_lowercase() {
        let text = "uid must be in RFC 4122 normalized form, `xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx` with lowercase hexadecimal characters";
        return field::invalid(path, id, text).into();
    }

    FieldErrors::new()
}
