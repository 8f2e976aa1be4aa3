//! Decides the conditions of a terminating namespace and the next step from the number of remaining objects.
//! Pure.

use std::collections::BTreeMap;

use controller_runtime::ResourceType;
use jiff::Timestamp;
use json_tree::{Value, json};
use values::time;

/// The finalizer of this controller.
pub(crate) const FINALIZER: &str = "kubernetes";
/// Estimated seconds until the owners of finalizers have removed them.
const FINALIZER_SECONDS: i64 = 15;

/// The remaining objects of one resource after a delete request for its collection.
#[derive(Debug, Clone, Default)]
pub(crate) struct RemainingObjects {
    pub(crate) remaining: usize,
    pub(crate) finalizers: BTreeMap<String, usize>,
    /// Estimated seconds until they are deleted, or 0 if unknown.
    pub(crate) estimate: i64,
}

/// The result of one attempt to empty a namespace.
#[derive(Debug, Clone, Default)]
pub(crate) struct DeletionAttempt {
    pub(crate) left: Vec<(ResourceType, RemainingObjects)>,
    pub(crate) delete_errors: Vec<String>,
    pub(crate) discovery_error: Option<String>,
    /// Pods remain, and therefore no other resource was deleted.
    pub(crate) stopped_at_pods: bool,
}

/// The step after a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NamespaceAction {
    /// Remove the finalizer, because the namespace is empty.
    Finalize,
    /// Repeat the round after this many seconds, or when an object is deleted.
    Wait(i64),
    /// Repeat the round, because something failed.
    Retry,
}

/// Estimates the time for the remaining objects of a resource. Returns an error if there is no known reason
/// why they remain.
pub(crate) fn check(
    resource: &ResourceType,
    namespace: &str,
    mut left: RemainingObjects,
) -> (RemainingObjects, Option<String>) {
    if left.remaining == 0 {
        left.estimate = 0;
        return (left, None);
    }

    if left.estimate != 0 {
        return (left, None);
    }

    if !left.finalizers.is_empty() {
        left.estimate = FINALIZER_SECONDS;
        return (left, None);
    }

    let error = format!(
        "unexpected items still remain in namespace: {namespace} for gvr: {}, Resource={}",
        group_version(resource),
        resource.plural
    );

    (left, Some(error))
}

fn group_version(resource: &ResourceType) -> String {
    format!("{}/{}", resource.group, resource.version)
}

/// The step after a round.
pub(crate) fn next_step(round: &DeletionAttempt) -> NamespaceAction {
    if !round.delete_errors.is_empty() || round.discovery_error.is_some() {
        return NamespaceAction::Retry;
    }

    match round
        .left
        .iter()
        .map(|(_, left)| left.estimate)
        .max()
        .unwrap_or(0)
    {
        0 if round.stopped_at_pods => NamespaceAction::Retry,
        0 => NamespaceAction::Finalize,
        seconds => NamespaceAction::Wait(seconds / 2 + 1),
    }
}

/// The conditions after a round. `None` if they do not change.
pub(crate) fn conditions(old: &[Value], round: &DeletionAttempt, now: Timestamp) -> Option<Vec<Value>> {
    let mut conditions = old.to_vec();
    let mut changed = false;

    for (kind, state) in states(round) {
        let status = if state.failing { "True" } else { "False" };
        let at = conditions.iter().position(|condition| condition["type"] == kind);

        let Some(at) = at else {
            conditions.push(json!({
                "type": kind,
                "status": status,
                "lastTransitionTime": time::format(now),
                "reason": state.reason,
                "message": state.message,
            }));

            changed = true;
            continue;
        };

        let condition = &mut conditions[at];

        if condition["status"] != status
            || condition["reason"] != state.reason
            || condition["message"] != state.message
        {
            if condition["status"] != status {
                condition["lastTransitionTime"] = time::format(now).into();
            }

            condition["status"] = status.into();
            condition["reason"] = state.reason.into();
            condition["message"] = state.message.into();
            changed = true;
        }
    }

    changed.then_some(conditions)
}

struct DeletionCondition {
    failing: bool,
    reason: &'static str,
    message: String,
}

fn state(failing: Option<(&'static str, String)>, fine: (&'static str, &str)) -> DeletionCondition {
    match failing {
        Some((reason, message)) => DeletionCondition {
            failing: true,
            reason,
            message,
        },
        None => DeletionCondition {
            failing: false,
            reason: fine.0,
            message: fine.1.to_owned(),
        },
    }
}

