//! Binds claims to existing volumes, releases volumes of deleted claims, and writes into a claim which
//! provisioner is to create its volume.
//!
//! It creates and deletes the volumes of the built-in provisioner. Other storage is the task of its drivers.
//!
//! `plan`, `provision`, `expansion` and `reclaim` decide the next step in pure functions. This file and `built_in` read the
//! objects for them, and execute that step. Start with `sync_claim` and `sync_volume`.
//!
//! Upstream: `pkg/controller/volume/persistentvolume`.

mod built_in;
mod event;
mod expansion;
pub(crate) mod plan;
mod provision;
mod reclaim;

use std::sync::Arc;
use std::time::Duration;

use api_objects::directories;
use api_objects::tree::{at, str_at};
use controller_runtime::{
    Action, Cache, Client, DeleteOptions, EventRecorder, EventType, ObjectKey, ObjectPath, ObjectReference,
    ObjectView as _, PatchKind, Reconcile, ResourceType, WatchSource, WorkQueue, failure,
};
use json_tree::Value;

use self::event::VolumeEvent;
use self::plan::{ClaimSyncAction, ClaimView, VolumeSyncAction};
pub use self::provision::storage_class as local_storage_class;
use self::reclaim::ReclaimAction;
use crate::protection::{self, StorageCaches};
use crate::views::pod::using_claim;
use crate::views::{Pod, StorageBinding, WithTree};
use crate::{ControllerContext, resources};

type ClaimOrVolume = WithTree<StorageBinding>;

/// The namespace of volumes and nodes, which have none.
const CLUSTER_SCOPE: &str = "";
/// The subresource of a write to the object itself.
const NO_SUBRESOURCE: &str = "";

/// Interval at which the controller checks whether a node has set aside the data of a volume.
const RECLAIM_PAUSE: Duration = Duration::from_secs(2);

/// Time after which a claim names a pod that has no node; the period of upstream's binder. Most pods get one sooner.
const SCHEDULING_MAX: Duration = Duration::from_secs(15);

struct VolumeBinder {
    client: Client,
    /// Patches Node objects.
    nodes: Client,
    recorder: EventRecorder,
    /// Records events in the name of upstream's controller that expands volumes.
    expander: EventRecorder,
    storage: StorageCaches,
    classes: Cache<ClaimOrVolume>,
    pods: Cache<Pod>,
    /// Claims and volumes. Only claims have a namespace.
    queue: WorkQueue,
}

pub(crate) fn start(context: &mut ControllerContext<'_>, storage: &StorageCaches, pods: &Cache<Pod>) {
    let queue = WorkQueue::new();
    let classes = Cache::<ClaimOrVolume>::new();
    listen(storage, &classes, &queue);
    listen_to_pods(pods, &storage.claims, &queue);

    context.follow(&classes, WatchSource::all(&resources::STORAGE_CLASSES));

    let client = context.client("persistent-volume-binder");
    let recorder = context.recorder(&client, "persistentvolume-controller");

    let ready = vec![
        storage.claims.synced(),
        storage.volumes.synced(),
        classes.synced(),
    ];

    let expander = context.recorder(&client, "volume_expand");
    let nodes = context.client("node-controller");

    let binder = VolumeBinder {
        nodes,
        expander,
        client,
        recorder,
        storage: storage.clone(),
        classes,
        pods: pods.clone(),
        queue: queue.clone(),
    };

    // One worker, because two claims may match the same volume.
    context.work(Arc::new(binder), queue, 1, ready);
}

/// Queues the waiting claims of a new pod for the time at which they name that pod, if it still has no node then.
fn listen_to_pods(pods: &Cache<Pod>, claims: &Cache<ClaimOrVolume>, queue: &WorkQueue) {
    let queue = queue.clone();
    let claims = claims.clone();

    pods.on_change(move |change| {
        let Some(pod) = change.new else {
            return;
        };

        if change.old.is_some() || !pod.spec.node_name.is_empty() {
            return;
        }

        for name in pod.claims() {
            let key = ObjectKey::new(pod.metadata.namespace.as_str(), name);

            if claims.get(&key).is_none_or(|claim| plan::is_waiting(&claim.tree)) {
                queue.add_after(key, SCHEDULING_MAX + Duration::from_secs(1));
            }
        }
    });
}

