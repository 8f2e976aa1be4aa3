//! The `binding` subresource, which assigns a pod to a node once. [`crate::core::binding`] validates the
//! Binding.
//!
//! Upstream: `pkg/registry/core/pod/storage`.

use jiff::Timestamp;
use json_tree::{Value, json};

use super::conditions::{self, PodCondition};
use crate::field;
use crate::meta::print_time;
use crate::tree::{at, list_at, map_at, remove, set, str_at};

/// Binds the pod to the target of the binding. An `Err` is the text of a 409 response after `pods/binding
/// "name": `.
pub fn bind(pod: &mut Value, binding: &Value, now: Timestamp) -> Result<(), String> {
    let name = str_at(pod, "metadata.name");
    let node = str_at(pod, "spec.nodeName");

    if at(pod, "metadata.deletionTimestamp").is_some() {
        return Err(format!(
            "pod {name} is being deleted, cannot be assigned to a host"
        ));
    }

    if !node.is_empty() {
        return Err(format!(
            "pod {name} is already assigned to node {}",
            field::quote(node)
        ));
    }

    if !list_at(pod, "spec.schedulingGates").is_empty() {
        return Err(format!("pod {name} has non-empty .spec.schedulingGates"));
    }

    set(pod, "spec.nodeName", str_at(binding, "target.name"));
    remove(pod, "status.nominatedNodeName");

    for map in ["metadata.annotations", "metadata.labels"] {
        merge(pod, binding, map);
    }

    let scheduled = PodCondition {
        ty: "PodScheduled",
        status: "True",
        reason: "",
        message: "",
    };

    conditions::update(pod, scheduled, &json!(print_time(now)));
    Ok(())
}

fn merge(pod: &mut Value, binding: &Value, map: &str) {
    let Some(added) = map_at(binding, map).filter(|added| !added.is_empty()) else {
        return;
    };

    let mut merged = map_at(pod, map).cloned().unwrap_or_default();

    for (key, value) in added.members() {
        merged.put(key.clone(), value.as_str().unwrap_or("").into());
    }

    set(pod, map, merged);
}
