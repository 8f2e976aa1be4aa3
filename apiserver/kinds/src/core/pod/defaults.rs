//! Defaults of pods and pod templates that depend on other fields.
//!
//! This module also sets the constant defaults that are in the schema, so that the result does not depend on
//! whether the schema's defaults were applied before.
//!
//! Each rule reads before it writes, so that a spec which has its defaults stays shared with the stored object.
//!
//! Upstream: `pkg/apis/core/v1`.

pub(crate) mod volumes;

use json_tree::{Value, json};

use super::fields::{Container, PodSpec};
use super::image;
use crate::members::{change_at, change_items, present};
use crate::quantity;
use crate::tree::{bool_at, int_at, list_at, remove, set, set_default, str_at};

/// Annotations that contained the init containers before there was a field. They are always dropped.
const INIT_CONTAINER_ANNOTATIONS: [&str; 4] = [
    "pod.beta.kubernetes.io/init-container-statuses",
    "pod.alpha.kubernetes.io/init-container-statuses",
    "pod.beta.kubernetes.io/init-containers",
    "pod.alpha.kubernetes.io/init-containers",
];

/// Defaults of a Pod. `resources` sets those of the resources in its spec.
pub(crate) fn pod(pod: &mut Value, resources: fn(&mut Value)) {
    outside_spec(pod);

    change_spec(pod, |spec| {
        resources(spec);
        set_default(spec, "enableServiceLinks", true);

        if bool_at(spec, "hostNetwork") == Some(true) {
            for list in ["containers", "initContainers"] {
                change_items(spec, list, |container| {
                    change_items(container, "ports", host_port)
                });
            }
        }

        self::spec(spec);

        if int_at(spec, "terminationGracePeriodSeconds").is_some_and(|seconds| seconds < 0) {
            set(spec, "terminationGracePeriodSeconds", 1);
        }
    });
}

/// Defaults of the metadata and the status of a Pod.
pub(super) fn outside_spec(pod: &mut Value) {
    drop_init_container_annotations(pod);
    status_addresses(pod);
}

/// Defaults of a pod template. Requests are not derived from limits here, but when a pod is created from the
/// template.
pub(crate) fn template(template: &mut Value) {
    drop_init_container_annotations(template);
    change_spec(template, spec);
}

/// Creates the spec if it is missing, because a struct in Go is never absent.
fn change_spec(owner: &mut Value, change: impl FnOnce(&mut Value)) {
    if owner.is_object() {
        set_default(owner, "spec", json!({}));
        change_at(owner, "spec", change);
    }
}

fn spec(spec: &mut Value) {
    let given = spec.clone();
    let has = PodSpec::of(&given);
    service_account(spec, &has);

    for (name, member, text) in [
        ("dnsPolicy", has.dns_policy, "ClusterFirst"),
        ("restartPolicy", has.restart_policy, "Always"),
        ("schedulerName", has.scheduler_name, "default-scheduler"),
    ] {
        if member.text().is_empty() {
            set(spec, name, text);
        }
    }

    if !has.security_context.is_set() {
        set(spec, "securityContext", json!({}));
    }

    if !has.grace.is_set() {
        set(spec, "terminationGracePeriodSeconds", 30);
    }

    for (name, member, change) in [
        ("volumes", has.volumes, volumes::volume as fn(&mut Value)),
        ("initContainers", has.init_containers, container),
        ("containers", has.containers, container),
        ("ephemeralContainers", has.ephemeral_containers, container),
    ] {
        if member.is_set() {
            change_items(spec, name, change);
        }
    }

    if has.overhead.is_set() {
        change_at(spec, "overhead", round_quantities);
    }

    round_resources(spec, has.resources.value());
}

/// `serviceAccount` is the deprecated name of `serviceAccountName`. Both always have the same value.
fn service_account(spec: &mut Value, has: &PodSpec<'_>) {
    let name = match has.service_account_name.text() {
        "" => has.service_account.text(),
        name => name,
    };

    for (field, member) in [
        ("serviceAccount", has.service_account),
        ("serviceAccountName", has.service_account_name),
    ] {
        if name.is_empty() {
            remove(spec, field);
        } else if member.text() != name {
            set(spec, field, name);
        }
    }
}

