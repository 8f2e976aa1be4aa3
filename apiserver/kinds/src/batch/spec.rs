//! Validation and defaults of a Job's spec, in a Job and in the template of a CronJob.

use json_tree::{Value, json};

use super::policies;
use crate::core::pod::validate::{self, PodValidationOptions};
use crate::core::pod::{defaults, warnings as pod_warnings};
use crate::core::workload::{selector, template};
use crate::domain_path;
use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::meta::not_negative;
use crate::selector::{SelectorValidationOptions, has_invalid_value, validate_label_selector};
use crate::tree::{at, at_mut, int_at, list_at_mut, map_at, set, set_default, str_at};

/// Maximum parallelism of an indexed job.
const PARALLELISM_MAX: i64 = 100_000;
/// Maximum value of `maxFailedIndexes`.
const FAILED_INDEXES_MAX: i64 = 100_000;
/// Number of completions above which lower limits apply to an indexed job with a backoff limit per index.
const COMPLETIONS_SOFT: i64 = 100_000;
/// Maximum value of `maxFailedIndexes` above [`COMPLETIONS_SOFT`] completions.
const FAILED_INDEXES_BEYOND: i64 = 10_000;
/// Maximum parallelism above [`COMPLETIONS_SOFT`] completions.
const PARALLELISM_BEYOND: i64 = 10_000;
/// Maximum size of `managedBy`.
const MANAGED_BY_BYTES_MAX: usize = 63;

/// Rules that are relaxed because the stored job already violates them.
#[derive(Debug, Clone, Default)]
pub(super) struct JobValidationOptions {
    pub(super) template: PodValidationOptions,
    /// The template was created before the labels had a domain.
    pub(super) old_labels: bool,
    any_values: bool,
}

impl JobValidationOptions {
    /// The relaxed rules for a job that replaces `old`.
    pub(super) fn of(old: &Value) -> JobValidationOptions {
        let null = Value::Null;
        let labels = map_at(old, "spec.template.metadata.labels");
        let has = |label: &str| labels.is_some_and(|labels| labels.contains_key(label));

        JobValidationOptions {
            template: template::options(Some(old)),
            old_labels: !has("batch.kubernetes.io/job-name") || !has("batch.kubernetes.io/controller-uid"),
            any_values: has_invalid_value(at(old, "spec").unwrap_or(&null), "selector"),
        }
    }
}

/// Sets the defaults inside the spec that also apply in CronJobs.
pub(super) fn default_template(spec: &mut Value) {
    set_default(spec, "template", json!({}));

    if let Some(template) = at_mut(spec, "template") {
        defaults::template(template);
    }

    for rule in list_at_mut(spec, "podFailurePolicy.rules") {
        for condition in list_at_mut(rule, "onPodConditions") {
            if str_at(condition, "status").is_empty() {
                set(condition, "status", "True");
            }
        }
    }
}

/// Validates the spec of a Job.
pub(super) fn errors(job: &Value, waivers: &JobValidationOptions) -> FieldErrors {
    let null = Value::Null;
    let spec = at(job, "spec").unwrap_or(&null);
    let path = FieldPath::new("spec");
    let mut errors = content_errors(spec, &path, &waivers.template);

    let leniency = SelectorValidationOptions {
        any_values: waivers.any_values,
        ..SelectorValidationOptions::default()
    };

    if at(spec, "selector").is_none() {
        errors.push(field::required(&path.child("selector"), ""));
    }

    errors.extend(validate_label_selector(
        spec,
        "selector",
        leniency,
        &path.child("selector"),
    ));

    let template = at(spec, "template").unwrap_or(&null);

    if selector::is_usable(spec) {
        errors.extend(selector::mismatch(spec, template, &path.child("template")));
    }

    errors
}

/// Validates a spec without its selector, which a CronJob's template does not have.
pub(super) fn content_errors(spec: &Value, path: &FieldPath, options: &PodValidationOptions) -> FieldErrors {
    let null = Value::Null;

    let mut errors: FieldErrors = [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ]
    .into_iter()
    .filter_map(|name| not_negative(spec, name, path))
    .collect();

    if at(spec, "maxFailedIndexes").is_some() && at(spec, "backoffLimitPerIndex").is_none() {
        let path = path.child("backoffLimitPerIndex");
        errors.push(field::required(&path, "when maxFailedIndexes is specified"));
    }

    errors.extend(managed_by_errors(spec, &path.child("managedBy")));
    errors.extend(mode_errors(spec, path));
    errors.extend(policies::failure_errors(spec, &path.child("podFailurePolicy")));
    errors.extend(policies::success_errors(spec, &path.child("successPolicy")));
    errors.extend(replacement_error(spec, &path.child("podReplacementPolicy")));
    let template_path = path.child("template");

    errors.extend(validate::template(
        at(spec, "template").unwrap_or(&null),
        &template_path,
        options,
    ));

    errors.extend(restart_error(
        spec,
        &template_path.child("spec").child("restartPolicy"),
    ));

    errors
}

