//! Validation of the `status` subresource of a pod.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use json_tree::{Value, json};
use values::cidr::parse_address_sloppy;

use super::update::annotation_changes;
use super::validate::PodValidationOptions;
use super::{container_status, internal};
use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::members::change_items;
use crate::meta;
use crate::names::{dns_label, dns_subdomain, qualified_name};
use crate::network::{AddressStrictness, validate_legacy_ip};
use crate::tree::{at, by_text, carry_over, int_at, list_at, map_at, set, str_at};

/// Keeps the observed generations that an older client did not send.
pub(super) fn keep_observed_generations(new: &mut Value, old: &Value) {
    if int_at(new, "status.observedGeneration").unwrap_or(0) == 0 {
        carry_over(new, old, "status.observedGeneration");
    }

    let observed = |condition: &Value| int_at(condition, "observedGeneration").unwrap_or(0);
    let before = list_at(old, "status.conditions");

    if list_at(new, "status.conditions")
        .iter()
        .all(|condition| observed(condition) != 0)
        || before.iter().all(|condition| observed(condition) == 0)
    {
        return;
    }

    let mut stored: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();

    for condition in before.iter().rev() {
        stored
            .entry(str_at(condition, "type"))
            .or_default()
            .push(condition);
    }

    change_items(new, "status.conditions", |condition| {
        let generation = stored
            .get_mut(str_at(condition, "type"))
            .and_then(Vec::pop)
            .map_or(0, observed);

        if generation != 0 && observed(condition) == 0 {
            set(condition, "observedGeneration", generation);
        }
    });
}

/// Validates a new status.
pub(super) fn validate(new: &Value, old: &Value) -> FieldErrors {
    let options = PodValidationOptions::annotations(new, old);
    let path = FieldPath::new("status");
    let mut errors = meta::validate_update(new, old);
    errors.extend(annotation_changes(new, old, &options));
    errors.extend(conditions(new, &path.child("conditions")));
    errors.extend(nomination(new, old, &path.child("nominatedNodeName")));

    errors.extend(observed_generation(
        new,
        "status.observedGeneration",
        &path.child("observedGeneration"),
    ));

    if str_at(new, "status.qosClass") != str_at(old, "status.qosClass") {
        errors.push(field::invalid(
            &path.child("qosClass"),
            str_at(new, "status.qosClass"),
            meta::IMMUTABLE,
        ));
    }

    for (list, specs) in [
        ("containerStatuses", Some("spec.containers")),
        ("initContainerStatuses", Some("spec.initContainers")),
        ("ephemeralContainerStatuses", None),
    ] {
        errors.extend(state_errors(new, old, list, specs, &path.child(list)));
    }

    errors.extend(claim_statuses(new, &path.child("resourceClaimStatuses")));
    errors.extend(addresses(new, old, "podIPs", &path.child("podIPs")));
    errors.extend(host_addresses(new, old, &path.child("hostIPs")));
    errors.extend(container_status::validate(new, &path));
    errors
}

fn conditions(pod: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    for (index, condition) in list_at(pod, "status.conditions").iter().enumerate() {
        let path = path.index(index);

        errors.extend(observed_generation(
            condition,
            "observedGeneration",
            &path.child("observedGeneration"),
        ));

        let ty = str_at(condition, "type");

        if !matches!(ty, "PodScheduled" | "Ready" | "Initialized") {
            let path = path.child("Type");
            errors.extend(field::invalid_each(&path, ty, qualified_name(ty)));
        }
    }

    errors
}

fn observed_generation(owner: &Value, name: &str, path: &FieldPath) -> Option<FieldError> {
    let generation = int_at(owner, name)?;
    (generation < 0).then(|| field::invalid(path, generation, "must be a non-negative integer"))
}

fn nomination(new: &Value, old: &Value, path: &FieldPath) -> FieldErrors {
    let node = str_at(new, "status.nominatedNodeName");

    if node.is_empty() || node == str_at(old, "status.nominatedNodeName") {
        return FieldErrors::new();
    }

    let mut errors: FieldErrors = field::invalid_each(path, node, dns_subdomain(node));

    if !str_at(old, "spec.nodeName").is_empty() {
        errors.push(field::forbidden(
            path,
            "may not be set on pods that are already bound to a node",
        ));
    }

    errors
}

