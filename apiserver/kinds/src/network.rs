//! Syntax of IP addresses, CIDRs and ports in API objects.
//!
//! Fields that are older than upstream's strict rules accept an address in any notation and, on update, any
//! value that is already stored. Newer fields require the canonical notation.
//!
//! Upstream: `k8s.io/apimachinery/pkg/util/validation`.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use json_tree::Value;
use values::cidr::{IpNet, parse_address_sloppy, parse_sloppy};

use crate::field::{self, FieldErrors, FieldPath};
use crate::names::{port_name, port_number};

const IP_TEXT: &str = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
const CIDR_TEXT: &str = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";

/// Whether the text is an IPv4 address in any notation.
pub(crate) fn is_ipv4(text: &str) -> bool {
    parse_address_sloppy(text).is_some_and(|ip| ip.is_ipv4())
}

/// Whether the text is an IPv6 address in any notation.
pub(crate) fn is_ipv6(text: &str) -> bool {
    parse_address_sloppy(text).is_some_and(|ip| ip.is_ipv6())
}

/// Which notations of an address a field accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AddressStrictness {
    /// Accepts leading zeros and IPv4-mapped addresses.
    Sloppy,
    /// Rejects leading zeros and IPv4-mapped addresses.
    Strict,
}

fn parse_ip(path: &FieldPath, value: &str, strictness: AddressStrictness) -> (Option<IpAddr>, FieldErrors) {
    if let Ok(ip) = value.parse::<Ipv4Addr>() {
        return (Some(ip.into()), FieldErrors::new());
    }

    let Some(ip) = parse_address_sloppy(value) else {
        return (None, field::invalid(path, value, IP_TEXT).into());
    };

    let mut errors = FieldErrors::new();

    if strictness == AddressStrictness::Strict {
        match value.parse::<IpAddr>() {
            Err(_) => errors.push(field::invalid(path, value, "must not have leading 0s")),
            Ok(IpAddr::V6(address)) if address.to_ipv4_mapped().is_some() => {
                errors.push(field::invalid(
                    path,
                    value,
                    "must not be an IPv4-mapped IPv6 address",
                ));
            }
            Ok(_) => {}
        }
    }

    (Some(ip), errors)
}

/// Validates an address in a field that is older than the strict rules. Values in `stored` are accepted.
pub(crate) fn validate_legacy_ip(
    path: &FieldPath,
    value: &str,
    strictness: AddressStrictness,
    stored: &BTreeSet<&str>,
) -> FieldErrors {
    if stored.contains(value) {
        FieldErrors::new()
    } else {
        parse_ip(path, value, strictness).1
    }
}

/// Validates an address in a newer field, which requires the canonical notation.
pub(crate) fn validate_ip(path: &FieldPath, value: &str) -> FieldErrors {
    let (ip, mut errors) = parse_ip(path, value, AddressStrictness::Strict);

    if let (Some(ip), true) = (ip, errors.is_empty())
        && ip.to_string() != value
    {
        errors.push(field::invalid(
            path,
            value,
            format!("must be in canonical form (\"{ip}\")"),
        ));
    }

    errors
}

fn parse_cidr(path: &FieldPath, value: &str, strictness: AddressStrictness) -> (Option<IpNet>, FieldErrors) {
    let Some(range) = parse_sloppy(value) else {
        return (None, field::invalid(path, value, CIDR_TEXT).into());
    };

    let cidr = Some(range.trunc());

    if strictness == AddressStrictness::Sloppy {
        return (cidr, FieldErrors::new());
    }

    let (address, digits) = value.split_once('/').expect("parsed above");

    let text = match address.parse::<IpAddr>() {
        Ok(_) if digits.len() > 1 && digits.starts_with('0') => {
            "must not have leading 0s in IP or prefix length"
        }
        Err(_) => "must not have leading 0s in IP or prefix length",
        Ok(IpAddr::V6(address)) if address.to_ipv4_mapped().is_some() => {
            "must not have an IPv4-mapped IPv6 address"
        }
        Ok(_) if range.trunc() != range => "must not have bits set beyond the prefix length",
        Ok(_) => return (cidr, FieldErrors::new()),
    };

    (cidr, field::invalid(path, value, text).into())
}

/// Validates a CIDR in a field that is older than the strict rules. Values in `stored` are accepted.
pub(crate) fn validate_legacy_cidr(
    path: &FieldPath,
    value: &str,
    strictness: AddressStrictness,
    stored: &BTreeSet<&str>,
) -> FieldErrors {
    if stored.contains(value) {
        FieldErrors::new()
    } else {
        parse_cidr(path, value, strictness).1
    }
}

/// Validates a CIDR in a newer field, which requires the canonical notation.
pub(crate) fn validate_cidr(path: &FieldPath, value: &str) -> FieldErrors {
    let (cidr, mut errors) = parse_cidr(path, value, AddressStrictness::Strict);

    if let (Some(range), true) = (cidr, errors.is_empty())
        && range.to_string() != value
    {
        let text = format!("must be in canonical form (\"{range}\")");
        errors.push(field::invalid(path, value, text));
    }

    errors
}

/// Validates the address of an endpoint: it must not be unspecified, loopback or link-local.
pub(crate) fn validate_endpoint_ip(path: &FieldPath, value: &str) -> FieldErrors {
    let Some(ip) = parse_address_sloppy(value) else {
        return field::invalid(path, value, "must be a valid IP address").into();
    };

    validate_endpoint_range(path, value, ip)
}

