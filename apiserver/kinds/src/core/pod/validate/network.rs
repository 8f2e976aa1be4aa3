//! Validation of a pod's network fields: DNS, host aliases, host ports, host name.

use json_tree::Value;

use super::{FieldPath, subdomain};
use crate::core::pod::validate::options::PodValidationOptions;
use crate::field::{self, FieldError, FieldErrors};
use crate::names::{dns_subdomain, max_characters, pattern};
use crate::network::{AddressStrictness, validate_legacy_ip};
use crate::tree::{at, bool_at, int_at, list_at, str_at, strings_at};

/// The limits of the C library's resolver.
const NAMESERVERS_MAX: usize = 3;
const SEARCHES_MAX: usize = 32;
const SEARCH_CHARACTERS_MAX: usize = 2048;

/// Maximum size of a pod's host name.
const HOSTNAME_MAX: usize = 64;

/// With host networking, the host port must equal the container port.
pub(super) fn host_ports(spec: &Value, path: &FieldPath, options: &PodValidationOptions) -> FieldErrors {
    if bool_at(spec, "hostNetwork") != Some(true) {
        return FieldErrors::new();
    }

    let mut errors = FieldErrors::new();

    for (index, container) in list_at(spec, "containers").iter().enumerate() {
        let path = path.item("containers", index);
        let path = path.child("ports");

        for (index, port) in list_at(container, "ports").iter().enumerate() {
            let host_port = int_at(port, "hostPort").unwrap_or(0);

            // A template may omit the host port, because defaulting sets it when a pod is created.
            let counts = options.is_pod || host_port != 0;

            if counts && host_port != int_at(port, "containerPort").unwrap_or(0) {
                let text = "must match `containerPort` when `hostNetwork` is true";

                errors.push(field::invalid(
                    &path.index(index).child("hostPort"),
                    host_port,
                    text,
                ));
            }
        }
    }

    errors
}

/// Validates the DNS policy.
pub(super) fn dns_policy(policy: &str, path: &FieldPath) -> Option<FieldError> {
    let path = path.child("dnsPolicy");

    match policy {
        "ClusterFirstWithHostNet" | "ClusterFirst" | "Default" | "None" => None,
        "" => Some(field::required(&path, "")),
        other => {
            let supported = ["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"];
            Some(field::not_supported(&path, other, &supported))
        }
    }
}

/// Validates the DNS configuration.
pub(super) fn dns_config(spec: &Value, path: &FieldPath) -> FieldErrors {
    let config = at(spec, "dnsConfig");
    let none = str_at(spec, "dnsPolicy") == "None";

    let Some(config) = config else {
        let text = "must provide `dnsConfig` when `dnsPolicy` is None";
        return none.then(|| field::required(path, text)).into_iter().collect();
    };

    let nameservers = strings_at(config, "nameservers");

    if none && nameservers.is_empty() {
        let text = "must provide at least one DNS nameserver when `dnsPolicy` is None";
        return field::required(&path.child("nameservers"), text).into();
    }

    let mut errors = FieldErrors::new();
    let nameservers_path = path.child("nameservers");

    if nameservers.len() > NAMESERVERS_MAX {
        let text = format!("must not have more than {NAMESERVERS_MAX} nameservers");
        errors.push(field::invalid(&nameservers_path, at(config, "nameservers"), text));
    }

    for (index, nameserver) in nameservers.into_iter().enumerate() {
        errors.extend(validate_legacy_ip(
            &nameservers_path.index(index),
            nameserver,
            AddressStrictness::Strict,
            &Default::default(),
        ));
    }

    errors.extend(searches(config, &path.child("searches")));

    for (index, option) in list_at(config, "options").iter().enumerate() {
        if str_at(option, "name").is_empty() {
            errors.push(field::required(
                &path.child("options").index(index),
                "must not be empty",
            ));
        }
    }

    errors
}

fn searches(config: &Value, path: &FieldPath) -> FieldErrors {
    let searches = strings_at(config, "searches");
    let mut errors = FieldErrors::new();

    if searches.len() > SEARCHES_MAX {
        let text = format!("must not have more than {SEARCHES_MAX} search paths");
        errors.push(field::invalid(path, at(config, "searches"), text));
    }

    if searches.join(" ").len() > SEARCH_CHARACTERS_MAX {
        let text = format!(
            "must not have more than {SEARCH_CHARACTERS_MAX} characters (including spaces) in the search list"
        );

        errors.push(field::invalid(path, at(config, "searches"), text));
    }

    for (index, search) in searches
        .into_iter()
        .enumerate()
        .filter(|(_, search)| *search != ".")
    {
        let search = search.strip_suffix('.').unwrap_or(search);

        errors.extend(field::invalid_each(
            &path.index(index),
            search,
            search_domain(search),
        ));
    }

    errors
}

/// Validates a subdomain whose labels may contain underscores.
fn search_domain(value: &str) -> Vec<String> {
    const PATTERN: &str = r"_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?(\._?[a-z0-9]([-_a-z0-9]*[a-z0-9])?)*";
    const TEXT: &str = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '_', '-' or '.', and must start and end with an alphanumeric character";
    let edge = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();

    let is_label = |label: &str| {
        let label = label.strip_prefix('_').unwrap_or(label);

        label.starts_with(edge)
            && label.ends_with(edge)
            && label.chars().all(|c| edge(c) || matches!(c, '-' | '_'))
    };

    let mut errors = Vec::new();

    if value.len() > 253 {
        errors.push(max_characters(253));
    }

    if !value.split('.').all(is_label) {
        errors.push(pattern(TEXT, PATTERN, &["example.com"]));
    }

    errors
}

/// Validates the entries that are added to the pod's hosts file.
pub(super) fn host_aliases(spec: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    for (index, alias) in list_at(spec, "hostAliases").iter().enumerate() {
        let path = path.index(index);

        errors.extend(validate_legacy_ip(
            &path.child("ip"),
            str_at(alias, "ip"),
            AddressStrictness::Strict,
            &Default::default(),
        ));

        for (index, name) in strings_at(alias, "hostnames").into_iter().enumerate() {
            errors.extend(subdomain(name, &path.child("hostnames").index(index)));
        }
    }

    errors
}

/// Validates a host name that overrides the default.
pub(super) fn hostname_override(spec: &Value, path: &FieldPath) -> FieldErrors {
    let Some(name) = at(spec, "hostnameOverride").and_then(Value::as_str) else {
        return FieldErrors::new();
    };

    let path = path.child("hostnameOverride");
    let mut errors = FieldErrors::new();

    if bool_at(spec, "setHostnameAsFQDN") == Some(true) {
        errors.push(field::forbidden(
            &path,
            "may not be specified when setHostnameAsFQDN is true",
        ));
    }

    if bool_at(spec, "hostNetwork") == Some(true) {
        errors.push(field::forbidden(
            &path,
            "may not be specified when hostNetwork is true",
        ));
    }

    if name.len() > HOSTNAME_MAX {
        errors.push(field::too_long(&path, HOSTNAME_MAX));
    }

    errors.extend(field::invalid_each(&path, name, dns_subdomain(name)));
    errors
}
