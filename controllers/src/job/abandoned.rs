//! Removes the tracking finalizer from pods that no job will count. It would keep them and their namespace for ever.

use std::sync::Arc;

use controller_runtime::{Action, Cache, Client, ObjectKey, PatchKind, Reconcile, WorkQueue, failure};
use json_tree::json;

use super::plan::{FINALIZER, is_external, tracked};
use crate::views::batch::Job;
use crate::views::pod::controlled_by;
use crate::views::{Pod, WithText};
use crate::{ControllerContext, resources};

const WORKERS: usize = 5;

struct AbandonedPodController {
    client: Client,
    jobs: Cache<WithText<Job>>,
    pods: Cache<Pod>,
}

pub(super) fn start(
    context: &mut ControllerContext<'_>,
    client: Client,
    jobs: &Cache<WithText<Job>>,
    pods: &Cache<Pod>,
) {
    let queue = WorkQueue::new();
    let changed = queue.clone();
    let owners = jobs.clone();

    pods.on_change(move |change| {
        if let Some(pod) = change.new.filter(|pod| is_abandoned(pod, &owners)) {
            changed.add(pod.metadata.key());
        }
    });

    let left = queue.clone();
    let owned = pods.clone();

    jobs.on_change(move |change| {
        let is_gone =
            |old: &&Arc<WithText<Job>>| change.new.is_none_or(|new| new.metadata.uid != old.metadata.uid);

        let finished = change.new.filter(|new| new.finished().is_some());

        for job in change.old.filter(is_gone).into_iter().chain(finished) {
            let pods = owned.group(&controlled_by(&job.metadata.uid));

            pods.iter()
                .filter(|pod| tracked(pod))
                .for_each(|pod| left.add(pod.metadata.key()));
        }
    });

    let controller = Arc::new(AbandonedPodController {
        client,
        jobs: jobs.clone(),
        pods: pods.clone(),
    });

    context.work(controller, queue, WORKERS, vec![jobs.synced(), pods.synced()]);
}

/// Whether a pod has the finalizer although it has no controller, or its job is finished or gone. A job that adopts the
/// pod adds the finalizer again.
pub(super) fn is_abandoned(pod: &Pod, jobs: &Cache<WithText<Job>>) -> bool {
    if !tracked(pod) {
        return false;
    }

    let Some(owner) = pod.metadata.controller() else {
        return true;
    };

    if owner.kind != "Job" || owner.api_version != "batch/v1" {
        return false;
    }

    let job = jobs.get(&ObjectKey::new(
        pod.metadata.namespace.clone(),
        owner.name.clone(),
    ));

    let job = job.filter(|job| job.metadata.uid == owner.uid);
    job.is_none_or(|job| job.finished().is_some() && !is_external(&job))
}

impl Reconcile for AbandonedPodController {
    fn name(&self) -> &'static str {
        "job_orphan_pod"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(pod) = self.pods.get(key).filter(|pod| is_abandoned(pod, &self.jobs)) else {
            return Ok(Action::AwaitChange);
        };

        let job = pod
            .metadata
            .controller()
            .map(|owner| ObjectKey::new(key.namespace.clone(), owner.name.clone()));

        if job.is_some_and(|job| self.jobs.is_unreadable(&job)) {
            return Ok(Action::Retry);
        }

        // The resource version keeps the finalizer of a pod that a job has just adopted.
        let others: Vec<&String> = pod
            .metadata
            .finalizers
            .iter()
            .filter(|other| *other != FINALIZER)
            .collect();

        let patch =
            json!({ "metadata": { "resourceVersion": pod.metadata.resource_version, "finalizers": others } });

        let path = key.path();

        match self
            .client
            .patch(&resources::PODS, path, PatchKind::Merge, &patch)
            .await
        {
            Err(error) if !failure::is_not_found(&error) => Err(error),
            _ => Ok(Action::AwaitChange),
        }
    }
}
