//! Validation of environment variables and the sources of their values.

use std::collections::BTreeMap;

use json_tree::Value;

use super::{FieldPath, PodSpecScope, label, mounts, qualified, subdomain, walk};
use crate::field::{self, FieldError, FieldErrors};
use crate::names::{config_key, environment_variable};
use crate::quantity::{self, Quantity};
use crate::tree::{at, list_at, str_at};

/// Fields of the pod that an environment variable can refer to.
const ENV_FIELDS: [&str; 9] = [
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];

/// Fields of the pod that a file in a volume can refer to.
pub(super) const FILE_FIELDS: [&str; 5] = [
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
];

/// Fields of the pod that the downward API knows. Not all of them can be used.
const KNOWN_FIELDS: [&str; 15] = [
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.restartPolicy",
    "spec.serviceAccountName",
    "spec.schedulerName",
    "status.phase",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
    "spec.host",
];

/// Resources of a container that a variable or file can refer to.
const RESOURCES: [&str; 6] = [
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];

const BYTE_DIVISORS: [&str; 13] = [
    "1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei",
];

/// Validates a container's environment variables.
pub(super) fn variables(variables: &[Value], scope: &PodSpecScope<'_>, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    for (index, variable) in variables.iter().enumerate() {
        let path = path.index(index);

        match str_at(variable, "name") {
            "" => errors.push(field::required(&path.child("name"), "")),
            name => errors.extend(field::invalid_each(
                &path.child("name"),
                name,
                environment_variable(name),
            )),
        }

        if let Some(source) = at(variable, "valueFrom") {
            scope.has_value_source.set(true);
            errors.extend(value_source(variable, source, &path.child("valueFrom")));
        }
    }

    errors
}

fn value_source(variable: &Value, source: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let mut sources = 0;

    let mut found = |errors_of_source: FieldErrors| {
        sources += 1;
        errors.extend(errors_of_source);
    };

    if let Some(reference) = at(source, "fieldRef") {
        found(field_reference(reference, &ENV_FIELDS, &path.child("fieldRef")));
    }

    if let Some(reference) = at(source, "resourceFieldRef") {
        found(resource_reference(
            reference,
            ContainerNaming::Implied,
            &path.child("resourceFieldRef"),
        ));
    }

    for name in ["configMapKeyRef", "secretKeyRef"] {
        if let Some(reference) = at(source, name) {
            found(key_reference(reference, &path.child(name)));
        }
    }

    if let Some(reference) = at(source, "fileKeyRef") {
        found(file_reference(reference, &path.child("fileKeyRef")));
    }

    let text = match sources {
        0 => {
            "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`"
        }
        _ if !str_at(variable, "value").is_empty() => "may not be specified when `value` is not empty",
        1 => return errors,
        _ => "may not have more than one field specified at a time",
    };

    errors.push(field::invalid(path, "", text));
    errors
}

/// Validates a reference to a field of the pod, which must be one of `allowed`.
pub(super) fn field_reference(reference: &Value, allowed: &[&str], path: &FieldPath) -> FieldErrors {
    let version = str_at(reference, "apiVersion");
    let name = str_at(reference, "fieldPath");

    for (field_name, value) in [("apiVersion", version), ("fieldPath", name)] {
        if value.is_empty() {
            return field::required(&path.child(field_name), "").into();
        }
    }

    let unknown = |text: String| {
        FieldErrors::from(field::invalid(
            &path.child("fieldPath"),
            name,
            format!("error converting fieldPath: {text}"),
        ))
    };

    if version != "v1" {
        return unknown(format!("unsupported pod version: {version}"));
    }

    if let Some((map, key)) = subscript(name) {
        return match map {
            "metadata.annotations" => qualified(&key.to_lowercase(), path),
            "metadata.labels" => qualified(key, path),
            _ => unknown(format!("field label does not support subscript: {name}")),
        };
    }

    if !KNOWN_FIELDS.contains(&name) {
        return unknown(format!("field label not supported: {name}"));
    }

    let name = if name == "spec.host" {
        "spec.nodeName"
    } else {
        name
    };

    if allowed.contains(&name) {
        FieldErrors::new()
    } else {
        field::not_supported(&path.child("fieldPath"), name, allowed).into()
    }
}

/// Splits `metadata.labels['app']` into the map and the key.
fn subscript(name: &str) -> Option<(&str, &str)> {
    name.strip_suffix("']")?
        .split_once("['")
        .filter(|(map, _)| !map.is_empty())
}

/// Whether a reference to a resource must name the container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ContainerNaming {
    /// The reference is in an environment variable and refers to the container with the variable.
    Implied,
    /// The reference is in a volume, which all containers share, so the container must be named.
    Named,
}

