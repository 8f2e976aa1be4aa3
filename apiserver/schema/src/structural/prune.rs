//! Removes unknown fields, and nulls that have no meaning.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/apiserver/schema/pruning`.

use super::{Additional, Structural};
use crate::Tree;
use crate::budget::{self, FINDINGS_MAX};

/// The position of a value.
struct Location<'a> {
    parent: Option<&'a Location<'a>>,
    step: Step<'a>,
}

enum Step<'a> {
    Key(&'a str),
    Index(usize),
}

impl Location<'_> {
    fn path(&self) -> String {
        let above = self.parent.map(Location::path);
        budget::path(match (&self.step, above) {
            (Step::Key(key), None) => (*key).to_owned(),
            (Step::Key(key), Some(above)) => format!("{above}.{key}"),
            (Step::Index(index), above) => format!("{}[{index}]", above.unwrap_or_default()),
        })
    }
}

/// Whether every object has the field, whatever its schema says.
fn is_meta(key: &str) -> bool {
    matches!(key, "apiVersion" | "kind" | "metadata")
}

/// Removes the unknown fields of a whole object, and returns their paths in ascending order.
pub(super) fn root(schema: &Structural, tree: &mut Tree) -> Vec<String> {
    let mut pruner = Pruner::default();
    pruner.node(Some(schema), true, tree, None);
    pruner.unknown.sort();
    pruner.unknown
}

/// Removes the unknown fields of a part of an object.
pub(super) fn value(schema: &Structural, tree: &mut Tree) -> Vec<String> {
    let mut pruner = Pruner::default();
    pruner.node(Some(schema), schema.embedded, tree, None);
    pruner.unknown
}

#[derive(Default)]
struct Pruner {
    unknown: Vec<String>,
}

impl Pruner {
    fn report(&mut self, way: &Location<'_>) {
        if self.unknown.len() < FINDINGS_MAX {
            self.unknown.push(way.path());
        }
    }

    fn below(&mut self, schema: Option<&Structural>, tree: &mut Tree, way: &Location<'_>) {
        self.node(schema, schema.is_some_and(|schema| schema.embedded), tree, Some(way));
    }

    fn node(
        &mut self,
        schema: Option<&Structural>,
        embedded: bool,
        tree: &mut Tree,
        way: Option<&Location<'_>>,
    ) {
        if let Some(schema) = schema
            && schema.preserve_unknown
        {
            return self.preserved(schema, embedded, tree, way);
        }
        match tree {
            Tree::Object(object) => object.retain(|key, value| {
                let here = Location { parent: way, step: Step::Key(key) };
                if embedded && is_meta(key) {
                    return true;
                }
                let known = schema.and_then(|schema| schema.property(key));
                match (known, schema.map(|schema| &schema.additional)) {
                    (Some(known), _) => self.below(Some(known), value, &here),
                    (None, None | Some(Additional::Absent)) => {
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
                    self.below(schema, item, &Location { parent: way, step: Step::Index(index) });
                }
            }
            _ => {}
        }
    }

    /// Keeps unknown fields, but removes those of fields that have a schema.
    fn preserved(
        &mut self,
        schema: &Structural,
        embedded: bool,
        tree: &mut Tree,
        way: Option<&Location<'_>>,
    ) {
        match tree {
            Tree::Object(object) => {
                for (key, value) in object.iter_mut() {
                    if embedded && is_meta(key) {
                        continue;
                    }
                    let here = Location { parent: way, step: Step::Key(key) };
                    match (schema.property(key), &schema.additional) {
                        (Some(known), _) => self.below(Some(known), value, &here),
                        (None, Additional::Absent) => {}
                        (None, additional) => self.below(additional.schema(), value, &here),
                    }
                }
            }
            Tree::Array(items) => {
                let Some(schema) = schema.items.as_deref() else { return };
                for (index, item) in items.iter_mut().enumerate() {
                    let here = Location { parent: way, step: Step::Index(index) };
                    self.preserved(schema, schema.embedded, item, Some(&here));
                }
            }
            _ => {}
        }
    }
}

/// Removes fields that are null although they cannot be, unless they have a default.
pub(super) fn nulls(schema: Option<&Structural>, tree: &mut Tree) {
    match tree {
        Tree::Object(object) => object.retain(|key, value| {
            let schema = schema.and_then(|schema| schema.member(key));
            if value.is_null() {
                return schema.is_none_or(|schema| schema.nullable || schema.default.is_some());
            }
            nulls(schema, value);
            true
        }),
        Tree::Array(items) => {
            let schema = schema.and_then(|schema| schema.items.as_deref());
            items.iter_mut().for_each(|item| nulls(schema, item));
        }
        _ => {}
    }
}
