//! Taints new nodes, so that no pods are scheduled there until the node lifecycle
//! controller has seen them ready.
//!
//! Upstream: `plugin/pkg/admission/nodetaint`.

use super::{AdmissionOperation, PluginRequest};
use json_tree::json;
use kinds::tree;
use schema::Tree;

const KEY: &str = "node.kubernetes.io/not-ready";

pub(super) fn mutate(request: &PluginRequest<'_>, object: &mut Tree) {
    if !request.is_core("nodes") || request.operation != AdmissionOperation::Create {
        return;
    }

    let mut taints = tree::list_at(object, "spec.taints").to_vec();

    let there = taints
        .iter()
        .any(|taint| tree::str_at(taint, "key") == KEY && tree::str_at(taint, "effect") == "NoSchedule");

    if !there {
        taints.push(json!({"key": KEY, "effect": "NoSchedule"}));
        tree::set(object, "spec.taints", Tree::Array(taints));
    }
}
