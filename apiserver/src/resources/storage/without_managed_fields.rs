//! Parses stored JSON without managedFields. They are skipped at any depth, which
//! shows whether anything else in an object is too deep.

use schema::Tree;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use std::fmt;

/// Parses stored JSON without `metadata.managedFields`.
pub(crate) fn parse(json: &[u8]) -> Result<Tree, serde_json::Error> {
    let mut reader = serde_json::Deserializer::from_slice(json);
    let tree = WithoutManagedFields { depth: 0 }.deserialize(&mut reader)?;
    reader.end()?;
    Ok(tree)
}

/// Parses one value at a depth below the root.
#[derive(Clone, Copy)]
struct WithoutManagedFields {
    depth: usize,
}

impl WithoutManagedFields {
    fn below(self) -> Self {
        Self {
            depth: self.depth + 1,
        }
    }

    /// managedFields are one level below the root; those of pod templates are deeper and always empty.
    fn skips(self, key: &str) -> bool {
        self.depth == 1 && key == "managedFields"
    }
}

impl<'de> DeserializeSeed<'de> for WithoutManagedFields {
    type Value = Tree;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Tree, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for WithoutManagedFields {
    type Value = Tree;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Tree, E> {
        Ok(Tree::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Tree, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Tree, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Tree, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Tree, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Tree, E> {
        Ok(value.into())
    }

    fn visit_string<E>(self, value: String) -> Result<Tree, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Tree, A::Error> {
        let mut list = Vec::new();

        while let Some(item) = items.next_element_seed(self.below())? {
            list.push(item);
        }

        Ok(Tree::Array(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Tree, A::Error> {
        let mut object = schema::JsonObject::new();

        while let Some(key) = members.next_key::<String>()? {
            if self.skips(&key) {
                members.next_value::<IgnoredAny>()?;
            } else {
                object.insert(key, members.next_value_seed(self.below())?);
            }
        }

        Ok(Tree::Object(object))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    #[test]
    fn everything_except_managed_fields_is_parsed() {
        let rest = json!({"kind": "X", "list": [null, true, -1, 18_446_744_073_709_551_615_u64, 1.5, "a\"b", {"managedFields": [1]}]});
        let mut stored = rest.clone();
        stored["metadata"] = json!({"managedFields": [{"manager": "m"}], "name": "n"});
        let mut wanted = rest;
        wanted["metadata"] = json!({"name": "n"});
        assert_eq!(parse(stored.to_string().as_bytes()).expect("JSON"), wanted);
        assert!(parse(b"{} x").is_err());
    }
}