/// Like [`validate_endpoint_ip`], for the address `ip` that was parsed from `value`.
pub(crate) fn validate_endpoint_range(path: &FieldPath, value: &str, ip: IpAddr) -> FieldErrors {
    let (link_local, link_local_multicast) = match ip {
        IpAddr::V4(ip) => (ip.is_link_local(), ip.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(ip) => (ip.is_unicast_link_local(), ip.segments()[0] & 0xff0f == 0xff02),
    };

    let text = if ip.is_unspecified() {
        &format!("may not be unspecified ({value})")
    } else if ip.is_loopback() {
        "may not be in the loopback range (127.0.0.0/8, ::1/128)"
    } else if link_local {
        "may not be in the link-local range (169.254.0.0/16, fe80::/10)"
    } else if link_local_multicast {
        "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)"
    } else {
        return FieldErrors::new();
    };

    field::invalid(path, value, text).into()
}

/// Validates a port that is given as a number or a name. An absent port is the number 0.
pub(crate) fn validate_port(port: Option<&Value>, path: &FieldPath) -> FieldErrors {
    match port.and_then(Value::as_str) {
        Some(name) => field::invalid_each(path, name, port_name(name)),
        None => {
            let number = port.and_then(Value::as_i64).unwrap_or(0);

            port_number(number)
                .map(|text| field::invalid(path, number, text))
                .into_iter()
                .collect()
        }
    }
}

/// The warning for an address that is not in the canonical notation.
pub(crate) fn ip_warning(path: &FieldPath, value: &str) -> Option<String> {
    match value.parse::<IpAddr>() {
        Ok(IpAddr::V4(_)) => None,
        Ok(IpAddr::V6(address)) if address.to_ipv4_mapped().is_none() => {
            (address.to_string() != value).then(|| {
                format!(
                    "{path}: IPv6 address \"{value}\" should be in RFC 5952 canonical format (\"{address}\")"
                )
            })
        }
        _ => parse_address_sloppy(value)
            .map(|ip| format!("{path}: non-standard IP address \"{value}\" is invalid: use \"{ip}\"")),
    }
}

/// The warnings for a CIDR that is ambiguous or not in the canonical notation.
pub(crate) fn cidr_warnings(path: &FieldPath, value: &str) -> Vec<String> {
    let Some(range) = parse_sloppy(value) else {
        return Vec::new();
    };

    let ip = range.addr();
    let network = range.network();
    let length = range.prefix_len();
    let mut warnings = Vec::new();

    if network != ip {
        let bits = range.max_prefix_len();

        warnings.push(format!(
            "{path}: CIDR value \"{value}\" is ambiguous in this context (should be \"{network}/{length}\" or \"{ip}/{bits}\"?)"
        ));
    }

    let (address, digits) = value.split_once('/').expect("parsed above");

    let standard = match address.parse::<IpAddr>() {
        Ok(IpAddr::V6(address)) => address.to_ipv4_mapped().is_none(),
        Ok(IpAddr::V4(_)) => true,
        Err(_) => false,
    } && !(digits.len() > 1 && digits.starts_with('0'));

    if !standard {
        warnings.push(format!(
            "{path}: non-standard CIDR value \"{value}\" is invalid: use \"{network}/{length}\""
        ));
    }

    if warnings.is_empty() && ip.is_ipv6() && format!("{ip}/{length}") != value {
        warnings.push(format!(
            "{path}: IPv6 CIDR value \"{value}\" should be in RFC 5952 canonical format (\"{ip}/{length}\")"
        ));
    }

    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(errors: FieldErrors) -> Vec<String> {
        errors.into_iter().map(|error| error.detail).collect()
    }

    #[test]
    fn addresses() {
        let path = FieldPath::new("ip");
        assert!(validate_ip(&path, "10.0.0.1").is_empty());
        assert_eq!(texts(validate_ip(&path, "10.0.0")), [IP_TEXT]);

        assert_eq!(
            texts(validate_ip(&path, "010.0.0.1")),
            ["must not have leading 0s"]
        );

        assert_eq!(
            texts(validate_ip(&path, "::ffff:1.2.3.4")),
            ["must not be an IPv4-mapped IPv6 address"]
        );

        assert_eq!(
            texts(validate_ip(&path, "FE80::1")),
            ["must be in canonical form (\"fe80::1\")"]
        );

        assert!(
            validate_legacy_ip(&path, "010.0.0.1", AddressStrictness::Sloppy, &BTreeSet::new()).is_empty()
        );

        assert!(
            validate_legacy_ip(
                &path,
                "rubbish",
                AddressStrictness::Strict,
                &BTreeSet::from(["rubbish"])
            )
            .is_empty()
        );
    }

    #[test]
    fn networks() {
        let path = FieldPath::new("cidr");

        assert!(
            validate_legacy_cidr(&path, "10.0.0.1/8", AddressStrictness::Sloppy, &BTreeSet::new()).is_empty()
        );

        assert_eq!(
            cidr_warnings(&path, "10.0.0.1/8"),
            [
                "cidr: CIDR value \"10.0.0.1/8\" is ambiguous in this context (should be \"10.0.0.0/8\" or \"10.0.0.1/32\"?)"
            ]
        );
    }
}
