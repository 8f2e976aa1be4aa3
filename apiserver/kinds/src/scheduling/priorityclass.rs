//! PriorityClasses: names for the priorities of pods.
//!
//! Upstream: `pkg/registry/scheduling/priorityclass`, `pkg/apis/scheduling/validation`.

use json_tree::{Value, json};

use crate::columns::{self, TableColumn};
use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::meta::{self, validate_immutable};
use crate::names::subdomain_rule;
use crate::tree::{at, bool_at, int_at, set_default, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource};

/// The classes that every cluster has: name, value and description. They cannot be deleted.
pub(crate) const SYSTEM: [(&str, i64, &str); 2] = [
    (
        "system-node-critical",
        2_000_001_000,
        "Used for system critical pods that must not be moved from their current node.",
    ),
    (
        "system-cluster-critical",
        2_000_000_000,
        "Used for system critical pods that must run in the cluster, but can be moved to another node if necessary.",
    ),
];

/// The maximum value of a class other than the system classes.
const VALUE_MAX: i64 = 1_000_000_000;

/// The prefix of the names of system classes.
const SYSTEM_PREFIX: &str = "system-";

/// The name under which the default class is indexed.
pub const GLOBAL_DEFAULT: &str = "globalDefault";

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::integer("Value", "Priority of pods with this class."),
    TableColumn::boolean(
        "Global-Default",
        "Whether this is the default for pods without a class.",
    ),
    TableColumn::AGE,
    TableColumn::text(
        "PreemptionPolicy",
        "Whether pods with this class can preempt others.",
    ),
];

pub(super) struct PriorityClassStrategy;

impl Strategy for PriorityClassStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("scheduling.k8s.io", "v1", "priorityclasses")
    }

    fn default(&self, obj: &mut Value) {
        set_default(obj, "preemptionPolicy", "PreemptLowerPriority");
    }

    fn prepare_create(&self, obj: &mut Value) {
        meta::start_generation(obj);
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, false, subdomain_rule);
        errors.extend(reserved(obj));
        let path = FieldPath::new("preemptionPolicy");

        match at(obj, "preemptionPolicy").and_then(Value::as_str) {
            None | Some("PreemptLowerPriority" | "Never") => {}
            Some("") => errors.push(field::required(&path, "")),
            Some(policy) => {
                errors.push(field::not_supported(
                    &path,
                    policy,
                    &["PreemptLowerPriority", "Never"],
                ));
            }
        }

        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);

        if int_at(new, "value").unwrap_or(0) != int_at(old, "value").unwrap_or(0) {
            errors.push(field::forbidden(
                &FieldPath::new("value"),
                "may not be changed in an update.",
            ));
        }

        errors.extend(validate_immutable(new, old, "preemptionPolicy"));
        errors
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        vec![
            columns::name(obj),
            json!(int_at(obj, "value").unwrap_or(0)),
            json!(bool_at(obj, "globalDefault").unwrap_or(false)),
            columns::age(obj, now),
            json!(str_at(obj, "preemptionPolicy")),
        ]
    }

    fn attributes(&self, obj: &Value) -> Vec<(&'static str, String)> {
        if is_default(obj) {
            vec![(GLOBAL_DEFAULT, "true".to_owned())]
        } else {
            Vec::new()
        }
    }
}

/// Whether this is the default class for pods.
pub fn is_default(class: &Value) -> bool {
    bool_at(class, "globalDefault") == Some(true)
}

/// Whether this is the name of a system class.
pub fn is_system(name: &str) -> bool {
    SYSTEM.iter().any(|(known, ..)| *known == name)
}

/// The system classes as objects.
pub fn system_objects() -> Vec<Value> {
    let class = |(name, value, description): &(&str, i64, &str)| {
        json!({
            "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name},
            "value": value, "description": description,
        })
    };

    SYSTEM.iter().map(class).collect()
}

fn reserved(obj: &Value) -> Option<FieldError> {
    let name = str_at(obj, "metadata.name");
    let value = int_at(obj, "value").unwrap_or(0);

    if !name.starts_with(SYSTEM_PREFIX) {
        let text = format!("maximum allowed value of a user defined priority is {VALUE_MAX}");
        return (value > VALUE_MAX).then(|| field::forbidden(&FieldPath::new("value"), text));
    }

    let reason = match SYSTEM.iter().find(|(known, ..)| *known == name) {
        None => format!("{name} is not a known system priority class"),
        Some((_, known, _)) if *known != value => format!("value of {name} PriorityClass must be {known}"),
        Some(_) if is_default(obj) => format!("globalDefault of {name} PriorityClass must be false"),
        Some(_) => return None,
    };

    let text = format!(
        "priority class names with '{SYSTEM_PREFIX}' prefix are reserved for system use only. error: {reason}"
    );

    Some(field::forbidden(&FieldPath::new("metadata.name"), text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, value: i64, default: bool, endings: &[&str]) {
        let class = json!({"metadata": {"name": name}, "value": value, "globalDefault": default});

        let errors: Vec<String> = PriorityClassStrategy
            .validate(&class)
            .iter()
            .map(|error| error.detail.clone())
            .collect();

        assert_eq!(errors.len(), endings.len(), "{errors:?}");

        assert!(
            errors
                .iter()
                .zip(endings)
                .all(|(error, ending)| error.ends_with(*ending)),
            "{errors:?}"
        );
    }

    #[test]
    fn names_and_values_of_system_classes_are_reserved() {
        check("a", VALUE_MAX, true, &[]);
        check("a", VALUE_MAX + 1, false, &["is 1000000000"]);
        check("a", -5, false, &[]);
        check("system-node-critical", 2_000_001_000, false, &[]);

        check(
            "system-node-critical",
            1,
            false,
            &["error: value of system-node-critical PriorityClass must be 2000001000"],
        );

        check(
            "system-node-critical",
            2_000_001_000,
            true,
            &["error: globalDefault of system-node-critical PriorityClass must be false"],
        );

        check(
            "system-x",
            1,
            false,
            &["error: system-x is not a known system priority class"],
        );
    }
}
