//! The PodGroups and their pods, and what the decisions for the pods of a gang mean together. Pure.
//!
//! Upstream: `pkg/scheduler/framework/plugins/gangscheduling`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_objects::tree::int_at;
use controller_runtime::ObjectKey;

use super::cycle::ScheduleResult;
use super::plugin::SchedulerPlugin;
use super::preempt::PreemptionResult;
use super::storage::StorageObject;
use super::victims::PreemptionVictims;
use super::view::Pod;

/// The message of a group that has too few pods with a node.
pub(crate) const UNSCHEDULABLE: &str = "pod group is unschedulable";
const TOO_FEW: &str = "waiting for minCount pods from a gang to be scheduled, one or more plugins asked to wait and no plugin rejected pod";
const EVICTING: &str = "pod group is waiting for preemption to complete";

#[derive(Debug, Default)]
pub(crate) struct PodGroups {
    pub(crate) objects: BTreeMap<ObjectKey, Arc<StorageObject>>,
    /// The uids of the pods that have not ended, by their group.
    members: BTreeMap<ObjectKey, BTreeSet<String>>,
}

impl PodGroups {
    pub(crate) fn add(&mut self, group: ObjectKey, pod: &Pod) {
        self.members
            .entry(group)
            .or_default()
            .insert(pod.metadata.uid.clone());
    }

    pub(crate) fn remove(&mut self, group: &ObjectKey, pod: &Pod) {
        if self
            .members
            .get_mut(group)
            .is_some_and(|all| all.remove(&pod.metadata.uid) && all.is_empty())
        {
            self.members.remove(group);
        }
    }

    pub(crate) fn members(&self, group: &ObjectKey) -> impl Iterator<Item = &String> {
        self.members.get(group).into_iter().flatten()
    }

    /// The number of pods that must get a node together. `None` until the group and that many pods exist.
    pub(crate) fn quorum(&self, group: &ObjectKey) -> Option<usize> {
        let count = int_at(
            &self.objects.get(group)?.tree,
            "spec.schedulingPolicy.gang.minCount",
        );

        usize::try_from(count.unwrap_or(1))
            .ok()
            .filter(|count| *count <= self.members.get(group).map_or(0, BTreeSet::len))
    }
}

/// Changes the decisions for the pods of a gang so that at least `missing` of them get a node, or none. Returns the
/// message for the group in the second case.
pub(crate) fn settle(decisions: &mut [&mut ScheduleResult], missing: usize) -> Option<String> {
    let count = |is: fn(&ScheduleResult) -> bool| decisions.iter().filter(|decision| is(decision)).count();
    let fitting = count(|decision| matches!(decision, ScheduleResult::Node(_)));

    if fitting >= missing {
        return None;
    }

    let evicting = count(|one| {
        matches!(
            one,
            ScheduleResult::Unschedulable {
                preemption: PreemptionResult::Evict(_),
                ..
            }
        )
    });

    let evicts = fitting + evicting >= missing;

    // What helps one of the pods may help the gang.
    let mut all = BTreeSet::from([SchedulerPlugin::GangScheduling]);

    for decision in &*decisions {
        if let ScheduleResult::Unschedulable { plugins, .. } = decision {
            all.extend(plugins);
        }
    }

    let message = format!("{UNSCHEDULABLE}, {}", if evicts { EVICTING } else { TOO_FEW });

    let waits = |preemption| ScheduleResult::Unschedulable {
        message: message.clone(),
        plugins: all.clone(),
        preemption,
        misplaced: None,
    };

    for decision in decisions {
        match &**decision {
            ScheduleResult::Node(assignment) if evicts => {
                **decision = waits(PreemptionResult::Evict(Arc::new(PreemptionVictims::none(
                    &assignment.node,
                ))))
            }
            ScheduleResult::Node(_)
            | ScheduleResult::Unschedulable {
                preemption: PreemptionResult::Evict(_),
                ..
            } if !evicts => {
                **decision = waits(PreemptionResult::NotHelpful(String::new()));
            }
            _ => {}
        }
    }

    Some(if evicts { message } else { UNSCHEDULABLE.to_owned() })
}
