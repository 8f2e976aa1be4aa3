//! Carries out the decision for a pod: binds it, or reports why it waits.
//!
//! Upstream: `pkg/scheduler`, `pkg/scheduler/framework/plugins/defaultbinder`.

use std::sync::Arc;
use std::time::Duration;

use api_objects::tree::list_at;
use controller_runtime::{EventType, ObjectKey, ObjectReference, failure, panics};
use json_tree::{Value, json};
use values::time;

use super::cycle::{NodeAssignment, ScheduleResult};
use super::devices::claims::ReservedClaim;
use super::preempt::PreemptionResult;
use super::profile::SchedulerProfile;
use super::queue::ClusterEvent;
use super::reserve::DeallocationScope;
use super::view::Pod;
use super::{AttemptContext, COMPONENT, Scheduler, contained};
use crate::metrics::AttemptResult;
use crate::resources;

/// Length limit of the message of an event in events.k8s.io/v1.
const NOTE_MAX: usize = 1024;
/// Each kind has its own watch, so a new pod can arrive before the node, claim or volume that was written just before it. A
/// warning at once would then name a taint that is gone, or say that a restored volume does not exist.
const WATCH_LAG: Duration = Duration::from_millis(400);

const SET_ASIDE: &str = "the scheduler has set this pod aside because it causes panics, and places no pod on its node; \
    delete the pod, and report the log of the scheduler";

/// The reason why a pod was not bound to the node that was chosen for it.
#[derive(Debug, thiserror::Error)]
enum BindError {
    #[error("the pod was deleted")]
    PodDeleted,
    /// A plugin or an extender failed. The text is upstream's, for the condition of the pod.
    #[error("{0}")]
    Failed(String),
}

impl Scheduler {
    /// Starts the requests for a decision as soon as few enough others are under way.
    pub(super) async fn execute(
        self: &Arc<Self>,
        pod: Arc<Pod>,
        decision: ScheduleResult,
        attempt: AttemptContext,
    ) {
        let permit = Arc::clone(&self.bindings)
            .acquire_owned()
            .await
            .expect("never closed");

        let scheduler = Arc::clone(self);
        let key = pod.metadata.key();

        let executing = async move {
            let ended = |result| {
                scheduler
                    .metrics
                    .scheduling()
                    .ended(result, attempt.began.elapsed())
            };

            match decision {
                ScheduleResult::Node(assignment) => {
                    // Provisioners and drivers may take minutes, in which other pods are bound.
                    if !assignment.volumes.is_empty() || has_device_with(&assignment, "bindingConditions") {
                        drop(permit);
                    }

                    scheduler.assign(&pod, &assignment, &attempt).await;
                }
                ScheduleResult::Unschedulable {
                    message,
                    preemption,
                    misplaced,
                    ..
                } => {
                    ended(AttemptResult::Unschedulable);
                    let acts = misplaced.is_some() || matches!(preemption, PreemptionResult::Evict(_));

                    if let Some(claim) = misplaced {
                        scheduler.give_up(&pod, &claim.tree, DeallocationScope::Any).await;
                    }

                    if attempt.attempts == 1 && !acts && pod.group().is_none() {
                        scheduler.warn_unless_helped(Arc::clone(&pod), message.clone());
                    } else {
                        scheduler.warn(&pod, &message);
                    }

                    let reported = contained(&pod, scheduler.report(&pod, &message, &preemption)).await;

                    if matches!(preemption, PreemptionResult::Evict(_)) {
                        scheduler.lock().evicting.remove(&pod.metadata.uid);
                    }

                    if reported.is_err() {
                        scheduler.lock().pending.failed(&pod.metadata.uid);
                        scheduler.changed.notify_one();
                    }
                }
                ScheduleResult::Failed(why) => {
                    ended(AttemptResult::Error);
                    scheduler.warn(&pod, &why);

                    scheduler
                        .write_condition(&pod, ("SchedulerError", &why), None)
                        .await;
                }
                ScheduleResult::Wait => {}
            }
        };

        let cancel = self.cancel.clone();

        tasks::spawn(async move {
            let executing = panics::contained(COMPONENT, key, executing);

            tokio::select! {
                biased;
                // The next scheduler decides again, and the server may already refuse the writes of this one.
                () = cancel.cancelled() => {}
                // After a panic, the snapshot may still count the pod, or keep volumes and devices for it.
                ended = executing => if ended.is_none() {
                    cancel.cancel();
                },
            }
        });
    }

