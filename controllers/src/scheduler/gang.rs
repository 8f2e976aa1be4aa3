//! Schedules the pods of a PodGroup. Those of a gang are placed in the snapshot one after the other, and taken out again
//! before it is known whether enough of them fit.
//!
//! Upstream: `pkg/scheduler`, `pkg/scheduler/framework/plugins/gangscheduling`.

use std::cmp::Reverse;
use std::sync::Arc;

use api_objects::tree::list_at;
use controller_runtime::{ObjectKey, ObjectPath, PatchKind, failure};
use json_tree::json;
use values::time;

use super::cycle::ScheduleResult;
use super::groups::{UNSCHEDULABLE, settle};
use super::plugin::SchedulerPlugin;
use super::preempt::PreemptionResult;
use super::view::Pod;
use super::{AttemptContext, Scheduler, SchedulerState, UNINTERRUPTED_STEPS_MAX};
use crate::resources;

/// The pods of a gang are tried until they have spent the steps of this many attempts, because no other pod has a turn meanwhile.
const ATTEMPTS_MAX: usize = 10;

/// A pod of a group with its attempt.
type GangMember = (Arc<Pod>, AttemptContext);

impl Scheduler {
    /// Schedules a pod that was taken from the queue, with the other pods of its group if they need each other.
    pub(super) async fn schedule_group(self: &Arc<Self>, group: ObjectKey, first: GangMember) {
        let Some((missing, pods)) = self.gather(&group, first) else {
            return;
        };

        let mut tried = Vec::new();
        let mut spent = 0_usize;
        let steps_max = ATTEMPTS_MAX * self.lock().snapshot.meter().max();

        for (pod, attempt) in pods {
            let advice = match spent < steps_max {
                true => self.advice(&pod, &attempt).await,
                false => Err(format!(
                    "the pods of its gang together need more than {steps_max} steps to be compared with the nodes and pods of \
                     this cluster; use a smaller gang, or pods with fewer rules"
                )),
            };

            let steps = {
                let state = &mut *self.lock();

                let Some(decision) = self.choose(state, &pod, &attempt, advice) else {
                    continue;
                };

                state.hold(&pod, &decision);
                tried.push((pod, decision, attempt));
                state.equivalence_cache.spent()
            };

            spent = spent.saturating_add(steps);

            if steps > UNINTERRUPTED_STEPS_MAX {
                tokio::task::yield_now().await;
            }
        }

        let refusal = {
            let state = &mut *self.lock();
            let now = controller_runtime::clock::now();

            // A pod may have been deleted or bound while an extender was asked.
            tried.retain(|(pod, decision, _)| state.let_go(pod, decision));
            let mut decisions: Vec<_> = tried.iter_mut().map(|(_, decision, _)| decision).collect();
            let refusal = settle(&mut decisions, missing);

            tried
                .iter()
                .for_each(|(pod, decision, _)| state.assume(pod, decision, now));

            refusal
        };

        let is_placed = tried
            .iter()
            .any(|(_, decision, _)| matches!(decision, ScheduleResult::Node(_)));

        for (pod, decision, attempt) in tried {
            self.execute(pod, decision, attempt).await;
        }

        self.report_group(
            &group,
            refusal.or_else(|| (!is_placed).then(|| UNSCHEDULABLE.to_owned())),
        )
        .await;
    }

