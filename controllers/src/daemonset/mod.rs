//! Runs a pod of each DaemonSet on each suitable node.
//!
//! Upstream: `pkg/controller/daemon`.

mod backoff;
mod placement;
mod plan;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use controller_runtime::{
    Action, Cache, CacheChange, EventType, Expectations, ObjectKey, ObjectPath, ObjectView as _, PatchKind,
    Reconcile, WatchSource, WorkQueue,
};
use jiff::Timestamp;
use json_tree::{Value, json};

use self::backoff::FailureBackoff;
use self::placement::HASH;
use self::plan::{DaemonSetPlan, DaemonSetView, EndedPod};
use crate::history::{self, ControllerHistory, ControllerRevision, WorkloadRevisions};
use crate::ownership::{claim_pods, is_alive, owners_of, write_status};
use crate::podcontrol::{self, PodControl};
use crate::views::pod::on_node;
use crate::views::{DaemonSet, Node, Pod, WithText};
use crate::{ControllerContext, resources};

const WORKERS: usize = 2;
/// Pause until the next attempt if the cache lacks a write of this controller.
const LAG_PAUSE: Duration = Duration::from_secs(1);
/// Name of the controller in its identity.
const IDENTITY: &str = "daemon-set-controller";
/// Name of the controller in events.
const COMPONENT: &str = "daemonset-controller";
/// The API's default for the number of old revisions.
const HISTORY_DEFAULT: i32 = 10;
/// Number of nodes that cause the pause of one pod: 200 ms at 5,000 nodes, and none in a small cluster.
const NODES_A_PAUSE: usize = 100;

type CachedDaemonSet = WithText<DaemonSet>;

struct DaemonSetController {
    control: PodControl,
    history: ControllerHistory,
    sets: Cache<CachedDaemonSet>,
    pods: Cache<Pod>,
    nodes: Cache<Node>,
    pauses: FailureBackoff,
    /// A plan reads all nodes, so one plan serves many changes of a burst.
    pace: controller_runtime::WritePacer,
    /// The writes to the status of a set.
    set_written: Expectations,
}

pub(crate) fn start(
    context: &mut ControllerContext<'_>,
    pods: &Cache<Pod>,
    nodes: &Cache<Node>,
    revisions: &Cache<ControllerRevision>,
) {
    let sets = Cache::<CachedDaemonSet>::new();
    let queue = WorkQueue::new();
    let changed = queue.clone();
    sets.on_change(move |change| changed.add(change.latest().metadata().key()));
    let touched = queue.clone();
    let owners = sets.clone();

    pods.on_change(move |change| {
        for key in owners_of(change, "DaemonSet", &owners, |set| set.spec.selector.as_ref()) {
            touched.add(key);
        }
    });

    let moved = queue.clone();
    let placed = sets.clone();
    let running = pods.clone();

    nodes.on_change(move |change| {
        if has_moved(change) {
            concerned(change, &placed, &running)
                .into_iter()
                .for_each(|key| moved.add(key));
        }
    });

    history::queue_on_loss(revisions, "DaemonSet", queue.clone());
    let client = context.client(IDENTITY);
    let recorder = context.recorder(&client, COMPONENT);

    let controller = Arc::new(DaemonSetController {
        history: ControllerHistory {
            client: client.clone(),
            owner: &resources::DAEMON_SETS,
            hash_label: HASH,
            revisions: revisions.clone(),
            written: Expectations::default(),
        },
        control: PodControl::new(client, recorder, &resources::DAEMON_SETS),
        sets: sets.clone(),
        pods: pods.clone(),
        nodes: nodes.clone(),
        pauses: FailureBackoff::default(),
        pace: controller_runtime::WritePacer::default(),
        set_written: Expectations::default(),
    });

    let ready = vec![sets.synced(), pods.synced(), nodes.synced(), revisions.synced()];
    context.work(controller, queue, WORKERS, ready);
    context.follow(&sets, WatchSource::all(&resources::DAEMON_SETS));
}

/// Whether a change of a node can concern DaemonSets. Most changes are reports of its status.
fn has_moved(change: &CacheChange<'_, Node>) -> bool {
    match (change.old, change.new) {
        (Some(old), Some(new)) => {
            old.metadata.labels != new.metadata.labels || old.spec.taints != new.spec.taints
        }
        _ => true,
    }
}

