//! Deletes objects whose owners no longer exist, and executes foreground and orphaning deletions.
//!
//! It follows the metadata of all resources that the server serves. It reads discovery again when a
//! definition of resources changes, because definitions are followed as well, and when a reference contains
//! an unknown kind. Unlike upstream, it does not delete a dependent that was to be orphaned but had not been observed: it lets
//! an owner go only when it follows the resources of new definitions, and it orphans the dependents that a watch reports late.
//!
//! Upstream: `pkg/controller/garbagecollector`.

mod graph;
mod late;
mod monitors;
mod ownership;
mod plan;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use controller_runtime::client::{PartialObject, Preconditions};
use controller_runtime::panics::Quarantine;
use controller_runtime::{
    Action, Cache, Client, DeleteOptions, EventRecorder, EventType, ObjectKey, ObjectMetadata, ObjectPath,
    ObjectReference, OwnerReference, PatchKind, Reconcile, ResourceType, WorkQueue, failure, panics,
};
use futures::StreamExt;
use json_tree::{Value, json};
use tokio_util::sync::CancellationToken;

use self::graph::{GcObjectId, GcTask, GraphEffects, GraphNode, OwnerGraph};
use self::monitors::{MonitorListeners, ResourceMonitors};
use self::ownership::{FOREGROUND, ORPHAN};
use self::plan::{DependentsState, GcDecision, GcFinalizers, OwnerState};
use crate::namespace::DeletionListener;
use crate::quota::QuotaUsageListener;
use crate::views::Pod;
use crate::{ControllerContext, late_start};

const NAME: &str = "garbage-collector";
const WORKERS: usize = 20;
/// Number of dependents whose references are removed at the same time.
const ORPHANING_CONCURRENCY: usize = 16;
/// Time after which an owner that exists but was not observed yet is checked again.
const OBSERVE_PAUSE: Duration = Duration::from_millis(500);
/// The work of checking whether an object must be deleted, in the keys of the queue.
const COLLECT: &str = "collect";

const SET_ASIDE: &str = "the garbage collector has set this object aside because it causes panics; it is not collected, and \
    a foreground or orphaning deletion of its owners waits until you delete it";

/// The graph, the queue for its work, and the recorder for invalid references.
#[derive(Clone)]
struct SharedGraph {
    graph: Arc<Mutex<OwnerGraph>>,
    /// Keys are made by [`SharedGraph::add`].
    queue: WorkQueue,
    recorder: EventRecorder,
    quarantine: Quarantine,
    /// Ends the collector, which then starts with an empty graph.
    attempt: CancellationToken,
}

struct GarbageCollector {
    client: Client,
    known: SharedGraph,
    monitors: Arc<ResourceMonitors>,
}

pub(crate) fn start(
    context: &mut ControllerContext<'_>,
    pods: &Cache<Pod>,
    emptied: DeletionListener,
    freed: QuotaUsageListener,
) {
    let client = context.client("generic-garbage-collector");
    let recorder = context.recorder(&client, "garbage-collector-controller");
    let reader = context.reader.clone();
    let metrics = context.metrics.clone();
    let quarantine = Quarantine::default();

    // A graph that lacks a dependent would let an owner go too early, so it is built again after a panic.
    let start = move |attempt: CancellationToken| {
        let known = SharedGraph {
            graph: Arc::default(),
            queue: WorkQueue::new(),
            recorder: recorder.clone(),
            quarantine: quarantine.clone(),
            attempt: attempt.clone(),
        };

        let listeners = MonitorListeners {
            known: known.clone(),
            emptied: emptied.clone(),
            freed: freed.clone(),
        };

        let monitors = ResourceMonitors::new(reader.clone(), client.clone(), listeners, attempt.clone());
        let ready = Arc::clone(&monitors).synced();
        let queue = known.queue.clone();

        let collector = Arc::new(GarbageCollector {
            client: client.clone(),
            known,
            monitors: Arc::clone(&monitors),
        });

        metrics.remove(NAME);
        metrics.add(NAME, &queue);

        futures::future::join(
            monitors.run(),
            controller_runtime::controller::run(collector, queue, WORKERS, vec![ready], attempt),
        )
    };

    let start_time = late_start::after(pods);
    let cancel = context.cancel.clone();

    context.spawn(Box::pin(async move {
        if cancel.run_until_cancelled(start_time).await.is_some() {
            panics::restarting(NAME, cancel, start).await;
        }
    }));
}

