//! Recognizes the writes that delete a built-in volume. They pass on a full disk, because its data may be what fills the disk.

use api_objects::directories::{self, KEPT, UNUSED};
use api_objects::kept::DATASETS;
use api_objects::tree::{remove, str_at};
use json_tree::Value;
use mvcc::StoredObject;

use crate::state::context::RequestContext;

/// Whether the write of a Node or a PersistentVolume is one of the steps that `api_objects::directories` describes.
pub(super) fn deletes_volume(context: &RequestContext, object: &StoredObject) -> bool {
    let codec = &context.server.codec;
    let view = context.server.store.view();

    let old = view
        .entry(&object.key)
        .and_then(|entry| codec.stored_tree(&entry.object).ok());

    old.zip(codec.stored_tree(object).ok())
        .is_some_and(|(old, new)| is_step(old, new))
}

/// The steps change a released volume, and the lists of unused and of deleted volumes of its node.
fn is_step(old: Value, new: Value) -> bool {
    if directories::is_own(&old) && matches!(str_at(&new, "status.phase"), "Released" | "Failed") {
        return true;
    }

    let rest = |mut node: Value| {
        let mut annotations = node["metadata"]["annotations"]
            .as_object()
            .cloned()
            .unwrap_or_default();

        annotations.retain(|key, _| key != UNUSED && key != KEPT && key != DATASETS);
        remove(&mut node, "metadata.annotations");
        remove(&mut node, "metadata.managedFields");
        (node, annotations)
    };

    rest(old) == rest(new)
}

#[cfg(test)]
mod tests {
    use api_objects::directories::{PROVISIONED_BY, PROVISIONER};
    use json_tree::json;

    use super::*;

    #[test]
    fn other_changes_of_volumes_and_nodes_are_no_steps() {
        let volume = |provisioner: &str, phase: &str| json!({"metadata": {"annotations": {PROVISIONED_BY: provisioner}}, "status": {"phase": phase}});
        let node = |metadata: Value| json!({ "metadata": metadata });

        for (old, new, expected) in [
            (
                volume(PROVISIONER, "Bound"),
                volume(PROVISIONER, "Released"),
                true,
            ),
            (
                volume(PROVISIONER, "Released"),
                volume(PROVISIONER, "Bound"),
                false,
            ),
            (volume("other", "Bound"), volume("other", "Released"), false),
            (
                node(json!({})),
                node(json!({"annotations": {UNUSED: "pvc-a"}, "managedFields": []})),
                true,
            ),
            (
                node(json!({"annotations": {UNUSED: "pvc-a"}})),
                node(json!({"annotations": {KEPT: "pvc-a", DATASETS: "a"}})),
                true,
            ),
            (
                node(json!({})),
                node(json!({"annotations": {UNUSED: "pvc-a", "other": ""}})),
                false,
            ),
            (node(json!({})), node(json!({"labels": {"a": "b"}})), false),
        ] {
            assert_eq!(is_step(old, new.clone()), expected, "{new}");
        }
    }
}
