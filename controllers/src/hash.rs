//! Hashes of pod templates, which distinguish the revisions of a workload.
//!
//! Upstream: `pkg/controller`, `pkg/util/hash`.

use std::collections::BTreeMap;

use json_tree::Value;

/// Upstream's letters and digits, which cannot form offensive words.
const SAFE: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

/// A hash of a template, which changes only with the template.
///
/// Upstream hashes the output of Go's formatter for its struct, which other programs cannot reproduce.
/// Clients depend only on the alphabet, the length and the stability. This one is FNV-1a over the JSON tree
/// with sorted keys.
pub(crate) fn template_hash(template: &Value, collisions: Option<i32>) -> String {
    let mut hash = Fnv::default();
    hash.tree(template);

    if let Some(collisions) = collisions {
        hash.bytes(&collisions.to_le_bytes());
    }

    let digits = hash.0.to_string();

    digits
        .bytes()
        .map(|digit| char::from(SAFE[usize::from(digit) % SAFE.len()]))
        .collect()
}

struct Fnv(u32);

impl Default for Fnv {
    fn default() -> Self {
        Fnv(2_166_136_261)
    }
}

impl Fnv {
    fn bytes(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u32::from(*byte)).wrapping_mul(16_777_619);
        }
    }

    fn tree(&mut self, value: &Value) {
        match value {
            Value::Object(fields) => {
                // serde_json's map does not guarantee an order.
                let sorted: BTreeMap<&String, &Value> = fields.iter().collect();
                self.bytes(b"{");

                for (name, value) in sorted {
                    self.bytes(name.as_bytes());
                    self.bytes(b":");
                    self.tree(value);
                }

                self.bytes(b"}");
            }
            Value::Array(items) => {
                self.bytes(b"[");

                items.iter().for_each(|item| {
                    self.tree(item);
                    self.bytes(b",");
                });

                self.bytes(b"]");
            }
            scalar => self.bytes(scalar.to_string().as_bytes()),
        }
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn hashes_depend_on_content_and_collisions_only() {
        let one: Value = serde_json::from_str(r#"{"a":1,"b":[true,"x"]}"#).unwrap();
        let other: Value = serde_json::from_str(r#"{"b":[true,"x"],"a":1}"#).unwrap();
        assert_eq!(template_hash(&one, None), template_hash(&other, None));
        assert_ne!(template_hash(&one, None), template_hash(&one, Some(1)));
        assert_ne!(template_hash(&one, None), template_hash(&json!({ "a": 2 }), None));

        assert!(
            template_hash(&one, None)
                .bytes()
                .all(|letter| SAFE.contains(&letter))
        );
    }
}
