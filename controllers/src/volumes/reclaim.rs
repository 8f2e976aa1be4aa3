//! Decides the next step to delete a volume of the built-in provisioner. Pure functions over JSON trees;
//! `api_objects::directories` describes the order.
//!
//! Each step follows from the volume's present reference and policy, and each write requires the version that was read.

use api_objects::datasets::Dataset;
use api_objects::directories::{self, RECLAIMING, RELEASED, UNUSED, annotation};
use api_objects::tree::str_at;
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};

/// Time after its release for which a volume waits for a missing Node object, which a running agent creates again.
const NODE_PATIENCE: SignedDuration = SignedDuration::from_secs(30);

/// The next step for a volume that is unused or was so.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum ReclaimAction {
    /// Patch the Node if there is a patch, and then update the volume.
    Write { node: Option<Value>, volume: Value },
    /// The node has not set the data aside yet.
    Wait,
    /// Delete the volume object.
    Delete,
    /// The volume stays, and has no marks.
    Nothing,
}

/// Whether the volume is to be deleted. `claim` is the claim with the name that the volume refers to.
pub(super) fn is_unused(volume: &Value, claim: Option<&Value>) -> bool {
    let needs_it = |claim: &Value| {
        str_at(claim, "metadata.uid") == directories::claim_uid(volume)
            && ["", str_at(volume, "metadata.name")].contains(&str_at(claim, "spec.volumeName"))
    };

    directories::goes_with_claim(volume)
        && matches!(str_at(volume, "status.phase"), "Released" | "Failed")
        && !claim.is_some_and(needs_it)
}

/// `node` is missing if it was deleted. The data then stays where it is.
pub(super) fn step(
    volume: &Value,
    claim: Option<&Value>,
    node: Option<&Value>,
    now: Timestamp,
) -> ReclaimAction {
    let name = str_at(volume, "metadata.name");
    let mut next = volume.clone();
    directories::unmark(&mut next);

    if !is_unused(volume, claim) {
        let node = node.and_then(|node| listed(node, name, false));

        return if next == *volume {
            ReclaimAction::Nothing
        } else {
            ReclaimAction::Write { node, volume: next }
        };
    }

    let Some(node) = node else {
        let released = str_at(volume, "status.lastPhaseTransitionTime").parse();
        let is_recent = released.is_ok_and(|at| now.duration_since(at).abs() < NODE_PATIENCE);

        return if is_recent {
            ReclaimAction::Wait
        } else {
            ReclaimAction::Delete
        };
    };

    // A volume with another name or path has no directory that the node would delete.
    if Dataset::of(volume).is_none() {
        return ReclaimAction::Delete;
    }

    let release = directories::release(volume, str_at(node, "metadata.name"));
    next["metadata"]["annotations"][RELEASED] = release.as_str().into();

    if annotation(volume, RELEASED) != Some(release.as_str()) {
        directories::record_owner(&mut next, directories::claim_uid(volume));

        return ReclaimAction::Write {
            node: None,
            volume: next,
        };
    }

    // A Node object that was created again has lost the list.
    let uid = str_at(node, "metadata.uid");

    if annotation(volume, RECLAIMING) != Some(uid) {
        next["metadata"]["annotations"][RECLAIMING] = uid.into();

        return ReclaimAction::Write {
            node: listed(node, name, true),
            volume: next,
        };
    }

    if unused(node).any(|listed| listed == name) {
        ReclaimAction::Wait
    } else {
        ReclaimAction::Delete
    }
}

fn unused(node: &Value) -> impl Iterator<Item = &str> {
    annotation(node, UNUSED)
        .unwrap_or("")
        .split(',')
        .filter(|name| !name.is_empty())
}

/// The patch that adds a volume to the list of a node, or removes it. `None` if the list is right.
fn listed(node: &Value, name: &str, is_wanted: bool) -> Option<Value> {
    if unused(node).any(|listed| listed == name) == is_wanted {
        return None;
    }

    let names: Vec<&str> = unused(node)
        .filter(|listed| *listed != name)
        .chain(is_wanted.then_some(name))
        .collect();

    let annotations = json!({ UNUSED: (!names.is_empty()).then(|| names.join(",")) });
    let version = str_at(node, "metadata.resourceVersion");
    Some(json!({ "metadata": { "resourceVersion": version, "annotations": annotations } }))
}

#[cfg(test)]
mod tests {
    use api_objects::provisioning;
    use api_objects::tree::set;

    use super::*;

