//! Validation of names of the form `acme.io/foo`: a domain, and a path chosen by the owner of the domain.
//!
//! Upstream: `k8s.io/apimachinery/pkg/util/validation`.

use crate::field::{self, FieldErrors, FieldPath};
use crate::names::{dns_subdomain, pattern};

const PATH: &str = r"[A-Za-z0-9/\-._~%!$&'()*+,;=:]+";

/// Validates a domain-prefixed path.
pub(crate) fn validate(value: &str, at: &FieldPath) -> FieldErrors {
    if value.is_empty() {
        return field::required(at, "").into();
    }

    let (domain, path) = match value.split_once('/') {
        Some((domain, path)) if !domain.is_empty() && !path.is_empty() => (domain, path),
        _ => {
            let text = "must be a domain-prefixed path (such as \"acme.io/foo\")";
            return field::invalid(at, value, text).into();
        }
    };

    let mut errors: FieldErrors = field::invalid_each(at, domain, dns_subdomain(domain));
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&byte);

    if !path.bytes().all(allowed) {
        errors.push(field::invalid(at, path, pattern("Invalid path", PATH, &[])));
    }

    errors
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_needs_a_domain_and_a_path() {
        let details = |value: &str| {
            let errors = validate(value, &FieldPath::new("x"));

            errors
                .into_iter()
                .map(|error| error.to_string())
                .collect::<Vec<_>>()
        };

        assert!(details("acme.io/foo/bar").is_empty());
        assert_eq!(details(""), ["x: Required value"]);

        assert_eq!(
            details("foo"),
            [r#"x: Invalid value: "foo": must be a domain-prefixed path (such as "acme.io/foo")"#]
        );

        assert_eq!(
            details("a/b c"),
            [
                r#"x: Invalid value: "b c": Invalid path (regex used for validation is '[A-Za-z0-9/\-._~%!$&'()*+,;=:]+')"#
            ]
        );
    }
}
