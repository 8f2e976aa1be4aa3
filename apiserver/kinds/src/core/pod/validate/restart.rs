//! Validation of a container's restart policy, its restart rules and its resize policy.

use std::collections::BTreeSet;

use json_tree::Value;

use super::{FieldPath, PodSpecScope};
use crate::field::{self, FieldErrors};
use crate::tree::{at, list_at, str_at};

/// Maximum number of restart rules of a container.
const RULES_MAX: usize = 20;

/// Maximum number of exit codes in a rule.
const EXIT_CODES_MAX: usize = 255;

/// Validates the restart policy and the restart rules of a main container.
pub(super) fn container_policy(container: &Value, path: &FieldPath) -> FieldErrors {
    let rules = list_at(container, "restartPolicyRules");
    let policy_path = path.child("restartPolicy");
    let mut errors = FieldErrors::new();

    match at(container, "restartPolicy").and_then(Value::as_str) {
        None if rules.is_empty() => return errors,
        None => errors.push(field::required(
            &policy_path,
            "must specify restartPolicy when restart rules are used",
        )),
        Some("Always" | "Never" | "OnFailure") => {}
        Some(other) => {
            errors.push(field::not_supported(
                &policy_path,
                other,
                &["Always", "Never", "OnFailure"],
            ));
        }
    }

    let path = path.child("restartPolicyRules");

    if rules.len() > RULES_MAX {
        errors.push(field::too_many(&path, rules.len(), RULES_MAX));
    }

    for (index, rule) in rules.iter().enumerate() {
        errors.extend(self::rule(rule, &path.index(index)));
    }

    errors
}

/// Validates the restart policy and the restart rules of an init container.
pub(super) fn init_container_policy(container: &Value, path: &FieldPath) -> FieldErrors {
    let errors = container_policy(container, path);

    if at(container, "restartPolicy").is_none() {
        // Upstream does not validate the rules if there is no policy.
        return errors.into_iter().take(1).collect();
    }

    errors
}

fn rule(rule: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let action = str_at(rule, "action");

    if !matches!(action, "Restart" | "RestartAllContainers") {
        errors.push(field::not_supported(
            &path.child("action"),
            action,
            &["Restart", "RestartAllContainers"],
        ));
    }

    let path = path.child("exitCodes");

    let Some(exit_codes) = at(rule, "exitCodes") else {
        errors.push(field::required(&path, "must be specified"));
        return errors;
    };

    let operator = str_at(exit_codes, "operator");

    if !matches!(operator, "In" | "NotIn") {
        errors.push(field::not_supported(
            &path.child("operator"),
            operator,
            &["In", "NotIn"],
        ));
    }

    let values = list_at(exit_codes, "values").len();

    if values > EXIT_CODES_MAX {
        errors.push(field::too_many(&path.child("values"), values, EXIT_CODES_MAX));
    }

    errors
}

/// Validates the resize policy of a container.
pub(super) fn resize_policy(container: &Value, scope: &PodSpecScope<'_>, path: &FieldPath) -> FieldErrors {
    let never = str_at(scope.spec, "restartPolicy") == "Never";
    let mut seen = BTreeSet::new();
    let mut errors = FieldErrors::new();

    for (index, policy) in list_at(container, "resizePolicy").iter().enumerate() {
        let resource = str_at(policy, "resourceName");
        let restart = str_at(policy, "restartPolicy");

        if !seen.insert(resource) {
            errors.push(field::duplicate(&path.index(index), resource));
        }

        match resource {
            "cpu" | "memory" => {}
            "" => errors.push(field::required(path, "")),
            other => errors.push(field::not_supported(path, other, &["cpu", "memory"])),
        }

        match restart {
            "NotRequired" | "RestartContainer" => {}
            "" => errors.push(field::required(path, "")),
            other => errors.push(field::not_supported(
                path,
                other,
                &["NotRequired", "RestartContainer"],
            )),
        }

        if never && restart != "NotRequired" {
            let text = "must be 'NotRequired' when pod `restartPolicy` is 'Never'";
            errors.push(field::invalid(path, restart, text));
        }
    }

    errors
}

/// Rejects a restart on resize for init containers that are not sidecars.
pub(super) fn no_restart_on_resize(container: &Value, path: &FieldPath) -> FieldErrors {
    let restarts = |policy: &Value| str_at(policy, "restartPolicy") == "RestartContainer";

    list_at(container, "resizePolicy")
        .iter()
        .enumerate()
        .filter(|(_, policy)| restarts(policy))
        .map(|(index, _)| {
            let path = path.item("resizePolicy", index);
            let path = path.child("restartPolicy");
            let text = "must not be set to 'RestartContainer' for non-sidecar initContainers";
            field::invalid(&path, "RestartContainer", text)
        })
        .collect()
}