impl SharedGraph {
    fn observe(&self, item: GraphNode) {
        if self.quarantine.has(item.uid()) {
            self.recorder.event(
                regarding(&item.identity()),
                EventType::Warning,
                "SetAside",
                SET_ASIDE.to_owned(),
            );

            return self.lock().set_aside(item);
        }

        let observe = || {
            let mut graph = self.lock();
            #[cfg(test)]
            assert!(item.identity().name != "panicking", "an injected fault");
            graph.observe(item.clone())
        };

        self.follow_up(self.quarantine.blaming(item.uid(), &item, observe));
    }

    fn remove(&self, uid: &str) {
        let found = self.lock().remove(uid);
        self.follow_up(found);
    }

    /// The key of the work has the namespace of its object, so that namespaces take turns.
    fn add(&self, work: &GcTask) {
        let (kind, uid) = match work {
            GcTask::Collect(uid) => (COLLECT, uid),
            GcTask::Orphan(uid) => (ORPHAN, uid),
        };

        let key = self
            .lock()
            .get(uid)
            .map(|item| ObjectKey::new(item.namespace(), format!("{kind}/{uid}")));

        key.into_iter().for_each(|key| self.queue.add(key));
    }

    fn follow_up(&self, found: GraphEffects) {
        found.work.iter().for_each(|work| self.add(work));

        for wrong in found.wrong {
            let owner = &wrong.reference;
            let namespace = &wrong.dependent.namespace;

            // Upstream's text for an object reference.
            let described = format!(
                "[{}/{}, namespace: {namespace}, name: {}, uid: {}]",
                owner.api_version, owner.kind, owner.name, owner.uid
            );

            let message = format!("ownerRef {described} does not exist in namespace \"{namespace}\"");

            self.recorder.event(
                regarding(&wrong.dependent),
                EventType::Warning,
                "OwnerRefInvalidNamespace",
                message,
            );
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, OwnerGraph> {
        panics::intact(self.graph.lock(), &self.attempt)
    }
}

fn regarding(identity: &GcObjectId) -> ObjectReference {
    ObjectReference {
        api_version: identity.api_version.clone(),
        kind: identity.kind.clone(),
        namespace: identity.namespace.clone(),
        name: identity.name.clone(),
        uid: identity.uid.clone(),
        resource_version: String::new(),
    }
}

impl Reconcile for GarbageCollector {
    fn name(&self) -> &'static str {
        NAME
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let (kind, uid) = key.name.split_once('/').expect("a key has the kind of its work");

        if kind == ORPHAN {
            self.orphan(uid).await
        } else {
            self.collect(uid).await
        }
    }
}

/// The result of a request for an owner.
enum OwnerLookup {
    State(OwnerState, /* observed by a watch */ bool),
    /// Discovery does not contain the kind, or not yet.
    UnknownKind,
    /// A namespaced object cannot own a cluster-scoped one. A retry does not help.
    Invalid,
}

impl GarbageCollector {
    async fn collect(&self, uid: &str) -> Result<Action, kube::Error> {
        let Some(item) = self.known.lock().get(uid).cloned() else {
            return Ok(Action::AwaitChange);
        };

        // Nothing can stop the deletion, and its end queues the dependents.
        if item.deleting() && !item.foreground() {
            return Ok(Action::AwaitChange);
        }

        // At a start, every object that is listed before its owner is queued.
        let solid = self.known.lock().solid_owners(&item);

        if solid.is_some_and(|owners| owners.iter().all(|owner| self.is_followed(owner))) {
            return Ok(Action::AwaitChange);
        }

        let identity = item.identity();

        let Some(resource) = self.resource(&identity) else {
            return Ok(Action::Retry);
        };

        let late_owners = self.known.lock().late_owners(uid);

        if !late_owners.is_empty() {
            self.remove_owners(&resource, &identity, &late_owners).await?;
        }

        let latest = match self.read(&resource, &identity).await? {
            Some(latest) => latest,
            None => {
                self.known.remove(uid);
                return Ok(Action::AwaitChange);
            }
        };

        if item.foreground() {
            return self.await_dependents(&resource, &identity).await;
        }

        self.check(&resource, &identity, &latest.metadata).await
    }