    /// Warns of the first attempt of a pod after [`WATCH_LAG`], unless a change has helped the pod meanwhile. The second attempt
    /// is always reported. The condition needs no such care, because the binding replaces it.
    fn warn_unless_helped(self: &Arc<Self>, pod: Arc<Pod>, message: String) {
        let scheduler = Arc::clone(self);

        tasks::spawn(self.cancel.clone().run_until_cancelled_owned(async move {
            tokio::time::sleep(WATCH_LAG).await;

            if scheduler
                .lock()
                .pending
                .waits_since_first_attempt(&pod.metadata.uid)
            {
                scheduler.warn(&pod, &message);
            }
        }));
    }

    /// Tells the owner of a pod that the scheduler leaves it out.
    pub(super) fn report_set_aside(self: &Arc<Self>, pod: &Arc<Pod>) {
        let (_, recorder) = &self.profiles[0];
        let regarding = ObjectReference::new(&resources::PODS, &pod.metadata);

        recorder.event_of_action(
            regarding,
            EventType::Warning,
            ("SetAside", "Scheduling"),
            SET_ASIDE.to_owned(),
        );

        if self.is_schedulable(pod) {
            let scheduler = Arc::clone(self);
            let pod = Arc::clone(pod);

            tasks::spawn(async move {
                scheduler
                    .write_condition(&pod, ("SchedulerError", SET_ASIDE), None)
                    .await
            });
        }
    }

    /// Writes why the pod waits, and evicts pods for it.
    async fn report(&self, pod: &Pod, message: &str, preemption: &PreemptionResult) {
        let nominated = match preemption {
            PreemptionResult::Evict(victims) => Some(victims.node.as_str()),
            PreemptionResult::NotHelpful(_) => Some(""),
            PreemptionResult::NotEligible(_) => None,
        };

        self.write_condition(pod, ("Unschedulable", message), nominated)
            .await;

        if let PreemptionResult::Evict(victims) = preemption
            && let Err(error) = self.evict_all(pod, victims).await
        {
            let what = failure::message(&error);
            tracing::warn!(pod = %pod.metadata.key(), error = %what, "failed to evict pods of a lower priority");
            self.lock().pending.failed(&pod.metadata.uid);
            self.changed.notify_one();
        }
    }