fn container(container: &mut Value) {
    let given = container.clone();
    let has = Container::of(&given);

    if has.image_pull_policy.text().is_empty() {
        set(container, "imagePullPolicy", image::pull_policy(has.image.text()));
    }

    if has.termination_message_path.text().is_empty() {
        set(container, "terminationMessagePath", "/dev/termination-log");
    }

    if has.termination_message_policy.text().is_empty() {
        set(container, "terminationMessagePolicy", "File");
    }

    if !has.resources.is_set() {
        set(container, "resources", json!({}));
    }

    if has
        .ports
        .items()
        .iter()
        .any(|port| str_at(port, "protocol").is_empty())
    {
        change_items(container, "ports", |port| default_text(port, "protocol", "TCP"));
    }

    if has
        .env
        .items()
        .iter()
        .any(|variable| variable.get("valueFrom").is_some())
    {
        change_items(container, "env", |variable| {
            change_at(variable, "valueFrom", value_source)
        });
    }

    round_resources(container, has.resources.value());

    for (name, member) in [
        ("livenessProbe", has.liveness_probe),
        ("readinessProbe", has.readiness_probe),
        ("startupProbe", has.startup_probe),
    ] {
        if member.is_set() {
            change_at(container, name, probe);
        }
    }

    if has.lifecycle.is_set() {
        change_at(container, "lifecycle.postStart.httpGet", http_get);
        change_at(container, "lifecycle.preStop.httpGet", http_get);
    }
}

fn value_source(source: &mut Value) {
    change_at(source, "fieldRef", field_reference);

    change_at(source, "fileKeyRef", |reference| {
        set_default(reference, "optional", false)
    });

    change_at(source, "resourceFieldRef", resource_reference);
}

fn resource_reference(reference: &mut Value) {
    set_default(reference, "divisor", "0");
}

/// Defaults of a reference to a field of the pod.
fn field_reference(reference: &mut Value) {
    default_text(reference, "apiVersion", "v1");
}

fn probe(probe: &mut Value) {
    for (name, value) in [
        ("timeoutSeconds", 1),
        ("periodSeconds", 10),
        ("successThreshold", 1),
        ("failureThreshold", 3),
    ] {
        if int_at(probe, name).unwrap_or(0) == 0 {
            set(probe, name, value);
        }
    }

    change_at(probe, "httpGet", http_get);
    change_at(probe, "grpc", |action| set_default(action, "service", ""));
}

fn http_get(action: &mut Value) {
    default_text(action, "path", "/");
    default_text(action, "scheme", "HTTP");
}

/// With host networking, every container port is also a host port.
fn host_port(port: &mut Value) {
    let number = int_at(port, "containerPort").unwrap_or(0);

    if int_at(port, "hostPort").unwrap_or(0) == 0 && number != 0 {
        set(port, "hostPort", number);
    }
}

/// Rounds the requests and limits of an owner whose field `resources` has the given value.
fn round_resources(owner: &mut Value, resources: &Value) {
    for (name, amounts) in present(resources).filter(|(name, _)| matches!(*name, "limits" | "requests")) {
        if !present(amounts).all(|(_, amount)| quantity::is_plainly_milli(amount)) {
            change_at(owner, "resources", |resources| {
                change_at(resources, name, round_quantities)
            });
        }
    }
}

/// Rounds quantities up to thousandths.
pub(crate) fn round_quantities(quantities: &mut Value) {
    let given = quantities.clone();

    for (name, value) in present(&given).filter(|(_, value)| !quantity::is_plainly_milli(value)) {
        let exact = quantity::of(value);
        let rounded = quantity::rounded_to_milli(&exact);

        if rounded != exact {
            quantities[name] = json!(rounded.to_string());
        }
    }
}

/// Keeps `podIP` equal to the first of `podIPs`. If a client sends only one of them, it sets the other; if
/// they differ, `podIP` takes precedence.
fn status_addresses(pod: &mut Value) {
    let status = &pod["status"];
    let first = list_at(status, "podIPs").first().map(|entry| str_at(entry, "ip"));

    let (path, value) = match (str_at(status, "podIP"), first) {
        (single, Some(first)) if first == single => return,
        ("", Some(first)) => ("status.podIP", json!(first)),
        ("", None) => return,
        (single, _) => ("status.podIPs", json!([{"ip": single}])),
    };

    set(pod, path, value);
}

fn drop_init_container_annotations(owner: &mut Value) {
    change_at(owner, "metadata.annotations", |annotations| {
        for name in INIT_CONTAINER_ANNOTATIONS {
            annotations
                .as_object_mut()
                .and_then(|annotations| annotations.remove(name));
        }
    });
}

/// Sets a string that is absent or empty, which are the same in Go.
fn default_text(owner: &mut Value, name: &str, text: &str) {
    if str_at(owner, name).is_empty() {
        set(owner, name, text);
    }
}