    /// Returns the number of pods that must get a node in this cycle, and the pods to try. `None` if the group waits.
    fn gather(&self, group: &ObjectKey, first: GangMember) -> Option<(usize, Vec<GangMember>)> {
        let state = &mut *self.lock();
        let now = controller_runtime::clock::now();

        let Some(quorum) = state.groups.quorum(group) else {
            state.pending.unschedulable(
                &first.0.metadata.uid,
                [SchedulerPlugin::GangScheduling].into(),
                now,
            );

            return None;
        };

        let placed = state
            .groups
            .members(group)
            .filter(|uid| state.snapshot.placed(uid).is_some());

        let missing = quorum - placed.take(quorum).count();

        if missing <= 1 {
            return Some((0, vec![first]));
        }

        // A pod that is being bound is still in the queue.
        let others = state
            .groups
            .members(group)
            .filter(|uid| !state.assumed.contains(*uid));

        let others = others.filter(|uid| **uid != first.0.metadata.uid);
        let others: Vec<Arc<Pod>> = others.filter_map(|uid| state.pending.begin(uid, now)).collect();
        let mut pods = vec![first];
        pods.extend(others.into_iter().filter_map(|pod| self.attempt(state, pod)));
        pods.sort_by_key(|(pod, attempt)| (Reverse(pod.spec.priority), attempt.queued));
        Some((missing, pods))
    }

    /// Writes the condition `PodGroupScheduled`, which stays true once it is.
    async fn report_group(&self, group: &ObjectKey, refusal: Option<String>) {
        let Some(object) = self.lock().groups.objects.get(group).cloned() else {
            return;
        };

        let old = list_at(&object.tree, "status.conditions")
            .iter()
            .find(|one| one["type"] == "PodGroupScheduled");

        if old.is_some_and(|old| old["status"] == "True" || old["message"].as_str() == refusal.as_deref()) {
            return;
        }

        let (status, reason) = if refusal.is_some() {
            ("False", "Unschedulable")
        } else {
            ("True", "Scheduled")
        };

        let condition = json!({
            "type": "PodGroupScheduled", "status": status, "reason": reason, "message": refusal.unwrap_or_default(),
            "lastTransitionTime": time::format(controller_runtime::clock::now()),
        });

        let mut patch =
            json!({"metadata": {"uid": object.metadata.uid}, "status": {"conditions": [condition]}});

        if status == "False" {
            // The cache may not have an earlier success yet.
            patch["metadata"]["resourceVersion"] = object.metadata.resource_version.as_str().into();
        }

        let permit = Arc::clone(&self.bindings)
            .acquire_owned()
            .await
            .expect("never closed");

        let client = self.client.clone();
        let group = group.clone();

        tasks::spawn(async move {
            let status = ObjectPath::namespaced(&group.namespace, &group.name).status();

            let written = client
                .patch(&resources::POD_GROUPS, status, PatchKind::Strategic, &patch)
                .await;

            if let Some(error) = written
                .err()
                .filter(|error| !failure::is_not_found(error) && !failure::is_conflict(error))
            {
                tracing::warn!(%group, error = %failure::message(&error), "failed to write the status of a pod group");
            }

            drop(permit);
        });
    }
}

impl SchedulerState {
    /// Keeps the room of a decision from the other pods of the gang. No waiting pod is woken.
    fn hold(&mut self, pod: &Arc<Pod>, decision: &ScheduleResult) {
        match decision {
            ScheduleResult::Node(assignment) => self.place(pod, assignment),
            ScheduleResult::Unschedulable {
                preemption: PreemptionResult::Evict(victims),
                ..
            } => {
                self.snapshot.nominate(pod, &victims.node);
            }
            _ => {}
        }
    }

    /// Undoes [`SchedulerState::hold`]. Returns whether the pod still needs a node.
    fn let_go(&mut self, pod: &Pod, decision: &ScheduleResult) -> bool {
        let is_pending = self.pending.history(&pod.metadata.uid).is_some();

        if let ScheduleResult::Node(assignment) = decision {
            self.snapshot.storage.release(&assignment.volumes);

            assignment
                .devices
                .iter()
                .for_each(|reservation| reservation.release(&mut self.snapshot.devices));

            let placed = self.snapshot.placed(&pod.metadata.uid);

            if placed.is_some_and(|placed| placed.pod.spec.node_name.is_empty()) {
                self.snapshot.unplace(&pod.metadata.uid);
            }
        }

        is_pending
    }
}
