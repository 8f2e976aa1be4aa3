//! Validation of pods, pod specs and pod templates.
//!
//! Each submodule covers one concept. This module calls them in upstream's order, which determines the order
//! of the errors. For updates, see [`super::update`].
//!
//! Upstream: `pkg/apis/core/validation`.

pub(crate) mod annotations;
mod claims;
mod containers;
mod env;
pub(crate) mod mounts;
mod network;
pub(crate) mod options;
mod os;
mod probes;
mod relaxed;
pub(crate) mod resources;
mod restart;
pub(crate) mod scheduling;
pub(crate) mod security;
pub(crate) mod selectors;
pub(crate) mod volume_claims;
pub(crate) mod volume_sources;
mod volumes;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use json_tree::Value;

use super::containers as walk;
use super::fields::PodSpec;
use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::members::{OptionalValue, only_if};
use crate::meta::{self, validate_annotations, validate_labels};
use crate::names::{dns_label, dns_subdomain, inclusive_range, qualified_name, subdomain_rule};
use crate::tree::{at, list_at, str_at};

pub(crate) use options::PodValidationOptions;

/// The parts of a spec that the validation of other parts depends on.
struct PodSpecScope<'a> {
    spec: &'a Value,
    has: &'a PodSpec<'a>,
    options: &'a PodValidationOptions,
    /// Valid volumes by name.
    volumes: BTreeMap<&'a str, &'a Value>,
    /// Names of the pod's resource claims.
    claims: BTreeSet<&'a str>,
    /// Whether one of the containers that were validated so far has a security context.
    has_context: Cell<bool>,
    /// Whether one of them has a variable with `valueFrom`.
    has_value_source: Cell<bool>,
}

impl PodSpecScope<'_> {
    fn grace_seconds(&self) -> Option<i64> {
        self.has.grace.value().as_i64()
    }

    /// Whether the pod shares the host's user namespace, which is the default.
    fn shares_host_users(&self) -> bool {
        self.has.host_users.value().as_bool() != Some(false)
    }
}

/// Validates a new pod.
pub(crate) fn create(pod: &Value, options: &PodValidationOptions) -> FieldErrors {
    let spec = at(pod, "spec").unwrap_or(&Value::Null);
    let path = FieldPath::new("spec");
    let mut errors = metadata_and_spec(pod, options);

    if !list_at(spec, "ephemeralContainers").is_empty() {
        errors.push(field::forbidden(
            &path.child("ephemeralContainers"),
            "cannot be set on create",
        ));
    }

    if !str_at(spec, "nodeName").is_empty() && !list_at(spec, "schedulingGates").is_empty() {
        let text = "cannot be set until all schedulingGates have been cleared";
        errors.push(field::forbidden(&path.child("nodeName"), text));
    }

    errors.extend(only_if(annotations::has_profile(pod), || {
        annotations::match_fields(pod, spec, &path)
    }));

    errors
}

/// Validates the metadata and the spec of a pod, on create and on update.
pub(crate) fn metadata_and_spec(pod: &Value, options: &PodValidationOptions) -> FieldErrors {
    let null = Value::Null;
    let spec = at(pod, "spec").unwrap_or(&null);
    let path = FieldPath::new("spec");
    let mut errors = meta::validate(pod, true, subdomain_rule);

    errors.extend(annotations::validate(
        pod,
        spec,
        &FieldPath::new("metadata.annotations"),
        options,
    ));

    errors.extend(pod_spec(spec, at(pod, "metadata"), &path, options));

    if str_at(spec, "serviceAccountName").is_empty() {
        errors.extend(tokens_without_account(spec, &path));
    }

    for list in ["containers", "initContainers"] {
        for (index, container) in list_at(spec, list).iter().enumerate() {
            errors.extend(untrimmed_image(container, &path.child(list).index(index)));
        }
    }

    errors
}

fn tokens_without_account(spec: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    for (index, volume) in list_at(spec, "volumes").iter().enumerate() {
        let sources = path.item("volumes", index);
        let sources = sources.child("projected.sources");

        for (index, source) in list_at(volume, "projected.sources").iter().enumerate() {
            if at(source, "serviceAccountToken").is_some() {
                let path = sources.index(index);
                let path = path.child("serviceAccountToken");

                errors.push(field::forbidden(
                    &path,
                    "must not be specified when serviceAccountName is not set",
                ));
            }
        }
    }

    errors
}

/// Rejects white space around the name of an image, which templates accept.
fn untrimmed_image(container: &Value, path: &FieldPath) -> Option<FieldError> {
    let image = str_at(container, "image");

    (image.trim() != image).then(|| {
        field::invalid(
            &path.child("image"),
            image,
            "must not have leading or trailing whitespace",
        )
    })
}

