//! The labels that say which handlers the runtime of this node has. A RuntimeClass selects its nodes by them.

use json_tree::Map;
use k8s_openapi::api::core::v1::Node;

use crate::runtime::report::{HANDLERS, handler_label};

/// The merge patch for the labels of a node whose runtime has these handlers.
pub fn labels_patch(node: &Node, handlers: &[String]) -> Map {
    let changes = HANDLERS.into_iter().filter_map(|(name, _)| {
        let label = handler_label(name);
        let wanted = handlers.iter().any(|known| known == name).then_some("true");

        let present = node
            .metadata
            .labels
            .as_ref()
            .and_then(|labels| labels.get(&label));

        (present.map(String::as_str) != wanted).then(|| (label, wanted.into()))
    });

    changes.collect()
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn labels_follow_the_handlers() {
        let labels = json!({"runtime.kontiki.local/crun": "true", "runtime.kontiki.local/mine": "true"});
        let node = json_tree::from_value(json!({"metadata": {"labels": labels}})).expect("a node");

        let patch =
            |handlers: [&str; 2]| json_tree::Value::Object(labels_patch(&node, &handlers.map(str::to_owned)));

        assert_eq!(patch(["runc", "crun"]), json!({}));
        let expected = json!({"runtime.kontiki.local/crun": null, "runtime.kontiki.local/nvidia": "true"});
        assert_eq!(patch(["runc", "nvidia"]), expected);
    }
}
