//! Validation of the container statuses that nodes report: the user of the process and the health of devices.

use std::collections::{BTreeMap, BTreeSet};

use json_tree::Value;

use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::names::numeric_id;
use crate::tree::{at, by_text, int_at, list_at, map_at, str_at};

/// Maximum size of a message about a device.
const HEALTH_MESSAGE_MAX: usize = 1024;

/// The status lists, each with the list of containers whose resources it reports. Ephemeral containers have
/// no resources.
const LISTS: [(&str, Option<&str>); 3] = [
    ("containerStatuses", Some("spec.containers")),
    ("initContainerStatuses", Some("spec.initContainers")),
    ("ephemeralContainerStatuses", None),
];

/// Validates the container statuses in `status`.
pub(super) fn validate(pod: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let statuses = LISTS.map(|(list, _)| list_at(&pod["status"], list));

    for ((list, _), statuses) in LISTS.into_iter().zip(statuses) {
        let path = path.child(list);

        for (index, status) in statuses.iter().enumerate() {
            errors.extend(user(pod, status, &path.index(index).child("user").child("linux")));
        }
    }

    for ((list, specs), statuses) in LISTS.into_iter().zip(statuses) {
        if statuses
            .iter()
            .all(|status| at(status, "allocatedResourcesStatus").is_none())
        {
            continue;
        }

        let path = path.child(list);
        let containers = specs.map(|specs| by_text(list_at(pod, specs), "name"));
        let mut claims = BTreeMap::new();

        for (index, status) in statuses.iter().enumerate() {
            let path = path.index(index);
            let path = path.child("allocatedResourcesStatus");
            errors.extend(devices(status, containers.as_ref(), &mut claims, &path));
        }
    }

    errors
}

fn user(pod: &Value, status: &Value, path: &FieldPath) -> FieldErrors {
    let Some(linux) = at(status, "user.linux") else {
        return FieldErrors::new();
    };

    match str_at(pod, "spec.os.name") {
        "windows" => return field::forbidden(path, "cannot be set for a windows pod").into(),
        "" | "linux" => {}
        _ => return FieldErrors::new(),
    }

    let mut errors = FieldErrors::new();

    for name in ["uid", "gid"] {
        let id = int_at(linux, name).unwrap_or(0);
        errors.extend(numeric_id(id).map(|text| field::invalid(&path.child(name), id, text)));
    }

    for (index, group) in list_at(linux, "supplementalGroups").iter().enumerate() {
        let group = group.as_i64().unwrap_or(0);
        let path = path.item("supplementalGroups", index);
        errors.extend(numeric_id(group).map(|text| field::invalid(&path, group, text)));
    }

    errors
}

/// `claims` keeps the result of [`claim_names`] for each container.
fn devices<'a>(
    status: &'a Value,
    containers: Option<&BTreeMap<&str, &Value>>,
    claims: &mut BTreeMap<&'a str, BTreeSet<String>>,
    path: &FieldPath,
) -> FieldErrors {
    let resources = list_at(status, "allocatedResourcesStatus");

    let Some(containers) = containers else {
        let text = "must not be specified in container status";

        return (!resources.is_empty())
            .then(|| field::forbidden(path, text))
            .into_iter()
            .collect();
    };

    let name = str_at(status, "name");
    let container = containers.get(name);
    let mut errors = FieldErrors::new();

    for (index, resource) in resources.iter().enumerate() {
        let path = path.index(index);

        // The spec may no longer contain the container of a status.
        if let Some(container) = container {
            let claims = claims.entry(name).or_insert_with(|| claim_names(container));
            errors.extend(unknown_resource(container, claims, resource, &path.child("name")));
        }

        errors.extend(health(resource, &path.child("resources")));
    }

    errors
}

/// The names by which a status refers to the claims of a container.
fn claim_names(container: &Value) -> BTreeSet<String> {
    let name = |claim: &Value| match str_at(claim, "request") {
        "" => format!("claim:{}", str_at(claim, "name")),
        request => format!("claim:{}/{request}", str_at(claim, "name")),
    };

    list_at(container, "resources.claims").iter().map(name).collect()
}

fn unknown_resource(
    container: &Value,
    claims: &BTreeSet<String>,
    resource: &Value,
    path: &FieldPath,
) -> Option<FieldError> {
    let name = str_at(resource, "name");

    let (known, text) = if name.starts_with("claim:") {
        let text = "must match one of the container's resource claims in a format 'claim:<claimName>/<request>' or 'claim:<claimName>' if request is empty";
        (claims.contains(name), text)
    } else {
        let requests = map_at(container, "resources.requests");

        (
            requests.is_some_and(|requests| requests.contains_key(name)),
            "must match one of the container's resource requests",
        )
    };

    (!known).then(|| field::invalid(path, name, text))
}

fn health(resource: &Value, path: &FieldPath) -> FieldErrors {
    const VALUES: [&str; 3] = ["Healthy", "Unhealthy", "Unknown"];
    let mut seen = BTreeSet::new();
    let mut errors = FieldErrors::new();

    for (index, device) in list_at(resource, "resources").iter().enumerate() {
        let path = path.index(index);
        let health = str_at(device, "health");
        let id = str_at(device, "resourceID");

        if !VALUES.contains(&health) {
            errors.push(field::not_supported(&path.child("health"), health, &VALUES));
        }

        match at(device, "message").and_then(Value::as_str) {
            Some("") => errors.push(field::required(
                &path.child("message"),
                "must be non-empty if specified",
            )),
            Some(message) if message.len() > HEALTH_MESSAGE_MAX => {
                errors.push(field::too_long(&path.child("message"), HEALTH_MESSAGE_MAX));
            }
            _ => {}
        }

        if !seen.insert(id) {
            errors.push(field::duplicate(&path.child("resourceID"), id));
        }
    }

    errors
}
