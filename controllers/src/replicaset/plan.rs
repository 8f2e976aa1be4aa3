//! Decides how many pods a ReplicaSet must create, which ones it must delete, and its status.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use api_objects::selector::includes;
use jiff::Timestamp;

use crate::views::Pod;
use crate::views::workload::{ReplicaSet, ReplicaSetStatus, WorkloadCondition};

/// Number of pods that one step creates or deletes at most, as upstream.
const BURST_MAX: usize = 500;
/// Annotation of a pod. Pods with a lower cost are deleted first.
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// The input of a plan.
pub(crate) struct ReplicaSetView<'a> {
    pub(crate) set: &'a ReplicaSet,
    /// Owned pods that are neither terminal nor being deleted.
    pub(crate) active: Vec<&'a Pod>,
    /// Number of owned pods that are being deleted.
    pub(crate) terminating: usize,
    /// For each node, the number of active pods of this set and of the other sets of its Deployment.
    pub(crate) related_on_node: BTreeMap<String, usize>,
    pub(crate) now: Timestamp,
}

/// A step towards the desired number of pods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReplicaSetAction {
    /// Create this many pods.
    Create(usize),
    /// Delete these pods, by name and uid.
    Delete(Vec<(String, String)>),
}

/// Pods with a lower rank are deleted first, as upstream: the less a pod contributes, the earlier. The order of the fields is
/// the order of the criteria.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DeletionRank {
    has_node: bool,
    phase: PhaseRank,
    is_ready: bool,
    cost: i32,
    related_on_node: Reverse<usize>,
    ready_age: i64,
    /// Of containers, and then of sidecars.
    restarts: Reverse<(i32, i32)>,
    age: i64,
    uid: String,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum PhaseRank {
    Pending,
    Unknown,
    Running,
}

/// Whether two versions of a pod give a set the same number of pods and the same status. Most changes do, such as the binding and
/// the start of containers.
pub(crate) fn counts_alike(old: &Pod, new: &Pod) -> bool {
    old.metadata.uid == new.metadata.uid
        && old.metadata.deleting() == new.metadata.deleting()
        && old.terminal() == new.terminal()
        && old.ready() == new.ready()
        && old.ready_since() == new.ready_since()
        && old.labels() == new.labels()
        && old.metadata.owner_references == new.metadata.owner_references
}

/// The step towards `spec.replicas`, if one is needed.
pub(crate) fn plan(view: &ReplicaSetView<'_>) -> Option<ReplicaSetAction> {
    let have = view.active.len();
    let want = usize::try_from(view.set.spec.replicas).unwrap_or(0);

    if view.set.metadata.deleting() || have == want {
        return None;
    }

    if have < want {
        return Some(ReplicaSetAction::Create((want - have).min(BURST_MAX)));
    }

    let mut victims = view.active.clone();
    victims.sort_by_cached_key(|pod| deletion_rank(view, pod));
    victims.truncate((have - want).min(BURST_MAX));

    let named = victims
        .iter()
        .map(|pod| (pod.metadata.name.clone(), pod.metadata.uid.clone()));

    Some(ReplicaSetAction::Delete(named.collect()))
}

fn deletion_rank(view: &ReplicaSetView<'_>, pod: &Pod) -> DeletionRank {
    let phase = match pod.status.phase.as_str() {
        "Pending" => PhaseRank::Pending,
        "Running" => PhaseRank::Running,
        _ => PhaseRank::Unknown,
    };

    let cost: i32 = pod
        .metadata
        .annotations
        .get(DELETION_COST)
        .and_then(|cost| cost.parse().ok())
        .unwrap_or(0);

    let related = view
        .related_on_node
        .get(&pod.spec.node_name)
        .copied()
        .unwrap_or(0);

    DeletionRank {
        has_node: !pod.spec.node_name.is_empty(),
        phase,
        is_ready: pod.ready(),
        cost,
        related_on_node: Reverse(related),
        ready_age: age_class(view, pod.ready_since()),
        restarts: Reverse(pod.restarts()),
        age: age_class(view, pod.metadata.creation_timestamp),
        uid: pod.metadata.uid.clone(),
    }
}

/// The order of magnitude of an age. Pods of a similar age count as equal, so that a scale-down does not
/// always delete the pods that were created together and therefore often run in the same place.
fn age_class(view: &ReplicaSetView<'_>, since: Option<Timestamp>) -> i64 {
    let Some(since) = since else { return -1 };
    let age = view.now.duration_since(since).as_nanos();
    if age > 0 { i64::from(age.ilog2()) } else { -1 }
}

