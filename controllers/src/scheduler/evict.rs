//! Evicts the pods that make room for a waiting pod.
//!
//! Upstream: `pkg/scheduler/framework/preemption`.

use std::sync::Arc;

use controller_runtime::{DeleteOptions, PatchKind, failure};
use json_tree::{Value, json};
use values::time;

use super::Scheduler;
use super::preempt::REASON;
use super::victims::PreemptionVictims;
use super::view::Pod;
use crate::resources;

impl Scheduler {
    pub(super) async fn evict_all(
        &self,
        preemptor: &Pod,
        victims: &PreemptionVictims,
    ) -> Result<(), kube::Error> {
        // Pods of a lower priority that were nominated for the node look for another one, unless they belong to the same gang.
        let displaced: Vec<Arc<Pod>> = {
            let mut state = self.lock();
            let nominated = state.snapshot.nominated(&victims.node);
            let lower = nominated.filter(|other| other.pod.spec.priority < preemptor.spec.priority);
            let group = preemptor.group();
            let lower = lower.filter(|other| group.is_none() || other.pod.group() != group);
            let displaced: Vec<Arc<Pod>> = lower.map(|other| Arc::clone(&other.pod)).collect();
            displaced.iter().for_each(|pod| state.snapshot.nominate(pod, ""));
            displaced
        };

        for pod in displaced {
            let patch = json!({ "status": { "nominatedNodeName": Value::Null } });
            self.patch_status(&pod, patch).await;
        }

        let evictions = victims
            .pods
            .iter()
            .map(|pod| self.evict(preemptor, pod, &victims.node));

        futures::future::join_all(evictions).await.into_iter().collect()
    }

    async fn evict(&self, preemptor: &Pod, pod: &Pod, node: &str) -> Result<(), kube::Error> {
        let metadata = &pod.metadata;

        if metadata.deleting() {
            return Ok(());
        }

        let text = format!("Preempted by pod {} on node {node}", preemptor.metadata.uid);

        let is_returned = {
            let mut state = self.lock();

            if state.snapshot.placed(&metadata.uid).is_none() {
                return Ok(());
            }

            // A pod that still waits for its volumes or devices only returns to the queue.
            self.interrupt(&mut state, &metadata.uid, "preempted by DefaultPreemption")
        };

        if is_returned {
            let text = format!("{text} (in kube-scheduler memory).");

            self.single_event(preemptor, pod, ("Preempted", "Preempting"), text)
                .await;

            return Ok(());
        }

        let condition = json!({
            "type": "DisruptionTarget",
            "status": "True",
            "reason": REASON,
            "message": format!("{}: preempting to accommodate a higher priority pod", preemptor.spec.scheduler_name),
            "observedGeneration": metadata.generation,
            "lastTransitionTime": time::format(controller_runtime::clock::now()),
        });

        // Without the condition, the Job of the pod would count the eviction as a failure of the program.
        self.try_patch_status(pod, json!({ "status": { "conditions": [condition] } }))
            .await?;

        let options = DeleteOptions::of(&metadata.uid);

        let deleted = self
            .client
            .delete(&resources::PODS, &metadata.namespace, &metadata.name, &options)
            .await;

        if let Err(error) = deleted
            && !failure::is_not_found(&error)
            && !failure::is_conflict(&error)
        {
            return Err(error);
        }

        self.single_event(preemptor, pod, ("Preempted", "Preempting"), text)
            .await;

        Ok(())
    }

    /// Patches the status of a pod that may have been deleted in the meantime.
    pub(super) async fn patch_status(&self, pod: &Pod, patch: Value) {
        if let Err(error) = self.try_patch_status(pod, patch).await {
            let what = failure::message(&error);
            tracing::warn!(pod = %pod.metadata.key(), error = %what, "failed to write pod status");
        }
    }

    async fn try_patch_status(&self, pod: &Pod, mut patch: Value) -> Result<(), kube::Error> {
        let metadata = &pod.metadata;
        patch["metadata"] = json!({ "uid": metadata.uid });
        let path = metadata.path().status();

        match self
            .client
            .patch(&resources::PODS, path, PatchKind::Strategic, &patch)
            .await
        {
            Err(error) if failure::is_not_found(&error) => Ok(()),
            patched => patched.map(drop),
        }
    }
}
