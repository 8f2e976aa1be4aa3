//! Rolls out the template of Deployments and scales their ReplicaSets.
//!
//! This controller never touches a pod. A reconcile claims the ReplicaSets that the Deployment selects, executes the writes
//! that `plan` returns, and writes the status. The controller of the sets does the rest, and its status queues the next step.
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
    ObjectKey, ObjectPath, ObjectReference, ObjectView as _, Reconcile, WorkQueue, clock, failure,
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

/// Whether the rest of a plan still applies after one of its actions.
enum PlanValidity {
    Valid,
    /// The key must be planned again.
    Outdated,
}

pub(crate) fn start(
    context: &mut ControllerContext<'_>,
    deployments: &Cache<WithText<Deployment>>,
    sets: &Cache<WithText<ReplicaSet>>,
    pods: &Cache<Pod>,
) {
    let queue = WorkQueue::new();

    let deployment_queue = queue.clone();

    deployments.on_change(move |change| {
        let deployment = change.latest();
        let key = deployment.metadata.key();

        if deployment.status.observed_generation < deployment.metadata.generation {
            deployment_queue.add_urgent(key);
        } else {
            deployment_queue.add(key);
        }
    });

    let set_queue = queue.clone();
    let owners = deployments.clone();

    sets.on_change(move |change| {
        for key in owners_of(change, &owners) {
            set_queue.add(key);
        }
    });

    let pod_queue = queue.clone();
    let owners = deployments.clone();
    let owned_sets = sets.clone();

    pods.on_change(move |change| {
        if let Some(key) = waiting_for_pod(change, &owners, &owned_sets) {
            pod_queue.add(key);
        }
    });

    let client = context.client("deployment-controller");

    let controller = Arc::new(DeploymentController {
        recorder: context.recorder(&client, "deployment-controller"),
        client,
        deployments: deployments.clone(),
        sets: sets.clone(),
        pods: pods.clone(),
        sets_written: Expectations::default(),
        deployment_written: Expectations::default(),
    });

    context.work(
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

        if let Some(owner) = metadata.controller()
            && owner.kind == "Deployment"
        {
            let key = ObjectKey::new(metadata.namespace.clone(), owner.name.clone());

            let is_owner = deployments
                .get(&key)
                .is_some_and(|deployment| deployment.metadata().uid == owner.uid);

            if is_owner && !keys.contains(&key) {
                keys.push(key);
            }
        }
    }

    // Each Deployment that selects a set without a controller may adopt it.
    if let Some(set) = change.new
        && set.metadata().controller().is_none()
    {
        let orphan = set.metadata();

        for deployment in deployments.selecting(&orphan.namespace, &orphan.labels) {
            if selector(&deployment).is_some_and(|selector| selector.matches(&orphan.labels)) {
                keys.push(deployment.metadata().key());
            }
        }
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
    let has_ended = change.new.is_none_or(|pod| pod.terminal());

    if !has_ended {
        return None;
    }

    let pod = change.old?;
    let namespace = &pod.metadata.namespace;

    let pod_owner = pod.metadata.controller()?;
    let set = sets.get(&ObjectKey::new(namespace.clone(), pod_owner.name.clone()))?;

    let set_owner = set.metadata().controller()?;
    let key = ObjectKey::new(namespace.clone(), set_owner.name.clone());
    let deployment = deployments.get(&key)?;

    if deployment.spec.strategy.r#type != "Recreate" {
        return None;
    }

    Some(key)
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
        let now = clock::now();

        let Some(deployment) = self.deployments.get(key) else {
            self.sets_written.forget(key);
            self.deployment_written.forget(key);
            return Ok(Action::AwaitChange);
        };

        // A plan over outdated caches would repeat the writes of the last one.
        let is_fresh = self.sets_written.satisfied(key, &self.sets, now)
            && self.deployment_written.satisfied(key, &self.deployments, now);

        if !is_fresh {
            return Ok(Action::RequeueAfter(LAG_PAUSE));
        }

        let Some(selector) = selector(&deployment) else {
            return self.selects_everything(key, &deployment).await;
        };

        let Some(sets) = self.claim(&deployment, selector).await? else {
            return Ok(Action::AwaitChange);
        };

        if let Some(rollback) = rollback::plan(&deployment, &sets) {
            let (event_type, reason, message) = rollback.event;

            let path = key.path();
            let written = self
                .client
                .update(&resources::DEPLOYMENTS, path, &rollback.tree)
                .await?;
            self.deployment_written
                .wrote(key, written.metadata.position(), clock::now());

            self.event(&deployment, event_type, reason, message);
            return Ok(Action::AwaitChange);
        }

        // Only the strategy Recreate waits for the end of pods.
        let pods = if deployment.spec.strategy.r#type == "Recreate" {
            self.running_pods(&sets)
        } else {
            BTreeMap::new()
        };

        let view = DeploymentView {
            deployment: &deployment,
            sets: &sets,
            pods: &pods,
            now,
        };

        let plan = plan::plan(&view);
        let mut deletion_error = None;

        for action in &plan.actions {
            match self.execute(key, &deployment, action).await {
                Ok(PlanValidity::Valid) => {}
                Ok(PlanValidity::Outdated) => return Ok(Action::AwaitChange),
                // Nothing depends on the deletion of an empty set. Each other write relies on those before it.
                Err(error) if matches!(action, DeploymentAction::Delete { .. }) => {
                    deletion_error = Some(error)
                }
                Err(error) => return Err(error),
            }
        }

        self.write_status(key, &deployment, &plan).await?;

        if let Some(error) = deletion_error {
            return Err(error);
        }

        let Some(wake_at) = plan.wake_at else {
            return Ok(Action::AwaitChange);
        };

        let pause = Duration::try_from(wake_at.duration_since(now)).unwrap_or(LAG_PAUSE);
        Ok(Action::RequeueAfter(pause))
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
            let is_owned = match claim(metadata, selector, set.metadata()) {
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

            if is_owned {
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

    async fn execute(
        &self,
        key: &ObjectKey,
        deployment: &WithText<Deployment>,
        action: &DeploymentAction,
    ) -> Result<PlanValidity, kube::Error> {
        let sets = &resources::REPLICA_SETS;

        let (written, event) = match action {
            DeploymentAction::Create { name, tree, event } => {
                let path = ObjectPath::collection_in(&key.namespace);

                match self.client.create(sets, path, tree).await {
                    Ok(written) => (written, event),
                    Err(error) => return self.not_created(key, deployment, name, error).await,
                }
            }
            DeploymentAction::Update { name, tree, event } => {
                let path = ObjectPath::namespaced(&key.namespace, name);
                let written = self.client.update(sets, path, tree).await?;

                (written, event)
            }
            DeploymentAction::Delete { name, uid } => {
                let options = DeleteOptions::of(uid);
                let deleted = self.client.delete(sets, &key.namespace, name, &options).await;

                if let Err(error) = deleted
                    && !failure::is_not_found(&error)
                {
                    return Err(error);
                }

                let set_key = ObjectKey::new(key.namespace.clone(), name.clone());
                self.sets_written.deleted(key, set_key, uid.clone(), clock::now());

                return Ok(PlanValidity::Valid);
            }
        };

        self.sets_written
            .wrote(key, written.metadata.position(), clock::now());

        if let Some(event) = event {
            self.event(deployment, EventType::Normal, "ScalingReplicaSet", event.clone());
        }

        Ok(PlanValidity::Valid)
    }

    /// Handles a failed creation of the new set, with the same result as `execute`.
    async fn not_created(
        &self,
        key: &ObjectKey,
        deployment: &WithText<Deployment>,
        name: &str,
        error: kube::Error,
    ) -> Result<PlanValidity, kube::Error> {
        if failure::is_namespace_terminating(&error) {
            return Ok(PlanValidity::Outdated);
        }

        if failure::is_already_exists(&error) {
            let taken: WithText<ReplicaSet> = self
                .client
                .get(&resources::REPLICA_SETS, &key.namespace, name)
                .await?;

            return match plan::name_taken(deployment, &taken) {
                NameConflict::NewSet => {
                    self.sets_written
                        .wrote(key, taken.metadata.position(), clock::now());

                    Ok(PlanValidity::Outdated)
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

        if let Some(status) = plan::creation_failed(deployment, &text, clock::now()) {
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
        let current_revision = deployment.metadata.annotations.get(REVISION);
        let new_revision = plan
            .revision
            .as_ref()
            .filter(|revision| current_revision != Some(revision));

        if deployment.status == plan.status && new_revision.is_none() {
            return Ok(());
        }

        self.put_status(key, deployment, &plan.status, new_revision.map(String::as_str))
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

        let path = key.path().status();

        match self.client.update(&resources::DEPLOYMENTS, path, &tree).await {
            Ok(written) => {
                self.deployment_written
                    .wrote(key, written.metadata.position(), clock::now());

                Ok(())
            }
            Err(error) if failure::is_not_found(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn event(&self, deployment: &Deployment, event_type: EventType, reason: &str, message: String) {
        let reference = ObjectReference::new(&resources::DEPLOYMENTS, &deployment.metadata);
        self.recorder.event(reference, event_type, reason, message);
    }
}