    fn is_followed(&self, owner: &OwnerReference) -> bool {
        self.monitors
            .find(&owner.api_version, &owner.kind)
            .is_some_and(|resource| self.monitors.follows(&resource))
    }

    async fn check(
        &self,
        resource: &ResourceType,
        identity: &GcObjectId,
        latest: &ObjectMetadata,
    ) -> Result<Action, kube::Error> {
        let mut owners = Vec::new();
        let mut next = Action::AwaitChange;

        for reference in &latest.owner_references {
            match self.owner(reference, &identity.namespace).await? {
                OwnerLookup::State(state, observed) => {
                    owners.push((reference, state));

                    if state != OwnerState::Dangling && !observed {
                        // No watch reports the deletion of an owner that none has reported before.
                        next = Action::RequeueAfter(OBSERVE_PAUSE);
                    }
                }
                OwnerLookup::UnknownKind => return Ok(Action::Retry),
                OwnerLookup::Invalid => return Ok(Action::AwaitChange),
            }
        }

        let dependents = self.dependents(&identity.uid);
        let has = |name: &str| latest.finalizers.iter().any(|finalizer| finalizer == name);

        let finalizers = GcFinalizers {
            orphan: has(ORPHAN),
            foreground: has(FOREGROUND),
        };

        match plan::plan(&owners, finalizers, dependents) {
            GcDecision::Keep => return Ok(next),
            GcDecision::RemoveOwners(uids) => self.remove_owners(resource, identity, &uids).await?,
            GcDecision::DeleteForeground { unblock } => {
                if unblock {
                    self.unblock(resource, identity, &latest.owner_references).await?;

                    // The patch changed the resource version, which therefore cannot be a precondition.
                    return self.delete(resource, identity, None, "Foreground").await;
                }

                return self.delete(resource, identity, Some(latest), "Foreground").await;
            }
            GcDecision::Delete(policy) => return self.delete(resource, identity, Some(latest), policy).await,
        }

        Ok(next)
    }

    /// Removes the finalizer of an object without blocking dependents, or queues these dependents.
    async fn await_dependents(
        &self,
        resource: &ResourceType,
        identity: &GcObjectId,
    ) -> Result<Action, kube::Error> {
        let find_blocking = || -> Vec<(String, bool)> {
            let graph = self.known.lock();
            let items = graph.blocking(&identity.uid);

            items
                .iter()
                .map(|item| (item.uid().to_owned(), item.foreground()))
                .collect()
        };

        let mut blocking = find_blocking();

        if blocking.is_empty() {
            self.monitors.caught_up().await;
            blocking = find_blocking();
        }

        if blocking.is_empty() {
            return self.release(resource, identity, FOREGROUND).await;
        }

        for (uid, foreground) in blocking {
            if !foreground {
                self.known.add(&GcTask::Collect(uid));
            }
        }

        Ok(Action::AwaitChange)
    }

    async fn orphan(&self, uid: &str) -> Result<Action, kube::Error> {
        self.monitors.caught_up().await;

        let Some(item) = self.known.lock().get(uid).cloned() else {
            return Ok(Action::AwaitChange);
        };

        let identity = item.identity();

        let Some(resource) = self.resource(&identity) else {
            return Ok(Action::Retry);
        };

        let dependents = self.known.lock().start_orphaning(&item);
        let owner = [uid.to_owned()];

        let each = futures::stream::iter(dependents).map(|dependent| {
            let owner = &owner;

            async move {
                let Some(resource) = self.resource(&dependent) else {
                    return Ok(false);
                };

                self.remove_owners(&resource, &dependent, owner)
                    .await
                    .map(|()| true)
            }
        });

        let answers: Vec<Result<bool, kube::Error>> =
            each.buffer_unordered(ORPHANING_CONCURRENCY).collect().await;

        for answer in answers {
            if !answer? {
                return Ok(Action::Retry);
            }
        }

        self.release(&resource, &identity, ORPHAN).await
    }

