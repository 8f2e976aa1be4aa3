//! Maintains the pods of StatefulSets, which have stable names and volumes.
//!
//! Upstream: `pkg/controller/statefulset`.

mod identity;
mod plan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use controller_runtime::{
    Action, Cache, EventType, Expectations, ObjectKey, ObjectMetadata, ObjectPath, ObjectView as _,
    OwnerReference, PatchKind, Reconcile, WorkQueue, failure,
};
use futures::FutureExt as _;
use jiff::Timestamp;
use json_tree::{Value, json};

use self::plan::{StatefulSetAction, StatefulSetPlan, StatefulSetView};
use crate::history::{self, ControllerHistory, ControllerRevision, WorkloadRevisions};
use crate::ownership::{claim_members, owners_of, write_status};
use crate::podcontrol::{self, PodControl};
use crate::views::{Pod, StatefulSet, StorageBinding, WithText, WithTree};
use crate::{ControllerContext, resources};

const WORKERS: usize = 5;
/// Pause until the next attempt if the cache lacks a write of this controller.
const LAG_PAUSE: Duration = Duration::from_secs(1);
/// Name of the controller in its identity and in events.
const NAME: &str = "statefulset-controller";
/// The API's default for the number of old revisions.
const HISTORY_DEFAULT: i32 = 10;

type CachedStatefulSet = WithText<StatefulSet>;
type CachedClaim = WithTree<StorageBinding>;

struct StatefulSetController {
    control: PodControl,
    history: ControllerHistory,
    sets: Cache<CachedStatefulSet>,
    pods: Cache<Pod>,
    claims: Cache<CachedClaim>,
    /// The writes to the status of a set.
    set_written: Expectations,
    is_preview: bool,
}

pub(crate) fn start(
    context: &mut ControllerContext<'_>,
    sets: &Cache<CachedStatefulSet>,
    pods: &Cache<Pod>,
    claims: &Cache<CachedClaim>,
    revisions: &Cache<ControllerRevision>,
) {
    let queue = WorkQueue::new();
    let changed = queue.clone();
    sets.on_change(move |change| changed.add(change.latest().metadata().key()));
    let touched = queue.clone();
    let owners = sets.clone();

    pods.on_change(move |change| {
        for key in owners_of(change, "StatefulSet", &owners, |set| set.spec.selector.as_ref()) {
            touched.add(key);
        }
    });

    let affected = queue.clone();
    let owners = sets.clone();

    claims.on_change(move |change| {
        let has_same_owners = |(old, new): (&Arc<CachedClaim>, &Arc<CachedClaim>)| {
            let old = old.metadata();
            let new = new.metadata();
            old.uid == new.uid && old.owner_references == new.owner_references
        };

        if change.old.zip(change.new).is_some_and(has_same_owners) {
            return;
        }

        let claim = change.latest().metadata();

        let keys =
            identity::sets_of_claim(&claim.name).map(|set| ObjectKey::new(claim.namespace.clone(), set));

        keys.filter(|key| owners.get(key).is_some())
            .for_each(|key| affected.add(key));
    });

    history::queue_on_loss(revisions, "StatefulSet", queue.clone());
    let client = context.client(NAME);
    let recorder = context.recorder(&client, NAME);

    let controller = Arc::new(StatefulSetController {
        history: ControllerHistory {
            client: client.clone(),
            owner: &resources::STATEFUL_SETS,
            hash_label: "controller.kubernetes.io/hash",
            revisions: revisions.clone(),
            written: Expectations::default(),
        },
        control: PodControl::new(client, recorder, &resources::STATEFUL_SETS),
        sets: sets.clone(),
        pods: pods.clone(),
        claims: claims.clone(),
        set_written: Expectations::default(),
        is_preview: context.gates.is_preview,
    });

    let ready = vec![sets.synced(), pods.synced(), claims.synced(), revisions.synced()];
    context.work(controller, queue, WORKERS, ready);
}

