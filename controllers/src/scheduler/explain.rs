//! Reports the reason against each node for a pod. It runs the filters of one cycle on request, and changes nothing.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use controller_runtime::ObjectKey;
use json_tree::{Value, json};
use parking_lot::Mutex;

use super::attempt::SchedulingAttempt;
use super::equivalence::EquivalenceClass;
use super::filter::untolerated;
use super::plugin::SchedulerPlugin;
use super::relocation::PodRelocation;
use super::snapshot::SchedulerSnapshot;
use super::view::Pod;
use super::{Scheduler, SchedulerState, with_equivalence_cache};

/// Number of nodes in a report: those of the largest cluster that upstream supports.
const NODES_MAX: usize = 5000;

/// Asks the scheduler that runs in this process. Clones ask the same one.
#[derive(Clone, Debug, Default)]
pub struct SchedulingExplainer(Arc<Mutex<Weak<Scheduler>>>);

impl SchedulingExplainer {
    /// Returns `nodes`, or a `message` that holds for all of them. `None` while no scheduler runs. It blocks for one cycle.
    pub fn explain(&self, namespace: &str, name: &str) -> Option<Value> {
        let scheduler = self.running()?;

        let pod = scheduler
            .pods
            .get(&ObjectKey::new(namespace.to_owned(), name.to_owned()));

        let Some(pod) = pod.filter(|pod| scheduler.is_schedulable(pod)) else {
            return Some(for_all("the pod is not in the queue of this scheduler"));
        };

        let (profile, _) = scheduler.profile(&pod)?;

        let SchedulerState {
            equivalence_cache,
            snapshot,
            assumed,
            ..
        } = &mut *scheduler.lock();

        if assumed.contains(&pod.metadata.uid) {
            return Some(for_all(
                "the scheduler has chosen a node, and is binding the pod and its claims",
            ));
        }

        let report = with_equivalence_cache(&pod, equivalence_cache, |equivalence_cache| {
            by_node(&pod, equivalence_cache.class(&pod, profile, snapshot), snapshot)
        });

        Some(report.unwrap_or_else(|why| for_all(&why)))
    }

    /// The reason against each node that could not take the successors of these pods together, apart from their volumes.
    /// `arriving` are other pods that will be on the given nodes by then. Nothing is known about the pods of other schedulers.
    pub fn rejections(
        &self,
        pods: &[ObjectKey],
        arriving: &BTreeMap<ObjectKey, String>,
    ) -> BTreeMap<String, String> {
        let mut all = BTreeMap::new();

        let Some(scheduler) = self.running() else {
            return all;
        };

        let others = arriving.iter().filter(|(key, _)| !pods.contains(key));

        let relocation = PodRelocation {
            pods: pods.iter().filter_map(|key| scheduler.pods.get(key)).collect(),
            arriving: others
                .filter_map(|(key, node)| Some((scheduler.pods.get(key)?, node.clone())))
                .collect(),
        };

        for (index, pod) in relocation.pods.iter().enumerate() {
            let Some((profile, _)) = scheduler.profile(pod) else {
                continue;
            };

            let SchedulerState {
                equivalence_cache,
                snapshot,
                ..
            } = &mut *scheduler.lock();

            all.extend(
                with_equivalence_cache(pod, equivalence_cache, |_| {
                    relocation.rejections(index, profile, snapshot)
                })
                .unwrap_or_default(),
            );
        }

        all
    }

    fn running(&self) -> Option<Arc<Scheduler>> {
        let scheduler = self.0.lock().upgrade();
        scheduler.filter(|scheduler| !scheduler.cancel.is_cancelled())
    }

    pub(super) fn attach(&self, scheduler: &Arc<Scheduler>) {
        *self.0.lock() = Arc::downgrade(scheduler);
    }
}

fn for_all(message: &str) -> Value {
    json!({ "message": message, "nodes": [] })
}

fn by_node(pod: &Pod, class: &mut EquivalenceClass, snapshot: &SchedulerSnapshot) -> Value {
    let mut attempt = match SchedulingAttempt::new(pod, class, snapshot) {
        Ok(attempt) => attempt,
        Err((_, why)) => return for_all(&why),
    };

    let nodes = snapshot.nodes().take(NODES_MAX).map(|(node, state)| {
        let mut row = json!({ "name": node.metadata.name, "reasons": [] });

        let Some(rejection) = attempt.reject(node, state) else {
            return row;
        };

        row["reasons"] = rejection.reasons.iter().collect();

        if rejection.plugin == SchedulerPlugin::TaintToleration {
            row["taint"] =
                json!(untolerated(pod, node).map(|taint| format!("{}:{}", taint.key, taint.effect)));
        }

        if rejection.plugin == SchedulerPlugin::NodeResourcesFit {
            let lacking = attempt
                .class
                .incoming
                .request
                .exact
                .iter()
                .filter_map(|(name, requested)| {
                    let free = (state.allocatable.get(name) - state.requested.get(name)).max(0);

                    (requested > free)
                        .then(|| json!({ "resource": name, "requested": requested, "free": free }))
                });

            row["lacking"] = lacking.collect();
        }

        row
    });

    json!({ "nodes": nodes.collect::<Value>() })
}
