//! Decides the next step to enlarge a dataset. Pure functions over JSON trees.
//!
//! The controller takes the room by raising the capacity of the volume, and then marks the claim. The node enlarges the file
//! system and completes the claim.
//!
//! Upstream: `github.com/kubernetes-csi/external-resizer/pkg/controller`.

use api_objects::datasets::{self, LOCK, VolumeSpace};
use api_objects::directories::{annotation, hostname};
use api_objects::tree::{list_at, set, str_at};
use jiff::Timestamp;
use json_tree::{Value, json};
use values::command_line;
use values::quantity;

const PENDING: &str = "FileSystemResizePending";
const ERROR: &str = "ControllerResizeError";
const PHASE: &str = "status.allocatedResourceStatuses.storage";
const ALLOCATED: &str = "status.allocatedResources.storage";
const REQUESTED: &str = "spec.resources.requests.storage";
const CAPACITY: &str = "spec.capacity.storage";

/// The next step for a claim that requests more than it has.
#[derive(Debug, PartialEq)]
pub(super) enum ExpansionAction {
    /// Update the volume if it is given, and then the status of the claim.
    Begin { volume: Option<Value>, claim: Value },
    /// There is no room. The claim has this message in its status; it is `None` if that is stored already.
    Refuse { claim: Option<Value>, message: String },
}

/// Whether the controller has a step to take. Otherwise the node has one, or an operation is replacing the dataset.
pub(super) fn is_due(claim: &Value, volume: &Value) -> bool {
    let [requested, allocated] = [REQUESTED, ALLOCATED].map(|path| bytes(claim, path));

    annotation(volume, LOCK).is_none()
        && match str_at(claim, PHASE) {
            "NodeResizeInProgress" => false,
            "NodeResizePending" => requested > allocated || has(claim, ERROR).is_some(),
            "NodeResizeInfeasible" => requested != allocated,
            _ => true,
        }
}

/// `taken` is the size of the other built-in volumes of the node.
pub(super) fn step(
    claim: &Value,
    volume: &Value,
    node: Option<&Value>,
    taken: u64,
    now: Timestamp,
) -> ExpansionAction {
    let requested = bytes(claim, REQUESTED);
    let capacity = datasets::bytes(volume);

    if let Some(message) = (requested > capacity)
        .then(|| shortage(claim, volume, node, taken))
        .flatten()
    {
        let is_known = has(claim, ERROR).is_some_and(|condition| condition["message"] == message);
        let claim = (!is_known).then(|| with_condition(claim, (ERROR, &message), now));
        return ExpansionAction::Refuse { claim, message };
    }

    // The capacity falls only if the node could not provide it, and the user now asks for less.
    let is_changed =
        requested > capacity || (requested < capacity && str_at(claim, PHASE) == "NodeResizeInfeasible");

    let mut resized = volume.clone();

    if is_changed {
        set(&mut resized, CAPACITY, str_at(claim, REQUESTED));
    }

    let text = "the node enlarges the file system while a pod uses the claim";
    let mut claim = with_condition(claim, (PENDING, text), now);
    set(&mut claim, ALLOCATED, str_at(&resized, CAPACITY));
    set(&mut claim, PHASE, "NodeResizePending");

    ExpansionAction::Begin {
        volume: is_changed.then_some(resized),
        claim,
    }
}

fn shortage(claim: &Value, volume: &Value, node: Option<&Value>, taken: u64) -> Option<String> {
    let host = hostname(volume);
    let size = str_at(claim, REQUESTED);

    let why = match node.map(VolumeSpace::of) {
        None => format!("the node {host} is not in the cluster"),
        Some(None) => format!("the node {host} does not report its space for volumes; upgrade its agent"),
        Some(Some(space)) if space.free(taken) >= bytes(claim, REQUESTED) => return None,
        Some(Some(space)) => format!(
            "the node {host} has room for {}; request less, free space there, or run: {}",
            datasets::quantity(space.free(taken)),
            command_line!(
                "kontiki volume move {} -n {}",
                str_at(claim, "metadata.name"),
                str_at(claim, "metadata.namespace")
            )
        ),
    };

    Some(format!("cannot enlarge the volume to {size}: {why}"))
}

fn has<'a>(claim: &'a Value, kind: &str) -> Option<&'a Value> {
    list_at(claim, "status.conditions")
        .iter()
        .find(|condition| condition["type"] == kind)
}

