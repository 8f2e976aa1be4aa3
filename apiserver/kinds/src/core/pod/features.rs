//! Drops fields that are behind feature gates which cannot be enabled, unless the stored object already uses them.
//!
//! Upstream: `pkg/api/pod`.

use json_tree::Value;

use super::containers::{change_each, each};
use crate::members::{change_at, change_items, shares};
use crate::tree::{at, list_at, remove};

/// Drops the disabled fields of a pod or template that replaces `old`.
pub(crate) fn drop_disabled(owner: &mut Value, old: Option<&Value>) {
    let old = old.unwrap_or(&Value::Null);

    if shares(owner, old, "spec") {
        return;
    }

    let old_spec = &old["spec"];
    let is_given = each(&owner["spec"]).any(|container| container["lifecycle"].get("stopSignal").is_some());

    if is_given && !each(old_spec).any(|container| at(container, "lifecycle.stopSignal").is_some()) {
        change_at(owner, "spec", |spec| change_each(spec, drop_stop_signal));
    }
}

/// Drops the disabled fields of a pod's status.
pub(super) fn drop_disabled_status(pod: &mut Value, old: &Value) {
    if shares(pod, old, "status") {
        return;
    }

    if list_at(old, "status.nodeAllocatableResourceClaimStatuses").is_empty() {
        remove(pod, "status.nodeAllocatableResourceClaimStatuses");
    }

    let is_given = mounts_in_status(pod).any(|mount| mount.get("volumeStatus").is_some());

    if is_given && !mounts_in_status(old).any(|mount| at(mount, "volumeStatus").is_some()) {
        for list in STATUSES {
            change_items(pod, list, |status| {
                change_items(status, "volumeMounts", |mount| {
                    drop(remove(mount, "volumeStatus"))
                });
            });
        }
    }
}

const STATUSES: [&str; 3] = [
    "status.containerStatuses",
    "status.initContainerStatuses",
    "status.ephemeralContainerStatuses",
];

fn mounts_in_status(pod: &Value) -> impl Iterator<Item = &Value> {
    STATUSES
        .into_iter()
        .flat_map(|list| list_at(pod, list))
        .flat_map(|status| list_at(status, "volumeMounts"))
}

fn drop_stop_signal(container: &mut Value) {
    if remove(container, "lifecycle.stopSignal").is_none() {
        return;
    }

    if at(container, "lifecycle")
        .and_then(Value::as_object)
        .is_some_and(json_tree::Map::is_empty)
    {
        remove(container, "lifecycle");
    }
}