    /// Lets an owner go whose dependents are done, unless one of them was set aside.
    async fn release(
        &self,
        resource: &ResourceType,
        identity: &GcObjectId,
        finalizer: &str,
    ) -> Result<Action, kube::Error> {
        if self.known.lock().has_set_aside(&identity.uid) {
            return Ok(Action::RequeueAfter(OBSERVE_PAUSE));
        }

        self.remove_finalizer(resource, identity, finalizer)
            .await
            .map(|()| Action::AwaitChange)
    }

    async fn owner(&self, reference: &OwnerReference, namespace: &str) -> Result<OwnerLookup, kube::Error> {
        let Some(resource) = self.monitors.find(&reference.api_version, &reference.kind) else {
            // Otherwise the server is always asked, because a restore brings deleted owners back.
            if self.known.lock().is_absent(reference, namespace) {
                return Ok(OwnerLookup::State(OwnerState::Dangling, true));
            }

            self.monitors.refresh();
            return Ok(OwnerLookup::UnknownKind);
        };

        if namespace.is_empty() && resource.namespaced {
            return Ok(OwnerLookup::Invalid);
        }

        let namespace = if resource.namespaced { namespace } else { "" };

        let owner = match self
            .client
            .get_metadata(&resource, namespace, &reference.name)
            .await
        {
            Ok(owner) if owner.metadata.uid == reference.uid => owner.metadata,
            Err(error) if !failure::is_not_found(&error) => return Err(error),
            // A version that is no longer served says nothing about an owner whose deletion no watch has reported.
            Err(error) if failure::is_unserved(&error) && self.known.lock().get(&reference.uid).is_some() => {
                self.monitors.refresh();
                return Ok(OwnerLookup::UnknownKind);
            }
            _ => {
                self.known.lock().add_absent(reference, namespace);
                return Ok(OwnerLookup::State(OwnerState::Dangling, true));
            }
        };

        let waiting = owner.deleting() && owner.finalizers.iter().any(|name| name == FOREGROUND);

        let state = if waiting {
            OwnerState::Waiting
        } else {
            OwnerState::Solid
        };

        let followed = self.monitors.follows(&resource);
        let observed = !followed || self.known.lock().get(&reference.uid).is_some();
        Ok(OwnerLookup::State(state, observed))
    }

    fn dependents(&self, uid: &str) -> DependentsState {
        let graph = self.known.lock();
        let items = graph.dependents(uid);

        match items.iter().any(|item| item.foreground()) {
            true => DependentsState::SomeWaiting,
            false if items.is_empty() => DependentsState::None,
            false => DependentsState::Some,
        }
    }

    fn resource(&self, identity: &GcObjectId) -> Option<ResourceType> {
        self.monitors.find(&identity.api_version, &identity.kind)
    }