/// The claim with a condition in place of the errors of earlier attempts.
fn with_condition(claim: &Value, (kind, message): (&str, &str), now: Timestamp) -> Value {
    let is_kept = |condition: &&Value| ![kind, ERROR, "NodeResizeError"].contains(&str_at(condition, "type"));
    let time = format!("{now:.0}");
    let new = json!({ "type": kind, "status": "True", "lastTransitionTime": time, "message": message });

    let conditions: Value = list_at(claim, "status.conditions")
        .iter()
        .filter(is_kept)
        .cloned()
        .chain([new])
        .collect();

    let mut claim = claim.clone();
    set(&mut claim, "status.conditions", conditions);
    claim
}

fn bytes(claim: &Value, path: &str) -> u64 {
    quantity::whole(str_at(claim, path))
        .and_then(|size| u64::try_from(size).ok())
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct Case {
        requested: &'static str,
        /// The allocated size and the phase are in the status of the claim. `NONE` is no size and no known phase.
        allocated: &'static str,
        phase: &'static str,
        /// The capacity of the volume.
        capacity: &'static str,
        expected: &'static str,
    }

    const NONE: &str = "-";

    /// The node has room for 10, of which other volumes take 4.
    fn outcome(case: &Case) -> String {
        let mut claim = json!({});
        set(&mut claim, REQUESTED, case.requested);
        set(&mut claim, ALLOCATED, case.allocated);
        set(&mut claim, PHASE, case.phase);

        let mut volume = json!({});
        set(&mut volume, CAPACITY, case.capacity);

        let node =
            json!({"metadata": {"annotations": {datasets::SPACE: r#"{"bytes": 10, "hasImages": true}"#}}});

        if !is_due(&claim, &volume) {
            return "wait".to_owned();
        }

        let next = |claim: &Value| step(claim, &volume, Some(&node), 4, Timestamp::UNIX_EPOCH);

        match next(&claim) {
            ExpansionAction::Begin {
                volume: resized,
                claim,
            } => {
                assert!(!is_due(&claim, resized.as_ref().unwrap_or(&volume)), "{case:?}");
                let capacity = resized
                    .as_ref()
                    .map_or("unchanged", |volume| str_at(volume, CAPACITY));
                format!("volume {capacity}, claim {}", str_at(&claim, ALLOCATED))
            }
            ExpansionAction::Refuse { claim, message } => {
                assert_eq!(
                    next(&claim.expect("new")),
                    ExpansionAction::Refuse {
                        claim: None,
                        message: message.clone()
                    }
                );

                message
            }
        }
    }

    #[test]
    fn a_copy_grows_if_its_node_has_room() {
        for case in [
            Case {
                requested: "6",
                allocated: NONE,
                phase: NONE,
                capacity: "1",
                expected: "volume 6, claim 6",
            },
            Case {
                requested: "7",
                allocated: NONE,
                phase: NONE,
                capacity: "1",
                expected: "has room for 6; request less",
            },
            Case {
                requested: "7",
                allocated: NONE,
                phase: NONE,
                capacity: "7",
                expected: "volume unchanged, claim 7",
            },
            Case {
                requested: "3",
                allocated: "2",
                phase: NONE,
                capacity: "5",
                expected: "volume unchanged, claim 5",
            },
            Case {
                requested: "3",
                allocated: "3",
                phase: "NodeResizePending",
                capacity: "3",
                expected: "wait",
            },
            Case {
                requested: "2",
                allocated: "3",
                phase: "NodeResizePending",
                capacity: "3",
                expected: "wait",
            },
            Case {
                requested: "4",
                allocated: "3",
                phase: "NodeResizePending",
                capacity: "3",
                expected: "volume 4, claim 4",
            },
            Case {
                requested: "4",
                allocated: "3",
                phase: "NodeResizeInProgress",
                capacity: "3",
                expected: "wait",
            },
            Case {
                requested: "5",
                allocated: "5",
                phase: "NodeResizeInfeasible",
                capacity: "5",
                expected: "wait",
            },
            Case {
                requested: "3",
                allocated: "5",
                phase: "NodeResizeInfeasible",
                capacity: "5",
                expected: "volume 3, claim 3",
            },
        ] {
            let outcome = outcome(&case);
            assert!(outcome.contains(case.expected), "{case:?}: {outcome}");
        }

        assert!(!is_due(
            &json!({}),
            &json!({"metadata": {"annotations": {LOCK: "a1"}}})
        ));
    }
}