    async fn assign(&self, pod: &Pod, assignment: &NodeAssignment, attempt: &AttemptContext) {
        let mut reserved = Vec::new();
        let may_wait = !(assignment.volumes.is_empty() && assignment.devices.is_empty());

        if may_wait && pod.status.nominated_node_name != assignment.node {
            // Node autoscalers and the next leader see the choice while the pod waits.
            self.patch_status(pod, json!({ "status": { "nominatedNodeName": assignment.node } }))
                .await;
        }

        let prepared = contained(
            pod,
            self.prepare(pod, assignment, &attempt.profile, &mut reserved),
        )
        .await;

        let mut bound = prepared
            .flatten()
            .and_then(|()| self.end_preparing(pod))
            .map_err(BindError::Failed);

        if bound.is_ok() {
            self.release(assignment, has_device_with(assignment, "shareID"));

            bound = contained(pod, self.bind(pod, &assignment.node))
                .await
                .map_err(BindError::Failed)
                .flatten();
        } else {
            self.release(assignment, true);
        }

        let scheduling = self.metrics.scheduling();

        scheduling.ended(
            if bound.is_ok() {
                AttemptResult::Scheduled
            } else {
                AttemptResult::Error
            },
            attempt.began.elapsed(),
        );

        if let Err(error) = bound {
            for claim in &reserved {
                self.give_up(pod, claim, DeallocationScope::Scheduled).await;
            }

            if may_wait {
                // The next attempt would otherwise prefer the node on which this one has failed.
                self.patch_status(pod, json!({ "status": { "nominatedNodeName": Value::Null } }))
                    .await;
            }

            return self.unbind(pod, error).await;
        }

        let waited = controller_runtime::clock::now().duration_since(attempt.queued);
        scheduling.bound(attempt.attempts, Duration::try_from(waited).unwrap_or_default());

        let text = format!(
            "Successfully assigned {} to {}",
            pod.metadata.key(),
            assignment.node
        );

        self.single_event(pod, pod, ("Scheduled", "Binding"), text).await;
    }

    /// From here on, the pod is evicted like one that has a node.
    fn end_preparing(&self, pod: &Pod) -> Result<(), String> {
        let mut state = self.lock();
        state.check_preparing(pod)?;
        state.preparing.remove(&pod.metadata.uid);
        Ok(())
    }

    /// Writes the volumes and devices of the pod.
    async fn prepare(
        &self,
        pod: &Pod,
        assignment: &NodeAssignment,
        profile: &SchedulerProfile,
        reserved: &mut Vec<Value>,
    ) -> Result<(), String> {
        if !assignment.volumes.is_empty() {
            let bound = self
                .bind_volumes(pod, &assignment.node, &assignment.volumes, profile.volumes_max)
                .await;

            bound
                .map_err(|why| format!("running PreBind plugin \"VolumeBinding\": binding volumes: {why}"))?;
        }

        let written = self
            .reserve(pod, &assignment.devices, reserved, profile.devices_max)
            .await;

        written.map_err(|why| format!("running PreBind plugin \"DynamicResources\": {why}"))
    }

    /// Stops keeping volumes and devices for a pod: their objects say so now, or will not. That `frees` devices if they were
    /// not written, or if their shares were counted twice.
    fn release(&self, assignment: &NodeAssignment, frees: bool) {
        if assignment.volumes.is_empty() && assignment.devices.is_empty() {
            return;
        }

        let mut state = self.lock();
        let now = controller_runtime::clock::now();
        state.snapshot.storage.release(&assignment.volumes);

        for reservation in &assignment.devices {
            reservation.release(&mut state.snapshot.devices);

            if let ReservedClaim::Existing(claim) = &reservation.claim {
                state.pending.on_claim(&claim.metadata.key(), now);
            }
        }

        if frees {
            state.pending.on_event(ClusterEvent::Devices, now);

            if !assignment.volumes.is_empty() {
                state.pending.on_event(ClusterEvent::Volume, now);
            }
        }

        self.changed.notify_one();
    }

    async fn bind(&self, pod: &Pod, node: &str) -> Result<(), BindError> {
        if let Some(extender) = self
            .extenders
            .iter()
            .find(|one| !one.bind.is_empty() && one.is_interested(pod))
        {
            return extender.bind(pod, node).await.map_err(BindError::Failed);
        }

        let namespace = pod.metadata.namespace.as_str();
        let name = pod.metadata.name.as_str();

        let binding = json!({
            "apiVersion": "v1",
            "kind": "Binding",
            "metadata": { "name": name, "namespace": namespace, "uid": pod.metadata.uid },
            "target": { "kind": "Node", "name": node },
        });

        self.batches.bind(binding).await.map_err(|error| {
            if failure::is_not_found(&error) {
                return BindError::PodDeleted;
            }

            BindError::Failed(format!(
                "running Bind plugin \"DefaultBinder\": {}",
                failure::message(&error)
            ))
        })
    }

