//! Marks the volumes of the built-in provisioner with which a pod has run. A node creates no empty directory for those, so
//! lost data stops an application instead of resetting it.

use std::sync::Arc;

use api_objects::directories::{self, USED};
use api_objects::tree::str_at;
use controller_runtime::{Action, Cache, Client, ObjectKey, ObjectPath, Reconcile, WorkQueue, failure};
use jiff::Timestamp;

use crate::views::{Pod, StorageBinding, WithTree};
use crate::{ControllerContext, resources};

type StorageCache = Cache<WithTree<StorageBinding>>;

struct UsedVolumeController {
    client: Client,
    pods: Cache<Pod>,
    claims: StorageCache,
    volumes: StorageCache,
}

pub(super) fn start(
    context: &mut ControllerContext<'_>,
    (claims, volumes): (&StorageCache, &StorageCache),
    pods: &Cache<Pod>,
) {
    let queue = WorkQueue::new();
    let started = queue.clone();

    pods.on_change(move |change| {
        let Some(pod) = change
            .new
            .filter(|pod| pod.claims().next().is_some() && has_run(pod))
        else {
            return;
        };

        if !change
            .old
            .is_some_and(|old| old.metadata.uid == pod.metadata.uid && has_run(old))
        {
            started.add(pod.metadata.key());
        }
    });

    let client = context.client("pv-protection-controller");
    let ready = vec![claims.synced(), volumes.synced()];

    let marker = UsedVolumeController {
        client,
        pods: pods.clone(),
        claims: claims.clone(),
        volumes: volumes.clone(),
    };

    context.work(Arc::new(marker), queue, 1, ready);
}

/// A pod can fail without having had its volumes. A container that never started reports the Unix epoch or no time.
fn has_run(pod: &Pod) -> bool {
    let mut containers = pod
        .status
        .init_container_statuses
        .iter()
        .chain(pod.status.container_statuses.iter());

    matches!(pod.status.phase.as_str(), "Running" | "Succeeded")
        || containers.any(|container| {
            let started = container.state.terminated.as_ref().and_then(|end| end.started_at);
            container.state.running.is_some() || started > Some(Timestamp::UNIX_EPOCH)
        })
}

impl Reconcile for UsedVolumeController {
    fn name(&self) -> &'static str {
        "volume-use"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(pod) = self.pods.get(key).filter(|pod| has_run(pod)) else {
            return Ok(Action::AwaitChange);
        };

        let claims: Vec<ObjectKey> = pod
            .claims()
            .map(|name| ObjectKey::new(key.namespace.as_str(), name))
            .collect();

        let mut next = Action::AwaitChange;
        let mut result = Ok(());

        for key in claims {
            let claim = self.claims.get(&key);

            let volume = claim.as_ref().and_then(|claim| {
                self.volumes
                    .get(&ObjectKey::new("", str_at(&claim.tree, "spec.volumeName")))
            });

            let Some((claim, volume)) = claim.zip(volume) else {
                // These caches may lag behind that of the pods, and only the start of a pod queues it.
                if !pod.terminal() {
                    next = Action::Retry;
                }

                continue;
            };

            let name = volume.metadata.name.as_str();
            let is_bound = directories::claim_uid(&volume.tree) == claim.metadata.uid;
            let is_marked = directories::annotation(&volume.tree, USED).is_some();

            if !directories::is_own(&volume.tree) || !is_bound || is_marked {
                continue;
            }

            let mut marked = volume.tree.clone();
            marked["metadata"]["annotations"][USED] = "yes".into();
            directories::record_owner(&mut marked, &claim.metadata.uid);

            match self
                .client
                .update(&resources::VOLUMES, ObjectPath::cluster(name), &marked)
                .await
            {
                Err(error) if failure::is_conflict(&error) => next = Action::Retry,
                Err(error) if !failure::is_not_found(&error) => result = Err(error),
                _ => {}
            }
        }

        result.map(|()| next)
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn a_pod_has_run_once_any_container_has_started() {
        for (state, expected) in [
            (json!({"running": {"startedAt": "2026-01-01T00:00:00Z"}}), true),
            (json!({"terminated": {"startedAt": "2026-01-01T00:00:00Z"}}), true),
            (
                json!({"terminated": {"startedAt": "1970-01-01T00:00:00Z"}}),
                false,
            ),
            (json!({"terminated": {"startedAt": null}}), false),
            (json!({"waiting": {}}), false),
        ] {
            for list in ["containerStatuses", "initContainerStatuses"] {
                let mut pod = json!({"metadata": {"name": "p"}, "status": {"phase": "Failed"}});
                pod["status"][list] = json!([{"state": state}]);

                assert_eq!(
                    has_run(&json_tree::from_value(pod).expect("a pod")),
                    expected,
                    "{state}"
                );
            }
        }
    }
}
