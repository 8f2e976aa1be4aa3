//! Rolls out the template of Deployments and scales their ReplicaSets.
//!
//! Upstream: `pkg/controller/deployment`.

mod math;
mod plan;
mod revision;
mod rollback;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use controller_runtime::{
    Action, Cache, CacheChange, Client, DeleteOptions, EventRecorder, EventType, Expectations, LabelSelector,
    ObjectKey, ObjectReference, ObjectView as _, Reconcile, WorkQueue, failure,
};
use json_tree::{Value, json};

use self::plan::{DeploymentAction, DeploymentPlan, DeploymentView, NameConflict};
use self::revision::REVISION;
use crate::ownership::{ObjectClaimer, OwnershipDecision, claim, orphans};
use crate::views::pod::controlled_by;
use crate::views::workload::DeploymentStatus;
use crate::views::{Deployment, Pod, ReplicaSet, WithText};
use crate::{ControllerContext, resources};

const WORKERS: usize = 5;
/// Pause until the next attempt if a cache lacks a write of this controller.
const LAG_PAUSE: Duration = Duration::from_secs(1);

struct DeploymentController {
    client: Client,
    recorder: EventRecorder,
    deployments: Cache<WithText<Deployment>>,
    sets: Cache<WithText<ReplicaSet>>,
    pods: Cache<Pod>,
    sets_written: Expectations,
    deployment_written: Expectations,
}

pub(crate) fn start(
    starter: &mut ControllerContext<'_>,
    deployments: &Cache<WithText<Deployment>>,
    sets: &Cache<WithText<ReplicaSet>>,
    pods: &Cache<Pod>,
) {
    let queue = WorkQueue::new();
    let changed = queue.clone();
    deployments.on_change(move |change| changed.add(change.latest().metadata().key()));
    let touched = queue.clone();
    let owners = deployments.clone();

    sets.on_change(move |change| {
        for key in owners_of(change, &owners) {
            touched.add(key);
        }
    });

    let lost = queue.clone();
    let owners = deployments.clone();
    let between = sets.clone();

    pods.on_change(move |change| {
        if let Some(key) = waiting_for_pod(change, &owners, &between) {
            lost.add(key);
        }
    });

    let client = starter.client("deployment-controller");

    let controller = Arc::new(DeploymentController {
        recorder: starter.recorder(&client, "deployment-controller"),
        client,
        deployments: deployments.clone(),
        sets: sets.clone(),
        pods: pods.clone(),
        sets_written: Expectations::default(),
        deployment_written: Expectations::default(),
    });

    starter.work(
        controller,
        queue,
        WORKERS,
        vec![deployments.synced(), sets.synced(), pods.synced()],
    );
}

fn owners_of(
    change: &CacheChange<'_, WithText<ReplicaSet>>,
    deployments: &Cache<WithText<Deployment>>,
) -> Vec<ObjectKey> {
    let mut keys = Vec::new();

    for set in [change.old, change.new].into_iter().flatten() {
        let metadata = set.metadata();

        if let Some(owner) = metadata.controller().filter(|owner| owner.kind == "Deployment") {
            let key = ObjectKey::new(metadata.namespace.clone(), owner.name.clone());

            let same = deployments
                .get(&key)
                .is_some_and(|owned| owned.metadata().uid == owner.uid);

            if same && !keys.contains(&key) {
                keys.push(key);
            }
        }
    }

    if let Some(orphan) = change.new.filter(|set| set.metadata().controller().is_none()) {
        let near = deployments.selecting(&orphan.metadata().namespace, &orphan.metadata().labels);

        let selecting = near.iter().filter(|near| {
            selector(near).is_some_and(|selector| selector.matches(&orphan.metadata().labels))
        });

        keys.extend(selecting.map(|near| near.metadata().key()));
    }

    keys
}

