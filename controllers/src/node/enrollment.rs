//! Computes the metadata that controllers add to every node: the old names of labels, and the annotation with the time
//! for which its agent may use a cached object.
//!
//! Upstream: `pkg/controller/nodelifecycle`, `pkg/controller/ttl`.

use runtime::Metadata;
use serde_json::{Map, Value, json};

/// Labels with their old names.
const LABELS: [(&str, &str); 2] =
    [("kubernetes.io/os", "beta.kubernetes.io/os"), ("kubernetes.io/arch", "beta.kubernetes.io/arch")];
const TTL: &str = "node.alpha.kubernetes.io/ttl";
/// Seconds by the number of nodes up to which they apply.
const TTLS: [(usize, &str); 4] = [(100, "0"), (500, "15"), (1000, "30"), (2000, "60")];
const TTL_MAX: &str = "300";

/// The patch for a node in a cluster of this size. `None` if it needs none.
pub(super) fn patch(node: &Metadata, nodes: usize) -> Option<Value> {
    let mut labels = Map::new();
    for (name, old) in LABELS {
        if let Some(value) = node.labels.get(name).filter(|value| node.labels.get(old) != Some(value)) {
            labels.insert(old.to_owned(), json!(value));
        }
    }
    let has_ttl = node.annotations.contains_key(TTL);
    if labels.is_empty() && has_ttl {
        return None;
    }
    let mut metadata = json!({ "uid": node.uid, "labels": labels });
    if !has_ttl {
        let ttl = TTLS.iter().find(|(most, _)| nodes <= *most).map_or(TTL_MAX, |(_, ttl)| ttl);
        metadata["annotations"] = json!({ TTL: ttl });
    }
    Some(json!({ "metadata": metadata }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_node_gets_what_is_missing() {
        let node = |tree: Value| serde_json::from_value::<Metadata>(tree).unwrap();
        let new = node(json!({ "name": "a", "uid": "u", "labels": { "kubernetes.io/os": "linux" } }));
        let expect = json!({ "metadata": {
            "uid": "u", "labels": { "beta.kubernetes.io/os": "linux" }, "annotations": { TTL: "15" },
        } });
        assert_eq!(patch(&new, 101), Some(expect));
        let known = node(json!({ "name": "a", "annotations": { TTL: "0" } }));
        assert_eq!(patch(&known, 101), None);
    }
}