/// The DaemonSets that a change of a node concerns. As in upstream, a taint that only keeps new pods away queues none:
/// their status shows it after the next other change.
fn concerned(
    change: &CacheChange<'_, Node>,
    sets: &Cache<CachedDaemonSet>,
    pods: &Cache<Pod>,
) -> Vec<ObjectKey> {
    let mut sets = sets.all();

    if let Some(node) = change.new {
        let running = pods.group(&on_node(&node.metadata.name));

        let owners: BTreeSet<&str> = running
            .iter()
            .filter_map(|pod| Some(pod.metadata.controller()?.uid.as_str()))
            .collect();

        sets.retain(|set| {
            let fit = placement::fit(&set.spec.template.spec, node);
            let has_pod = owners.contains(set.metadata().uid.as_str());

            if has_pod {
                !fit.stays || set.status.number_misscheduled > 0
            } else {
                fit.runs
            }
        });
    }

    sets.iter().map(|set| set.metadata().key()).collect()
}

impl Reconcile for DaemonSetController {
    fn name(&self) -> &'static str {
        "daemonset"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let now = controller_runtime::clock::now();

        let Some(set) = self.sets.get(key) else {
            self.control.forget(key);
            self.history.written.forget(key);
            self.set_written.forget(key);
            self.pace.forget(key);
            return Ok(Action::AwaitChange);
        };

        let metadata = set.metadata();

        let Some(selector) = set.spec.selector.as_ref().filter(|selector| !selector.is_empty()) else {
            let text = "This daemon set is selecting all pods. A non-empty selector is required.";

            self.control
                .event(metadata, EventType::Warning, "SelectingAll", text.to_owned());

            return Ok(Action::AwaitChange);
        };

        // The garbage collector may have deleted the revisions of a set that is being deleted.
        if metadata.deleting() {
            return Ok(Action::AwaitChange);
        }

        let fresh = self.set_written.satisfied(key, &self.sets, now)
            && self.control.fresh(key, &self.pods, now)
            && self.history.fresh(key, now);

        if !fresh {
            return Ok(Action::RequeueAfter(LAG_PAUSE));
        }

        if let Some(pause) = self.pace.pause(key) {
            return Ok(Action::RequeueAfter(pause));
        }

        self.pace.wrote(key, self.nodes.count() / NODES_A_PAUSE);
        let client = &self.control.client;
        let kind = &resources::DAEMON_SETS;
        let claimed = claim_pods(client, kind, metadata, selector, &self.pods).await?;

        let Some((owned, unclaimed)) = claimed else {
            return Ok(Action::AwaitChange);
        };

        let tree = set.tree();
        let collisions = set.status.collision_count.unwrap_or(0);
        let revisions = self.history.of(&tree, metadata, selector, collisions).await?;

        if self.relabel(key, &owned, &revisions).await? {
            return Ok(Action::RequeueAfter(LAG_PAUSE));
        }

        let hash = hash_of(revisions.newest()).to_owned();
        let plan = self.plan(&set, &owned, (&hash, revisions.collisions), now);
        let may_replace = !plan.create.is_empty() && owned.iter().any(|pod| pod.metadata.deleting());

        if may_replace && !is_alive(client, kind, metadata).await? {
            return Ok(Action::RequeueAfter(LAG_PAUSE));
        }

        let failed = self.execute(&set, &tree, &hash, &plan).await.err();

        if set.status != plan.status {
            let written = write_status(client, kind, tree, json!(plan.status)).await?;

            if let Some(position) = written {
                self.set_written
                    .wrote(key, position, controller_runtime::clock::now());
            }
        }

        self.truncate_history(&set, &owned, &revisions).await?;

        if let Some(error) = failed.or(unclaimed) {
            return Err(error);
        }

        Ok(match plan.wake_at {
            Some(at) => Action::RequeueAfter(Duration::try_from(at.duration_since(now)).unwrap_or_default()),
            None => Action::AwaitChange,
        })
    }
}

/// A revision without the label has its name as the hash, as upstream.
fn hash_of(revision: &ControllerRevision) -> &str {
    revision
        .metadata
        .labels
        .get(HASH)
        .unwrap_or(&revision.metadata.name)
}

/// Whether a revision has the same template as the newest one.
fn is_duplicate(revision: &ControllerRevision, revisions: &WorkloadRevisions) -> bool {
    let newest = revisions.newest();
    revision.metadata.name != newest.metadata.name && revision.data == newest.data
}