/// The status after a step. `failure` is the message if the step failed.
pub(crate) fn status(view: &ReplicaSetView<'_>, failure: Option<&str>) -> ReplicaSetStatus {
    let set = view.set;
    let ready = view.active.iter().filter(|pod| pod.ready());

    let available = ready.clone().filter(|pod| {
        pod.available_at(set.spec.min_ready_seconds)
            .is_some_and(|at| at <= view.now)
    });

    let labeled = view
        .active
        .iter()
        .filter(|pod| includes(pod.labels(), &set.spec.template.metadata.labels));

    ReplicaSetStatus {
        replicas: count(view.active.len()),
        fully_labeled_replicas: count(labeled.count()),
        available_replicas: count(available.count()),
        ready_replicas: count(ready.count()),
        terminating_replicas: Some(count(view.terminating)),
        observed_generation: set.metadata.generation,
        conditions: conditions(view, failure),
    }
}

/// Counts the pods that the step has created, so that their arrival in the cache causes no further write.
pub(crate) fn with_created(mut status: ReplicaSetStatus, created: usize) -> ReplicaSetStatus {
    status.replicas = status.replicas.saturating_add(count(created));
    status.fully_labeled_replicas = status.fully_labeled_replicas.saturating_add(count(created));
    status
}

/// Whether a new status only shows progress that more progress will follow. A rollout that does not know it yet is slower, but
/// never removes too many pods.
pub(crate) fn may_wait(set: &ReplicaSet, new: &ReplicaSetStatus) -> bool {
    let old = &set.status;

    let is_final = new.available_replicas == set.spec.replicas
        && (new.available_replicas != old.available_replicas || new.terminating_replicas.unwrap_or(0) == 0);

    let is_same_rollout = new.observed_generation == old.observed_generation
        && new.replicas == old.replicas
        && new.conditions == old.conditions;

    let has_lost_pods =
        new.ready_replicas < old.ready_replicas || new.available_replicas < old.available_replicas;

    new != old && is_same_rollout && !has_lost_pods && !is_final
}