    fn step(volume: &Value, claim: Option<&Value>, node: Option<&Value>) -> ReclaimAction {
        super::step(volume, claim, node, Timestamp::constant(60, 0))
    }

    fn node(uid: &str, unused: &str) -> Value {
        json!({"metadata": {"name": "n", "uid": uid, "resourceVersion": "7", "annotations": {UNUSED: unused}}})
    }

    fn released() -> Value {
        let mut volume = provisioning::volume(&json!({"metadata": {"uid": "a"}}), &json!({}), "n", None);
        set(&mut volume, "status.phase", "Released");
        volume
    }

    /// The list that the step gives the node, and the volume after it.
    fn written(volume: &Value, claim: Option<&Value>, node: &Value) -> (Option<Value>, Value) {
        match step(volume, claim, Some(node)) {
            ReclaimAction::Write { node, volume } => {
                assert!(
                    node.iter()
                        .all(|patch| patch["metadata"]["resourceVersion"] == "7")
                );

                (
                    node.map(|patch| patch["metadata"]["annotations"][UNUSED].clone()),
                    volume,
                )
            }
            other => panic!("{other:?}"),
        }
    }

    fn told() -> Value {
        let (list, marked) = written(&released(), None, &node("1", "pvc-b"));

        assert_eq!(
            list, None,
            "the node is told only after a write has confirmed the policy"
        );

        let (list, told) = written(&marked, None, &node("1", "pvc-b"));
        assert_eq!(list, Some(json!("pvc-b,pvc-a")));
        told
    }

    #[test]
    fn a_volume_is_deleted_after_its_node_has_answered() {
        let mut volume = told();
        assert!(directories::is_released(&volume, "n"));
        assert!(!directories::is_released(&volume, "other"));
        set(&mut volume, "metadata.deletionTimestamp", "2026-01-01T00:00:00Z");

        assert_eq!(
            step(&volume, None, Some(&node("1", "pvc-b,pvc-a"))),
            ReclaimAction::Wait
        );

        assert_eq!(step(&volume, None, Some(&node("1", ""))), ReclaimAction::Delete);
        assert_eq!(written(&volume, None, &node("2", "")).0, Some(json!("pvc-a")));

        for (released, wanted) in [
            ("1970-01-01T00:00:31Z", ReclaimAction::Wait),
            ("1970-01-01T00:00:30Z", ReclaimAction::Delete),
        ] {
            set(&mut volume, "status.lastPhaseTransitionTime", released);
            assert_eq!(step(&volume, None, None), wanted);
        }
    }

    #[test]
    fn the_node_is_told_about_a_copy_but_not_about_a_foreign_path() {
        let mut volume = released();
        Dataset::parse("pvc-a_a1").unwrap().assign(&mut volume, "n");
        let (_, marked) = written(&volume, None, &node("1", ""));
        assert_eq!(written(&marked, None, &node("1", "")).0, Some(json!("pvc-a")));
        set(&mut volume, "spec.local.path", "/data");
        assert_eq!(step(&volume, None, Some(&node("1", ""))), ReclaimAction::Delete);
    }

    #[test]
    fn the_present_policy_and_reference_decide_and_not_the_phase() {
        let claim = |uid: &str| Some(json!({"metadata": {"uid": uid}, "spec": {"volumeName": "pvc-a"}}));

        for (path, value, claim) in [
            ("spec.persistentVolumeReclaimPolicy", json!("Retain"), None),
            ("spec.claimRef", Value::Null, None),
            ("spec.claimRef.uid", Value::Null, None),
            ("spec.claimRef.uid", json!("b"), claim("b")),
        ] {
            let mut fresh = released();
            let mut told = told();

            [&mut fresh, &mut told]
                .into_iter()
                .for_each(|volume| set(volume, path, value.clone()));

            assert_eq!(
                step(&fresh, claim.as_ref(), Some(&node("1", ""))),
                ReclaimAction::Nothing,
                "{path}"
            );

            assert!(!directories::is_released(&told, "n"), "{path}");
            let (list, spared) = written(&told, claim.as_ref(), &node("1", "pvc-a"));
            assert_eq!(list, Some(Value::Null), "{path}");

            assert!(
                !directories::is_marked(&spared) && directories::may_have(&spared, "a"),
                "{path}"
            );
        }

        assert!(
            !is_unused(&told(), claim("a").as_ref()),
            "a restored claim keeps its volume"
        );

        assert!(is_unused(&told(), claim("later").as_ref()));
    }
}