    /// Returns a pod to the queue, and reports the error unless the pod was deleted.
    async fn unbind(&self, pod: &Pod, error: BindError) {
        let uid = &pod.metadata.uid;
        let now = controller_runtime::clock::now();
        let key = ObjectKey::new(pod.metadata.namespace.clone(), pod.metadata.name.clone());
        let live = self.pods.get(&key).filter(|live| live.metadata.uid == *uid);

        let is_done = {
            let mut state = self.lock();
            state.preparing.remove(uid);
            let still_assumed = state.assumed.remove(uid);

            if still_assumed {
                state.remove_placed(uid, now);
            }

            match live {
                Some(live) if still_assumed && self.is_schedulable(&live) => {
                    state.pending.put(live, now);
                    state.pending.failed(uid);
                    false
                }
                _ => true,
            }
        };

        self.changed.notify_one();

        if !is_done && let BindError::Failed(text) = error {
            self.warn(pod, &text);
            self.write_condition(pod, ("SchedulerError", &text), None).await;
        }
    }

    /// Writes the condition `PodScheduled`, and the node for which the pod is nominated if that is decided.
    async fn write_condition(&self, pod: &Pod, (reason, message): (&str, &str), nominated: Option<&str>) {
        let old = pod.condition("PodScheduled");

        let same =
            old.is_some_and(|old| old.status == "False" && old.reason == reason && old.message == message);

        let nominated = nominated.filter(|node| *node != pod.status.nominated_node_name);

        if same && nominated.is_none() {
            return;
        }

        let mut condition = json!({
            "type": "PodScheduled",
            "status": "False",
            "reason": reason,
            "message": message,
            "observedGeneration": pod.metadata.generation,
            "lastProbeTime": Value::Null,
        });

        if old.is_none_or(|old| old.status != "False") {
            condition["lastTransitionTime"] = time::format(controller_runtime::clock::now()).into();
        }

        let mut status = json!({ "conditions": [condition] });

        if let Some(node) = nominated {
            status["nominatedNodeName"] = if node.is_empty() { Value::Null } else { node.into() };
        }

        self.patch_status(pod, json!({ "status": status })).await;
    }

    fn warn(&self, pod: &Pod, message: &str) {
        let Some((_, recorder)) = self.profile(pod) else {
            return;
        };

        let regarding = ObjectReference::new(&resources::PODS, &pod.metadata);

        recorder.event_of_action(
            regarding,
            EventType::Warning,
            ("FailedScheduling", "Scheduling"),
            shortened(message),
        );
    }

    /// Writes an event about `pod` in the name of the scheduler of `scheduled`.
    pub(super) async fn single_event(&self, scheduled: &Pod, pod: &Pod, why: (&str, &str), message: String) {
        if let Some((_, recorder)) = self.profile(scheduled) {
            recorder
                .write_single(
                    ObjectReference::new(&resources::PODS, &pod.metadata),
                    why,
                    message,
                )
                .await;
        }
    }
}

/// Whether the allocation of one of the devices has this field.
fn has_device_with(assignment: &NodeAssignment, field: &str) -> bool {
    let mut allocations = assignment
        .devices
        .iter()
        .map(|reservation| match &reservation.claim {
            ReservedClaim::Existing(claim) if reservation.allocation.is_null() => {
                &claim.tree["status"]["allocation"]
            }
            _ => &reservation.allocation,
        });

    allocations.any(|allocation| {
        list_at(allocation, "devices.results")
            .iter()
            .any(|result| result.get(field).is_some())
    })
}

fn shortened(message: &str) -> String {
    if message.len() <= NOTE_MAX {
        return message.to_owned();
    }

    let mut end = NOTE_MAX - " ...".len();

    while !message.is_char_boundary(end) {
        end -= 1;
    }

    format!("{} ...", &message[..end])
}
