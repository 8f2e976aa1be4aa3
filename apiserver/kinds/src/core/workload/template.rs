//! The pod template of a workload: defaults, validation and warnings that all workloads share.

use json_tree::{Value, json};

use super::selector;
use crate::core::pod::validate::{self, PodValidationOptions};
use crate::core::pod::{defaults, features, warnings as pod_warnings};
use crate::field::{self, FieldErrors, FieldPath};
use crate::members::change_at;
use crate::names::dns_label;
use crate::tree::{at, set_default, str_at};

/// Sets the defaults of the template.
pub(crate) fn default(obj: &mut Value) {
    set_default(obj, "spec.template", json!({}));
    change_at(obj, "spec.template", defaults::template);
}

/// Removes fields that are behind disabled feature gates.
pub(crate) fn drop_disabled(obj: &mut Value, old: Option<&Value>) {
    let old = old.and_then(|old| at(old, "spec.template"));

    change_at(obj, "spec.template", |template| {
        features::drop_disabled(template, old)
    });
}

/// The relaxed rules for a template that replaces the one in `old`.
pub(crate) fn options(old: Option<&Value>) -> PodValidationOptions {
    PodValidationOptions::template(old.and_then(|old| at(old, "spec.template")))
}

/// Validates the selector and the template of a workload whose pods run until they are deleted. The template
/// is validated only when the selector can be evaluated.
pub(crate) fn selected(spec: &Value, path: &FieldPath, options: &PodValidationOptions) -> FieldErrors {
    let mut errors = selector::validate(spec, path);

    if errors.is_empty() || selector::is_usable(spec) {
        errors.extend(always_running(spec, path, options));
    } else {
        let value = selector::printed(at(spec, "selector"));

        errors.push(field::invalid(
            &path.child("selector"),
            value,
            "invalid label selector",
        ));
    }

    errors
}

/// Validates the template.
fn always_running(spec: &Value, path: &FieldPath, options: &PodValidationOptions) -> FieldErrors {
    let null = Value::Null;
    let template = at(spec, "template").unwrap_or(&null);
    let path = path.child("template");
    let mut errors: FieldErrors = selector::mismatch(spec, template, &path).into_iter().collect();
    errors.extend(validate::template(template, &path, options));
    errors.extend(runs_always(spec, &path, "ReplicaSet"));
    errors
}

/// Validates the fields of a template at `path` whose pods must run until they are deleted. `kind` is the
/// workload's kind in the error text.
pub(crate) fn runs_always(spec: &Value, path: &FieldPath, kind: &str) -> FieldErrors {
    let path = path.child("spec");
    let mut errors = FieldErrors::new();
    let policy = str_at(spec, "template.spec.restartPolicy");

    if policy != "Always" {
        errors.push(field::not_supported(
            &path.child("restartPolicy"),
            policy,
            &["Always"],
        ));
    }

    if at(spec, "template.spec.activeDeadlineSeconds").is_some() {
        let text = format!("activeDeadlineSeconds in {kind} is not Supported");
        errors.push(field::forbidden(&path.child("activeDeadlineSeconds"), text));
    }

    errors
}

/// Warnings for a workload whose pods are named after it. For an update, the template is checked only if the
/// generation changed.
pub(crate) fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let mut warnings: Vec<String> = if old.is_none() {
        name_warning(new).into_iter().collect()
    } else {
        Vec::new()
    };

    warnings.extend(content_warnings(new, old));
    warnings
}

/// The warning for a name that is not a DNS label and therefore unsuitable as a prefix of pod names.
pub(crate) fn name_warning(obj: &Value) -> Option<String> {
    let texts = dns_label(str_at(obj, "metadata.name"));

    (!texts.is_empty()).then(|| {
        format!(
            "metadata.name: this is used in Pod names and hostnames, which can result in surprising behavior; a DNS label is recommended: [{}]",
            texts.join(" ")
        )
    })
}

/// Warnings for the template. For an update, there are none if the generation did not change.
pub(crate) fn content_warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    if old.is_some_and(|old| crate::meta::generation(old) == crate::meta::generation(new)) {
        return Vec::new();
    }

    let path = FieldPath::new("spec.template");
    at(new, "spec.template").map_or_else(Vec::new, |template| pod_warnings::template(template, &path))
}
