//! Decides which pods of a DaemonSet a rolling update replaces. It runs only when every node has its pod.

use std::collections::BTreeMap;

use super::{DaemonSetPlan, DaemonSetView, NodePods};
use crate::views::Pod;
use crate::views::workload::share_of;

pub(super) fn plan(view: &DaemonSetView<'_>, nodes: &BTreeMap<&str, NodePods<'_>>, plan: &mut DaemonSetPlan) {
    let desired = nodes.values().filter(|node| node.runs()).count();
    let total = i32::try_from(desired).unwrap_or(i32::MAX);
    let count = |number: i32| usize::try_from(number).unwrap_or(0);
    let surge = count(view.surge(total));

    if surge > 0 {
        return add(view, nodes, (surge, desired), plan);
    }

    let rolling = view.set.spec.update_strategy.rolling_update.as_ref();
    let bound = rolling.and_then(|rolling| rolling.max_unavailable.as_ref());

    // If no node can get a new pod, a percentage allows no deletion.
    replace(
        view,
        nodes,
        count(share_of(bound, total, true)).max(desired.min(1)),
        plan,
    );
}

/// The pod with the current template, and the one with an old template.
struct NewAndOldPod<'a> {
    new: Option<&'a Pod>,
    old: Option<&'a Pod>,
}

impl<'a> NewAndOldPod<'a> {
    /// Returns `None` if there are several pods of a template. The next plan deletes the superfluous ones.
    fn of(view: &DaemonSetView<'_>, node: &NodePods<'a>) -> Option<Self> {
        let mut pair = NewAndOldPod { new: None, old: None };

        for pod in node.pods.iter().copied().filter(|pod| !pod.metadata.deleting()) {
            let place = if view.is_updated(pod) {
                &mut pair.new
            } else {
                &mut pair.old
            };

            if place.replace(pod).is_some() {
                return None;
            }
        }

        Some(pair)
    }
}

/// Deletes old pods. At most `bound` nodes may have no available pod.
fn replace(
    view: &DaemonSetView<'_>,
    nodes: &BTreeMap<&str, NodePods<'_>>,
    bound: usize,
    plan: &mut DaemonSetPlan,
) {
    let mut unavailable = 0;
    let mut available = Vec::new();

    for node in nodes.values().filter(|node| node.runs() || !node.pods.is_empty()) {
        match NewAndOldPod::of(view, node) {
            Some(NewAndOldPod {
                new: Some(new),
                old: None,
            }) if view.is_available(new) => {}
            Some(NewAndOldPod {
                new: None,
                old: Some(old),
            }) if view.is_available(old) => available.push(old),
            Some(NewAndOldPod {
                new: None,
                old: Some(old),
            }) => {
                // Its deletion makes no further node unavailable.
                plan.delete(old);
                unavailable += 1;
            }
            _ => unavailable += 1,
        }
    }

    available.truncate(bound.saturating_sub(unavailable));
    available.into_iter().for_each(|pod| plan.delete(pod));
}

/// Creates new pods beside old ones. At most `surge` nodes may have a new pod that is not available yet.
fn add(
    view: &DaemonSetView<'_>,
    nodes: &BTreeMap<&str, NodePods<'_>>,
    (surge, desired): (usize, usize),
    plan: &mut DaemonSetPlan,
) {
    let mut starting = 0;
    let mut available = 0;
    let mut candidates = Vec::new();
    let mut leaving = Vec::new();

    for (name, node) in nodes {
        let Some(NewAndOldPod { new, old }) = NewAndOldPod::of(view, node) else {
            starting += 1;
            continue;
        };

        let is_available = old.or(new).is_some_and(|pod| view.is_available(pod));
        available += usize::from(is_available);

        match (new, old) {
            (_, None) => {}
            (Some(new), Some(old)) if view.is_available(new) => plan.delete(old),
            (Some(_), Some(_)) => starting += 1,
            (None, Some(old)) if !node.runs() && is_available => leaving.push(old),
            (None, Some(old)) if !node.runs() => plan.delete(old),
            (None, Some(_)) if is_available => candidates.push((*name).to_owned()),
            // Its node has no available pod already.
            (None, Some(_)) => plan.create.push((*name).to_owned()),
        }
    }

    // Pods leave nodes that are no longer selected only when others have replaced them.
    leaving.truncate(available.saturating_sub(desired));
    leaving.into_iter().for_each(|pod| plan.delete(pod));
    candidates.truncate(surge.saturating_sub(starting));
    plan.create.extend(candidates);
}
