//! Decides what the deprecated rollback annotation does to a deployment.

use std::collections::BTreeMap;
use std::sync::Arc;

use controller_runtime::EventType;
use json_tree::{Value, json};

use super::revision::{OWN, ROLLBACK, revision, same_template, without_hash};
use crate::views::{Deployment, ReplicaSet, WithText};

/// An update of a deployment that answers the request, and the event about it.
pub(super) struct Rollback {
    pub(super) tree: Value,
    pub(super) event: (EventType, &'static str, String),
}

/// The revision to restore. 0 means the one before the current template.
pub(super) fn requested(deployment: &Deployment) -> Option<i64> {
    deployment.metadata.annotations.get(ROLLBACK)?.parse().ok()
}

/// `None` if no rollback is due. `sets` are those that the deployment owns.
pub(super) fn plan(
    deployment: &WithText<Deployment>,
    sets: &[Arc<WithText<ReplicaSet>>],
) -> Option<Rollback> {
    let number =
        requested(deployment).filter(|_| !deployment.spec.paused && !deployment.metadata.deleting())?;

    let mut tree = deployment.tree();

    let is_current = |set: &WithText<ReplicaSet>| {
        same_template(&set.tree()["spec"]["template"], &tree["spec"]["template"])
    };

    let number_of = |set: &WithText<ReplicaSet>| revision(&set.metadata.annotations);

    let set = if number == 0 {
        sets.iter()
            .filter(|set| !is_current(set) && number_of(set) > 0)
            .max_by_key(|set| number_of(set))
    } else {
        sets.iter().find(|set| number_of(set) == number)
    };

    let name = &deployment.metadata.name;
    let mut annotations: BTreeMap<&String, &String> = deployment.metadata.annotations.iter().collect();
    annotations.retain(|key, _| key.as_str() != ROLLBACK);

    let event = match set {
        None => {
            let what = if number == 0 {
                "last revision"
            } else {
                "the revision to rollback to"
            };

            (
                EventType::Warning,
                "DeploymentRollbackRevisionNotFound",
                format!("Unable to find {what}."),
            )
        }
        Some(set) if is_current(set) => {
            let text =
                format!("The rollback revision contains the same template as current deployment {name:?}");

            (EventType::Warning, "DeploymentRollbackTemplateUnchanged", text)
        }
        Some(set) => {
            // The set would inherit the annotations of the later revision otherwise, such as its change cause.
            annotations.retain(|key, _| OWN.contains(&key.as_str()));

            annotations.extend(
                set.metadata
                    .annotations
                    .iter()
                    .filter(|(key, _)| !OWN.contains(&key.as_str())),
            );

            let text = format!("Rolled back deployment {name:?} to revision {}", number_of(set));
            tree["spec"]["template"] = without_hash(&set.tree()["spec"]["template"]);
            (EventType::Normal, "DeploymentRollback", text)
        }
    };

    tree["metadata"]["annotations"] = json!(annotations);
    Some(Rollback { tree, event })
}
