//! Sets missing fields to the defaults of the schema.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/apiserver/schema/defaulting`.

use super::StructuralSchema;
use crate::Tree;
use crate::budget::{TreeBudget, TreeLimitError};

/// Whether [`apply`] would change anything. A tree that has all its defaults keeps sharing its maps.
pub(super) fn are_missing(schema: &StructuralSchema, tree: &Tree) -> bool {
    let in_element = |schema: &StructuralSchema, value: &Tree| {
        (schema.default.is_some() && is_missing(value, schema)) || are_missing(schema, value)
    };

    match tree {
        _ if !schema.holds_defaults => false,
        Tree::Object(object) => {
            defaulted(schema).any(|(name, _)| !object.contains_key(name))
                || object.iter().any(|(key, value)| {
                    matches!(value, Tree::Null | Tree::Object(_) | Tree::Array(_))
                        && schema.member(key).is_some_and(|schema| in_element(schema, value))
                })
        }
        Tree::Array(items) => schema
            .items
            .as_ref()
            .is_some_and(|schema| items.iter().any(|item| in_element(schema, item))),
        _ => false,
    }
}

/// Spends what [`apply`] would add. It changes nothing, so that an object gets all of its defaults or none.
pub(super) fn measure(
    schema: &StructuralSchema,
    tree: &Tree,
    level: usize,
    growth: &mut TreeBudget,
) -> Result<(), TreeLimitError> {
    match tree {
        _ if !schema.holds_defaults => Ok(()),
        Tree::Object(object) => {
            let mut members = object.len();

            for (name, property) in defaulted(schema) {
                if !object.contains_key(name) {
                    growth.key(name, members)?;
                    members += 1;
                    measure_default(property, level + 1, growth)?;
                }
            }

            object
                .iter()
                .try_for_each(|(key, value)| measure_element(schema.member(key), value, level + 1, growth))
        }
        Tree::Array(items) => items
            .iter()
            .try_for_each(|item| measure_element(schema.items.as_deref(), item, level + 1, growth)),
        _ => Ok(()),
    }
}

fn measure_element(
    schema: Option<&StructuralSchema>,
    value: &Tree,
    level: usize,
    growth: &mut TreeBudget,
) -> Result<(), TreeLimitError> {
    match schema {
        Some(schema) if is_missing(value, schema) => measure_default(schema, level, growth),
        Some(schema) => measure(schema, value, level, growth),
        None => Ok(()),
    }
}

/// A default gets the defaults of the schemas below it.
fn measure_default(
    schema: &StructuralSchema,
    level: usize,
    growth: &mut TreeBudget,
) -> Result<(), TreeLimitError> {
    let Some(default) = &schema.default else {
        return Ok(());
    };

    growth.tree(default, level)?;
    measure(schema, default, level, growth)
}

/// Sets missing fields in the whole tree. A null also counts as missing if the field cannot be null.
pub(super) fn apply(schema: &StructuralSchema, tree: &mut Tree) {
    match tree {
        _ if !schema.holds_defaults => {}
        Tree::Object(object) => {
            for (name, property) in defaulted(schema) {
                if let Some(default) = &property.default
                    && object.get(name).is_none_or(|value| is_missing(value, property))
                {
                    object.insert(String::from(&**name), default.clone());
                }
            }

            for (key, value) in object.iter_mut() {
                if let Some(known) = schema.property(key) {
                    apply(known, value);
                } else if let Some(other) = schema.additional.schema() {
                    element(other, value);
                }
            }
        }
        Tree::Array(items) => {
            if let Some(schema) = &schema.items {
                items.iter_mut().for_each(|item| element(schema, item));
            }
        }
        _ => {}
    }
}

fn element(schema: &StructuralSchema, value: &mut Tree) {
    if is_missing(value, schema)
        && let Some(default) = &schema.default
    {
        *value = default.clone();
    }

    apply(schema, value);
}

fn defaulted(schema: &StructuralSchema) -> impl Iterator<Item = &(Box<str>, StructuralSchema)> {
    schema.defaulted.iter().map(|at| &schema.properties[*at])
}

fn is_missing(value: &Tree, schema: &StructuralSchema) -> bool {
    value.is_null() && !schema.nullable
}
