//! Decides about the volume of a claim of the built-in provisioner, after the scheduler has chosen the node. Pure functions
//! over JSON trees.

use api_objects::datasets::{self, Dataset, VolumeSpace};
use api_objects::directories::{PROVISIONER, annotation};
use api_objects::provisioning::{self, FILLED_BY, SELECTED_NODE};
use api_objects::tree::str_at;
use json_tree::{Value, json};

use super::event::{VolumeEvent, normal, warning};

/// The default storage class of clusters whose nodes provide the volumes.
pub fn storage_class() -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {
            "name": "local",
            "annotations": { "storageclass.kubernetes.io/is-default-class": "true" },
        },
        "provisioner": PROVISIONER,
        "reclaimPolicy": "Delete",
        "allowVolumeExpansion": true,
        "volumeBindingMode": "WaitForFirstConsumer",
    })
}

/// What the volume of a claim depends on.
pub(super) struct ProvisionView<'a> {
    pub(super) class: &'a Value,
    /// The node that the scheduler chose, unless it was deleted.
    pub(super) node: Option<&'a Value>,
    /// The size of the other built-in volumes of that node.
    pub(super) taken: u64,
    /// The volume of the claim that is to be cloned, if that is bound.
    pub(super) source: Option<&'a Value>,
}

/// The next step for a claim without a volume.
#[derive(Debug, PartialEq)]
pub(super) enum ProvisionAction {
    /// Create this volume.
    Create(Value),
    /// Remove the choice of the scheduler, which accepts no other node until then.
    Reschedule(Option<VolumeEvent>),
    /// An operation creates the volume, once it has the data.
    Wait(VolumeEvent),
}

/// The node that the scheduler chose for a claim, if this provisioner creates its volume.
pub(super) fn node_of<'a>(claim: &'a Value, class: &Value) -> Option<&'a str> {
    annotation(claim, SELECTED_NODE).filter(|_| str_at(class, "provisioner") == PROVISIONER)
}

pub(super) fn step(claim: &Value, facts: &ProvisionView<'_>) -> ProvisionAction {
    let Some(node) = facts.node else {
        return ProvisionAction::Reschedule(None);
    };

    // A node that reports no room, such as one of upstream's kubelet, cannot create a dataset.
    let space = VolumeSpace::of(node);
    let dataset_id = space.map(|_| datasets::FIRST);
    let volume = provisioning::volume(claim, facts.class, provisioning::hostname(node), dataset_id);

    // Also for a claim that waits for data: the scheduler keeps its size free as long as it names the node.
    if let Some(free) = space
        .map(|space| space.free(facts.taken))
        .filter(|free| *free < datasets::bytes(&volume))
    {
        let node = str_at(node, "metadata.name");
        let free = datasets::quantity(free);
        let text = format!("the node {node} has only {free} for volumes; the scheduler chooses again");
        return ProvisionAction::Reschedule(Some(warning("ProvisioningFailed", text)));
    }

    if let Some(operation) = annotation(claim, FILLED_BY) {
        let text = format!("waiting for the operation {operation} to restore the data");
        return ProvisionAction::Wait(normal("Provisioning", text));
    }

    match provisioning::clone_source(claim) {
        Some(name) => ProvisionAction::Wait(of_clone(name, facts.source)),
        None => ProvisionAction::Create(volume),
    }
}

fn of_clone(name: &str, source: Option<&Value>) -> VolumeEvent {
    let why = match source.map(Dataset::of) {
        Some(Some(_)) => return normal("Provisioning", format!("waiting for a copy of the claim {name}")),
        Some(None) => "its volume is not a built-in one; use its storage class, or copy the files",
        None => "it does not exist or is not bound yet",
    };

    warning(
        "ProvisioningFailed",
        format!("cannot clone the claim {name}: {why}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(claim: &Value, facts: &ProvisionView<'_>) -> String {
        match step(claim, facts) {
            ProvisionAction::Create(volume) => {
                format!("create {}", Dataset::of(&volume).expect("valid").directory())
            }
            ProvisionAction::Reschedule(event) => {
                format!("again: {}", event.map_or(String::new(), |one| one.message))
            }
            ProvisionAction::Wait(event) => format!("wait: {}", event.message),
        }
    }

    fn claim() -> Value {
        json!({"metadata": {"uid": "u"}, "spec": {"resources": {"requests": {"storage": "2Gi"}}}})
    }

    #[test]
    fn a_copy_needs_a_node_with_room() {
        let space = format!(r#"{{"bytes": {}, "hasImages": true}}"#, 3_u64 << 30);
        let old = json!({});
        let new = json!({"metadata": {"name": "n", "annotations": {datasets::SPACE: space}}});

        for (node, taken, expected) in [
            (Some(&new), 1 << 30, "create pvc-u_first"),
            (Some(&new), 2 << 30, "again: the node n has only 1Gi for volumes"),
            (Some(&old), 0, "create pvc-u"),
            (None, 0, "again: "),
        ] {
            let facts = ProvisionView {
                class: &storage_class(),
                node,
                taken,
                source: None,
            };

            assert_eq!(outcome(&claim(), &facts).split(';').next(), Some(expected));
            let mut waiting = claim();
            waiting["metadata"]["annotations"] = json!({FILLED_BY: "a1"});

            assert_eq!(
                outcome(&waiting, &facts).starts_with("again"),
                expected.starts_with("again")
            );
        }
    }

    #[test]
    fn a_claim_that_asks_for_data_gets_no_empty_volume() {
        let mut clone = claim();
        let mut restored = claim();
        let class = storage_class();
        clone["spec"]["dataSource"] = json!({"kind": "PersistentVolumeClaim", "name": "old"});
        restored["metadata"]["annotations"] = json!({FILLED_BY: "a1"});
        let own = provisioning::volume(&claim(), &class, "n", None);
        let foreign = json!({});

        for (claim, source, expected) in [
            (&clone, Some(&own), "wait: waiting for a copy of the claim old"),
            (
                &clone,
                Some(&foreign),
                "wait: cannot clone the claim old: its volume is not a built-in one",
            ),
            (
                &clone,
                None,
                "wait: cannot clone the claim old: it does not exist",
            ),
            (&restored, None, "wait: waiting for the operation a1"),
        ] {
            let facts = ProvisionView {
                class: &class,
                node: Some(&foreign),
                taken: 0,
                source,
            };

            assert!(outcome(claim, &facts).starts_with(expected), "{expected}");
        }
    }
}