/// Validates the labels and annotations of a pod template.
pub(crate) fn template_metadata(
    template: &Value,
    path: &FieldPath,
    options: &PodValidationOptions,
) -> FieldErrors {
    let null = Value::Null;
    let meta = at(template, "metadata").unwrap_or(&null);
    let spec = at(template, "spec").unwrap_or(&null);
    let mut errors = validate_labels(meta, "labels", &path.child("labels"));
    errors.extend(validate_annotations(meta, &path.child("annotations")));

    errors.extend(annotations::validate(
        template,
        spec,
        &path.child("annotations"),
        options,
    ));

    errors
}

/// Validates a pod template.
pub(crate) fn template(template: &Value, path: &FieldPath, options: &PodValidationOptions) -> FieldErrors {
    let null = Value::Null;
    let spec = at(template, "spec").unwrap_or(&null);
    let spec_path = path.child("spec");
    let mut errors = template_metadata(template, path, options);
    errors.extend(pod_spec(spec, None, &spec_path, options));

    errors.extend(only_if(annotations::has_profile(template), || {
        annotations::match_fields(template, spec, &spec_path)
    }));

    if !list_at(spec, "ephemeralContainers").is_empty() {
        let text = "ephemeral containers not allowed in pod template";
        errors.push(field::forbidden(&spec_path.child("ephemeralContainers"), text));
    }

    errors
}

/// Validates a pod spec. `pod_meta` is the metadata of the pod; for templates it is absent.
pub(crate) fn pod_spec(
    spec: &Value,
    pod_meta: Option<&Value>,
    path: &FieldPath,
    options: &PodValidationOptions,
) -> FieldErrors {
    let has = &PodSpec::of(spec);
    let mut errors = FieldErrors::new();

    if !has.grace.is_set() {
        errors.push(field::required(&path.child("terminationGracePeriodSeconds"), ""));
    }

    let (volumes, volume_errors) =
        volumes::validate(has.volumes.items(), pod_meta, &path.child("volumes"), options);

    errors.extend(volume_errors);
    let claims = claims::names(has.resource_claims.items());
    let (has_context, has_value_source) = Default::default();

    let scope = PodSpecScope {
        spec,
        has,
        options,
        volumes,
        claims,
        has_context,
        has_value_source,
    };

    errors.extend(with(has.resource_claims, || {
        claims::validate(spec, pod_meta, &path.child("resourceClaims"))
    }));

    errors.extend(containers::main(&scope, &path.child("containers")));

    errors.extend(with(has.init_containers, || {
        containers::init(&scope, &path.child("initContainers"))
    }));

    errors.extend(with(has.ephemeral_containers, || {
        containers::ephemeral(&scope, &path.child("ephemeralContainers"))
    }));

    errors.extend(with(has.resources, || resources::pod_level(&scope, path)));

    errors.extend(with(has.host_network, || {
        network::host_ports(spec, path, options)
    }));

    errors.extend(restart_policy(has.restart_policy.text(), path));
    errors.extend(network::dns_policy(has.dns_policy.text(), path));

    errors.extend(with(has.node_selector, || {
        validate_labels(spec, "nodeSelector", &path.child("nodeSelector"))
    }));

    let has_context = has
        .security_context
        .map()
        .is_some_and(|context| !context.is_empty());

    errors.extend(only_if(
        has_context || has.share_process_namespace.is_set(),
        || security::pod(spec, path, options),
    ));

    errors.extend(placement(&scope, path));

    errors.extend(only_if(has_context || scope.has_context.get(), || {
        os::host_process(spec, path)
    }));

    errors.extend(with(has.host_users, || security::host_users(spec, path, options)));

    errors.extend(with(has.hostname_override, || {
        network::hostname_override(spec, path)
    }));

    errors.extend(references(&scope, path));
    errors.extend(with(has.os, || os::validate(spec, path)));

    errors.extend(with(has.scheduling_group, || {
        scheduling_group(spec, &path.child("schedulingGroup"))
    }));

    errors.extend(only_if(scope.has_value_source.get(), || {
        env::file_volumes(spec, path)
    }));

    errors
}

/// Runs rules that concern only specs or containers with this field.
#[inline]
#[track_caller]
fn with(field: OptionalValue<'_>, rules: impl FnOnce() -> FieldErrors) -> FieldErrors {
    only_if(field.is_set(), rules)
}