fn conditions(view: &ReplicaSetView<'_>, failure: Option<&str>) -> Vec<WorkloadCondition> {
    const REPLICA_FAILURE: &str = "ReplicaFailure";

    let mut conditions = view.set.status.conditions.clone();

    let Some(message) = failure else {
        conditions.retain(|condition| condition.r#type != REPLICA_FAILURE);
        return conditions;
    };

    // The first failure stays, so that repeated failures cause no further writes.
    if conditions
        .iter()
        .any(|condition| condition.r#type == REPLICA_FAILURE)
    {
        return conditions;
    }

    let is_creating = view.active.len() < usize::try_from(view.set.spec.replicas).unwrap_or(0);
    let reason = if is_creating {
        "FailedCreate"
    } else {
        "FailedDelete"
    };

    conditions.push(WorkloadCondition {
        r#type: REPLICA_FAILURE.to_owned(),
        status: "True".to_owned(),
        last_update_time: None,
        last_transition_time: Some(view.now),
        reason: reason.to_owned(),
        message: message.to_owned(),
    });

    conditions
}

/// The time at which the next ready pod becomes available.
pub(crate) fn wake_at(view: &ReplicaSetView<'_>) -> Option<Timestamp> {
    let seconds = view.set.spec.min_ready_seconds;

    view.active
        .iter()
        .filter_map(|pod| pod.available_at(seconds))
        .filter(|at| *at > view.now)
        .min()
}

fn count(number: usize) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;
    use crate::described::{self, Described};

    /// A pod with a higher position `at` is older.
    fn pod(text: &str, at: usize) -> Pod {
        let pod = Described::new(
            text,
            &["ready", "pending", "unscheduled", "node", "cost", "restarts"],
        );

        let phase = if pod.is("pending") { "Pending" } else { "Running" };
        let ready = if pod.is("ready") { "True" } else { "False" };
        let node = if pod.is("unscheduled") {
            ""
        } else {
            pod.value("node").unwrap_or("n")
        };
        let cost = pod.value("cost").unwrap_or("0");
        let restarts: i32 = pod.value("restarts").unwrap_or("0").parse().unwrap();
        let created = Timestamp::from_second(1000 - i64::try_from(at).unwrap()).unwrap();

        json_tree::from_value(json!({
            "metadata": {
                "name": pod.name,
                "uid": pod.name,
                "creationTimestamp": created.to_string(),
                "annotations": { DELETION_COST: cost },
            },
            "spec": { "nodeName": node },
            "status": {
                "phase": phase,
                "conditions": [{ "type": "Ready", "status": ready, "lastTransitionTime": "1970-01-01T00:10:00Z" }],
                "containerStatuses": [{ "name": "c", "restartCount": restarts }],
            },
        }))
        .unwrap()
    }

    /// The pods are listed from new to old.
    fn check(replicas: i32, given: &str, expect: &str) {
        let pods: Vec<Pod> = described::each(given)
            .enumerate()
            .map(|(at, text)| pod(text, at))
            .collect();
        let set: ReplicaSet = json_tree::from_value(json!({ "spec": { "replicas": replicas } })).unwrap();

        let mut related_on_node = BTreeMap::<String, usize>::new();

        for pod in &pods {
            *related_on_node.entry(pod.spec.node_name.clone()).or_default() += 1;
        }

        let view = ReplicaSetView {
            set: &set,
            active: pods.iter().collect(),
            terminating: 0,
            related_on_node,
            now: Timestamp::from_second(2000).unwrap(),
        };

        let done = match plan(&view) {
            None => String::new(),
            Some(ReplicaSetAction::Create(count)) => format!("create {count}"),
            Some(ReplicaSetAction::Delete(victims)) => victims
                .iter()
                .map(|(name, _)| format!("delete {name}"))
                .collect::<Vec<_>>()
                .join(", "),
        };

        assert_eq!(done, expect, "{given}");
    }

    #[test]
    fn pods_are_created_or_deleted_up_to_the_desired_number() {
        check(2, "a ready, b ready", "");
        check(5, "a ready, b ready", "create 3");
        check(900, "", "create 500");
        check(0, "a ready, b", "delete b, delete a");
    }

    #[test]
    fn scaling_down_deletes_the_least_useful_pods() {
        check(1, "a ready, b, c ready node=m", "delete b, delete a");
        check(2, "a ready, b ready pending, c ready", "delete b");
        check(2, "a ready, b pending unscheduled, c ready", "delete b");
        check(2, "a ready cost=5, b ready cost=-1, c ready", "delete b");
        check(2, "a ready node=x, b ready node=y, c ready node=y", "delete b");
        check(2, "a ready, b ready restarts=3, c ready", "delete b");
        check(2, "a ready node=x, b ready node=y, c ready node=z", "delete a");
    }

    #[test]
    fn status_counts_and_remembers_the_first_failure() {
        let set: ReplicaSet = json_tree::from_value(json!({
            "metadata": { "generation": 3 },
            "spec": { "replicas": 3, "minReadySeconds": 1500 },
        }))
        .unwrap();

        let pods = [pod("a ready", 0), pod("b", 1)];
        let now = Timestamp::from_second(2000).unwrap();

        let view = ReplicaSetView {
            set: &set,
            active: pods.iter().collect(),
            terminating: 1,
            related_on_node: BTreeMap::new(),
            now,
        };

        let status = status(&view, Some("no room"));

        assert_eq!(
            json_tree::to_value(&status).unwrap(),
            json!({
                "replicas": 2, "fullyLabeledReplicas": 2, "readyReplicas": 1, "terminatingReplicas": 1, "observedGeneration": 3,
                "conditions": [{
                    "type": "ReplicaFailure", "status": "True", "reason": "FailedCreate", "message": "no room",
                    "lastTransitionTime": "1970-01-01T00:33:20Z",
                }],
            })
        );

        assert_eq!(wake_at(&view), Some(Timestamp::from_second(2100).unwrap()));
    }

    #[test]
    fn only_a_change_that_is_counted_concerns_the_set() {
        let old = pod("a pending unscheduled", 0);

        assert!(counts_alike(&old, &pod("a restarts=1", 0)));
        assert!(!counts_alike(&old, &pod("a ready", 0)));
        assert!(!counts_alike(&old, &pod("b pending unscheduled", 0)));
    }

    #[test]
    fn a_successful_step_removes_the_failure() {
        let failed =
            json!({ "status": { "conditions": [{ "type": "ReplicaFailure" }, { "type": "Other" }] } });

        let set: ReplicaSet = json_tree::from_value(failed).unwrap();

        let view = ReplicaSetView {
            set: &set,
            active: Vec::new(),
            terminating: 0,
            related_on_node: BTreeMap::new(),
            now: Timestamp::UNIX_EPOCH,
        };

        assert_eq!(status(&view, None).conditions, set.status.conditions[1..]);
    }

    #[test]
    fn of_init_containers_only_the_restarts_of_sidecars_count() {
        let pod: Pod = json_tree::from_value(json!({
            "spec": { "initContainers": [{}, { "restartPolicy": "Always" }] },
            "status": { "initContainerStatuses": [{ "restartCount": 5 }, { "restartCount": 2 }] },
        }))
        .unwrap();

        assert_eq!(pod.restarts(), (0, 2));
    }

    #[test]
    fn only_progress_may_wait() {
        let status = |[generation, replicas, available, terminating]: [i32; 4]| ReplicaSetStatus {
            observed_generation: generation.into(),
            replicas,
            available_replicas: available,
            terminating_replicas: Some(terminating),
            ..ReplicaSetStatus::default()
        };

        let mut set = ReplicaSet {
            status: status([1, 9, 5, 2]),
            ..ReplicaSet::default()
        };

        set.spec.replicas = 9;

        assert!(
            [[1, 9, 6, 2], [1, 9, 5, 1]]
                .into_iter()
                .all(|new| may_wait(&set, &status(new)))
        );

        for new in [[2, 9, 6, 2], [1, 8, 5, 2], [1, 9, 4, 2], [1, 9, 9, 2]] {
            assert!(!may_wait(&set, &status(new)), "{new:?}");
        }
    }
}
