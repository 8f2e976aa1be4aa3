//! Merge patch (RFC 7386): objects are merged, `null` removes a key, and everything else is replaced.
//!
//! Upstream: `gopkg.in/evanphx/json-patch.v4`.

use super::PatchError;
use super::members::{set_member, without_nulls};
use crate::decode::json_type;
use crate::{JsonObject, Tree};

/// Applies a merge patch, which must be an object.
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

/// An object that the patch does not change remains shared.
fn merge_object(object: &mut JsonObject, patch: &JsonObject) {
    for (key, value) in patch.members() {
        let merged = match (object.get_key(key), value) {
            (_, Tree::Null) => None,
            (Some(Tree::Object(inner)), Tree::Object(patch)) => {
                let mut inner = inner.clone();
                merge_object(&mut inner, patch);
                Some(Tree::Object(inner))
            }
            // As in upstream, a list that replaces an object keeps the nulls in its items.
            (Some(Tree::Object(_)), _) => Some(value.clone()),
            _ => Some(without_nulls(value)),
        };

        set_member(object, key, merged);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    #[test]
    fn objects_are_merged_and_nulls_remove_keys() {
        let check = |original: Tree, patch: Tree, expected: Tree| {
            assert_eq!(merge(&original, &patch), Ok(expected), "{original} {patch}");
        };

        check(
            json!({"data": {"a": "1", "b": "2"}}),
            json!({"data": {"a": "n", "c": "m"}}),
            json!({"data": {"a": "n", "b": "2", "c": "m"}}),
        );

        check(
            json!({"data": {"a": "1", "b": "2"}}),
            json!({"data": {"a": null, "zz": null}}),
            json!({"data": {"b": "2"}}),
        );

        check(
            json!({"data": {"a": "1"}, "x": 1}),
            json!({"data": null}),
            json!({"x": 1}),
        );

        check(json!({"l": ["a", "b"]}), json!({"l": ["z"]}), json!({"l": ["z"]}));

        check(
            json!({}),
            json!({"a": {"b": null, "c": [{"d": null, "e": 1}, null]}}),
            json!({"a": {"c": [{"e": 1}, null]}}),
        );

        check(
            json!({"a": {}}),
            json!({"a": [{"b": null}]}),
            json!({"a": [{"b": null}]}),
        );

        check(
            json!({"a": "text"}),
            json!({"a": {"b": 1}}),
            json!({"a": {"b": 1}}),
        );
    }

    #[test]
    fn a_merge_patch_is_an_object() {
        let error = merge(&json!({}), &json!([])).map_err(|error| error.to_string());

        assert_eq!(
            error,
            Err("json: cannot unmarshal array into Go value of type map[string]interface {}".to_owned())
        );
    }
}
