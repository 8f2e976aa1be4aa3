//! Validation of signer names, which consist of a domain and a path.

use crate::field::{self, FieldErrors, FieldPath};
use crate::names::{dns_label, dns_subdomain};

const DOMAIN_BYTES_MAX: usize = 253;
/// A domain, a slash, and a label with a subdomain.
const BYTES_MAX: usize = DOMAIN_BYTES_MAX + 1 + 253 + 63 + 1;

/// Validates the name of a signer.
pub(crate) fn validate(name: &str, at: &FieldPath) -> FieldErrors {
    if name.is_empty() {
        return field::required(at, "").into();
    }

    let segments: Vec<&str> = name.split('/').collect();

    let [domain, path] = segments[..] else {
        let text = "must be a fully qualified domain and path of the form 'example.com/signer-name'";
        return field::invalid(at, name, text).into();
    };

    let mut errors = FieldErrors::new();

    if domain.len() > DOMAIN_BYTES_MAX {
        errors.push(field::too_long(at, DOMAIN_BYTES_MAX));
    }

    errors.extend(first_bad_label(domain, dns_label, at));

    if !domain.contains('.') {
        let text = "should be a domain with at least two segments separated by dots";
        errors.push(field::invalid(at, domain, text));
    }

    errors.extend(first_bad_label(path, dns_subdomain, at));

    if name.len() > BYTES_MAX {
        errors.push(field::too_long(at, BYTES_MAX));
    }

    errors
}

fn first_bad_label(segment: &str, rule: fn(&str) -> Vec<String>, at: &FieldPath) -> FieldErrors {
    let bad = segment
        .split('.')
        .map(|label| (label, rule(label)))
        .find(|(_, texts)| !texts.is_empty());

    let Some((label, texts)) = bad else {
        return FieldErrors::new();
    };

    let label = field::quote(label);
    let errors = texts.into_iter();

    errors
        .map(|text| field::invalid(at, segment, format!("validating label {label}: {text}")))
        .collect()
}