fn listen(storage: &StorageCaches, classes: &Cache<ClaimOrVolume>, queue: &WorkQueue) {
    let changed = queue.clone();
    let volumes = storage.volumes.clone();

    storage.claims.on_change(move |change| {
        let claim = change.latest();
        let key = claim.metadata().key();
        changed.add(key.clone());

        let volume = str_at(&claim.tree, "spec.volumeName");

        if !volume.is_empty() {
            changed.add(ObjectKey::new(CLUSTER_SCOPE, volume));
        }

        // A claim need not refer back.
        for volume in volumes.group(&StorageBinding::referring_to(&key)) {
            changed.add(volume.metadata.key());
        }
    });

    let changed = queue.clone();
    let claims = storage.claims.clone();

    storage.volumes.on_change(move |change| {
        let volume = change.latest();

        let old_claim = change.old.and_then(|old| referenced_claim(&old.tree));
        let new_claim = change.new.and_then(|new| referenced_claim(&new.tree));

        // A claim whose volume has lost the reference takes it back before another claim can have it.
        if old_claim != new_claim
            && let Some(claim) = old_claim
        {
            changed.add(claim);
        }

        changed.add(volume.metadata().key());

        match new_claim {
            Some(claim) => changed.add(claim),
            None if str_at(&volume.tree, "status.phase") == "Available" => {
                queue_waiting(&claims, &changed, Some(volume.metadata.name.as_str()));
            }
            None => {}
        }
    });

    let changed = queue.clone();
    let claims = storage.claims.clone();
    classes.on_change(move |_| queue_waiting(&claims, &changed, None));
}

/// Queues the claims that name a free volume, also lost ones, and then those that wait for any volume.
fn queue_waiting(claims: &Cache<ClaimOrVolume>, queue: &WorkQueue, volume: Option<&str>) {
    let naming = match volume {
        Some(name) => claims.group(&StorageBinding::referring_to(&ObjectKey::new(
            CLUSTER_SCOPE,
            name,
        ))),
        None => Vec::new(),
    };

    let waiting = claims.group(StorageBinding::UNBOUND);

    for claim in naming.iter().chain(&waiting) {
        queue.add(claim.metadata().key());
    }
}

fn referenced_claim(volume: &Value) -> Option<ObjectKey> {
    let (namespace, name) = plan::claim_key(volume)?;
    Some(ObjectKey::new(namespace, name))
}

impl Reconcile for VolumeBinder {
    fn name(&self) -> &'static str {
        "persistent-volume-binder"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let outcome = if key.namespace.is_empty() {
            self.sync_volume(key).await
        } else {
            self.sync_claim(key).await
        };

        match outcome {
            // The cache lags behind, or another client changed or deleted an object.
            Err(error) if failure::is_conflict(&error) || failure::is_not_found(&error) => Ok(Action::Retry),
            outcome => outcome,
        }
    }
}

impl VolumeBinder {
    async fn sync_claim(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(claim) = self.storage.claims.get(key) else {
            return Ok(Action::AwaitChange);
        };

        if claim.metadata().deleting() && plan::is_waiting(&claim.tree) {
            return Ok(Action::AwaitChange);
        }

        let volumes = match str_at(&claim.tree, "spec.volumeName") {
            "" => self.candidates(key),
            // Skip a volume that cannot be decoded: treating it as absent would mark its claim Lost.
            name if self
                .storage
                .volumes
                .is_unreadable(&ObjectKey::new(CLUSTER_SCOPE, name)) =>
            {
                return Ok(Action::AwaitChange);
            }
            name => self
                .storage
                .volumes
                .get(&ObjectKey::new(CLUSTER_SCOPE, name))
                .into_iter()
                .collect(),
        };

        let trees: Vec<&Value> = volumes.iter().map(|volume| &volume.tree).collect();

        let classes: Vec<Value> = self
            .classes
            .all()
            .iter()
            .map(|class| class.tree.clone())
            .collect();

        let unscheduled = &self.unscheduled(key);

        let view = ClaimView {
            volumes: &trees,
            classes: &classes,
            unscheduled,
        };

        match plan::claim_step(&claim.tree, &view) {
            ClaimSyncAction::Bind(name) => {
                if let Some(volume) = trees
                    .iter()
                    .find(|volume| str_at(volume, "metadata.name") == name)
                {
                    return self.bind(&claim, volume).await;
                }
            }
            ClaimSyncAction::Write(tree, event) => {
                self.write(&resources::CLAIMS, &tree, NO_SUBRESOURCE).await?;
                self.event(&resources::CLAIMS, &claim, event.as_ref());
            }
            ClaimSyncAction::Provision(node) => return self.provision(&claim, &node).await,
            ClaimSyncAction::Wait(event) => {
                if let Some(status) = plan::claim_status(&claim.tree, "Pending", None) {
                    self.write(&resources::CLAIMS, &status, "status").await?;
                }

                self.event(&resources::CLAIMS, &claim, event.as_ref());
            }
            ClaimSyncAction::Lost(event) => {
                if let Some(status) = plan::claim_status(&claim.tree, "Lost", None)
                    && !self.has_volume(&claim).await?
                {
                    self.write(&resources::CLAIMS, &status, "status").await?;
                    self.event(&resources::CLAIMS, &claim, Some(&event));
                }
            }
        }

        Ok(Action::AwaitChange)
    }

