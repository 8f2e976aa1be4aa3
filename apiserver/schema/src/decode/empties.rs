//! Empty lists and maps in a request, for fields that are left out if they are empty.
//!
//! Go's decoder keeps them, and its encoder leaves them out. Upstream's validation therefore distinguishes `scopes: []`
//! from missing scopes, although neither is returned to clients. [`super::conform`] decodes and encodes in one step and
//! thereby removes them. This module finds them before and adds them to the tree that is validated.

use std::borrow::Cow;

use super::scan::PathStep;
use crate::budget::{GROWTH, TreeBudget};
use crate::node::{Schema, SchemaShape};
use crate::{JsonObject, Tree};

/// Upstream has no internal type for label selectors. Its error messages therefore contain their JSON encoding, which
/// has no empty lists.
pub(super) const SELECTOR: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.LabelSelector";

/// The empty lists and maps of a tree, with their positions.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct EmptyCollections(Vec<EmptyCollection>);

#[derive(Debug, Clone, PartialEq)]
struct EmptyCollection {
    way: Vec<OwnedStep>,
    value: Tree,
}

#[derive(Debug, Clone, PartialEq)]
enum OwnedStep {
    Key(String),
    Index(usize),
}

impl EmptyCollections {
    /// Finds the empty lists and maps of a tree that has not been conformed yet.
    pub fn of(schema: &Schema, tree: &Tree) -> Self {
        let mut found = Self::default();

        // The decoder of custom resources keeps them.
        if schema.custom.is_none() && holds_any(tree) {
            found.collect(schema, tree, &mut Vec::new(), &mut TreeBudget::new(GROWTH));
        }

        found
    }

    /// Removes the maps. An update compares the new object with the stored one, where a missing map equals an empty
    /// one.
    pub fn lists(mut self) -> Self {
        self.0.retain(|empty| empty.value.is_array());
        self
    }

    /// Returns the conformed tree with the empty lists and maps, except where another value has replaced them.
    pub fn put_back<'a>(&self, tree: &'a Tree) -> Cow<'a, Tree> {
        let mut tree = Cow::Borrowed(tree);

        for EmptyCollection { way, value } in &self.0 {
            let Some((OwnedStep::Key(name), way)) = way.split_last() else {
                continue;
            };

            if parent(&tree, way).is_some_and(|parent| !parent.contains_key(name)) {
                let parent = parent_mut(tree.to_mut(), way).expect("found above");
                parent.insert(name.clone(), value.clone());
            }
        }

        tree
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn truncate(&mut self, length: usize) {
        self.0.truncate(length);
    }

    /// Adds a value whose position follows from the inside out, through [`Self::prepend`].
    pub(super) fn add(&mut self, value: Tree) {
        self.0.push(EmptyCollection {
            way: Vec::new(),
            value,
        });
    }

    /// Puts a step before the positions of the values from `first` on, and returns its size in values and bytes. A long key
    /// above many values is not copied, and the size is then beyond every limit.
    pub(super) fn prepend(&mut self, first: usize, step: PathStep<'_>) -> usize {
        let size = (self.0.len() - first) * (1 + key_bytes(&step));

        if size <= GROWTH.values {
            self.0[first..]
                .iter_mut()
                .for_each(|empty| empty.way.insert(0, owned(&step)));
        }

        size
    }

    fn collect<'a>(
        &mut self,
        schema: &Schema,
        tree: &'a Tree,
        way: &mut Vec<PathStep<'a>>,
        growth: &mut TreeBudget,
    ) {
        match (&schema.shape, tree) {
            (SchemaShape::Struct(_), _) if schema.name == SELECTOR => {}
            (SchemaShape::Struct(inner), Tree::Object(object)) => {
                // Most members contain none, so that their schema is not needed.
                for (name, value) in object.iter().filter(|(_, value)| holds_any(value)) {
                    let Some(field) = inner.field(name) else { continue };
                    way.push(PathStep::Key(name));
                    let is_omitted = field.omission.omit_empty && !field.omission.pointer;

                    if is_omitted && is_empty(&field.child, value) {
                        // Those beyond the budget count as missing, which is how they are stored.
                        if way.iter().all(|step| growth.spend(1, key_bytes(step)).is_ok()) {
                            self.0.push(EmptyCollection {
                                way: way.iter().map(owned).collect(),
                                value: value.clone(),
                            });
                        }
                    } else {
                        self.collect(&field.child, value, way, growth);
                    }

                    way.pop();
                }
            }
            (SchemaShape::Map(map), Tree::Object(object)) => {
                for (name, value) in object {
                    way.push(PathStep::Key(name));
                    self.collect(&map.value, value, way, growth);
                    way.pop();
                }
            }
            (SchemaShape::List(list), Tree::Array(items)) => {
                for (index, item) in items.iter().enumerate() {
                    way.push(PathStep::Index(index));
                    self.collect(&list.item, item, way, growth);
                    way.pop();
                }
            }
            _ => {}
        }
    }
}