/// Rejects statuses in which a terminated container runs again although it is not restarted.
fn state_errors(new: &Value, old: &Value, list: &str, specs: Option<&str>, path: &FieldPath) -> FieldErrors {
    let is_ended = |status: &Value| at(status, "state.terminated").is_some();
    let before = list_at(&old["status"], list);

    if !before.iter().any(is_ended) {
        return FieldErrors::new();
    }

    let mut running: BTreeMap<&str, usize> = BTreeMap::new();

    for status in list_at(&new["status"], list)
        .iter()
        .filter(|status| !is_ended(status))
    {
        *running.entry(str_at(status, "name")).or_default() += 1;
    }

    // The spec is read only if a container runs again.
    let runs_again = |status: &Value| is_ended(status) && running.contains_key(str_at(status, "name"));

    if !before.iter().any(runs_again) || (specs.is_some() && any_restarts_all(old)) {
        return FieldErrors::new();
    }

    let containers = by_text(specs.map_or(&[][..], |specs| list_at(old, specs)), "name");
    let mut errors = FieldErrors::new();

    for (index, ended) in before.iter().enumerate() {
        let Some(terminated) = at(ended, "state.terminated") else {
            continue;
        };

        let container_name = str_at(ended, "name");

        let Some(&count) = running.get(container_name) else {
            continue;
        };

        let exit_code = int_at(terminated, "exitCode").unwrap_or(0);

        let allowed = containers
            .get(container_name)
            .is_some_and(|container| restarts(old, container, exit_code));

        // Upstream only checks the first status with this name, except for ephemeral containers.
        let count = if specs.is_some() { count.min(1) } else { count };

        if !allowed {
            let error = || {
                field::forbidden(
                    &path.index(index).child("state"),
                    "may not be transitioned to non-terminated state",
                )
            };

            errors.extend(std::iter::repeat_with(error).take(count));
        }
    }

    errors
}

fn any_restarts_all(pod: &Value) -> bool {
    ["spec.initContainers", "spec.containers"]
        .iter()
        .flat_map(|list| list_at(pod, list))
        .flat_map(|container| list_at(container, "restartPolicyRules"))
        .any(|rule| str_at(rule, "action") == "RestartAllContainers")
}

/// Whether the container is restarted after this exit code.
fn restarts(pod: &Value, container: &Value, exit_code: i64) -> bool {
    let by = |policy: &str| match policy {
        "OnFailure" => exit_code != 0,
        "Never" => false,
        _ => true,
    };

    let Some(policy) = at(container, "restartPolicy").and_then(Value::as_str) else {
        return by(str_at(pod, "spec.restartPolicy"));
    };

    let rule = list_at(container, "restartPolicyRules").iter().find(|rule| {
        let listed = list_at(rule, "exitCodes.values").contains(&json!(exit_code));

        match str_at(rule, "exitCodes.operator") {
            "In" => listed,
            "NotIn" => !listed,
            _ => false,
        }
    });

    rule.is_some_and(|rule| matches!(str_at(rule, "action"), "Restart" | "RestartAllContainers"))
        || by(policy)
}

fn claim_statuses(pod: &Value, path: &FieldPath) -> FieldErrors {
    let claims = LazyCell::new(|| by_text(list_at(pod, "spec.resourceClaims"), "name"));
    let mut seen = BTreeSet::new();
    let mut errors = FieldErrors::new();

    for (index, status) in list_at(pod, "status.resourceClaimStatuses").iter().enumerate() {
        let name = str_at(status, "name");
        let path = path.index(index);

        if !claims.contains_key(name) {
            let text = "must match the name of an entry in `spec.resourceClaims`";
            errors.push(field::invalid(&path.child("name"), name, text));
        }

        if !seen.insert(name) {
            errors.push(field::duplicate(&path.child("name"), name));
        }

        if let Some(claim) = at(status, "resourceClaimName").and_then(Value::as_str) {
            let path = path.child("resourceClaimName");
            errors.extend(field::invalid_each(&path, claim, dns_subdomain(claim)));
        }
    }

    if let Some(status) = at(pod, "status.extendedResourceClaimStatus") {
        errors.extend(extended_claim(
            pod,
            status,
            &FieldPath::new("status.extendedResourceClaimStatus"),
        ));
    }

    errors
}

