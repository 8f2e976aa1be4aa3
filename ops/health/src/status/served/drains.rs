//! Finds the hosts on which planned work is under way: an administrator has drained them, and not too long ago.
//!
//! A cordon alone is not enough, because the loss of a node that still has pods is an outage.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use jiff::{SignedDuration, Timestamp};
use json_tree::Value;
use netproxy::views::{UntypedObject, items};
use raft_store::{Key, View};

use super::budget::ObjectReader;
use super::past::{self, BudgetedHistory};
use super::sources::{CheckError, CheckSources, condition, has_lasted, is_ready, time};
use crate::status::finding::HealthFinding;
use crate::status::planned::{PlannedWork, WORK_MAX, is_of_workload};

/// The cordoned nodes that are examined, and the nodes whose history is.
const NODES_MAX: usize = 100;
/// The time that pods get to start after their node was uncordoned.
const RETURN_MAX: SignedDuration = SignedDuration::from_mins(2);

/// `findings` are those of the other checks.
pub(super) async fn find(
    sources: &CheckSources,
    findings: &[HealthFinding],
) -> Result<PlannedWork, CheckError> {
    let mut work = PlannedWork::default();
    let now = sources.now();
    let view = sources.view().await?;
    let objects = sources.objects.with_own_budget();
    let cordoned = sources
        .nodes()
        .await?
        .iter()
        .filter(|node| node.spec["unschedulable"] == true);

    for node in cordoned.take(NODES_MAX) {
        let name = &node.metadata.name;

        if !is_drained(view, &objects, node) {
            continue;
        }

        let renewed = sources.renewals().await?.get(name).map(|renewal| renewal.stored);

        if has_lasted(last_seen(node, renewed), WORK_MAX, now) {
            continue;
        }

        let changed = time(&condition(&node.status, "Ready")["lastTransitionTime"]);
        let began = cordoned_at(view, &objects, name).max(changed);
        work.displaces_pods |= !has_lasted(began, WORK_MAX, now);
        work.drained.insert(name.clone());

        if !is_ready(node) {
            work.unready.insert(name.clone());
        }
    }

    let of_workloads = findings.iter().filter(|finding| is_of_workload(finding));

    let used: BTreeSet<_> = of_workloads
        .flat_map(|finding| &finding.needs)
        .filter_map(|subject| subject.strip_prefix("node/"))
        .collect();

    let used = used
        .into_iter()
        .take(NODES_MAX)
        .map(|name| (name.to_owned(), now - RETURN_MAX));

    for ((name, _), has_returned) in past::read_each(sources, used.collect(), |_| "", was_uncordoned).await? {
        if has_returned {
            work.returning.insert(name);
        }
    }

    Ok(work)
}

/// Whether a node has only the pods that a drain leaves: those that have ended, static ones, and those of DaemonSets.
fn is_drained(view: &View, objects: &ObjectReader, node: &UntypedObject) -> bool {
    // A drain waits for its slowest pod, while the others already wait for the host. The pods of a lost node are deleted too.
    let is_leaving = |pod: &UntypedObject| pod.metadata.deleting() && is_ready(node);

    view.by_attribute("pods", "spec.nodeName", &node.metadata.name)
        .all(|entry| {
            let phase = entry.object.attribute("status.phase").map(|phase| &**phase);

            matches!(phase, Some("Succeeded" | "Failed"))
                || objects
                    .read(&entry.object.key.namespace, &entry.object)
                    .is_some_and(|pod| stays(&pod) || is_leaving(&pod))
        })
}

fn stays(pod: &UntypedObject) -> bool {
    pod.metadata
        .annotations
        .contains_key("kubernetes.io/config.mirror")
        || pod
            .metadata
            .controller()
            .is_some_and(|owner| owner.kind == "DaemonSet")
}

/// When a node last worked. One that is not Ready may still renew its Lease.
fn last_seen(node: &UntypedObject, renewed: Option<Timestamp>) -> Option<Timestamp> {
    if is_ready(node) {
        return renewed;
    }

    let changed = time(&condition(&node.status, "Ready")["lastTransitionTime"]);
    changed.into_iter().chain(renewed).min()
}

/// Only the field managers tell when a node was cordoned.
fn cordoned_at(view: &View, objects: &ObjectReader, node: &str) -> Option<Timestamp> {
    let node: Value = objects.read("", &view.find("nodes", "", node)?.object)?;

    items(&node["metadata"]["managedFields"])
        .iter()
        .filter(|manager| manager["fieldsV1"]["f:spec"]["f:unschedulable"].is_object())
        .filter_map(|manager| time(&manager["time"]))
        .min()
}

/// Whether a node that takes pods now was cordoned after a time.
fn was_uncordoned(history: &mut BudgetedHistory, (name, since): &(String, Timestamp)) -> bool {
    let key = Key::new("nodes", "", name.as_str());

    if !history
        .present(&key)
        .is_ok_and(|node| node["spec"]["unschedulable"] != true)
    {
        return false;
    }

    let mut was_cordoned = false;

    let walked = history.versions(&key, &mut |record, older| {
        let is_recent = past::time_of(record) >= *since;
        was_cordoned = is_recent && older["spec"]["unschedulable"] == true;

        if was_cordoned || !is_recent {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    });

    walked.is_ok() && was_cordoned
}