impl Reconcile for StatefulSetController {
    fn name(&self) -> &'static str {
        "statefulset"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let now = controller_runtime::clock::now();

        let Some(set) = self.sets.get(key) else {
            self.control.forget(key);
            self.history.written.forget(key);
            self.set_written.forget(key);
            return Ok(Action::AwaitChange);
        };

        let selector = set.spec.selector.as_ref().filter(|selector| !selector.is_empty());

        let Some(selector) = selector else {
            return Ok(Action::AwaitChange);
        };

        let fresh = self.set_written.satisfied(key, &self.sets, now)
            && self.control.fresh(key, &self.pods, now)
            && self.history.fresh(key, now);

        if !fresh {
            return Ok(Action::RequeueAfter(LAG_PAUSE));
        }

        let is_member = |pod: &ObjectMetadata| identity::ordinal(&key.name, &pod.name).is_some();
        let kind = &resources::STATEFUL_SETS;
        let client = &self.control.client;
        let claimed = claim_members(client, kind, set.metadata(), selector, &self.pods, is_member).await?;

        let Some((owned, unclaimed)) = claimed else {
            return Ok(Action::AwaitChange);
        };

        let collisions = set.status.collision_count.unwrap_or(0);

        if set.metadata().deleting() {
            // The garbage collector may have deleted the revisions, and reading the history would create them again.
            let names = (
                set.status.current_revision.as_str(),
                set.status.update_revision.as_str(),
            );

            let plan = self.plan(&set, &owned, names, collisions, now);
            self.report(&set, &plan).await?;
            return Ok(next(&plan, now));
        }

        let tree = set.tree();

        let revisions = self
            .history
            .of(&tree, set.metadata(), selector, collisions)
            .await?;

        let update = revisions.newest();
        let current = revisions.named(&set.status.current_revision).unwrap_or(update);
        let names = (current.metadata.name.as_str(), update.metadata.name.as_str());
        let mut plan = self.plan(&set, &owned, names, revisions.collisions, now);

        for (reason, text) in &plan.warnings {
            self.control
                .event(set.metadata(), EventType::Warning, reason, text.clone());
        }

        let failed = self.execute(&set, &tree, &revisions, &plan).await.err();

        if failed.is_some() {
            plan.status.current_replicas += plan.replaced;
        }

        self.report(&set, &plan).await?;
        self.truncate_history(&set, &owned, &revisions, &plan).await?;

        if let Some(error) = failed.or(unclaimed) {
            return Err(error);
        }

        Ok(next(&plan, now))
    }
}

fn next(plan: &StatefulSetPlan, now: Timestamp) -> Action {
    match plan.wake_at {
        _ if plan.waits_for_claim => Action::Retry,
        Some(at) => Action::RequeueAfter(Duration::try_from(at.duration_since(now)).unwrap_or_default()),
        None => Action::AwaitChange,
    }
}

impl StatefulSetController {
    fn plan(
        &self,
        set: &CachedStatefulSet,
        owned: &[Arc<Pod>],
        (current, update): (&str, &str),
        collisions: i32,
        now: Timestamp,
    ) -> StatefulSetPlan {
        let namespace = &set.metadata().namespace;

        let claim = |name: &str| {
            let claim = self.claims.get(&ObjectKey::new(namespace.clone(), name))?;
            Some(claim.metadata().clone())
        };

        plan::plan(&StatefulSetView {
            set,
            pods: owned.iter().map(Arc::as_ref).collect(),
            claim: &claim,
            current,
            update,
            collisions,
            completes_on_delete: self.is_preview,
            now,
        })
    }