fn key_bytes(step: &PathStep<'_>) -> usize {
    if let PathStep::Key(name) = step {
        name.len()
    } else {
        0
    }
}

fn owned(step: &PathStep<'_>) -> OwnedStep {
    match step {
        PathStep::Key(name) => OwnedStep::Key((*name).to_owned()),
        PathStep::Index(index) => OwnedStep::Index(*index),
    }
}

fn parent<'a>(tree: &'a Tree, way: &[OwnedStep]) -> Option<&'a JsonObject> {
    let found = way.iter().try_fold(tree, |tree, step| match step {
        OwnedStep::Key(name) => tree.get(name),
        OwnedStep::Index(index) => tree.get(index),
    });

    found?.as_object()
}

fn parent_mut<'a>(tree: &'a mut Tree, way: &[OwnedStep]) -> Option<&'a mut JsonObject> {
    let found = way.iter().try_fold(tree, |tree, step| match step {
        OwnedStep::Key(name) => tree.get_mut(name),
        OwnedStep::Index(index) => tree.get_mut(index),
    });

    found?.as_object_mut()
}

fn is_empty(schema: &Schema, tree: &Tree) -> bool {
    match (&schema.shape, tree) {
        (SchemaShape::List(_), Tree::Array(items)) => items.is_empty(),
        (SchemaShape::Map(_), Tree::Object(entries)) => entries.is_empty(),
        _ => false,
    }
}

/// Returns whether the tree contains an empty list or map. Most trees do not, and no positions are collected for them.
fn holds_any(tree: &Tree) -> bool {
    match tree {
        Tree::Array(items) => items.is_empty() || items.iter().any(holds_any),
        Tree::Object(object) => object.is_empty() || object.values().any(holds_any),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;
    use crate::decode::conform;

    #[test]
    fn removed_empty_values_are_restored_for_validation() {
        let schema = crate::kind("", "v1", "ResourceQuota").expect("a kind");

        let check = |sent: Tree, shown: Tree, lists: Tree| {
            let empties = EmptyCollections::of(schema, &sent);
            let mut tree = sent.clone();
            conform(schema, &mut tree).expect("a quota");
            assert_eq!(*empties.put_back(&tree), shown, "{sent}");
            assert_eq!(*empties.lists().put_back(&tree), lists, "{sent}");
        };

        let status = json!({});

        check(
            json!({"spec": {"scopes": [], "hard": {}}, "metadata": {}}),
            json!({"spec": {"scopes": [], "hard": {}}, "metadata": {}, "status": status}),
            json!({"spec": {"scopes": []}, "metadata": {}, "status": status}),
        );

        let plain = json!({"spec": {"scopes": ["NotTerminating"]}, "metadata": {}, "status": status});
        check(plain.clone(), plain.clone(), plain);
    }
}
