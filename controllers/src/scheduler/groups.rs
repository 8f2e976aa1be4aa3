//! The PodGroups and their pods, and what the decisions for the pods of a gang mean together. Pure.
//!
//! Upstream: `pkg/scheduler/framework/plugins/gangscheduling`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_objects::tree::int_at;
use runtime::Key;

use super::cycle::Decision;
use super::plugin::Plugin;
use super::preempt::Preemption;
use super::storage::Object;
use super::victims::Victims;
use super::view::Pod;

/// The message of a group that has too few pods with a node.
pub(crate) const UNSCHEDULABLE: &str = "pod group is unschedulable";
const TOO_FEW: &str = "waiting for minCount pods from a gang to be scheduled, one or more plugins asked to wait and no plugin rejected pod";
const EVICTING: &str = "pod group is waiting for preemption to complete";

#[derive(Debug, Default)]
pub(crate) struct Groups {
    pub(crate) objects: BTreeMap<Key, Arc<Object>>,
    /// The uids of the pods that have not ended, by their group.
    members: BTreeMap<Key, BTreeSet<String>>,
}

impl Groups {
    pub(crate) fn add(&mut self, group: Key, pod: &Pod) {
        self.members.entry(group).or_default().insert(pod.metadata.uid.clone());
    }

    pub(crate) fn remove(&mut self, group: &Key, pod: &Pod) {
        if self.members.get_mut(group).is_some_and(|all| all.remove(&pod.metadata.uid) && all.is_empty()) {
            self.members.remove(group);
        }
    }

    pub(crate) fn members(&self, group: &Key) -> impl Iterator<Item = &String> {
        self.members.get(group).into_iter().flatten()
    }

    /// The number of pods that must get a node together. `None` until the group and that many pods exist.
    pub(crate) fn quorum(&self, group: &Key) -> Option<usize> {
        let count = int_at(&self.objects.get(group)?.tree, "spec.schedulingPolicy.gang.minCount");
        usize::try_from(count.unwrap_or(1))
            .ok()
            .filter(|count| *count <= self.members.get(group).map_or(0, BTreeSet::len))
    }
}

/// Changes the decisions for the pods of a gang so that at least `missing` of them get a node, or none. Returns the
/// message for the group in the second case.
pub(crate) fn settle(decisions: &mut [&mut Decision], missing: usize) -> Option<String> {
    let count = |is: fn(&Decision) -> bool| decisions.iter().filter(|decision| is(decision)).count();
    let fitting = count(|decision| matches!(decision, Decision::Node(_)));
    if fitting >= missing {
        return None;
    }
    let evicting =
        count(|one| matches!(one, Decision::Unschedulable { preemption: Preemption::Evict(_), .. }));
    let evicts = fitting + evicting >= missing;
    // What helps one of the pods may help the gang.
    let mut all = BTreeSet::from([Plugin::GangScheduling]);
    for decision in &*decisions {
        if let Decision::Unschedulable { plugins, .. } = decision {
            all.extend(plugins);
        }
    }
    let message = format!("{UNSCHEDULABLE}, {}", if evicts { EVICTING } else { TOO_FEW });
    let waits = |preemption| Decision::Unschedulable {
        message: message.clone(),
        plugins: all.clone(),
        preemption,
        misplaced: None,
    };
    for decision in decisions {
        match &**decision {
            Decision::Node(assignment) if evicts => {
                **decision = waits(Preemption::Evict(Arc::new(Victims::none(&assignment.node))))
            }
            Decision::Node(_) | Decision::Unschedulable { preemption: Preemption::Evict(_), .. }
                if !evicts =>
            {
                **decision = waits(Preemption::Useless(String::new()));
            }
            _ => {}
        }
    }
    Some(if evicts { message } else { UNSCHEDULABLE.to_owned() })
}
