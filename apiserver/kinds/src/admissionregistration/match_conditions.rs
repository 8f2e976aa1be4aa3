//! Match conditions: named CEL expressions that select requests.

use std::collections::HashSet;
use std::sync::LazyLock;

use cel_k8s::{CelEnvironment, CelType};
use json_tree::Value;

use super::expression;
use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::names::qualified_name;
use crate::tree::str_at;

const CONDITIONS_MAX: usize = 64;

/// Validates the conditions of a webhook or, with `params`, those of a policy with parameters.
pub(super) fn validate(conditions: &[Value], has_params: bool, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let mut names = HashSet::new();

    if conditions.len() > CONDITIONS_MAX {
        errors.push(field::too_many(path, conditions.len(), CONDITIONS_MAX));
    }

    for (index, condition) in conditions.iter().enumerate() {
        let path = path.index(index);
        let source = str_at(condition, "expression").trim();
        errors.extend(validate_expression(source, has_params, &path.child("expression")));
        let name = str_at(condition, "name");
        let path = path.child("name");

        if name.is_empty() {
            errors.push(field::required(&path, ""));
            continue;
        }

        errors.extend(field::invalid_each(&path, name, qualified_name(name)));

        if !names.insert(name) {
            errors.push(field::duplicate(&path, name));
        }
    }

    errors
}

fn validate_expression(source: &str, has_params: bool, path: &FieldPath) -> Option<FieldError> {
    static PLAIN: LazyLock<CelEnvironment> = LazyLock::new(CelEnvironment::for_admission);

    static WITH_PARAMS: LazyLock<CelEnvironment> =
        LazyLock::new(|| PLAIN.clone().with("params", CelType::Dyn));

    if source.is_empty() {
        return Some(field::required(path, ""));
    }

    let environment = if has_params { &WITH_PARAMS } else { &PLAIN };
    expression::check(environment, source, source, &[CelType::Bool], path)
}