fn states(round: &DeletionAttempt) -> [(&'static str, DeletionCondition); 5] {
    let discovery = round
        .discovery_error
        .clone()
        .map(|error| ("DiscoveryFailed", error));

    let mut errors = round.delete_errors.clone();
    errors.sort();

    let content = (!errors.is_empty()).then(|| {
        let count = errors.len();

        let text = format!(
            "Failed to delete all resource types, {count} remaining: {}",
            errors.join(", ")
        );

        ("ContentDeletionFailed", text)
    });

    // Remaining pods are not reported, as upstream.
    let (remaining, finalizers) = if round.stopped_at_pods {
        (None, None)
    } else {
        totals(round)
    };

    [
        (
            "NamespaceDeletionDiscoveryFailure",
            state(
                discovery,
                ("ResourcesDiscovered", "All resources successfully discovered"),
            ),
        ),
        (
            "NamespaceDeletionGroupVersionParsingFailure",
            state(
                None,
                ("ParsedGroupVersions", "All legacy kube types successfully parsed"),
            ),
        ),
        (
            "NamespaceDeletionContentFailure",
            state(
                content,
                (
                    "ContentDeleted",
                    "All content successfully deleted, may be waiting on finalization",
                ),
            ),
        ),
        (
            "NamespaceContentRemaining",
            state(
                remaining.map(|text| ("SomeResourcesRemain", text)),
                ("ContentRemoved", "All content successfully removed"),
            ),
        ),
        (
            "NamespaceFinalizersRemaining",
            state(
                finalizers.map(|text| ("SomeFinalizersRemain", text)),
                (
                    "ContentHasNoFinalizers",
                    "All content-preserving finalizers finished",
                ),
            ),
        ),
    ]
}

fn totals(round: &DeletionAttempt) -> (Option<String>, Option<String>) {
    let mut remaining = Vec::new();
    let mut finalizers = BTreeMap::<&str, usize>::new();

    for (resource, left) in round.left.iter().filter(|(_, left)| left.remaining > 0) {
        let ResourceType { plural, group, .. } = resource;

        remaining.push(format!(
            "{plural}.{group} has {} resource instances",
            left.remaining
        ));

        for (finalizer, count) in &left.finalizers {
            *finalizers.entry(finalizer).or_default() += count;
        }
    }

    remaining.sort();

    let mut held: Vec<String> = finalizers
        .iter()
        .map(|(name, count)| format!("{name} in {count} resource instances"))
        .collect();

    held.sort();

    let remaining =
        (!remaining.is_empty()).then(|| format!("Some resources are remaining: {}", remaining.join(", ")));

    let held = (!held.is_empty()).then(|| {
        format!(
            "Some content in the namespace has finalizers remaining: {}",
            held.join(", ")
        )
    });

    (remaining, held)
}

#[cfg(test)]
mod tests {
    use super::*;

    static MAPS: ResourceType = ResourceType::namespaced("", "v1", "configmaps", "ConfigMap");
    static DEPLOYMENTS: ResourceType = ResourceType::namespaced("apps", "v1", "deployments", "Deployment");

    fn left(remaining: usize, finalizers: &[&str]) -> RemainingObjects {
        let finalizers = finalizers.iter().map(|name| ((*name).to_owned(), 1)).collect();

        RemainingObjects {
            remaining,
            finalizers,
            estimate: 0,
        }
    }

    /// Compares the estimate or error for one resource.
    fn assert_check(resource: &ResourceType, rest: RemainingObjects, expect: &str) {
        let (left, error) = check(resource, "a", rest);

        let text = match error {
            Some(error) => format!("error {error}"),
            None => format!("{} left, {} s", left.remaining, left.estimate),
        };

        assert_eq!(text, expect);
    }

    #[test]
    fn objects_that_remain_without_a_reason_are_an_error() {
        assert_check(&MAPS, left(0, &[]), "0 left, 0 s");
        assert_check(&MAPS, left(1, &["x/y"]), "1 left, 15 s");

        assert_check(
            &DEPLOYMENTS,
            left(2, &[]),
            "error unexpected items still remain in namespace: a for gvr: apps/v1, Resource=deployments",
        );

        assert_check(
            &MAPS,
            left(2, &[]),
            "error unexpected items still remain in namespace: a for gvr: /v1, Resource=configmaps",
        );
    }

    #[test]
    fn conditions_name_the_remaining_objects_and_finalizers() {
        let now = Timestamp::UNIX_EPOCH;
        let mut held = DeletionAttempt::default();

        held.left
            .push((MAPS.clone(), check(&MAPS, "a", left(1, &["example.com/hold"])).0));

        assert_eq!(next_step(&held), NamespaceAction::Wait(8));
        let first = conditions(&[], &held, now).expect("conditions are new");

        let lines: Vec<String> = first
            .iter()
            .map(|c| {
                format!(
                    "{} {} {}",
                    c["type"].as_str().unwrap(),
                    c["status"].as_str().unwrap(),
                    c["message"].as_str().unwrap()
                )
            })
            .collect();

        assert_eq!(
            lines,
            [
                "NamespaceDeletionDiscoveryFailure False All resources successfully discovered",
                "NamespaceDeletionGroupVersionParsingFailure False All legacy kube types successfully parsed",
                "NamespaceDeletionContentFailure False All content successfully deleted, may be waiting on finalization",
                "NamespaceContentRemaining True Some resources are remaining: configmaps. has 1 resource instances",
                "NamespaceFinalizersRemaining True Some content in the namespace has finalizers remaining: example.com/hold in 1 resource instances",
            ]
        );

        assert_eq!(conditions(&first, &held, now), None);
        let free = conditions(&first, &DeletionAttempt::default(), now).expect("nothing remains");
        assert_eq!(free[3]["reason"], "ContentRemoved");
        assert_eq!(next_step(&DeletionAttempt::default()), NamespaceAction::Finalize);
    }
}
