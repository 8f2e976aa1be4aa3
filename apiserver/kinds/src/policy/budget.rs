//! PodDisruptionBudgets: limits for the number of pods that are unavailable at the same time.
//!
//! Upstream: `pkg/registry/policy/poddisruptionbudget`, `pkg/apis/policy/validation`.

use std::sync::LazyLock;

use jiff::Timestamp;
use json_tree::{Value, json};

use crate::apps::amount;
use crate::columns::{self, TableColumn};
use crate::conditions;
use crate::core::pod::internal;
use crate::field::{self, FieldErrors, FieldPath};
use crate::meta::not_negative;
use crate::selector::{SelectorValidationOptions, has_invalid_value, validate_label_selector};
use crate::tree::{at, carry_over, int_at, set};
use crate::{ResourceDescriptor, Strategy, Subresource, Tree, meta};

pub(super) struct PdbStrategy;

static RESOURCE: LazyLock<&'static ResourceDescriptor> =
    LazyLock::new(|| ResourceDescriptor::known("policy", "v1", "poddisruptionbudgets"));

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Min Available", "Number of pods that must be available."),
    TableColumn::text("Max Unavailable", "Number of pods that may be unavailable."),
    TableColumn::integer("Allowed Disruptions", "Number of pods that can be evicted now."),
    TableColumn::AGE,
];

const UNHEALTHY_POLICIES: [&str; 2] = ["AlwaysAllow", "IfHealthyBudget"];

impl Strategy for PdbStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        &RESOURCE
    }

    fn prepare_create(&self, obj: &mut Tree) {
        let status =
            json!({"disruptionsAllowed": 0, "currentHealthy": 0, "desiredHealthy": 0, "expectedPods": 0});

        set(obj, "status", status);
        meta::start_generation(obj);
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Tree, old: &Tree) {
        if sub == Subresource::Status {
            carry_over(new, old, "spec");
            return;
        }

        carry_over(new, old, "status");
        meta::count_generation(new, old, &["spec"]);
    }

    fn validate(&self, obj: &Tree) -> FieldErrors {
        spec_errors(obj, SelectorValidationOptions::default())
    }

    fn validate_update(&self, sub: Subresource, new: &Tree, old: &Tree) -> FieldErrors {
        if sub == Subresource::Status {
            return status_errors(new);
        }

        let null = Value::Null;
        let any_values = has_invalid_value(at(old, "spec").unwrap_or(&null), "selector");

        spec_errors(
            new,
            SelectorValidationOptions {
                any_values,
                ..SelectorValidationOptions::default()
            },
        )
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Tree, now: Timestamp) -> Vec<Tree> {
        let bound = |name: &str| match at(obj, name) {
            Some(Value::String(share)) => json!(share),
            Some(number) => json!(number.to_string()),
            None => json!("N/A"),
        };

        vec![
            columns::name(obj),
            bound("spec.minAvailable"),
            bound("spec.maxUnavailable"),
            json!(int_at(obj, "status.disruptionsAllowed").unwrap_or(0)),
            columns::age(obj, now),
        ]
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }
}

fn spec_errors(obj: &Value, leniency: SelectorValidationOptions) -> FieldErrors {
    let null = Value::Null;
    let spec = at(obj, "spec").unwrap_or(&null);
    let path = FieldPath::new("spec");
    let bounds = ["minAvailable", "maxUnavailable"].map(|name| (name, at(spec, name)));
    let mut errors = FieldErrors::new();

    if bounds.iter().all(|(_, bound)| bound.is_some()) {
        let value = internal::bad_value("PodDisruptionBudgetSpec", Some(spec));

        errors.push(field::invalid(
            &path,
            value,
            "minAvailable and maxUnavailable cannot be both set",
        ));
    }

    for (name, bound) in bounds.into_iter().filter(|(_, bound)| bound.is_some()) {
        errors.extend(amount::validate(bound, &path.child(name)));
        errors.extend(amount::at_most_all(bound, &path.child(name)));
    }

    errors.extend(validate_label_selector(
        spec,
        "selector",
        leniency,
        &path.child("selector"),
    ));

    let policy = at(spec, "unhealthyPodEvictionPolicy").and_then(Value::as_str);

    if let Some(policy) = policy.filter(|policy| !UNHEALTHY_POLICIES.contains(policy)) {
        errors.push(field::not_supported(
            &path.child("unhealthyPodEvictionPolicy"),
            policy,
            &UNHEALTHY_POLICIES,
        ));
    }

    errors
}

fn status_errors(obj: &Value) -> FieldErrors {
    let null = Value::Null;
    let status = at(obj, "status").unwrap_or(&null);
    let path = FieldPath::new("status");
    let mut errors = conditions::validate(status, &path.child("conditions"));

    for name in [
        "disruptionsAllowed",
        "currentHealthy",
        "desiredHealthy",
        "expectedPods",
    ] {
        errors.extend(not_negative(status, name, &path));
    }

    errors
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_has_at_most_one_bound() {
        let check = |spec: Value, errors: &[&str]| {
            let budget = json!({"metadata": {"name": "b", "namespace": "n"}, "spec": spec});

            let texts: Vec<String> = PdbStrategy
                .validate(&budget)
                .iter()
                .map(ToString::to_string)
                .collect();

            assert_eq!(texts, errors);
        };

        check(json!({}), &[]);
        check(json!({"minAvailable": "50%", "selector": {}}), &[]);

        check(
            json!({"minAvailable": 1, "maxUnavailable": "5%", "selector": {"matchLabels": {"a": "b"}}}),
            &[
                r#"spec: Invalid value: {"MinAvailable":1,"Selector":{"matchLabels":{"a":"b"}},"MaxUnavailable":"5%","UnhealthyPodEvictionPolicy":null}: minAvailable and maxUnavailable cannot be both set"#,
            ],
        );

        check(
            json!({"maxUnavailable": -1}),
            &["spec.maxUnavailable: Invalid value: -1: must be greater than or equal to 0"],
        );
    }

    #[test]
    fn table_cells_show_the_bound() {
        let budget = json!({"metadata": {"name": "b"}, "spec": {"maxUnavailable": "30%"}, "status": {"disruptionsAllowed": 2}});
        let cells = PdbStrategy.row(&budget, Timestamp::UNIX_EPOCH);
        assert_eq!(cells[..4], [json!("b"), json!("N/A"), json!("30%"), json!(2)]);
    }
}