    /// Writes the planned status if it differs.
    async fn report(&self, set: &CachedStatefulSet, plan: &StatefulSetPlan) -> Result<(), kube::Error> {
        if set.status == plan.status {
            return Ok(());
        }

        let client = &self.control.client;
        let kind = &resources::STATEFUL_SETS;

        if let Some(position) = write_status(client, kind, set.tree(), json!(plan.status)).await? {
            self.set_written
                .wrote(&set.metadata().key(), position, controller_runtime::clock::now());
        }

        Ok(())
    }

    /// A failure delays only the later actions for the same ordinal, and the deletion of pods that still run.
    async fn execute(
        &self,
        set: &CachedStatefulSet,
        tree: &Value,
        revisions: &WorkloadRevisions,
        plan: &StatefulSetPlan,
    ) -> Result<(), kube::Error> {
        let mut created = Vec::new();
        let mut ended = Vec::new();
        let mut deleted = Vec::new();
        let mut claims = BTreeMap::<i64, Vec<usize>>::new();
        let mut failed = None;
        let mut unowned = BTreeSet::new();

        for action in &plan.actions {
            match action {
                StatefulSetAction::Create { ordinal, revision } => created.push((*ordinal, revision)),
                StatefulSetAction::CreateClaim { ordinal, template } => {
                    claims.entry(*ordinal).or_default().push(*template)
                }
                // The claim may still be owned by the pod, and would be deleted with it.
                StatefulSetAction::DeleteEnded { ordinal, .. } if unowned.contains(ordinal) => {}
                StatefulSetAction::DeleteEnded { name, uid, .. } => ended.push((name.clone(), uid.clone())),
                StatefulSetAction::Delete { name, uid } => deleted.push((name.clone(), uid.clone())),
                StatefulSetAction::SetClaimOwners {
                    ordinal,
                    claim,
                    owners,
                } => {
                    match self.own(set, claim, owners).await {
                        Ok(true) => {}
                        // The cache is about to get the present set, which is planned for then.
                        Ok(false) => return Ok(()),
                        Err(error) => {
                            unowned.insert(*ordinal);
                            failed = Some(error);
                        }
                    }
                }
                StatefulSetAction::Label { pod, ordinal } => {
                    failed = self.label(set, pod, *ordinal).await.err().or(failed)
                }
            }
        }

        let pods = podcontrol::burst(created.iter().map(|(ordinal, revision)| {
            let mut tree = tree.clone();

            if let Some(revision) = revisions.named(revision) {
                tree["spec"]["template"] = revision.template();
            }

            identity::pod(set, &tree, revision, *ordinal)
        }));

        let mut requests = Vec::new();

        for (at, (ordinal, _)) in created.iter().enumerate() {
            let templates = claims.remove(ordinal).unwrap_or_default();

            if let Some(pod) = pods.get(at) {
                requests.push(self.create(set, tree, (*ordinal, templates), Some(pod)).boxed());
            }
        }

        // The remaining claims are those of pending pods.
        for missing in claims {
            requests.push(self.create(set, tree, missing, None).boxed());
        }

        let created = podcontrol::slow_start(requests, podcontrol::FAILURES_MAX).await;
        let ended = self.control.delete_all(set.metadata(), ended).await;
        failed.map_or(Ok(()), Err).and(created).and(ended)?;
        self.control.delete_all(set.metadata(), deleted).await
    }

    /// Creates the claims of an ordinal from the templates with these indexes, and its pod if all of them exist.
    async fn create(
        &self,
        set: &CachedStatefulSet,
        tree: &Value,
        (ordinal, templates): (i64, Vec<usize>),
        pod: Option<&Value>,
    ) -> Result<(), kube::Error> {
        for template in templates {
            self.create_claim(set, ordinal, &tree["spec"]["volumeClaimTemplates"][template])
                .await?;
        }

        match pod {
            Some(pod) => self.control.create(set.metadata(), pod).await,
            None => Ok(()),
        }
    }

