//! Embedded objects: parts of a custom resource with kind, apiVersion and metadata of their own.

use super::Structural;
use crate::Tree;
use crate::budget::{self, Budget, FINDINGS_MAX};
use crate::decode::{self, TypeError};

/// Converts the metadata of embedded objects to its typed form. The paths of unknown fields are added to `unknown`.
pub(super) fn conform_embedded(
    schema: &Structural,
    tree: &mut Tree,
    unknown: &mut Vec<String>,
    growth: Budget,
) -> Result<(), TypeError> {
    Walk { unknown, growth }.below(schema, tree, "")
}

struct Walk<'a> {
    unknown: &'a mut Vec<String>,
    growth: Budget,
}

impl Walk<'_> {
    fn below(&mut self, schema: &Structural, tree: &mut Tree, path: &str) -> Result<(), TypeError> {
        if !schema.holds_embedded {
            return Ok(());
        }
        match tree {
            Tree::Object(object) => {
                for (key, value) in object.iter_mut() {
                    let place =
                        budget::path(if path.is_empty() { key.clone() } else { format!("{path}.{key}") });
                    if schema.embedded {
                        self.own(key, value, &place, path)?;
                    }
                    if let Some(schema) = schema.member(key) {
                        self.below(schema, value, &place)?;
                    }
                }
            }
            Tree::Array(items) => {
                if let Some(schema) = &schema.items {
                    for (index, item) in items.iter_mut().enumerate() {
                        self.below(schema, item, &format!("{path}[{index}]"))?;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Converts a field that every object has.
    fn own(&mut self, key: &str, value: &mut Tree, place: &str, path: &str) -> Result<(), TypeError> {
        let refuse = |value: &Tree, why: &str| {
            TypeError::Value(format!("{place}: Invalid value: {}: {why}", crate::go::json(value)))
        };
        match key {
            "apiVersion" | "kind" if !value.is_string() => Err(refuse(value, "must be a string")),
            "metadata" => {
                let before = value.clone();
                let found = decode::metadata(value, &mut self.growth).map_err(|error| match error {
                    TypeError::TooLarge(_) => error,
                    _ => refuse(&before, &error.to_string()),
                })?;
                let room = FINDINGS_MAX.saturating_sub(self.unknown.len());
                self.unknown.extend(found.into_iter().take(room).map(|field| format!("{path}.{field}")));
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
