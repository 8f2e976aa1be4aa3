//! Computes the metadata that controllers add to every node: the old names of labels, and the annotation with the time
//! for which its agent may use a cached object.
//!
//! Upstream: `pkg/controller/nodelifecycle`, `pkg/controller/ttl`.

use std::ops::RangeInclusive;

use controller_runtime::ObjectMetadata;
use json_tree::{Map, Value, json};

/// Labels with their old names.
const LABELS: [(&str, &str); 2] = [
    ("kubernetes.io/os", "beta.kubernetes.io/os"),
    ("kubernetes.io/arch", "beta.kubernetes.io/arch"),
];

const TTL: &str = "node.alpha.kubernetes.io/ttl";

/// Seconds with the numbers of nodes for which they apply. These overlap, so that a cluster that grows and shrinks by a few
/// nodes causes no writes.
const TTLS: [(&str, RangeInclusive<usize>); 5] = [
    ("0", 0..=100),
    ("15", 90..=500),
    ("30", 450..=1000),
    ("60", 900..=2000),
    ("300", 1800..=usize::MAX),
];

/// The patch for a node in a cluster of this size. `None` if it needs none.
pub(super) fn patch(node: &ObjectMetadata, nodes: usize) -> Option<Value> {
    let mut labels = Map::new();

    for (name, old) in LABELS {
        if let Some(value) = node
            .labels
            .get(name)
            .filter(|value| node.labels.get(old) != Some(value))
        {
            labels.insert(old.to_owned(), json!(value));
        }
    }

    let fitting = || {
        TTLS.into_iter()
            .filter(|(_, sizes)| sizes.contains(&nodes))
            .map(|(ttl, _)| ttl)
    };

    let has_ttl = node
        .annotations
        .get(TTL)
        .is_some_and(|present| fitting().any(|ttl| ttl == present));

    if labels.is_empty() && has_ttl {
        return None;
    }

    let mut metadata = json!({ "uid": node.uid, "labels": labels });

    if !has_ttl {
        metadata["annotations"] = json!({ TTL: fitting().next() });
    }

    Some(json!({ "metadata": metadata }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_node_gets_what_is_missing() {
        let node = |tree: Value| json_tree::from_value::<ObjectMetadata>(tree).unwrap();
        let new = node(json!({ "name": "a", "uid": "u", "labels": { "kubernetes.io/os": "linux" } }));

        let expect = json!({ "metadata": {
            "uid": "u", "labels": { "beta.kubernetes.io/os": "linux" }, "annotations": { TTL: "15" },
        } });

        assert_eq!(patch(&new, 101), Some(expect));
        let known = node(json!({ "name": "a", "annotations": { TTL: "0" } }));
        assert_eq!(patch(&known, 100), None);
    }

    #[test]
    fn the_cache_time_follows_the_size_of_the_cluster() {
        for (present, nodes, expect) in [
            ("0", 101, Some("15")),
            ("15", 90, None),
            ("15", 89, Some("0")),
            ("60", 2001, Some("300")),
            ("300", 1800, None),
            ("soon", 1, Some("0")),
        ] {
            let node: ObjectMetadata =
                json_tree::from_value(json!({ "name": "a", "annotations": { TTL: present } })).unwrap();

            let written = patch(&node, nodes).unwrap_or_default();

            assert_eq!(
                written["metadata"]["annotations"][TTL].as_str(),
                expect,
                "{present} {nodes}"
            );
        }
    }
}
