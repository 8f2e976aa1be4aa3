//! Merges a configuration into an object without regard to field managers, as mutating admission policies do.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/plugin/policy/mutating/patch`.

use super::super::set::FieldSet;
use super::super::shape::{is_atom, member, resolved};
use super::{check, merge};
use crate::Tree;
use crate::budget::{self, FINDINGS_MAX};
use crate::node::{Schema, SchemaShape};

/// Merges a configuration into an object. As in upstream, it may not contain values that are owned as a whole, because the
/// fields that it does not mention would be lost. The error is upstream's message.
pub fn overlay(schema: &Schema, object: &Tree, config: &Tree) -> Result<Tree, String> {
    check::check(schema, config)
        .map_err(|why| format!("failed to convert patch object to typed object: {why}"))?;

    let mut atoms = Vec::new();
    find_atoms(schema, None, config, "", &mut atoms);

    if !atoms.is_empty() {
        let atoms = atoms.join(", ");

        return Err(format!(
            "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {atoms}"
        ));
    }

    Ok(merge::merge(schema, object, config, &FieldSet::default())
        .object
        .into_owned())
}

/// Collects the paths of lists, maps and structs that are owned as a whole.
fn find_atoms(schema: &Schema, atomic: Option<bool>, config: &Tree, path: &str, atoms: &mut Vec<String>) {
    if matches!(config, Tree::Object(_) | Tree::Array(_))
        && is_atom(schema, atomic)
        && atoms.len() < FINDINGS_MAX
    {
        atoms.push(path.to_owned());
    }

    match (&resolved(schema).shape, config) {
        (SchemaShape::Struct(_), Tree::Object(fields)) => {
            for (key, value) in fields {
                let (child, atomic) = member(schema, key);

                find_atoms(
                    child,
                    atomic,
                    value,
                    &budget::path(format!("{path}.{key}")),
                    atoms,
                );
            }
        }
        (SchemaShape::List(list), Tree::Array(items)) => {
            for (index, item) in items.iter().enumerate() {
                find_atoms(&list.item, None, item, &format!("{path}[{index}]"), atoms);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    fn check(config: Tree, expect: Result<Tree, &str>) {
        let schema = crate::kind("", "v1", "Pod").expect("a known kind");
        let pod = json!({"spec": {"containers": [{"name": "c", "image": "i", "args": ["a"]}]}});
        assert_eq!(overlay(schema, &pod, &config), expect.map_err(str::to_owned));
    }

    #[test]
    fn items_are_merged_by_their_keys() {
        check(
            json!({"spec": {"containers": [{"name": "side", "image": "p"}, {"name": "c", "tty": true}]}}),
            Ok(json!({"spec": {"containers": [
                {"name": "side", "image": "p"},
                {"name": "c", "image": "i", "args": ["a"], "tty": true},
            ]}})),
        );
    }

    #[test]
    fn values_that_are_owned_as_a_whole_are_refused() {
        check(
            json!({"spec": {"nodeSelector": {"a": "b"}, "containers": [{"name": "c", "args": ["b"]}]}}),
            Err(
                "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: .spec.containers[0].args, .spec.nodeSelector",
            ),
        );
    }
}