/// The Deployment that waits for the end of a pod. With the strategy `Recreate`, it starts new pods only
/// after that.
fn waiting_for_pod(
    change: &CacheChange<'_, Pod>,
    deployments: &Cache<WithText<Deployment>>,
    sets: &Cache<WithText<ReplicaSet>>,
) -> Option<ObjectKey> {
    let gone = change.new.is_none_or(|pod| pod.terminal());
    let pod = change.old.filter(|_| gone)?;
    let set = pod.metadata.controller()?;
    let set = sets.get(&ObjectKey::new(pod.metadata.namespace.clone(), set.name.clone()))?;
    let owner = set.metadata().controller()?;
    let key = ObjectKey::new(pod.metadata.namespace.clone(), owner.name.clone());

    deployments
        .get(&key)
        .filter(|owner| owner.spec.strategy.r#type == "Recreate")
        .map(|_| key)
}

/// The selector of a deployment. An empty selector is ignored, because it would select all pods.
fn selector(deployment: &Deployment) -> Option<&LabelSelector> {
    deployment
        .spec
        .selector
        .as_ref()
        .filter(|selector| !selector.is_empty())
}

impl Reconcile for DeploymentController {
    fn name(&self) -> &'static str {
        "deployment"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let now = controller_runtime::clock::now();

        let Some(deployment) = self.deployments.get(key) else {
            self.sets_written.forget(key);
            self.deployment_written.forget(key);
            return Ok(Action::AwaitChange);
        };

        let fresh = self.sets_written.satisfied(key, &self.sets, now)
            && self.deployment_written.satisfied(key, &self.deployments, now);

        if !fresh {
            return Ok(Action::RequeueAfter(LAG_PAUSE));
        }

        let Some(selector) = selector(&deployment) else {
            return self.selects_everything(key, &deployment).await;
        };

        let Some(sets) = self.claim(&deployment, selector).await? else {
            return Ok(Action::AwaitChange);
        };

        if let Some(rollback::Rollback {
            tree,
            event: (severity, reason, text),
        }) = rollback::plan(&deployment, &sets)
        {
            let path = (key.namespace.as_str(), key.name.as_str(), "");
            let written = self.client.update(&resources::DEPLOYMENTS, path, &tree).await?;

            self.deployment_written
                .wrote(key, written.metadata.position(), controller_runtime::clock::now());

            self.event(&deployment, severity, reason, text);
            return Ok(Action::AwaitChange);
        }

        // Only the strategy Recreate waits for the end of pods.
        let pods = self.running_pods(if deployment.spec.strategy.r#type == "Recreate" {
            &sets
        } else {
            &[]
        });

        let view = DeploymentView {
            deployment: &deployment,
            sets: &sets,
            pods: &pods,
            now,
        };

        let plan = plan::plan(&view);
        let mut undeleted = None;

        for action in &plan.actions {
            match self.execute(key, &deployment, action).await {
                Ok(true) => {}
                Ok(false) => return Ok(Action::AwaitChange),
                // Nothing depends on the deletion of an empty set. Each other write relies on those before it.
                Err(error) if matches!(action, DeploymentAction::Delete { .. }) => undeleted = Some(error),
                Err(error) => return Err(error),
            }
        }

        self.write_status(key, &deployment, &plan).await?;

        if let Some(error) = undeleted {
            return Err(error);
        }

        Ok(match plan.wake_at {
            Some(at) => Action::RequeueAfter(Duration::try_from(at.duration_since(now)).unwrap_or(LAG_PAUSE)),
            None => Action::AwaitChange,
        })
    }
}

impl DeploymentController {
    async fn selects_everything(
        &self,
        key: &ObjectKey,
        deployment: &WithText<Deployment>,
    ) -> Result<Action, kube::Error> {
        let text = "This deployment is selecting all pods. A non-empty selector is required.";
        self.event(deployment, EventType::Warning, "SelectingAll", text.to_owned());

        if deployment.status.observed_generation < deployment.metadata.generation {
            let mut status = deployment.status.clone();
            status.observed_generation = deployment.metadata.generation;
            self.put_status(key, deployment, &status, None).await?;
        }

        Ok(Action::AwaitChange)
    }

    /// Adopts and releases sets. Returns `None` if the deployment is being deleted, which its cache does not show yet.
    async fn claim(
        &self,
        deployment: &WithText<Deployment>,
        selector: &LabelSelector,
    ) -> Result<Option<Vec<Arc<WithText<ReplicaSet>>>>, kube::Error> {
        let metadata = deployment.metadata();

        let claimer = ObjectClaimer {
            client: &self.client,
            owner: &resources::DEPLOYMENTS,
            controller: metadata,
            owned: &resources::REPLICA_SETS,
        };

        let mut candidates = self.sets.group(&controlled_by(&metadata.uid));
        candidates.extend(orphans(&self.sets, &metadata.namespace, selector));
        let mut owned = Vec::new();
        let mut may_adopt = false;

        for set in candidates {
            let ours = match claim(metadata, selector, set.metadata()) {
                OwnershipDecision::Foreign => false,
                OwnershipDecision::Owned => true,
                OwnershipDecision::Release => {
                    claimer.release(set.metadata()).await?;
                    false
                }
                OwnershipDecision::Adopt => {
                    may_adopt = may_adopt || claimer.may_adopt().await?;

                    if !may_adopt {
                        return Ok(None);
                    }

                    claimer.adopt(set.metadata()).await?
                }
            };

            if ours {
                owned.push(set);
            }
        }

        Ok(Some(owned))
    }

