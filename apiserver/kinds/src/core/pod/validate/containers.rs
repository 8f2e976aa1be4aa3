//! Validation of the three kinds of containers: main containers, init containers including sidecars, and
//! ephemeral containers.

use std::collections::BTreeSet;

use api_objects::pod_resources::quantities::is_sidecar;
use json_tree::Value;

use super::{
    FieldPath, PodSpecScope, env, label, mounts, probes, resources, restart, security, untrimmed_image, with,
};
use crate::core::pod::fields::Container;
use crate::field::{self, FieldError, FieldErrors};
use crate::members::SeenSet;
use crate::names::{port_name, port_number};
use crate::tree::{at, int_at, list_at, str_at};

/// Fields that ephemeral containers do not support.
const NOT_FOR_EPHEMERAL: [&str; 9] = [
    "ports",
    "resources",
    "resizePolicy",
    "restartPolicy",
    "restartPolicyRules",
    "livenessProbe",
    "readinessProbe",
    "startupProbe",
    "lifecycle",
];

/// Validates the main containers.
pub(super) fn main(scope: &PodSpecScope<'_>, path: &FieldPath) -> FieldErrors {
    let containers = scope.has.containers.items();

    if containers.is_empty() {
        return field::required(path, "").into();
    }

    let mut errors = FieldErrors::new();
    let mut names = SeenSet::new();

    for (index, container) in containers.iter().enumerate() {
        let path = path.index(index);
        errors.extend(common(container, scope, &path));

        if !names.insert(str_at(container, "name")) {
            errors.push(field::duplicate(&path.child("name"), str_at(container, "name")));
        }

        errors.extend(probes::of_running(container, scope, &path));
        errors.extend(restart::container_policy(container, &path));
    }

    errors.extend(host_port_conflicts(containers, path));
    errors
}

/// Validates the init containers.
pub(super) fn init(scope: &PodSpecScope<'_>, path: &FieldPath) -> FieldErrors {
    let mut names: BTreeSet<&str> = list_at(scope.spec, "containers")
        .iter()
        .map(|container| str_at(container, "name"))
        .collect();

    let mut errors = FieldErrors::new();

    for (index, container) in list_at(scope.spec, "initContainers").iter().enumerate() {
        let list_path = path;
        let path = path.index(index);
        errors.extend(common(container, scope, &path));
        errors.extend(restart::init_container_policy(container, &path));
        let name = str_at(container, "name");

        if names.contains(name) {
            errors.push(field::duplicate(&path.child("name"), name));
        } else if !name.is_empty() {
            names.insert(name);
        }

        // Init containers run one after the other, so their host ports cannot conflict.
        errors.extend(host_port_conflicts(std::slice::from_ref(container), list_path));

        if is_sidecar(container) {
            errors.extend(probes::of_running(container, scope, &path));
            continue;
        }

        for name in ["lifecycle", "livenessProbe", "readinessProbe", "startupProbe"] {
            if at(container, name).is_some() {
                let text = "may not be set for init containers without restartPolicy=Always";
                errors.push(field::forbidden(&path.child(name), text));
            }
        }

        if !scope.options.restarting_init_resize {
            errors.extend(restart::no_restart_on_resize(container, &path));
        }
    }

    errors
}

/// Validates the ephemeral containers.
pub(super) fn ephemeral(scope: &PodSpecScope<'_>, path: &FieldPath) -> FieldErrors {
    let others: BTreeSet<&str> = ["containers", "initContainers"]
        .into_iter()
        .flat_map(|list| list_at(scope.spec, list))
        .map(|container| str_at(container, "name"))
        .collect();

    let mut names = others.clone();
    let mut errors = FieldErrors::new();

    for (index, container) in list_at(scope.spec, "ephemeralContainers").iter().enumerate() {
        let path = path.index(index);
        errors.extend(common(container, scope, &path));
        errors.extend(untrimmed_image(container, &path));

        if !names.insert(str_at(container, "name")) {
            errors.push(field::duplicate(&path.child("name"), str_at(container, "name")));
        }

        let target = str_at(container, "targetContainerName");

        if !target.is_empty() && !others.contains(target) {
            errors.push(field::not_found(&path.child("targetContainerName"), target));
        }

        errors.extend(unsupported_ephemeral_fields(container, &path));
    }

    errors
}

fn unsupported_ephemeral_fields(container: &Value, path: &FieldPath) -> FieldErrors {
    let text = "cannot be set for an Ephemeral Container";

    let is_set = |name: &str| match at(container, name) {
        Some(Value::Object(fields)) if name == "resources" => !fields.is_empty(),
        other => other.is_some(),
    };

    let mut errors: FieldErrors = NOT_FOR_EPHEMERAL
        .iter()
        .filter(|name| is_set(name))
        .map(|name| field::forbidden(&path.child(name), text))
        .collect();

    for (index, mount) in list_at(container, "volumeMounts").iter().enumerate() {
        for name in ["subPath", "subPathExpr"] {
            if !str_at(mount, name).is_empty() {
                errors.push(field::forbidden(
                    &path.child("volumeMounts").index(index).child(name),
                    text,
                ));
            }
        }
    }

    errors
}

