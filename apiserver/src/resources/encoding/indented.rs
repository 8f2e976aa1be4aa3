//! Converts a response from JSON to YAML or to pretty JSON. The items of a list are parsed one after the other, because the tree
//! of a whole list can take a hundred times the memory of its text.

use crate::resources::encoding::yaml;
use schema::Tree;
use serde::ser::{Error as _, Serialize, Serializer};
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// A member of the response that has not been parsed.
enum RawMember<'a> {
    Value(&'a RawValue),
    Items(Vec<RawMember<'a>>),
}

/// Returns pretty JSON.
pub(super) fn json(json: &[u8]) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec_pretty(&members(json)?)
}

/// Returns YAML.
pub(super) fn yaml(json: &[u8]) -> serde_json::Result<Vec<u8>> {
    let members = yaml::sorted(members(json)?.into_iter().collect::<Vec<_>>(), &|(key, _)| key);
    let mut out = String::new();

    for (key, member) in members {
        match member {
            RawMember::Items(items) if !items.is_empty() => {
                out += &format!("{key}:\n");

                for item in items {
                    out += &yaml::encode(&Tree::Array(vec![item.tree()?]));
                }
            }
            member => out += &yaml::encode(&Tree::Object(values::object([(key, member.tree()?)]))),
        }
    }

    Ok(out.into_bytes())
}

fn members(json: &[u8]) -> serde_json::Result<BTreeMap<String, RawMember<'_>>> {
    let members: BTreeMap<String, &RawValue> = serde_json::from_slice(json)?;

    let split = members.into_iter().map(|(key, value)| {
        if !matches!(key.as_str(), "items" | "rows") || !value.get().starts_with('[') {
            return Ok((key, RawMember::Value(value)));
        }

        let items: Vec<&RawValue> = serde_json::from_str(value.get())?;

        Ok((
            key,
            RawMember::Items(items.into_iter().map(RawMember::Value).collect()),
        ))
    });

    split.collect()
}

impl RawMember<'_> {
    fn tree(&self) -> serde_json::Result<Tree> {
        match self {
            Self::Value(value) => serde_json::from_str(value.get()),
            Self::Items(items) => items.iter().map(Self::tree).collect(),
        }
    }
}

impl Serialize for RawMember<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Value(_) => self.tree().map_err(S::Error::custom)?.serialize(serializer),
            Self::Items(items) => items.serialize(serializer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    #[test]
    fn the_result_is_that_for_the_whole_tree() {
        let item = json!({"b": [1, {"c": "two\nlines"}], "a": {}});

        for tree in [
            json!({"kind": "List", "items": [item, item, 1], "metadata": {"x": null}}),
            json!({"items": [], "rows": null}),
            json!({"items": {"a": 1}, "rows": [[1]], "a10": 1, "a9": 2}),
        ] {
            let text = tree.to_string();

            assert_eq!(
                super::json(text.as_bytes()).unwrap(),
                serde_json::to_vec_pretty(&tree).unwrap()
            );

            assert_eq!(
                String::from_utf8(yaml(text.as_bytes()).unwrap()).unwrap(),
                yaml::encode(&tree)
            );
        }
    }
}
