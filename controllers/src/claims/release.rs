//! Ends the reservations of pods that have ended, frees unused devices, and deletes the claims of such pods.

use std::sync::Arc;

use api_objects::tree::{str_at, strings_at};
use controller_runtime::{Action, Cache, Client, DeleteOptions, ObjectKey, Reconcile, WorkQueue, failure};
use json_tree::{Value, json};

use super::plan::{self, ClaimReleaseAction, FINALIZER, IndexedResourceClaim};
use crate::ControllerContext;
use crate::resources::{PODS, RESOURCE_CLAIMS};
use crate::views::Pod;

const WORKERS: usize = 8;

struct ClaimReleaseController {
    client: Client,
    pods: Cache<Pod>,
    claims: Cache<IndexedResourceClaim>,
}

pub(super) fn start(
    context: &mut ControllerContext<'_>,
    pods: &Cache<Pod>,
    claims: &Cache<IndexedResourceClaim>,
) {
    let queue = WorkQueue::new();
    let changed = queue.clone();
    let all = claims.clone();

    pods.on_change(move |change| {
        let uid = &change.old.unwrap_or(change.latest()).metadata.uid;

        if change
            .new
            .is_none_or(|new| is_done(new) || new.metadata.uid != *uid)
        {
            all.group(uid)
                .iter()
                .for_each(|claim| changed.add(claim.metadata.key()));
        }
    });

    let changed = queue.clone();
    claims.on_change(move |change| changed.add(change.latest().metadata.key()));

    let controller = ClaimReleaseController {
        client: context.client("resource-claim-controller"),
        pods: pods.clone(),
        claims: claims.clone(),
    };

    context.work(
        Arc::new(controller),
        queue,
        WORKERS,
        vec![pods.synced(), claims.synced()],
    );
}

fn is_done(pod: &Pod) -> bool {
    pod.terminal() || (pod.metadata.deleting() && pod.spec.node_name.is_empty())
}

impl Reconcile for ClaimReleaseController {
    fn name(&self) -> &'static str {
        "resource_claim"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(claim) = self.claims.get(key) else {
            return Ok(Action::AwaitChange);
        };

        let mut ended = Vec::new();
        let pods: Vec<&Value> = plan::users(&claim.tree).chain(plan::owner(&claim.tree)).collect();

        for pod in pods {
            let uid = str_at(pod, "uid");

            if self
                .has_ended(&ObjectKey::new(key.namespace.as_str(), str_at(pod, "name")), uid)
                .await?
            {
                ended.push(uid);
            }
        }

        let Some(step) = plan::release(&claim.tree, &ended) else {
            return Ok(Action::AwaitChange);
        };

        let mut tree = claim.tree.clone();
        let status = key.path().status();

        match step {
            ClaimReleaseAction::WriteStatus(new) => {
                tree["status"] = new;
                self.client.update(&RESOURCE_CLAIMS, status, &tree).await?;
            }
            ClaimReleaseAction::Deallocate => {
                tree["status"] = json!({});

                self.unprotect(
                    key,
                    self.client.update_whole(&RESOURCE_CLAIMS, status, &tree).await?,
                )
                .await?;
            }
            ClaimReleaseAction::RemoveFinalizer => self.unprotect(key, tree).await?,
            ClaimReleaseAction::Delete => {
                // The claim may have lost its owner or got another user since the cache read it.
                let mut options = DeleteOptions::of(&claim.metadata.uid);

                options.preconditions.get_or_insert_default().resource_version =
                    Some(claim.metadata.resource_version.clone());

                self.client
                    .delete(&RESOURCE_CLAIMS, &key.namespace, &key.name, &options)
                    .await?
            }
        }

        Ok(Action::AwaitChange)
    }
}

impl ClaimReleaseController {
    /// The cache may not have a new pod yet, so that the server is asked before its devices are taken away.
    async fn has_ended(&self, key: &ObjectKey, uid: &str) -> Result<bool, kube::Error> {
        if let Some(pod) = self.pods.get(key).filter(|pod| pod.metadata.uid == uid) {
            return Ok(is_done(&pod));
        }

        match self.client.get_metadata(&PODS, &key.namespace, &key.name).await {
            Err(error) if failure::is_not_found(&error) => Ok(true),
            live => Ok(live?.metadata.uid != uid),
        }
    }

    async fn unprotect(&self, key: &ObjectKey, mut claim: Value) -> Result<(), kube::Error> {
        let others = strings_at(&claim, "metadata.finalizers")
            .into_iter()
            .filter(|name| *name != FINALIZER);

        claim["metadata"]["finalizers"] = others.collect();

        self.client
            .update(&RESOURCE_CLAIMS, key.path(), &claim)
            .await
            .map(drop)
    }
}