/// Validates the fields that decide where and when the pod runs, and the field that upstream validates between them.
fn placement(scope: &PodSpecScope<'_>, path: &FieldPath) -> FieldErrors {
    let PodSpecScope {
        spec, has, options, ..
    } = *scope;

    let mut errors = with(has.affinity, || {
        scheduling::affinity(spec, options, &path.child("affinity"))
    });

    let needs_config = has.dns_config.is_set() || has.dns_policy.text() == "None";

    errors.extend(only_if(needs_config, || {
        network::dns_config(spec, &path.child("dnsConfig"))
    }));

    errors.extend(with(has.readiness_gates, || {
        scheduling::readiness_gates(spec, &path.child("readinessGates"))
    }));

    errors.extend(with(has.scheduling_gates, || {
        scheduling::gates(spec, &path.child("schedulingGates"))
    }));

    let path = path.child("topologySpreadConstraints");

    errors.extend(with(has.spread, || {
        scheduling::spread_constraints(spec, options, &path)
    }));

    errors
}

/// Validates the names of other objects and the fields that upstream validates between them.
fn references(scope: &PodSpecScope<'_>, path: &FieldPath) -> FieldErrors {
    let PodSpecScope {
        spec, has, options, ..
    } = *scope;

    let mut errors = optional_subdomain(has.service_account_name, &path.child("serviceAccountName"));
    errors.extend(optional_subdomain(has.node_name, &path.child("nodeName")));
    let deadline = has.active_deadline_seconds.value().as_i64();

    if let Some(seconds) = deadline.filter(|seconds| !(1..=i64::from(i32::MAX)).contains(seconds)) {
        let text = inclusive_range(1, i64::from(i32::MAX));

        errors.push(field::invalid(
            &path.child("activeDeadlineSeconds"),
            seconds,
            text,
        ));
    }

    for (name, value) in [
        ("hostname", has.hostname.text()),
        ("subdomain", has.subdomain.text()),
    ] {
        if !value.is_empty() {
            errors.extend(label(value, &path.child(name)));
        }
    }

    errors.extend(scheduling::tolerations(
        has.tolerations.items(),
        options,
        &path.child("tolerations"),
    ));

    errors.extend(with(has.host_aliases, || {
        network::host_aliases(spec, &path.child("hostAliases"))
    }));

    errors.extend(optional_subdomain(
        has.priority_class_name,
        &path.child("priorityClassName"),
    ));

    if let Some(name) = has.runtime_class_name.value().as_str() {
        errors.extend(subdomain(name, &path.child("runtimeClassName")));
    }

    errors.extend(preemption_policy(
        has.preemption_policy,
        &path.child("preemptionPolicy"),
    ));

    errors.extend(with(has.overhead, || {
        resources::overhead(spec, options, &path.child("overhead"))
    }));

    errors
}

fn optional_subdomain(name: OptionalValue<'_>, path: &FieldPath) -> FieldErrors {
    if name.text().is_empty() {
        FieldErrors::new()
    } else {
        subdomain(name.text(), path)
    }
}

fn restart_policy(policy: &str, path: &FieldPath) -> Option<FieldError> {
    let path = path.child("restartPolicy");

    match policy {
        "Always" | "OnFailure" | "Never" => None,
        "" => Some(field::required(&path, "")),
        other => Some(field::not_supported(
            &path,
            other,
            &["Always", "OnFailure", "Never"],
        )),
    }
}

fn preemption_policy(policy: OptionalValue<'_>, path: &FieldPath) -> Option<FieldError> {
    match policy.value().as_str()? {
        "PreemptLowerPriority" | "Never" => None,
        "" => Some(field::required(path, "")),
        other => Some(field::not_supported(
            path,
            other,
            &["PreemptLowerPriority", "Never"],
        )),
    }
}

fn scheduling_group(spec: &Value, path: &FieldPath) -> FieldErrors {
    let Some(group) = at(spec, "schedulingGroup") else {
        return FieldErrors::new();
    };

    match at(group, "podGroupName").and_then(Value::as_str) {
        Some(name) => subdomain(name, &path.child("podGroupName")),
        None => {
            let path = path.child("podGroupName");
            field::invalid(&path, None, "must specify one of: `podGroupName`").into()
        }
    }
}

fn label(value: &str, path: &FieldPath) -> FieldErrors {
    field::invalid_each(path, value, dns_label(value))
}

fn subdomain(value: &str, path: &FieldPath) -> FieldErrors {
    field::invalid_each(path, value, dns_subdomain(value))
}

fn qualified(value: &str, path: &FieldPath) -> FieldErrors {
    field::invalid_each(path, value, qualified_name(value))
}

fn not_negative(value: i64, path: &FieldPath) -> Option<FieldError> {
    (value < 0).then(|| field::invalid(path, value, meta::NOT_NEGATIVE))
}

fn positive(value: i64, path: &FieldPath) -> Option<FieldError> {
    (value <= 0).then(|| field::invalid(path, value, "must be greater than zero"))
}

/// The path for errors about the whole object. Upstream prints an empty path as `[]`.
pub(crate) fn whole() -> FieldPath<'static> {
    FieldPath::new("[]")
}
