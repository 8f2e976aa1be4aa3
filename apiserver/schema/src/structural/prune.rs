//! Removes unknown fields, and nulls that have no meaning.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/apiserver/schema/pruning`.

use super::{AdditionalProperties, StructuralSchema};
use crate::Tree;
use crate::budget::{self, FINDINGS_MAX};

/// The position of a value.
struct PrunePath<'a> {
    parent: Option<&'a PrunePath<'a>>,
    step: PrunePathStep<'a>,
}

enum PrunePathStep<'a> {
    Key(&'a str),
    Index(usize),
}

impl PrunePath<'_> {
    fn path(&self) -> String {
        let above = self.parent.map(PrunePath::path);

        budget::path(match (&self.step, above) {
            (PrunePathStep::Key(key), None) => (*key).to_owned(),
            (PrunePathStep::Key(key), Some(above)) => format!("{above}.{key}"),
            (PrunePathStep::Index(index), above) => format!("{}[{index}]", above.unwrap_or_default()),
        })
    }
}

/// Whether every object has the field, whatever its schema says.
fn is_meta(key: &str) -> bool {
    matches!(key, "apiVersion" | "kind" | "metadata")
}

/// Removes the unknown fields of a whole object, and returns their paths in ascending order.
pub(super) fn root(schema: &StructuralSchema, tree: &mut Tree) -> Vec<String> {
    let mut pruner = Pruner::default();

    if has_unknown(Some(schema), tree, ParentKind::Resource) {
        pruner.node(Some(schema), true, tree, None);
    }

    pruner.unknown.sort();
    pruner.unknown
}

/// Removes the unknown fields of a part of an object.
pub(super) fn value(schema: &StructuralSchema, tree: &mut Tree) -> Vec<String> {
    let mut pruner = Pruner::default();
    pruner.node(Some(schema), schema.embedded, tree, None);
    pruner.unknown
}

/// What the place of a value adds to its schema.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ParentKind {
    /// The value is the whole object.
    Resource,
    /// The value is an item of a list that keeps unknown fields.
    PreservingList,
    Other,
}

/// Whether a [`Pruner`] would remove anything. A tree without unknown fields keeps sharing its maps.
fn has_unknown(schema: Option<&StructuralSchema>, tree: &Tree, within: ParentKind) -> bool {
    let embedded = within == ParentKind::Resource || schema.is_some_and(|schema| schema.embedded);

    let preserves =
        within == ParentKind::PreservingList || schema.is_some_and(|schema| schema.preserve_unknown);

    match (tree, schema) {
        (Tree::Object(object), None) => !object.is_empty(),
        (
            Tree::Object(_),
            Some(StructuralSchema {
                properties,
                additional: AdditionalProperties::Absent,
                ..
            }),
        ) if preserves && properties.is_empty() => false,
        (Tree::Object(object), Some(schema)) => object.iter().any(|(key, value)| {
            !(embedded && is_meta(key))
                && match (schema.property(key), &schema.additional) {
                    (None, AdditionalProperties::Absent) => !preserves,
                    (known, additional) => {
                        has_unknown(known.or(additional.schema()), value, ParentKind::Other)
                    }
                }
        }),
        (Tree::Array(items), _) => {
            let schema = schema.and_then(|schema| schema.items.as_deref());

            let within = if preserves {
                ParentKind::PreservingList
            } else {
                ParentKind::Other
            };

            (!preserves || schema.is_some()) && items.iter().any(|item| has_unknown(schema, item, within))
        }
        _ => false,
    }
}

#[derive(Default)]
struct Pruner {
    unknown: Vec<String>,
}

impl Pruner {
    fn report(&mut self, way: &PrunePath<'_>) {
        if self.unknown.len() < FINDINGS_MAX {
            self.unknown.push(way.path());
        }
    }

    fn below(&mut self, schema: Option<&StructuralSchema>, tree: &mut Tree, way: &PrunePath<'_>) {
        self.node(
            schema,
            schema.is_some_and(|schema| schema.embedded),
            tree,
            Some(way),
        );
    }