fn managed_by_errors(spec: &Value, path: &FieldPath) -> FieldErrors {
    let Some(name) = at(spec, "managedBy").and_then(Value::as_str) else {
        return FieldErrors::new();
    };

    let mut errors = domain_path::validate(name, path);

    if name.len() > MANAGED_BY_BYTES_MAX {
        errors.push(field::too_long(path, MANAGED_BY_BYTES_MAX));
    }

    errors
}

fn mode_errors(spec: &Value, path: &FieldPath) -> FieldErrors {
    let mode = at(spec, "completionMode").and_then(Value::as_str);
    let mut errors = FieldErrors::new();

    if let Some(unknown) = mode.filter(|mode| !matches!(*mode, "NonIndexed" | "Indexed")) {
        errors.push(field::not_supported(
            &path.child("completionMode"),
            unknown,
            &["NonIndexed", "Indexed"],
        ));
    }

    match mode {
        Some("Indexed") => errors.extend(indexed_errors(spec, path)),
        None | Some("NonIndexed") => {
            for name in ["backoffLimitPerIndex", "maxFailedIndexes"] {
                if let Some(number) = int_at(spec, name) {
                    errors.push(field::invalid(
                        &path.child(name),
                        number,
                        "requires indexed completion mode",
                    ));
                }
            }
        }
        Some(_) => {}
    }

    errors
}

fn indexed_errors(spec: &Value, path: &FieldPath) -> FieldErrors {
    let completions = int_at(spec, "completions");
    let parallelism = int_at(spec, "parallelism");
    let failed = int_at(spec, "maxFailedIndexes");
    let failed_path = path.child("maxFailedIndexes");
    let parallelism_path = path.child("parallelism");
    let mut errors = FieldErrors::new();

    if completions.is_none() {
        errors.push(field::required(
            &path.child("completions"),
            "when completion mode is Indexed",
        ));
    }

    if let Some(number) = parallelism.filter(|number| *number > PARALLELISM_MAX) {
        let text = format!("must be less than or equal to {PARALLELISM_MAX} when completion mode is Indexed");
        errors.push(field::invalid(&parallelism_path, number, text));
    }

    if let (Some(completions), Some(failed)) = (completions, failed)
        && failed > completions
    {
        errors.push(field::invalid(
            &failed_path,
            failed,
            "must be less than or equal to completions",
        ));
    }

    if let Some(number) = failed.filter(|number| *number > FAILED_INDEXES_MAX) {
        let text = format!("must be less than or equal to {FAILED_INDEXES_MAX}");
        errors.push(field::invalid(&failed_path, number, text));
    }

    if completions.is_none_or(|number| number <= COMPLETIONS_SOFT)
        || at(spec, "backoffLimitPerIndex").is_none()
    {
        return errors;
    }

    let beyond = |limit: i64| {
        format!(
            "must be less than or equal to {limit} when completions are above {COMPLETIONS_SOFT} and used with backoff limit per index"
        )
    };

    if failed.is_none() {
        let text = format!("must be specified when completions is above {COMPLETIONS_SOFT}");
        errors.push(field::required(&failed_path, text));
    }

    if let Some(number) = parallelism.filter(|number| *number > PARALLELISM_BEYOND) {
        errors.push(field::invalid(
            &parallelism_path,
            number,
            beyond(PARALLELISM_BEYOND),
        ));
    }

    if let Some(number) = failed.filter(|number| *number > FAILED_INDEXES_BEYOND) {
        errors.push(field::invalid(
            &failed_path,
            number,
            beyond(FAILED_INDEXES_BEYOND),
        ));
    }

    errors
}

fn replacement_error(spec: &Value, path: &FieldPath) -> Option<FieldError> {
    let policy = at(spec, "podReplacementPolicy")?.as_str()?;
    let has_failure_policy = at(spec, "podFailurePolicy").is_some();

    let allowed: &[&str] = if has_failure_policy {
        &["Failed"]
    } else {
        &["Failed", "TerminatingOrFailed"]
    };

    (!allowed.contains(&policy)).then(|| field::not_supported(path, policy, allowed))
}

fn restart_error(spec: &Value, path: &FieldPath) -> Option<FieldError> {
    match str_at(spec, "template.spec.restartPolicy") {
        "" | "Always" => Some(field::required(path, "valid values: \"OnFailure\", \"Never\"")),
        "OnFailure" if at(spec, "podFailurePolicy").is_some() => {
            let text = "only \"Never\" is supported when podFailurePolicy is specified";
            Some(field::invalid(path, "OnFailure", text))
        }
        "OnFailure" | "Never" => None,
        policy => Some(field::not_supported(path, policy, &["OnFailure", "Never"])),
    }
}

/// Warnings for the spec at `path`.
pub(super) fn warnings(spec: &Value, path: &FieldPath) -> Vec<String> {
    let mut warnings = Vec::new();
    let number = |name: &str| int_at(spec, name).unwrap_or(0);

    if str_at(spec, "completionMode") == "Indexed"
        && number("completions") > COMPLETIONS_SOFT
        && number("parallelism") > PARALLELISM_BEYOND
    {
        warnings.push(format!(
            "{path}: In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, Kubernetes might not be able to track completedIndexes when a big number of indexes fail"
        ));
    }

    if let Some(template) = at(spec, "template") {
        warnings.extend(pod_warnings::template(template, &path.child("template")));
    }

    warnings
}
