//! Converts a custom resource to the form that its structural schema allows. Only metadata has a Go type: that of the
//! resource itself, and that of the objects embedded in it.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/apiserver/schema/objectmeta`.

use super::one_pass::{self, DefaultsMode};
use super::{OBJECT_META, TypeError};
use crate::budget::{self, FINDINGS_MAX, GROWTH, TreeBudget};
use crate::structural::StructuralSchema;
use crate::{Tree, double};

/// Converts metadata to its typed form, and removes unknown fields and nulls without a meaning. Returns the paths of the
/// unknown fields in upstream's order.
pub(crate) fn conform(
    schema: &StructuralSchema,
    tree: &mut Tree,
    old: &Tree,
) -> Result<Vec<String>, TypeError> {
    let mut growth = TreeBudget::new(GROWTH);
    let mut unknown = Vec::new();

    if let Some(metadata) = tree.get_mut("metadata") {
        // The metadata of embedded objects has one budget with that of the resource, which only the general step counts.
        let in_one_pass =
            || one_pass::tree::read(&OBJECT_META, metadata, &old["metadata"], DefaultsMode::Leave);

        match (!schema.holds_embedded).then(in_one_pass).flatten() {
            Some(ordinary) => *metadata = ordinary.tree,
            None => unknown = super::metadata(metadata, &mut growth)?,
        }
    }

    unknown.extend(schema.prune(tree));

    EmbeddedObjects {
        unknown: &mut unknown,
        growth,
    }
    .below(schema, tree, "")?;

    let has_doubles = |(key, value): (&String, &Tree)| has_whole_double(value, key == "metadata");

    if tree
        .as_object()
        .is_none_or(|object| object.iter().any(has_doubles))
    {
        whole_numbers(tree);
    }

    Ok(unknown)
}

/// Whether [`whole_numbers`] may change a value. The maps of metadata that are still text have no doubles.
fn has_whole_double(tree: &Tree, is_metadata: bool) -> bool {
    match tree {
        Tree::Object(object) if is_metadata && object.text().is_some() => false,
        Tree::Object(object) => object.values().any(|value| has_whole_double(value, is_metadata)),
        Tree::Array(items) => items.iter().any(|item| has_whole_double(item, is_metadata)),
        Tree::Number(number) => {
            number.is_f64() && number.as_f64().is_some_and(|double| double.fract() == 0.0)
        }
        _ => false,
    }
}

/// Converts doubles without a fraction to integers, as Go prints them.
fn whole_numbers(tree: &mut Tree) {
    match tree {
        Tree::Object(object) => object.values_mut().for_each(whole_numbers),
        Tree::Array(items) => items.iter_mut().for_each(whole_numbers),
        Tree::Number(number) if number.is_f64() => {
            *tree = double::tree(number.as_f64().unwrap_or_default());
        }
        _ => {}
    }
}

/// Converts the metadata of embedded objects. The paths of unknown fields are added to `unknown`.
struct EmbeddedObjects<'a> {
    unknown: &'a mut Vec<String>,
    growth: TreeBudget,
}

impl EmbeddedObjects<'_> {
    fn below(&mut self, schema: &StructuralSchema, tree: &mut Tree, path: &str) -> Result<(), TypeError> {
        if !schema.holds_embedded {
            return Ok(());
        }

        match tree {
            Tree::Object(object) => {
                for (key, value) in object.iter_mut() {
                    let place = budget::path(if path.is_empty() {
                        key.clone()
                    } else {
                        format!("{path}.{key}")
                    });

                    if schema.embedded {
                        self.own(key, value, &place, path)?;
                    }

                    if let Some(schema) = schema.member(key) {
                        self.below(schema, value, &place)?;
                    }
                }
            }
            Tree::Array(items) => {
                if let Some(schema) = &schema.items {
                    for (index, item) in items.iter_mut().enumerate() {
                        self.below(schema, item, &format!("{path}[{index}]"))?;
                    }
                }
            }
            _ => {}
        }

        Ok(())
    }

    /// Converts a field that every object has.
    fn own(&mut self, key: &str, value: &mut Tree, place: &str, path: &str) -> Result<(), TypeError> {
        let refuse = |value: &Tree, why: &str| {
            TypeError::Value(format!(
                "{place}: Invalid value: {}: {why}",
                crate::go::json(value)
            ))
        };

        match key {
            "apiVersion" | "kind" if !value.is_string() => Err(refuse(value, "must be a string")),
            "metadata" => {
                let before = value.clone();

                let found = super::metadata(value, &mut self.growth).map_err(|error| match error {
                    TypeError::TooLarge(_) => error,
                    _ => refuse(&before, &error.to_string()),
                })?;

                let room = FINDINGS_MAX.saturating_sub(self.unknown.len());

                self.unknown.extend(
                    found
                        .into_iter()
                        .take(room)
                        .map(|field| format!("{path}.{field}")),
                );

                Ok(())
            }
            _ => Ok(()),
        }
    }
}