    fn node(
        &mut self,
        schema: Option<&StructuralSchema>,
        embedded: bool,
        tree: &mut Tree,
        way: Option<&PrunePath<'_>>,
    ) {
        if let Some(schema) = schema
            && schema.preserve_unknown
        {
            return self.preserved(schema, embedded, tree, way);
        }

        match tree {
            Tree::Object(object) => object.retain(|key, value| {
                let here = PrunePath {
                    parent: way,
                    step: PrunePathStep::Key(key),
                };

                if embedded && is_meta(key) {
                    return true;
                }

                let known = schema.and_then(|schema| schema.property(key));

                match (known, schema.map(|schema| &schema.additional)) {
                    (Some(known), _) => self.below(Some(known), value, &here),
                    (None, None | Some(AdditionalProperties::Absent)) => {
                        self.report(&here);
                        return false;
                    }
                    (None, Some(additional)) => self.below(additional.schema(), value, &here),
                }

                true
            }),
            Tree::Array(items) => {
                let schema = schema.and_then(|schema| schema.items.as_deref());

                for (index, item) in items.iter_mut().enumerate() {
                    self.below(
                        schema,
                        item,
                        &PrunePath {
                            parent: way,
                            step: PrunePathStep::Index(index),
                        },
                    );
                }
            }
            _ => {}
        }
    }

    /// Keeps unknown fields, but removes those of fields that have a schema.
    fn preserved(
        &mut self,
        schema: &StructuralSchema,
        embedded: bool,
        tree: &mut Tree,
        way: Option<&PrunePath<'_>>,
    ) {
        match tree {
            Tree::Object(object) => {
                for (key, value) in object.iter_mut() {
                    if embedded && is_meta(key) {
                        continue;
                    }

                    let here = PrunePath {
                        parent: way,
                        step: PrunePathStep::Key(key),
                    };

                    match (schema.property(key), &schema.additional) {
                        (Some(known), _) => self.below(Some(known), value, &here),
                        (None, AdditionalProperties::Absent) => {}
                        (None, additional) => self.below(additional.schema(), value, &here),
                    }
                }
            }
            Tree::Array(items) => {
                let Some(schema) = schema.items.as_deref() else {
                    return;
                };

                for (index, item) in items.iter_mut().enumerate() {
                    let here = PrunePath {
                        parent: way,
                        step: PrunePathStep::Index(index),
                    };

                    self.preserved(schema, schema.embedded, item, Some(&here));
                }
            }
            _ => {}
        }
    }
}

/// Whether [`nulls`] would remove anything.
pub(super) fn has_nulls(schema: &StructuralSchema, tree: &Tree) -> bool {
    match tree {
        Tree::Object(_) if schema.properties.is_empty() && schema.additional.schema().is_none() => false,
        Tree::Object(object) => object.iter().any(|(key, value)| match value {
            Tree::Null => schema.member(key).is_some_and(|schema| !keeps_null(schema)),
            Tree::Object(_) | Tree::Array(_) => {
                schema.member(key).is_some_and(|schema| has_nulls(schema, value))
            }
            _ => false,
        }),
        Tree::Array(items) => schema
            .items
            .as_ref()
            .is_some_and(|schema| items.iter().any(|item| has_nulls(schema, item))),
        _ => false,
    }
}

/// Removes fields that are null although they cannot be, unless they have a default.
pub(super) fn nulls(schema: &StructuralSchema, tree: &mut Tree) {
    match (tree, &schema.items) {
        (Tree::Object(object), _) => object.retain(|key, value| {
            let Some(schema) = schema.member(key) else {
                return true;
            };

            nulls(schema, value);
            !value.is_null() || keeps_null(schema)
        }),
        (Tree::Array(items), Some(schema)) => items.iter_mut().for_each(|item| nulls(schema, item)),
        _ => {}
    }
}

fn keeps_null(schema: &StructuralSchema) -> bool {
    schema.nullable || schema.default.is_some()
}
