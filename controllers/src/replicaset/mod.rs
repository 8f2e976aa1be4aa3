//! Maintains the number of pods of ReplicaSets and ReplicationControllers.
//!
//! A change of a set or of one of its pods queues the set. A reconcile claims the pods that the set selects, executes the
//! step that `plan` returns, and writes the status.
//!
//! Upstream: `pkg/controller/replicaset`, `pkg/controller/replication`.

mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use controller_runtime::{
    Action, Cache, Expectations, LabelSelector, ObjectKey, ObjectView as _, Reconcile, ResourceType,
    WorkQueue, WritePacer, failure,
};
use json_tree::json;

use self::plan::{ReplicaSetAction, ReplicaSetView};
use crate::ownership::{claim_pods, is_alive, owners_of, pod_of, write_status};
use crate::podcontrol::{self, PodControl};
use crate::views::pod::controlled_by;
use crate::views::workload::ReplicaSetStatus;
use crate::views::{Pod, ReplicaSet, WithText};
use crate::{ControllerContext, resources};

const WORKERS: usize = 5;
/// Pause until the next attempt if the cache lacks a write of this controller.
const LAG_PAUSE: Duration = Duration::from_secs(1);

type CachedReplicaSet = WithText<ReplicaSet>;

/// One of the two kinds, which have the same fields and the same plan.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplicaSetKind {
    name: &'static str,
    resource: &'static ResourceType,
    /// Name of the controller in its identity and in events.
    controller: &'static str,
    /// Whether the status contains the number of pods that are being deleted.
    counts_terminating: bool,
}

pub(crate) static REPLICA_SETS: ReplicaSetKind = ReplicaSetKind {
    name: "replicaset",
    resource: &resources::REPLICA_SETS,
    controller: "replicaset-controller",
    counts_terminating: true,
};

pub(crate) static REPLICATION_CONTROLLERS: ReplicaSetKind = ReplicaSetKind {
    name: "replicationcontroller",
    resource: &resources::REPLICATION_CONTROLLERS,
    controller: "replication-controller",
    counts_terminating: false,
};

struct ReplicaSetController {
    kind: &'static ReplicaSetKind,
    control: PodControl,
    sets: Cache<CachedReplicaSet>,
    pods: Cache<Pod>,
    /// The writes to the status of a set.
    set_written: Expectations,
    pacer: WritePacer,
}

pub(crate) fn start(
    context: &mut ControllerContext<'_>,
    kind: &'static ReplicaSetKind,
    sets: &Cache<CachedReplicaSet>,
    pods: &Cache<Pod>,
) {
    let queue = WorkQueue::new();

    let set_queue = queue.clone();

    sets.on_change(move |change| {
        let set = change.latest();
        let key = set.metadata.key();

        if set.status.observed_generation < set.metadata.generation
            || set.status.replicas != set.spec.replicas
        {
            set_queue.add_urgent(key);
        } else {
            set_queue.add(key);
        }
    });

    let pod_queue = queue.clone();
    let owners = sets.clone();

    pods.on_later_change(move |change| {
        if let Some(old) = change.old
            && let Some(new) = change.new
            && plan::counts_alike(old, new)
        {
            return;
        }

        for key in owners_of(change, &kind.resource.kind, &owners, |set| selector(set)) {
            pod_queue.add(key);
        }
    });

    let client = context.client(kind.controller);
    let recorder = context.recorder(&client, kind.controller);

    let controller = Arc::new(ReplicaSetController {
        kind,
        control: PodControl::new(client, recorder, kind.resource),
        sets: sets.clone(),
        pods: pods.clone(),
        set_written: Expectations::default(),
        pacer: WritePacer::default(),
    });

    context.work(controller, queue, WORKERS, vec![sets.synced(), pods.synced()]);
}

/// The selector of a set. An empty selector is ignored, because it would select all pods.
fn selector(set: &ReplicaSet) -> Option<&LabelSelector> {
    set.spec.selector.as_ref().filter(|selector| !selector.is_empty())
}

impl Reconcile for ReplicaSetController {
    fn name(&self) -> &'static str {
        self.kind.name
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let now = controller_runtime::clock::now();

        let Some(set) = self.sets.get(key) else {
            self.control.forget(key);
            self.set_written.forget(key);
            self.pacer.forget(key);
            return Ok(Action::AwaitChange);
        };

        let Some(selector) = selector(&set) else {
            return Ok(Action::AwaitChange);
        };

        // The deployment controller relies on the status, so nothing is counted while the cache lacks writes
        // of this controller.
        let is_fresh =
            self.set_written.satisfied(key, &self.sets, now) && self.control.fresh(key, &self.pods, now);

