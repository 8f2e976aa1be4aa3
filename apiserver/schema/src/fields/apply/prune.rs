//! Removes the fields that a manager applied the last time but not this time, and that no other manager owns.

use std::collections::BTreeMap;

use super::super::set::{FieldSet, SetEntry, SetLevel};
use super::super::shape::{self, Granularity};
use super::super::{element, of};
use super::ConvertFn;
use crate::node::Schema;
use crate::{JsonObject, Tree};

/// The schema and the `group/version` of a request, and how to get to other versions.
pub(super) struct PruneContext<'a, 's> {
    pub(super) schema: &'a Schema,
    pub(super) version: &'a str,
    pub(super) convert: ConvertFn<'a, 's>,
}

impl<'a, 's: 'a> PruneContext<'a, 's> {
    /// Removes from `merged` the fields in the manager's last set that are in no manager's current set. `owned` has the current sets
    /// by their version, including the new set of the applying manager.
    pub(super) fn prune(
        &self,
        merged: Tree,
        last_version: &str,
        last: &FieldSet,
        owned: BTreeMap<&str, FieldSet>,
    ) -> Tree {
        if last.is_empty() {
            return merged;
        }

        let Some((last_schema, base)) = self.in_version(&merged, self.version, last_version) else {
            return merged;
        };

        let last = last.with_structs(last_schema);
        let pruned = without(last_schema, &base, last.level(), None);
        let (pruned, at) = self.add_back_owned(&base, pruned, last_version, owned);

        let Some((_, pruned)) = self.in_version(&pruned, &at, last_version) else {
            return merged;
        };

        let pruned = add_back_foreign(last_schema, &base, &pruned, &last);

        self.in_version(&pruned, last_version, self.version)
            .map_or(merged, |(_, pruned)| pruned)
    }

    /// Converts an object between versions.
    fn in_version(&self, object: &Tree, from: &str, to: &str) -> Option<(&'a Schema, Tree)> {
        if from == to && to == self.version {
            return Some((self.schema, object.clone()));
        }

        if to == self.version {
            return (self.convert)(object, from, to).map(|(_, tree)| (self.schema, tree));
        }

        (self.convert)(object, from, to)
    }

    /// Adds the removed fields that a manager owns, for one version after the other, starting with the pruned one. Also
    /// returns the version of the result.
    fn add_back_owned(
        &self,
        merged: &Tree,
        pruned: Tree,
        version: &str,
        mut owned: BTreeMap<&str, FieldSet>,
    ) -> (Tree, String) {
        let first = owned.remove_entry(version);
        let mut merged = merged.clone();
        let mut pruned = pruned;
        let mut at = version.to_owned();

        for (version, set) in first.into_iter().chain(owned) {
            let (Some((schema, whole)), Some((_, cut))) = (
                self.in_version(&merged, &at, version),
                self.in_version(&pruned, &at, version),
            ) else {
                continue;
            };

            let all = of(schema, &whole).with_structs(schema);

            let stay = of(schema, &cut)
                .with_structs(schema)
                .union(&set.with_structs(schema));

            pruned = without(schema, &whole, all.difference(&stay).level(), None);
            merged = whole;
            at = version.to_owned();
        }

        (pruned, at)
    }
}

/// Adds the fields that were removed together with a parent, but were not in the manager's last set, which has its structs.
fn add_back_foreign(schema: &Schema, merged: &Tree, pruned: &Tree, last: &FieldSet) -> Tree {
    let gone = of(schema, merged)
        .with_structs(schema)
        .difference(&of(schema, pruned).with_structs(schema));

    without(schema, merged, gone.intersection(last).level(), None)
}

/// Removes the paths of a set from a value. A map or a list of which nothing remains becomes `null`.
///
/// Upstream 1.36.1 leaves it empty instead, which a schema with required fields refuses. Upstream 1.36.3 has reverted that.
fn without(schema: &Schema, tree: &Tree, paths: SetLevel<'_>, atomic: Option<bool>) -> Tree {
    match (shape::form(schema, tree, atomic), tree) {
        (Granularity::Map, Tree::Object(object)) => {
            let mut kept = Vec::with_capacity(object.len());

            for (key, value) in object.members() {
                let (child, atomic) = shape::member(schema, key);
                kept.extend(rest(child, value, paths.field(key), atomic).map(|rest| (key.clone(), rest)));
            }

            if kept.is_empty() {
                Tree::Null
            } else {
                Tree::Object(JsonObject::from_sorted(kept.into_iter(), 0))
            }
        }
        (Granularity::List(list), Tree::Array(items)) => {
            let rest = |item| match element::item(list, item) {
                Some(element) => rest(&list.item, item, paths.get(&element), None),
                None => Some(item.clone()),
            };

            let kept: Vec<Tree> = items.iter().filter_map(rest).collect();

            if kept.is_empty() {
                Tree::Null
            } else {
                Tree::Array(kept)
            }
        }
        (_, Tree::Object(_) | Tree::Array(_)) => Tree::Null,
        (_, scalar) => scalar.clone(),
    }
}

/// Returns the rest of a member of a map or an item of a list, or `None` if it is removed itself.
fn rest(schema: &Schema, value: &Tree, paths: SetEntry<'_>, atomic: Option<bool>) -> Option<Tree> {
    if paths.is_member() {
        return None;
    }

    Some(if paths.below.is_empty() {
        value.clone()
    } else {
        without(schema, value, paths.below, atomic)
    })
}
