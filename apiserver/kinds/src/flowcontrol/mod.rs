//! Kinds of the flowcontrol.apiserver.k8s.io group, and its default objects.
//!
//! Upstream: `pkg/registry/flowcontrol`, `pkg/apis/flowcontrol`.

pub mod bootstrap;
mod flow_schema;
mod priority_level;
mod rules;

use std::collections::HashSet;

use json_tree::Value;

use crate::Strategy;
use crate::field::{self, FieldErrors, FieldPath};
use crate::tree::{at, carry_over, list_at, set, str_at};

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![
        &flow_schema::FlowSchemaStrategy,
        &priority_level::PriorityLevelConfigurationStrategy,
    ]
}

/// Restores everything except the status and the managed fields from `old`.
fn keep_all_but_status(new: &mut Value, old: &Value) {
    carry_over(new, old, "spec");
    let managed = at(new, "metadata.managedFields").cloned();
    carry_over(new, old, "metadata");

    if let Some(managed) = managed {
        set(new, "metadata.managedFields", managed);
    }
}

fn validate_conditions(obj: &Value) -> FieldErrors {
    let path = FieldPath::new("status.conditions");
    let mut seen = HashSet::new();
    let mut errors = FieldErrors::new();

    for (index, condition) in list_at(obj, "status.conditions").iter().enumerate() {
        let name = str_at(condition, "type");
        let path = path.index(index);
        let path = path.child("type");

        if !seen.insert(name) {
            errors.push(field::duplicate(&path, name));
        }

        if name.is_empty() {
            errors.push(field::required(&path, ""));
        }
    }

    errors
}

#[cfg(test)]
mod tests;