    async fn read(
        &self,
        resource: &ResourceType,
        identity: &GcObjectId,
    ) -> Result<Option<PartialObject>, kube::Error> {
        match self
            .client
            .get_metadata(resource, &identity.namespace, &identity.name)
            .await
        {
            Ok(object) if object.metadata.uid == identity.uid => Ok(Some(object)),
            Ok(_) => Ok(None),
            Err(error) if failure::is_not_found(&error) && !failure::is_unserved(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Deletes the object if its owners are still those that were `checked`. Other changes do not prevent the
    /// deletion, because an object that changes often would never be deleted.
    async fn delete(
        &self,
        resource: &ResourceType,
        identity: &GcObjectId,
        checked: Option<&ObjectMetadata>,
        policy: &'static str,
    ) -> Result<Action, kube::Error> {
        let mut options = DeleteOptions {
            propagation_policy: Some(policy),
            preconditions: Some(Preconditions {
                uid: Some(identity.uid.clone()),
                resource_version: checked.map(|checked| checked.resource_version.clone()),
            }),
            ..DeleteOptions::default()
        };

        let mut answer = self
            .client
            .delete(resource, &identity.namespace, &identity.name, &options)
            .await;

        if let (Err(error), Some(checked)) = (&answer, checked)
            && failure::is_conflict(error)
            && let Some(now) = self.read(resource, identity).await?
            && now.metadata.owner_references == checked.owner_references
        {
            options.preconditions = Some(Preconditions {
                uid: Some(identity.uid.clone()),
                resource_version: None,
            });

            answer = self
                .client
                .delete(resource, &identity.namespace, &identity.name, &options)
                .await;
        }

        match answer {
            Err(error) if failure::is_not_found(&error) => {
                self.known.remove(&identity.uid);
                Ok(Action::AwaitChange)
            }
            Err(error) => Err(error),
            Ok(_) => Ok(Action::AwaitChange),
        }
    }

    /// Removes the references to owners with these uids.
    async fn remove_owners(
        &self,
        resource: &ResourceType,
        identity: &GcObjectId,
        owners: &[String],
    ) -> Result<(), kube::Error> {
        let removed: Vec<Value> = owners
            .iter()
            .map(|uid| json!({ "$patch": "delete", "uid": uid }))
            .collect();

        let patch = json!({ "metadata": { "ownerReferences": removed, "uid": identity.uid } });
        let owners: BTreeSet<&String> = owners.iter().collect();

        self.patch_owners(resource, identity, &patch, |references| {
            references.retain(|reference| !owners.contains(&reference.uid));
        })
        .await
    }

    async fn unblock(
        &self,
        resource: &ResourceType,
        identity: &GcObjectId,
        references: &[OwnerReference],
    ) -> Result<(), kube::Error> {
        let blocking = references
            .iter()
            .filter(|reference| reference.block_owner_deletion == Some(true));

        let unblocked: Vec<Value> = blocking
            .map(|reference| {
                json!(OwnerReference {
                    block_owner_deletion: Some(false),
                    ..reference.clone()
                })
            })
            .collect();

        let patch = json!({ "metadata": { "ownerReferences": unblocked, "uid": identity.uid } });

        self.patch_owners(resource, identity, &patch, |references| {
            for reference in references {
                reference.block_owner_deletion = Some(false);
            }
        })
        .await
    }

    /// Changes the owner references with a strategic merge patch, which needs no resource version. Custom
    /// resources do not support it and get a merge patch with the changed references.
    async fn patch_owners(
        &self,
        resource: &ResourceType,
        identity: &GcObjectId,
        strategic: &Value,
        change: impl FnOnce(&mut Vec<OwnerReference>),
    ) -> Result<(), kube::Error> {
        let path = ObjectPath::namespaced(&identity.namespace, &identity.name);

        match self
            .client
            .patch(resource, path, PatchKind::Strategic, strategic)
            .await
        {
            // A dependent that keeps its reference to an orphaning owner would be deleted after it.
            Err(error) if failure::is_not_found(&error) && !failure::is_unserved(&error) => return Ok(()),
            Err(error) if !failure::is_unsupported_media_type(&error) => return Err(error),
            Ok(_) => return Ok(()),
            Err(_) => {}
        }

        let Some(mut latest) = self.read(resource, identity).await? else {
            return Ok(());
        };

        change(&mut latest.metadata.owner_references);

        let patch = json!({ "metadata": {
            "resourceVersion": latest.metadata.resource_version,
            "ownerReferences": latest.metadata.owner_references,
        } });

        self.client
            .patch(resource, path, PatchKind::Merge, &patch)
            .await
            .map(|_| ())
    }

    async fn remove_finalizer(
        &self,
        resource: &ResourceType,
        identity: &GcObjectId,
        finalizer: &str,
    ) -> Result<(), kube::Error> {
        let Some(latest) = self.read(resource, identity).await? else {
            return Ok(());
        };

        let rest: Vec<&String> = latest
            .metadata
            .finalizers
            .iter()
            .filter(|name| *name != finalizer)
            .collect();

        if rest.len() == latest.metadata.finalizers.len() {
            return Ok(());
        }

        let finalizers = if rest.is_empty() { Value::Null } else { json!(rest) };

        let patch = json!({ "metadata": {
            "resourceVersion": latest.metadata.resource_version,
            "finalizers": finalizers,
        } });

        let path = ObjectPath::namespaced(&identity.namespace, &identity.name);

        match self.client.patch(resource, path, PatchKind::Merge, &patch).await {
            Err(error) if failure::is_not_found(&error) => Ok(()),
            answer => answer.map(|_| ()),
        }
    }
}