    /// The volumes that refer to a claim, and the free ones. The free ones are read first, so that a volume which gets the
    /// reference in between is not missed.
    fn candidates(&self, claim: &ObjectKey) -> Vec<Arc<ClaimOrVolume>> {
        let mut free = self.storage.volumes.group(StorageBinding::UNBOUND);
        let mut referring = self.storage.volumes.group(&StorageBinding::referring_to(claim));

        free.retain(|volume| {
            referring
                .iter()
                .all(|other| other.metadata.name != volume.metadata.name)
        });

        referring.append(&mut free);
        referring
    }

    /// The names of the pods of a claim that have waited for a node for some time.
    fn unscheduled(&self, claim: &ObjectKey) -> Vec<String> {
        let latest = controller_runtime::clock::now() - SCHEDULING_MAX;
        let mut pods = self.pods.group(&using_claim(&claim.namespace, &claim.name));

        pods.retain(|pod| {
            pod.spec.node_name.is_empty()
                && !pod.terminal()
                && pod.metadata.creation_timestamp <= Some(latest)
        });

        pods.iter().map(|pod| pod.metadata.name.clone()).collect()
    }

    /// Reads from the server, because a claim and its volume that are restored together reach their caches one after the other.
    async fn has_volume(&self, claim: &ClaimOrVolume) -> Result<bool, kube::Error> {
        let name = str_at(&claim.tree, "spec.volumeName");

        if name.is_empty() {
            return Ok(false);
        }

        let volume = self.read(&resources::VOLUMES, CLUSTER_SCOPE, name).await?;
        Ok(volume.is_some_and(|volume| directories::claim_uid(&volume) == claim.metadata.uid))
    }

    /// Writes the volume's reference to the claim, the volume's phase, the claim's reference to the volume
    /// and the claim's status, in this order. Completed steps are skipped, so that a later call continues an
    /// interrupted binding.
    async fn bind(&self, claim: &ClaimOrVolume, volume: &Value) -> Result<Action, kube::Error> {
        let mut volume = volume.clone();

        if let Some(bound) = plan::volume_side(&volume, &claim.tree) {
            volume = self.write(&resources::VOLUMES, &bound, NO_SUBRESOURCE).await?;
        }

        if let Some(status) = plan::volume_status(&volume, "Bound", None) {
            volume = self.write(&resources::VOLUMES, &status, "status").await?;
        }

        let mut tree = claim.tree.clone();

        if let Some(bound) = plan::claim_side(&tree, &volume) {
            tree = self.write(&resources::CLAIMS, &bound, NO_SUBRESOURCE).await?;
        }

        if let Some(status) = plan::claim_status(&tree, "Bound", Some(&volume)) {
            tree = self.write(&resources::CLAIMS, &status, "status").await?;
        }

        let Some(size) = plan::growth(&tree) else {
            return Ok(Action::AwaitChange);
        };

        if directories::is_own(&volume) {
            return self.enlarge(claim, (tree, volume), &size).await;
        }

        let reference = ObjectReference::new(&resources::CLAIMS, claim.metadata());
        let text = "waiting for an external controller to expand this PVC".to_owned();

        self.expander
            .event(reference, EventType::Normal, "ExternalExpanding", text);

        Ok(Action::AwaitChange)
    }

    /// The node that a selector finds.
    async fn node(&self, selector: &str, kind: &str) -> Result<Option<Value>, kube::Error> {
        let found = self
            .client
            .list::<Value>(&resources::NODES, CLUSTER_SCOPE, &[(kind, selector)])
            .await?;

        Ok(found.items.into_iter().next())
    }

    /// Takes a step to delete a volume of the built-in provisioner, or to spare it. It relies on no cache.
    async fn reclaim(&self, name: &str) -> Result<Action, kube::Error> {
        let volume: Value = self.client.get(&resources::VOLUMES, CLUSTER_SCOPE, name).await?;
        let hostname = format!("{}={}", directories::HOSTNAME, directories::hostname(&volume));
        let node = self.node(&hostname, "labelSelector").await?;

        let claim = match plan::claim_key(&volume) {
            Some((namespace, name)) if !namespace.is_empty() && !name.is_empty() => {
                self.read(&resources::CLAIMS, &namespace, &name).await?
            }
            _ => None,
        };

        match reclaim::step(&volume, claim.as_ref(), node.as_ref(), jiff::Timestamp::now()) {
            ReclaimAction::Write { node: patch, volume } => {
                if let Some(patch) = patch
                    && let Some(node) = node
                {
                    let path = ObjectPath::cluster(str_at(&node, "metadata.name"));

                    self.nodes
                        .patch(&resources::NODES, path, PatchKind::Merge, &patch)
                        .await?;
                }

                self.write(&resources::VOLUMES, &volume, NO_SUBRESOURCE).await?;
            }
            ReclaimAction::Wait => return Ok(Action::RequeueAfter(RECLAIM_PAUSE)),
            ReclaimAction::Delete => self.delete(volume).await?,
            ReclaimAction::Nothing => {}
        }

        Ok(Action::AwaitChange)
    }

