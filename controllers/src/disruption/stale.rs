//! Resets the condition `DisruptionTarget` of a pod whose deletion did not follow. A Job's failure policy would otherwise
//! take a later failure of the pod for a disruption.

use std::sync::Arc;
use std::time::Duration;

use controller_runtime::{Action, Cache, Client, ObjectKey, PatchKind, Reconcile, WorkQueue, failure};
use jiff::{SignedDuration, Timestamp};
use json_tree::json;

use crate::views::Pod;
use crate::{ControllerContext, resources};

const CONDITION: &str = "DisruptionTarget";
/// Time within which the component that has set the condition deletes the pod, as upstream.
const AGE_MAX: SignedDuration = SignedDuration::from_mins(2);

struct StaleDisruptionController {
    client: Client,
    pods: Cache<Pod>,
}

pub(super) fn start(context: &mut ControllerContext<'_>, client: Client, pods: &Cache<Pod>) {
    let queue = WorkQueue::new();
    let marked = queue.clone();

    pods.on_change(move |change| {
        if let Some(pod) = change.new.filter(|pod| stale_at(pod).is_some()) {
            marked.add(pod.metadata.key());
        }
    });

    context.work(
        Arc::new(StaleDisruptionController {
            client,
            pods: pods.clone(),
        }),
        queue,
        1,
        vec![pods.synced()],
    );
}

/// A node that ends a pod does not delete it, so its condition stays.
fn stale_at(pod: &Pod) -> Option<Timestamp> {
    let condition = pod.condition(CONDITION).filter(|_| pod.active())?;
    let expires = condition.status == "True" && condition.reason != "TerminationByKubelet";

    condition
        .last_transition_time
        .filter(|_| expires)?
        .checked_add(AGE_MAX)
        .ok()
}

impl Reconcile for StaleDisruptionController {
    fn name(&self) -> &'static str {
        "stale_pod_disruption"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let now = controller_runtime::clock::now();

        let Some(pod) = self.pods.get(key) else {
            return Ok(Action::AwaitChange);
        };

        let Some(at) = stale_at(&pod) else {
            return Ok(Action::AwaitChange);
        };

        if at > now {
            return Ok(Action::RequeueAfter(
                Duration::try_from(at.duration_since(now)).unwrap_or_default(),
            ));
        }

        let condition = json!({
            "type": CONDITION, "status": "False", "reason": null, "message": null,
            "lastTransitionTime": values::time::format(now),
        });

        let patch = json!({
            "metadata": { "resourceVersion": pod.metadata.resource_version },
            "status": { "conditions": [condition] },
        });

        let path = key.path().status();

        match self
            .client
            .patch(&resources::PODS, path, PatchKind::Strategic, &patch)
            .await
        {
            Err(error) if !failure::is_not_found(&error) => Err(error),
            _ => Ok(Action::AwaitChange),
        }
    }
}