/// Validates a reference to a resource of a container.
pub(super) fn resource_reference(
    reference: &Value,
    container: ContainerNaming,
    path: &FieldPath,
) -> FieldErrors {
    let resource = str_at(reference, "resource");
    let huge = resource.starts_with("limits.hugepages-") || resource.starts_with("requests.hugepages-");
    let mut errors = FieldErrors::new();

    if container == ContainerNaming::Named && str_at(reference, "containerName").is_empty() {
        errors.push(field::required(&path.child("containerName"), ""));
    } else if resource.is_empty() {
        errors.push(field::required(&path.child("resource"), ""));
    } else if !RESOURCES.contains(&resource) && !huge {
        errors.push(field::not_supported(
            &path.child("resource"),
            resource,
            &RESOURCES,
        ));
    }

    errors.extend(divisor(reference, resource, huge, path));
    errors
}

fn divisor(reference: &Value, resource: &str, huge: bool, path: &FieldPath) -> Option<FieldError> {
    let divisor = at(reference, "divisor").map_or(Quantity::ZERO, quantity::of);

    if divisor.is_zero() {
        return None;
    }

    let text = divisor.to_string();
    let error = |what: &str| Some(field::invalid(&path.child("divisor"), resource, what));

    let bytes = |what: &str| {
        let all = BYTE_DIVISORS.join(", ");

        error(&format!(
            "only divisor's values {all} are supported with the {what} resource"
        ))
    };

    let known = BYTE_DIVISORS.contains(&text.as_str());

    match resource {
        "limits.cpu" | "requests.cpu" if !matches!(text.as_str(), "1m" | "1") => {
            error("only divisor's values 1m and 1 are supported with the cpu resource")
        }
        "limits.memory" | "requests.memory" if !known => bytes("memory"),
        "limits.ephemeral-storage" | "requests.ephemeral-storage" if !known => {
            bytes("local ephemeral storage")
        }
        _ if huge && !known => bytes("hugepages"),
        _ => None,
    }
}

fn key_reference(reference: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = subdomain(str_at(reference, "name"), &path.child("name"));

    match str_at(reference, "key") {
        "" => errors.push(field::required(&path.child("key"), "")),
        key => errors.extend(field::invalid_each(&path.child("key"), key, config_key(key))),
    }

    errors
}

fn file_reference(reference: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    match str_at(reference, "key") {
        "" => errors.push(field::required(&path.child("key"), "")),
        key => errors.extend(field::invalid_each(
            &path.child("key"),
            key,
            environment_variable(key),
        )),
    }

    match str_at(reference, "volumeName") {
        "" => errors.push(field::required(&path.child("volumeName"), "")),
        name => errors.extend(label(name, &path.child("volumeName"))),
    }

    match str_at(reference, "path") {
        "" => errors.push(field::required(&path.child("path"), "")),
        file => errors.extend(mounts::no_backsteps(file, &path.child("path"))),
    }

    errors
}

/// Validates ConfigMaps and Secrets whose entries all become environment variables.
pub(super) fn sources(container: &Value, list_path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    for (index, source) in list_at(container, "envFrom").iter().enumerate() {
        let path = list_path.index(index);
        let prefix = str_at(source, "prefix");

        if !prefix.is_empty() {
            errors.extend(field::invalid_each(
                &path.child("prefix"),
                prefix,
                environment_variable(prefix),
            ));
        }

        let mut sources = 0;

        for name in ["configMapRef", "secretRef"] {
            let Some(reference) = at(source, name) else {
                continue;
            };

            sources += 1;
            let path = path.child(name);
            let path = path.child("name");

            match str_at(reference, "name") {
                "" => errors.push(field::required(&path, "")),
                name => errors.extend(field::invalid_each(
                    &path,
                    name,
                    crate::names::subdomain_rule(name, true),
                )),
            }
        }

        // As upstream, the error contains the path of the list instead of the entry.
        match sources {
            0 => errors.push(field::invalid(
                list_path,
                "",
                "must specify one of: `configMapRef` or `secretRef`",
            )),
            1 => {}
            _ => errors.push(field::invalid(
                list_path,
                "",
                "may not have more than one field specified at a time",
            )),
        }
    }

    errors
}

/// Validates the volumes that contain files with environment variables.
pub(super) fn file_volumes(spec: &Value, path: &FieldPath) -> FieldErrors {
    let volumes: BTreeMap<&str, &Value> = list_at(spec, "volumes")
        .iter()
        .map(|volume| (str_at(volume, "name"), volume))
        .collect();

    let mut errors = FieldErrors::new();

    for (path, container) in walk::all(spec, path) {
        for (index, variable) in list_at(container, "env").iter().enumerate() {
            let Some(reference) = at(variable, "valueFrom.fileKeyRef") else {
                continue;
            };

            let name = str_at(reference, "volumeName");
            let path = path.item("env", index);
            let path = path.child("valueFrom.fileKeyRef.volumeName");

            match volumes.get(name) {
                None => errors.push(field::not_found(&path, name)),
                Some(volume) if at(volume, "emptyDir").is_none() => {
                    errors.push(field::invalid(
                        &path,
                        name,
                        "referenced volume must be of type emptyDir",
                    ));
                }
                Some(_) => {}
            }
        }
    }

    errors
}
