//! Merge patch (RFC 7386): objects are merged, `null` removes a key, and everything else is replaced.

use super::PatchError;
use super::json_type;
use schema::{Object, Tree};

pub fn merge(original: &Tree, patch: &Tree) -> Result<Tree, PatchError> {
    let Tree::Object(patch) = patch else {
        let found = json_type(patch);
        return Err(PatchError::Malformed(format!(
            "json: cannot unmarshal {found} into Go value of type map[string]interface {{}}"
        )));
    };
    let mut object = original.as_object().cloned().unwrap_or_default();
    merge_object(&mut object, patch);
    Ok(Tree::Object(object))
}

fn merge_object(object: &mut Object, patch: &Object) {
    for (key, value) in patch {
        match (object.get_mut(key), value) {
            (_, Tree::Null) => {
                object.remove(key);
            }
            (Some(Tree::Object(inner)), Tree::Object(patch)) => merge_object(inner, patch),
            _ => {
                object.insert(key.clone(), without_nulls(value));
            }
        }
    }
}

fn without_nulls(tree: &Tree) -> Tree {
    match tree {
        Tree::Object(object) => {
            let kept = object.iter().filter(|(_, value)| !value.is_null());
            Tree::Object(values::object(kept.map(|(key, value)| (key.clone(), without_nulls(value)))))
        }
        Tree::Array(items) => Tree::Array(items.iter().map(without_nulls).collect()),
        other => other.clone(),
    }
}