/// Validates the fields that all containers have.
fn common(container: &Value, scope: &PodSpecScope<'_>, path: &FieldPath) -> FieldErrors {
    let has = Container::of(container);
    let mut errors = FieldErrors::new();

    match has.name.text() {
        "" => errors.push(field::required(&path.child("name"), "")),
        name => errors.extend(label(name, &path.child("name"))),
    }

    if has.image.text().is_empty() {
        errors.push(field::required(&path.child("image"), ""));
    }

    let message_policy = path.child("terminationMessagePolicy");

    match has.termination_message_policy.text() {
        "File" | "FallbackToLogsOnError" => {}
        "" => errors.push(field::required(&message_policy, "")),
        other => errors.push(field::not_supported(
            &message_policy,
            other,
            &["File", "FallbackToLogsOnError"],
        )),
    }

    errors.extend(ports(has.ports.items(), &path.child("ports")));
    errors.extend(env::variables(has.env.items(), scope, &path.child("env")));

    errors.extend(with(has.env_from, || {
        env::sources(container, &path.child("envFrom"))
    }));

    errors.extend(with(has.volume_mounts, || {
        mounts::mounts(container, scope, &path.child("volumeMounts"))
    }));

    errors.extend(with(has.volume_devices, || {
        mounts::devices(container, scope, &path.child("volumeDevices"))
    }));

    errors.extend(pull_policy(
        has.image_pull_policy.text(),
        &path.child("imagePullPolicy"),
    ));

    errors.extend(resources::container(
        has.resources.value(),
        scope,
        &path.child("resources"),
    ));

    errors.extend(with(has.resize_policy, || {
        restart::resize_policy(container, scope, &path.child("resizePolicy"))
    }));

    errors.extend(with(has.security_context, || {
        security::container(container, scope, &path.child("securityContext"))
    }));

    if has.security_context.is_set() {
        scope.has_context.set(true);
    }

    errors
}

fn ports(ports: &[Value], path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let mut names = SeenSet::new();

    for (index, port) in ports.iter().enumerate() {
        let path = path.index(index);
        let name = str_at(port, "name");

        if !name.is_empty() {
            let texts = port_name(name);

            if texts.is_empty() && !names.insert(name) {
                errors.push(field::duplicate(&path.child("name"), name));
            }

            errors.extend(field::invalid_each(&path.child("name"), name, texts));
        }

        let number = int_at(port, "containerPort").unwrap_or(0);
        let number_path = path.child("containerPort");

        match (number, port_number(number)) {
            (0, _) => errors.push(field::required(&number_path, "")),
            (_, Some(text)) => errors.push(field::invalid(&number_path, number, text)),
            _ => {}
        }

        let host_port = int_at(port, "hostPort").unwrap_or(0);

        if let Some(text) = port_number(host_port).filter(|_| host_port != 0) {
            errors.push(field::invalid(&path.child("hostPort"), host_port, text));
        }

        let protocol_path = path.child("protocol");

        match str_at(port, "protocol") {
            "TCP" | "UDP" | "SCTP" => {}
            "" => errors.push(field::required(&protocol_path, "")),
            other => errors.push(field::not_supported(
                &protocol_path,
                other,
                &["SCTP", "TCP", "UDP"],
            )),
        }
    }

    errors
}

fn host_port_conflicts(containers: &[Value], path: &FieldPath) -> FieldErrors {
    let mut taken = BTreeSet::new();
    let mut errors = FieldErrors::new();

    for (index, container) in containers.iter().enumerate() {
        let path = path.index(index);
        let path = path.child("ports");

        for (index, port) in list_at(container, "ports").iter().enumerate() {
            let number = int_at(port, "hostPort").unwrap_or(0);

            if number == 0 {
                continue;
            }

            let key = format!("{}/{}/{number}", str_at(port, "protocol"), str_at(port, "hostIP"));

            if !taken.insert(key.clone()) {
                errors.push(field::duplicate(&path.index(index).child("hostPort"), key));
            }
        }
    }

    errors
}

/// Validates a pull policy.
pub(super) fn pull_policy(policy: &str, path: &FieldPath) -> Option<FieldError> {
    match policy {
        "Always" | "IfNotPresent" | "Never" => None,
        "" => Some(field::required(path, "")),
        other => Some(field::not_supported(
            path,
            other,
            &["Always", "IfNotPresent", "Never"],
        )),
    }
}
