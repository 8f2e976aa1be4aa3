//! Iterates over the containers of a pod spec in upstream's order.

use json_tree::Value;

use crate::field::FieldPath;
use crate::members::change_items;
use crate::tree::list_at;

/// The container lists of a pod spec in upstream's order.
pub(crate) const LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

/// Every container of the spec with its path.
pub(crate) fn all<'a>(
    spec: &'a Value,
    spec_path: &'a FieldPath<'a>,
) -> impl Iterator<Item = (FieldPath<'a>, &'a Value)> {
    LISTS.into_iter().flat_map(move |list| {
        list_at(spec, list)
            .iter()
            .enumerate()
            .map(move |(index, container)| (spec_path.item(list, index), container))
    })
}

/// Every container of the spec.
pub(crate) fn each(spec: &Value) -> impl Iterator<Item = &Value> {
    LISTS.into_iter().flat_map(move |list| list_at(spec, list))
}

/// Calls `change` on every container of the spec.
pub(crate) fn change_each(spec: &mut Value, mut change: impl FnMut(&mut Value)) {
    for list in LISTS {
        change_items(spec, list, &mut change);
    }
}