        if !is_fresh {
            return Ok(Action::RequeueAfter(LAG_PAUSE));
        }

        let claimed = claim_pods(
            &self.control.client,
            self.kind.resource,
            set.metadata(),
            selector,
            &self.pods,
        );

        let Some((owned, claim_error)) = claimed.await? else {
            return Ok(Action::AwaitChange);
        };

        let terminating = owned
            .iter()
            .filter(|pod| pod.metadata.deleting() && !pod.terminal())
            .count();

        let active: Vec<&Pod> = owned.iter().filter(|pod| pod.active()).map(Arc::as_ref).collect();
        let has_surplus = active.len() > usize::try_from(set.spec.replicas).unwrap_or(0);

        let related_on_node = if has_surplus {
            self.related_on_node(&set)
        } else {
            BTreeMap::new()
        };

        let view = ReplicaSetView {
            set: &set,
            active,
            terminating,
            related_on_node,
            now,
        };

        let action = plan::plan(&view);

        // Pods may be terminating because the set was deleted, which its cache does not show yet.
        if matches!(action, Some(ReplicaSetAction::Create(_)))
            && terminating > 0
            && !is_alive(&self.control.client, self.kind.resource, set.metadata()).await?
        {
            return Ok(Action::RequeueAfter(LAG_PAUSE));
        }

        let executed = match action {
            Some(action) => self.execute(&set, action).await,
            None => Ok(0),
        };

        // The status reports a failed step, so it is written before the error is returned.
        let status = self.status_after(&view, &executed);
        let pause = match self.pacer.pause(key) {
            Some(pause) if plan::may_wait(&set, &status) => Some(pause),
            _ => None,
        };

        if pause.is_none() && set.status != status {
            self.write_status(key, &set, &status).await?;
            self.pacer.wrote(key, owned.len());
        }

        executed?;

        if let Some(error) = claim_error {
            return Err(error);
        }

        if let Some(pause) = pause {
            return Ok(Action::RequeueAfter(pause));
        }

        // No event announces that a ready pod has become available.
        let Some(wake_at) = plan::wake_at(&view) else {
            return Ok(Action::AwaitChange);
        };

        let until_available = Duration::try_from(wake_at.duration_since(now)).unwrap_or_default();
        Ok(Action::RequeueAfter(until_available))
    }
}

impl ReplicaSetController {
    fn status_after(
        &self,
        view: &ReplicaSetView<'_>,
        executed: &Result<usize, kube::Error>,
    ) -> ReplicaSetStatus {
        let mut status = match executed {
            Ok(created) => plan::with_created(plan::status(view, None), *created),
            Err(error) => plan::status(view, Some(&failure::message(error))),
        };

        if !self.kind.counts_terminating {
            status.terminating_replicas = None;
        }

        status
    }

    /// Counts the pods of all sets with the same owner, so that a scale-down begins on the fullest nodes.
    fn related_on_node(&self, set: &CachedReplicaSet) -> BTreeMap<String, usize> {
        let siblings = match set.metadata().controller() {
            Some(owner) => self.sets.group(&controlled_by(&owner.uid)),
            None => Vec::new(),
        };

        let mut uids: Vec<String> = siblings
            .iter()
            .map(|sibling| sibling.metadata().uid.clone())
            .collect();

        if uids.is_empty() {
            uids.push(set.metadata().uid.clone());
        }

        let mut on_node = BTreeMap::<String, usize>::new();

        for pod in uids.iter().flat_map(|uid| self.pods.group(&controlled_by(uid))) {
            if pod.active() {
                *on_node.entry(pod.spec.node_name.clone()).or_default() += 1;
            }
        }

        on_node
    }

    /// Returns the number of new pods.
    async fn execute(&self, set: &CachedReplicaSet, action: ReplicaSetAction) -> Result<usize, kube::Error> {
        let metadata = set.metadata();

        match action {
            ReplicaSetAction::Create(count) => {
                let pod = pod_of(&set.tree(), self.kind.resource, metadata);
                let pods = podcontrol::burst(std::iter::repeat_n(&pod, count));

                self.control.create_all(metadata, &pods).await
            }
            ReplicaSetAction::Delete(pods) => {
                self.control.delete_all(metadata, pods).await?;
                Ok(0)
            }
        }
    }

    async fn write_status(
        &self,
        key: &ObjectKey,
        set: &CachedReplicaSet,
        status: &ReplicaSetStatus,
    ) -> Result<(), kube::Error> {
        let written = write_status(
            &self.control.client,
            self.kind.resource,
            set.tree(),
            json!(status),
        )
        .await?;

        if let Some(position) = written {
            self.set_written
                .wrote(key, position, controller_runtime::clock::now());
        }

        Ok(())
    }
}
