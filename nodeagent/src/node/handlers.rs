//! The labels that say which handlers the runtime of this node has. A RuntimeClass selects its nodes by them.
//!
//! The containerd of an installation gets a label for each handler of its drop-ins. Other runtimes get those of the known
//! handlers only, because the program that has configured another handler also creates its class.

use std::collections::BTreeSet;

use json_tree::{Map, Value};
use k8s_openapi::api::core::v1::Node;

use crate::runtime::report::{
    DEFAULT_HANDLER, DROP_INS_LABEL, HANDLER_LABEL_PREFIX, HANDLERS, OWN_SOCKET, handler_label,
    is_handler_name,
};

/// The merge patch for the labels of a node whose runtime at `endpoint` has these handlers.
pub fn labels_patch(node: &Node, endpoint: &str, handlers: &[String]) -> Map {
    let present = node.metadata.labels.clone().unwrap_or_default();
    let is_known = |name: &str| HANDLERS.iter().any(|(known, _)| *known == name);
    let is_added =
        |name: &str| endpoint.ends_with(OWN_SOCKET) && name != DEFAULT_HANDLER && is_handler_name(name);

    let mut wanted = BTreeSet::new();

    for name in handlers {
        if is_known(name) {
            wanted.insert(handler_label(name));
        } else if is_added(name) {
            wanted.extend([handler_label(name), DROP_INS_LABEL.to_owned()]);
        }
    }

    // On a node without drop-ins, the label of another handler is an administrator's.
    let had_drop_ins = present.contains_key(DROP_INS_LABEL);

    let is_managed = |label: &str| match label.strip_prefix(HANDLER_LABEL_PREFIX) {
        Some(name) => had_drop_ins || is_known(name),
        None => label == DROP_INS_LABEL,
    };

    let removed = present
        .keys()
        .filter(|label| is_managed(label) && !wanted.contains(*label))
        .map(|label| (label.clone(), Value::Null));

    let added = wanted
        .iter()
        .filter(|label| present.get(*label).is_none_or(|value| value != "true"))
        .map(|label| (label.clone(), Value::from("true")));

    removed.chain(added).collect()
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    fn patch(labels: &Value, endpoint: &str, handlers: [&str; 2]) -> Value {
        let node = json_tree::from_value(json!({"metadata": {"labels": labels}})).expect("a node");
        Value::Object(labels_patch(&node, endpoint, &handlers.map(str::to_owned)))
    }

    #[test]
    fn labels_follow_the_handlers() {
        let labels = json!({"runtime.kontiki.local/crun": "true", "runtime.kontiki.local/mine": "true"});
        let expected = json!({"runtime.kontiki.local/crun": null, "runtime.kontiki.local/nvidia": "true"});

        assert_eq!(patch(&labels, OWN_SOCKET, ["runc", "crun"]), json!({}));
        assert_eq!(patch(&labels, OWN_SOCKET, ["runc", "nvidia"]), expected);
    }

    #[test]
    fn only_the_handlers_of_drop_ins_get_further_labels() {
        let labels = json!({"kontiki.local/runtime-drop-ins": "true", "runtime.kontiki.local/kata": "true"});
        let removal = json!({"kontiki.local/runtime-drop-ins": null, "runtime.kontiki.local/kata": null});

        assert_eq!(patch(&json!({}), OWN_SOCKET, ["runc", "kata"]), labels);
        assert_eq!(patch(&labels, OWN_SOCKET, ["runc", "kata"]), json!({}));
        assert_eq!(patch(&labels, OWN_SOCKET, ["runc", ""]), removal);

        assert_eq!(patch(&json!({}), "/run/other.sock", ["runc", "kata"]), json!({}));
        assert_eq!(patch(&json!({}), OWN_SOCKET, ["runc", "No.Label"]), json!({}));
    }
}