    /// Removes the finalizer first, so that the volume never is Terminating when an undelete or a restore finds it.
    async fn delete(&self, mut volume: Value) -> Result<(), kube::Error> {
        if let Some(unprotected) = protection::unprotected(&volume) {
            volume = self
                .write(&resources::VOLUMES, &unprotected, NO_SUBRESOURCE)
                .await?;
        }

        if at(&volume, "metadata.deletionTimestamp").is_some() {
            return Ok(());
        }

        let mut options = DeleteOptions::of(str_at(&volume, "metadata.uid"));

        options.preconditions.get_or_insert_default().resource_version =
            Some(str_at(&volume, "metadata.resourceVersion").to_owned());

        self.client
            .delete(
                &resources::VOLUMES,
                CLUSTER_SCOPE,
                str_at(&volume, "metadata.name"),
                &options,
            )
            .await
    }

    async fn sync_volume(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(volume) = self.storage.volumes.get(key) else {
            return Ok(Action::AwaitChange);
        };

        let claim = self.claim_of(&volume.tree).await?;

        if directories::is_marked(&volume.tree) || reclaim::is_unused(&volume.tree, claim.as_ref()) {
            return self.reclaim(&key.name).await;
        }

        let action = plan::volume_step(&volume.tree, claim.as_ref());
        self.execute(&volume, action).await?;

        Ok(Action::AwaitChange)
    }

    async fn execute(&self, volume: &ClaimOrVolume, action: VolumeSyncAction) -> Result<(), kube::Error> {
        match action {
            VolumeSyncAction::Nothing => {}
            VolumeSyncAction::QueueClaim => {
                if let Some(key) = referenced_claim(&volume.tree) {
                    self.queue.add(key);
                }
            }
            VolumeSyncAction::Mismatch([of_volume, of_claim]) => {
                self.event(&resources::VOLUMES, volume, Some(&of_volume));

                if let Some(key) = referenced_claim(&volume.tree)
                    && let Some(claim) = self.storage.claims.get(&key)
                {
                    self.event(&resources::CLAIMS, &claim, Some(&of_claim));
                }
            }
            VolumeSyncAction::Unbind(tree) => {
                self.write(&resources::VOLUMES, &tree, NO_SUBRESOURCE).await?;
            }
            VolumeSyncAction::Phase(phase, event) => {
                if let Some(status) = plan::volume_status(&volume.tree, phase, event.as_ref()) {
                    self.write(&resources::VOLUMES, &status, "status").await?;
                    self.event(&resources::VOLUMES, volume, event.as_ref());
                }
            }
        }

        Ok(())
    }

    /// The claim that a volume refers to. The cache may lack it, so the server is asked before a volume is
    /// released.
    async fn claim_of(&self, volume: &Value) -> Result<Option<Value>, kube::Error> {
        let Some((namespace, name)) = plan::claim_key(volume) else {
            return Ok(None);
        };

        let uid = str_at(volume, "spec.claimRef.uid");

        let known = self
            .storage
            .claims
            .get(&ObjectKey::new(namespace.as_str(), name.as_str()));

        if let Some(claim) = known
            && claim.metadata.uid == uid
        {
            return Ok(Some(claim.tree.clone()));
        }

        if uid.is_empty() || at(volume, "spec.claimRef").is_none() {
            return Ok(None);
        }

        self.read(&resources::CLAIMS, &namespace, &name).await
    }

    async fn read(
        &self,
        resource: &ResourceType,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, kube::Error> {
        match self.client.get(resource, namespace, name).await {
            Ok(object) => Ok(Some(object)),
            Err(error) if failure::is_not_found(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn write(
        &self,
        resource: &'static ResourceType,
        tree: &Value,
        subresource: &str,
    ) -> Result<Value, kube::Error> {
        let path = ObjectPath::namespaced(str_at(tree, "metadata.namespace"), str_at(tree, "metadata.name"))
            .subresource(subresource);

        self.client.update_whole(resource, path, tree).await
    }

    fn event(&self, resource: &'static ResourceType, object: &ClaimOrVolume, event: Option<&VolumeEvent>) {
        if let Some(event) = event {
            let reference = ObjectReference::new(resource, object.metadata());

            self.recorder
                .event(reference, event.severity, event.reason, event.message.clone());
        }
    }
}