fn extended_claim(pod: &Value, status: &Value, path: &FieldPath) -> FieldErrors {
    let mappings = list_at(status, "requestMappings");
    let mappings_path = path.child("requestMappings");
    let mut errors = FieldErrors::new();

    if mappings.is_empty() {
        errors.push(field::required(
            &mappings_path,
            "at least one request mapping is required",
        ));
    }

    let containers = ["spec.initContainers", "spec.containers"]
        .iter()
        .flat_map(|list| list_at(pod, list));

    let containers = by_text(containers, "name");
    let mut seen = BTreeSet::new();

    for (index, mapping) in mappings.iter().enumerate() {
        let container = containers.get(str_at(mapping, "containerName")).copied();

        errors.extend(request_mapping(
            container,
            mapping,
            path,
            &mappings_path.index(index),
        ));

        if !seen.insert(mapping.to_string()) {
            for name in ["containerName", "resourceName", "requestName"] {
                errors.push(field::duplicate(
                    &mappings_path.index(index).child(name),
                    str_at(mapping, name),
                ));
            }
        }
    }

    let name_path = path.child("resourceClaimName");

    match str_at(status, "resourceClaimName") {
        "" => errors.push(field::required(&name_path, "")),
        name => errors.extend(field::invalid_each(&name_path, name, dns_subdomain(name))),
    }

    errors
}

fn request_mapping(
    found: Option<&Value>,
    mapping: &Value,
    status_path: &FieldPath,
    path: &FieldPath,
) -> FieldErrors {
    let container = str_at(mapping, "containerName");
    let resource = str_at(mapping, "resourceName");
    let request = str_at(mapping, "requestName");
    let mut errors = FieldErrors::new();

    match found {
        None => {
            let text = "must match the name of an entry in spec.initContainers.name or spec.containers.name";
            errors.push(field::invalid(&path.child("containerName"), container, text));
        }
        Some(found)
            if map_at(found, "resources.requests")
                .is_none_or(|requests| !requests.contains_key(resource)) =>
        {
            let text = "must match the extended resource name of an entry in spec.initContainers.resources.requests or spec.containers.resources.requests";
            errors.push(field::invalid(&path.child("resourceName"), resource, text));
        }
        Some(_) => {}
    }

    let request_path = status_path.child("requestName");
    errors.extend(field::invalid_each(&request_path, request, dns_label(request)));
    errors
}

/// Allows at most one address of each family. Stored addresses are accepted as they are.
fn addresses(new: &Value, old: &Value, list: &str, path: &FieldPath) -> FieldErrors {
    let new = &new["status"];
    let old = &old["status"];

    // A single address that is stored already has no error.
    if list_at(new, list).len() < 2 && at(new, list) == at(old, list) {
        return FieldErrors::new();
    }

    let ips = |status| list_at(status, list).iter().map(|entry| str_at(entry, "ip"));
    let given: Vec<&str> = ips(new).collect();
    let stored: BTreeSet<&str> = ips(old).collect();
    let mut errors = FieldErrors::new();

    for (index, ip) in given.iter().enumerate() {
        errors.extend(validate_legacy_ip(
            &path.index(index),
            ip,
            AddressStrictness::Strict,
            &stored,
        ));
    }

    if given.len() < 2 {
        return errors;
    }

    let parsed: Vec<Option<IpAddr>> = given.iter().map(|ip| parse_address_sloppy(ip)).collect();

    if let Some(index) = parsed.iter().position(Option::is_none) {
        let text = format!(
            "failed to check for dual stack with error:invalid IP[{index}]: {}",
            given[index]
        );

        errors.push(field::internal(path, text));
    }

    let valid = parsed.iter().all(Option::is_some);
    let families = |v6: bool| parsed.iter().flatten().any(|ip| ip.is_ipv6() == v6);

    if !valid || !families(true) || !families(false) || given.len() > 2 {
        let ty = if list == "podIPs" { "[]PodIP" } else { "[]HostIP" };
        let value = internal::bad_value(ty, at(new, list));

        errors.push(field::invalid(
            path,
            value,
            "may specify no more than one IP for each IP family",
        ));
    }

    errors
}

fn host_addresses(new: &Value, old: &Value, path: &FieldPath) -> FieldErrors {
    let Some(first) = list_at(new, "status.hostIPs")
        .first()
        .map(|entry| str_at(entry, "ip"))
    else {
        return FieldErrors::new();
    };

    let mut errors = FieldErrors::new();

    if first != str_at(new, "status.hostIP") {
        errors.push(field::invalid(
            &path.index(0).child("ip"),
            first,
            "must be equal to `hostIP`",
        ));
    }

    errors.extend(addresses(new, old, "hostIPs", path));
    errors
}