    async fn label(&self, set: &CachedStatefulSet, pod: &str, ordinal: i64) -> Result<(), kube::Error> {
        let patch = json!({ "metadata": { "labels": identity::labels(&set.metadata().name, ordinal) } });
        let path = ObjectPath::namespaced(&set.metadata().namespace, pod);

        let written = self
            .control
            .client
            .patch(&resources::PODS, path, PatchKind::Merge, &patch)
            .await?;

        self.control.wrote(&set.metadata().key(), &written.metadata);
        Ok(())
    }

    async fn create_claim(
        &self,
        set: &CachedStatefulSet,
        ordinal: i64,
        template: &Value,
    ) -> Result<(), kube::Error> {
        let metadata = set.metadata();
        let claim = identity::claim(set, template, ordinal);
        let path = ObjectPath::collection_in(&metadata.namespace);
        let claim_name = claim["metadata"]["name"].as_str().unwrap_or_default();
        let pod = identity::pod_name(&metadata.name, ordinal);

        match self.control.client.create(&resources::CLAIMS, path, &claim).await {
            Ok(_) => {
                let text = format!(
                    "Create Claim {claim_name} Pod {pod} in StatefulSet {} success",
                    metadata.name
                );

                self.control
                    .event(metadata, EventType::Normal, "SuccessfulCreate", text);

                Ok(())
            }
            Err(error) if failure::is_overtaken(&error) => Ok(()),
            Err(error) => {
                let text = format!(
                    "Create Claim {claim_name} for Pod {pod} in StatefulSet {} failed error: {}",
                    metadata.name,
                    failure::message(&error)
                );

                self.control
                    .event(metadata, EventType::Warning, "FailedCreate", text);

                Err(error)
            }
        }
    }

    /// Replaces the owners of a claim, unless it has changed since it was planned. Returns false if the set has changed.
    ///
    /// A restore replaces a set and the owners of its claims at once, and the cache of claims may learn of that first. With a
    /// reference to the replaced set, the garbage collector would delete the claim.
    async fn own(
        &self,
        set: &CachedStatefulSet,
        claim: &str,
        owners: &[OwnerReference],
    ) -> Result<bool, kube::Error> {
        let planned = set.metadata();
        let client = &self.control.client;
        let namespace = &planned.namespace;

        let Some(cached) = self.claims.get(&ObjectKey::new(namespace.clone(), claim)) else {
            return Ok(true);
        };

        if !owners.is_empty() {
            match client
                .get_metadata(&resources::STATEFUL_SETS, namespace, &planned.name)
                .await
            {
                Ok(live)
                    if live.metadata.uid == planned.uid && live.metadata.generation == planned.generation => {
                }
                Err(error) if !failure::is_not_found(&error) => return Err(error),
                _ => return Ok(false),
            }
        }

        let mut tree = cached.tree.clone();
        tree["metadata"]["ownerReferences"] = json!(owners);

        match client
            .update(
                &resources::CLAIMS,
                ObjectPath::namespaced(namespace, claim),
                &tree,
            )
            .await
        {
            Err(error) if !failure::is_not_found(&error) => Err(error),
            _ => Ok(true),
        }
    }

    async fn truncate_history(
        &self,
        set: &CachedStatefulSet,
        owned: &[Arc<Pod>],
        revisions: &WorkloadRevisions,
        plan: &StatefulSetPlan,
    ) -> Result<(), kube::Error> {
        let limit = set.spec.revision_history_limit.unwrap_or(HISTORY_DEFAULT);

        let Ok(limit) = usize::try_from(limit) else {
            return Ok(());
        };

        let status = [
            &set.status.current_revision,
            &plan.status.current_revision,
            &plan.status.update_revision,
        ];

        let in_use = |revision: &ControllerRevision| {
            let name = &revision.metadata.name;

            status.contains(&name)
                || owned
                    .iter()
                    .any(|pod| pod.labels().get(identity::REVISION) == Some(name))
        };

        self.history
            .truncate(set.metadata(), revisions, &in_use, limit)
            .await
    }
}
