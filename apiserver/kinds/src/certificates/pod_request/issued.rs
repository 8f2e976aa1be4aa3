//! Validates the certificate that a signer writes into a PodCertificateRequest. Nodes mount it without a check of their own.

use jiff::Timestamp;
use json_tree::Value;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use super::key;
use crate::certificates::{certificate, pem};
use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::tree::{int_at, str_at};

const CHAIN: &str = "status.certificateChain";
const CHAIN_BYTES_MAX: usize = 100 << 10;
/// The renewal begins at least so long after the start of a certificate, and before its end.
const MARGIN_SECONDS: i64 = 600;

pub(super) fn errors(spec: &Value, status: &Value) -> FieldErrors {
    const ONLY_CERTIFICATES: &str =
        "issued certificate chain must consist entirely of CERTIFICATE PEM blocks";

    let chain = str_at(status, "certificateChain");

    if chain.len() > CHAIN_BYTES_MAX {
        return field::too_long(&FieldPath::new(CHAIN), CHAIN_BYTES_MAX).into();
    }

    let invalid = |text: &str| field::invalid(&FieldPath::new(CHAIN), chain, text);
    let blocks = pem::blocks(chain.as_bytes());

    let leaf = match blocks.first().map(certificate) {
        None => return invalid("issued certificate chain must contain at least one certificate").into(),
        _ if blocks.iter().any(|block| block.label != "CERTIFICATE") => {
            return invalid(ONLY_CERTIFICATES).into();
        }
        Some(None) => return invalid("leaf certificate does not parse as valid X.509").into(),
        Some(Some(leaf)) => leaf,
    };

    let mut errors = name_errors(&leaf);

    if !key::proven(spec).is_ok_and(|key| key == leaf.public_key().raw) {
        errors.push(invalid(
            "leaf certificate was not issued to the requested public key",
        ));

        return errors;
    }

    let consistent = "consistent with the issued certificate";
    let ranged = "in the range [notbefore+10min, notafter-10min]";

    for (name, rule) in [
        ("notBefore", consistent),
        ("notAfter", consistent),
        ("beginRefreshAt", ranged),
    ] {
        if str_at(status, name).is_empty() {
            errors.push(field::required(
                &FieldPath::new("status").child(name),
                format!("must be present and {rule}"),
            ));
        }
    }

    if errors.is_empty() {
        errors.extend(time_error(
            &leaf,
            status,
            int_at(spec, "maxExpirationSeconds").unwrap_or(0),
        ));
    }

    if errors.is_empty() && blocks[1..].iter().any(|block| certificate(block).is_none()) {
        errors.push(invalid("intermediate certificate does not parse as valid X.509"));
    }

    errors
}

fn name_errors(leaf: &X509Certificate<'_>) -> FieldErrors {
    let mut errors = FieldErrors::new();

    let mut refuse = |is_wrong: bool, name: &str, text: &str| {
        errors.extend(
            is_wrong.then(|| field::invalid(&FieldPath::new(CHAIN), name, format!("leaf certificate{text}"))),
        );
    };

    let names = leaf.subject_alternative_name().ok().flatten();

    for name in names.iter().flat_map(|names| &names.value.general_names) {
        match *name {
            GeneralName::DNSName(name) => {
                refuse(name.is_empty(), name, " should not contain empty DNSName");
                refuse(name.contains(".."), name, "'s DNSName should not contain '..'");

                refuse(
                    name.trim_matches('.') != name,
                    name,
                    "'s DNSName should not start or end with '.'",
                );
            }
            GeneralName::RFC822Name(name) => {
                let is_part =
                    |part: &str| !part.contains([' ', '@']) && part.split('.').all(|word| !word.is_empty());

                let is_address = name
                    .split_once('@')
                    .is_some_and(|(user, host)| is_part(user) && is_part(host));

                refuse(!is_address, name, " should not contain invalid EmailAddress");
            }
            _ => {}
        }
    }

    errors
}

fn time_error(leaf: &X509Certificate<'_>, status: &Value, seconds_max: i64) -> Option<FieldError> {
    let start = leaf.validity().not_before.timestamp();
    let end = leaf.validity().not_after.timestamp();
    let time = |name| str_at(status, name).parse().ok().map(Timestamp::as_second);

    let of_field = |name: &str, text: &str| {
        field::invalid(&FieldPath::new("status").child(name), str_at(status, name), text)
    };

    let of_lifetime = |rule: &str| {
        let nanoseconds = (end - start).saturating_mul(1_000_000_000);

        field::invalid(
            &FieldPath::new(CHAIN),
            nanoseconds,
            format!("leaf certificate lifetime must be {rule}"),
        )
    };

    Some(if time("notBefore") != Some(start) {
        of_field(
            "notBefore",
            "must be set to the NotBefore time encoded in the leaf certificate",
        )
    } else if time("notAfter") != Some(end) {
        of_field(
            "notAfter",
            "must be set to the NotAfter time encoded in the leaf certificate",
        )
    } else if end - start < 3600 {
        of_lifetime(">= 1 hour")
    } else if end - start > seconds_max {
        of_lifetime(&format!("<= spec.maxExpirationSeconds ({seconds_max})"))
    } else if time("beginRefreshAt") < Some(start + MARGIN_SECONDS) {
        of_field(
            "beginRefreshAt",
            "must be at least 10 minutes after status.notBefore",
        )
    } else if time("beginRefreshAt") > Some(end - MARGIN_SECONDS) {
        of_field(
            "beginRefreshAt",
            "must be at least 10 minutes before status.notAfter",
        )
    } else {
        return None;
    })
}