impl DaemonSetController {
    /// Gives the pods of duplicate revisions the hash of the newest one, so that they are not replaced. Returns whether
    /// there were any.
    async fn relabel(
        &self,
        key: &ObjectKey,
        owned: &[Arc<Pod>],
        revisions: &WorkloadRevisions,
    ) -> Result<bool, kube::Error> {
        let hash = hash_of(revisions.newest());
        let duplicates = revisions.old().filter(|old| is_duplicate(old, revisions));
        let others: Vec<&str> = duplicates.map(hash_of).filter(|other| *other != hash).collect();
        let mut has_written = false;

        for pod in owned {
            if pod
                .labels()
                .get(HASH)
                .is_some_and(|own| others.contains(&own.as_str()))
            {
                let patch = json!({ "metadata": { "uid": pod.metadata.uid, "labels": { HASH: hash } } });
                let path = ObjectPath::namespaced(&key.namespace, &pod.metadata.name);

                let written = self
                    .control
                    .client
                    .patch(&resources::PODS, path, PatchKind::Merge, &patch)
                    .await?;

                self.control.wrote(key, &written.metadata);
                has_written = true;
            }
        }

        Ok(has_written)
    }

    fn plan(
        &self,
        set: &CachedDaemonSet,
        owned: &[Arc<Pod>],
        (hash, collisions): (&str, i32),
        now: Timestamp,
    ) -> DaemonSetPlan {
        let retry_at = |node: &str| self.pauses.end(set.metadata(), node);

        plan::plan(&DaemonSetView {
            set,
            nodes: &self.nodes.all(),
            pods: owned.iter().map(Arc::as_ref).collect(),
            hash,
            collisions,
            retry_at: &retry_at,
            now,
        })
    }

    async fn execute(
        &self,
        set: &CachedDaemonSet,
        tree: &Value,
        hash: &str,
        plan: &DaemonSetPlan,
    ) -> Result<(), kube::Error> {
        let metadata = set.metadata();

        for EndedPod {
            node,
            pod,
            has_failed,
        } in &plan.ended
        {
            let pod = format!("{}/{pod}", metadata.namespace);

            let (severity, reason, text) = if *has_failed {
                self.pauses
                    .begin(metadata, node, controller_runtime::clock::now());

                let text = format!("Found failed daemon pod {pod} on node {node}, will try to kill it");
                (EventType::Warning, "FailedDaemonPod", text)
            } else {
                let text = format!("Found succeeded daemon pod {pod} on node {node}, will try to delete it");
                (EventType::Normal, "SucceededDaemonPod", text)
            };

            self.control.event(metadata, severity, reason, text);
        }

        let pods = podcontrol::burst(
            plan.create
                .iter()
                .map(|node| placement::pod(set, tree, hash, node)),
        );

        let created = self.control.create_distinct(metadata, &pods).await;

        self.control
            .delete_all(metadata, plan.delete.clone())
            .await
            .and(created)
    }

    /// Deletes duplicates, and in the next step old revisions. As upstream, those that pods still have count towards the limit.
    async fn truncate_history(
        &self,
        set: &CachedDaemonSet,
        owned: &[Arc<Pod>],
        revisions: &WorkloadRevisions,
    ) -> Result<(), kube::Error> {
        if revisions.old().any(|old| is_duplicate(old, revisions)) {
            let is_distinct = |revision: &ControllerRevision| !is_duplicate(revision, revisions);

            return self
                .history
                .truncate(set.metadata(), revisions, &is_distinct, 0)
                .await;
        }

        let limit = set.spec.revision_history_limit.unwrap_or(HISTORY_DEFAULT);

        let Ok(limit) = usize::try_from(limit) else {
            return Ok(());
        };

        let has_pods = |revision: &ControllerRevision| {
            owned.iter().any(|pod| {
                pod.labels()
                    .get(HASH)
                    .is_some_and(|hash| hash == hash_of(revision))
            })
        };

        let newest = &revisions.newest().metadata.name;
        let in_use = |revision: &ControllerRevision| revision.metadata.name == *newest || has_pods(revision);
        let limit = limit.saturating_sub(revisions.old().filter(|revision| has_pods(revision)).count());

        self.history
            .truncate(set.metadata(), revisions, &in_use, limit)
            .await
    }
}
