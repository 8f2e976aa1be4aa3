//! Defaults in schemas: they must be valid themselves.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/apiserver/schema/defaulting`.

use json_tree::Value;
use schema::structural::StructuralSchema;

use crate::apiextensions::rules::{self, RuleNode};
use crate::apiextensions::{embedded, value};
use crate::field::{self, FieldErrors, FieldPath};

/// Validates the defaults of a schema and of the schemas below it. `tree` is the schema in JSON.
pub(super) fn validate(schema: &StructuralSchema, tree: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();
    below(schema, tree, path, &mut Some(rules::BUDGET), &mut errors);
    errors
}

/// `budget` is the rest of the cost that validation rules may have.
fn below(
    schema: &StructuralSchema,
    tree: &Value,
    path: &FieldPath,
    budget: &mut Option<u64>,
    errors: &mut FieldErrors,
) {
    if let Some(default) = &schema.default {
        let place = path.child("default");

        if !schema.is_pruned(default) {
            errors.push(field::invalid(&place, default, "must not have unknown fields"));
        }

        let mut found = embedded::validate(schema, default, &place.to_string());

        if found.is_empty() {
            found = value::validate(schema, default, None, &place.to_string());
        }

        if found.is_empty() && schema.has_rules {
            found = break_rules(schema, tree, default, &place, budget);
        }

        errors.extend(found);
    }

    if let Some(items) = &schema.items {
        below(items, &tree["items"], &path.child("items"), budget, errors);
    }

    for (name, property) in &schema.properties {
        below(
            property,
            &tree["properties"][&**name],
            &path.child("properties").key(name),
            budget,
            errors,
        );
    }
}

/// The validation rules that a default violates, both where it replaces the same value and where there was none.
fn break_rules(
    schema: &StructuralSchema,
    tree: &Value,
    default: &Value,
    path: &FieldPath,
    budget: &mut Option<u64>,
) -> FieldErrors {
    let Some(rules) = RuleNode::read(tree, schema.embedded) else {
        return FieldErrors::new();
    };

    for old in [Some((default, None)), None] {
        let Some(rest) = *budget else { break };
        let evaluation = rules::evaluate(&rules, path, default, old, rest);
        *budget = evaluation.rest;

        if !evaluation.errors.is_empty() {
            return evaluation.errors;
        }
    }

    FieldErrors::new()
}