    fn running_pods(&self, sets: &[Arc<WithText<ReplicaSet>>]) -> BTreeMap<String, usize> {
        let count = |uid: &str| {
            self.pods
                .group(&controlled_by(uid))
                .iter()
                .filter(|pod| !pod.terminal())
                .count()
        };

        sets.iter()
            .map(|set| (set.metadata().uid.clone(), count(&set.metadata().uid)))
            .collect()
    }

    /// Executes one action. Returns false if the rest of the plan is outdated, so that the key must be
    /// planned again.
    async fn execute(
        &self,
        key: &ObjectKey,
        deployment: &WithText<Deployment>,
        action: &DeploymentAction,
    ) -> Result<bool, kube::Error> {
        let sets = &resources::REPLICA_SETS;

        let (answer, event) = match action {
            DeploymentAction::Create { name, tree, event } => {
                match self.client.create(sets, (&key.namespace, "", ""), tree).await {
                    Err(error) => return self.not_created(key, deployment, name, error).await,
                    answer => (answer, event),
                }
            }
            DeploymentAction::Update { name, tree, event } => (
                self.client.update(sets, (&key.namespace, name, ""), tree).await,
                event,
            ),
            DeploymentAction::Delete { name, uid } => {
                let options = DeleteOptions::of(uid);

                return match self.client.delete(sets, &key.namespace, name, &options).await {
                    Err(error) if !failure::is_not_found(&error) => Err(error),
                    _ => {
                        let set = ObjectKey::new(key.namespace.clone(), name.clone());

                        self.sets_written
                            .deleted(key, set, uid.clone(), controller_runtime::clock::now());

                        Ok(true)
                    }
                };
            }
        };

        self.sets_written
            .wrote(key, answer?.metadata.position(), controller_runtime::clock::now());

        if let Some(event) = event {
            self.event(deployment, EventType::Normal, "ScalingReplicaSet", event.clone());
        }

        Ok(true)
    }

    /// Handles a failed creation of the new set, with the same result as `execute`.
    async fn not_created(
        &self,
        key: &ObjectKey,
        deployment: &WithText<Deployment>,
        name: &str,
        error: kube::Error,
    ) -> Result<bool, kube::Error> {
        if failure::is_namespace_terminating(&error) {
            return Ok(false);
        }

        if failure::is_already_exists(&error) {
            let taken: WithText<ReplicaSet> = self
                .client
                .get(&resources::REPLICA_SETS, &key.namespace, name)
                .await?;

            return match plan::name_taken(deployment, &taken) {
                NameConflict::NewSet => {
                    self.sets_written
                        .wrote(key, taken.metadata.position(), controller_runtime::clock::now());

                    Ok(false)
                }
                NameConflict::Collision(status) => {
                    self.put_status(key, deployment, &status, None).await?;
                    Err(error)
                }
            };
        }

        let text = format!(
            "Failed to create new replica set \"{name}\": {}",
            failure::message(&error)
        );

        if let Some(status) = plan::creation_failed(deployment, &text, controller_runtime::clock::now()) {
            self.put_status(key, deployment, &status, None).await?;
        }

        self.event(deployment, EventType::Warning, "ReplicaSetCreateError", text);
        Err(error)
    }

    async fn write_status(
        &self,
        key: &ObjectKey,
        deployment: &WithText<Deployment>,
        plan: &DeploymentPlan,
    ) -> Result<(), kube::Error> {
        let shown = deployment.metadata.annotations.get(REVISION);
        let revised = plan.revision.as_ref().filter(|revision| shown != Some(revision));

        if deployment.status == plan.status && revised.is_none() {
            return Ok(());
        }

        self.put_status(key, deployment, &plan.status, revised.map(String::as_str))
            .await
    }

    /// Updates the status, and the annotation with the revision in the same request, as upstream does.
    async fn put_status(
        &self,
        key: &ObjectKey,
        deployment: &WithText<Deployment>,
        status: &DeploymentStatus,
        revision: Option<&str>,
    ) -> Result<(), kube::Error> {
        let mut tree: Value = deployment.tree();
        tree["status"] = json!(status);

        if let Some(revision) = revision {
            tree["metadata"]["annotations"][REVISION] = revision.into();
        }

        let path = (key.namespace.as_str(), key.name.as_str(), "status");

        match self.client.update(&resources::DEPLOYMENTS, path, &tree).await {
            Ok(written) => {
                self.deployment_written.wrote(
                    key,
                    written.metadata.position(),
                    controller_runtime::clock::now(),
                );

                Ok(())
            }
            Err(error) if failure::is_not_found(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn event(&self, deployment: &Deployment, severity: EventType, reason: &str, message: String) {
        let regarding = ObjectReference::new(&resources::DEPLOYMENTS, &deployment.metadata);
        self.recorder.event(regarding, severity, reason, message);
    }
}
