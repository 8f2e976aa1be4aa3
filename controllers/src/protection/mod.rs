//! Protects volumes, claims, volume attributes classes and pod groups in use from deletion. Each has a finalizer, which
//! is removed when the object is being deleted and no longer used.
//!
//! Upstream: `pkg/controller/volume/pvcprotection`, `pkg/controller/volume/pvprotection`,
//! `pkg/controller/volume/vacprotection`, `pkg/controller/scheduling/podgroupprotection`.

mod plan;
pub(crate) mod unused;
mod used;

use std::collections::BTreeMap;
use std::sync::Arc;

use api_objects::directories;
use api_objects::tree::str_at;
use controller_runtime::client::ObjectList;
use controller_runtime::{
    Action, Cache, Client, ObjectKey, ObjectView as _, Reconcile, ResourceType, WatchSource, WorkQueue,
    failure,
};
use json_tree::Value;
use parking_lot::{Mutex, MutexGuard};

use self::plan::FinalizerChange;
use crate::gated::GatedResources;
use crate::views::pod::using_claim;
use crate::views::{Pod, StorageBinding, WithTree};
use crate::{ControllerContext, resources};

type ProtectedObject = WithTree<StorageBinding>;

/// The caches that these controllers share with the volume binder.
#[derive(Clone, Default)]
pub(crate) struct StorageCaches {
    pub(crate) claims: Cache<ProtectedObject>,
    pub(crate) volumes: Cache<ProtectedObject>,
}

pub(crate) fn start(context: &mut ControllerContext<'_>, storage: &StorageCaches, pods: &Cache<Pod>) {
    start_claims(context, storage, pods);
    start_volumes(context, storage);
    start_classes(context, storage);
    used::start(context, (&storage.claims, &storage.volumes), pods);
}

/// A volume without its finalizer. `None` if it has none.
pub(crate) fn unprotected(volume: &Value) -> Option<Value> {
    let is_protected =
        api_objects::tree::strings_at(volume, "metadata.finalizers").contains(&plan::VOLUME_FINALIZER);

    is_protected.then(|| plan::without_finalizer(volume, plan::VOLUME_FINALIZER))
}

fn start_claims(context: &mut ControllerContext<'_>, storage: &StorageCaches, pods: &Cache<Pod>) {
    let queue = WorkQueue::new();
    let deleted = TerminatingClaims::default();
    let known = deleted.clone();

    storage.claims.on_change(move |change| {
        let key = change.latest().metadata().key();
        let mut known = known.lock();

        match change
            .new
            .filter(|new| plan::need(&new.tree, plan::CLAIM_FINALIZER) == FinalizerChange::Remove)
        {
            Some(claim) => known.insert(key, Arc::clone(claim)),
            None => known.remove(&key),
        };
    });

    queue_on_change(&storage.claims, &queue, plan::CLAIM_FINALIZER);
    let touched = queue.clone();
    let claims = storage.claims.clone();

    pods.on_change(move |change| {
        // The old pod is another one if a new list has replaced it.
        for pod in change.old.iter().chain(&change.new) {
            let used = pod
                .claims()
                .map(|name| ObjectKey::new(pod.metadata.namespace.as_str(), name));

            let deleting =
                used.filter(|key| claims.get(key).is_some_and(|claim| claim.metadata().deleting()));

            deleting.for_each(|key| touched.add(key));
        }
    });

    let protection = ProtectionFinalizer {
        client: context.client("pvc-protection-controller"),
        resource: &resources::CLAIMS,
        finalizer: plan::CLAIM_FINALIZER,
        objects: storage.claims.clone(),
    };

    let claims = ClaimProtectionController {
        protection,
        pods: pods.clone(),
        deleted,
    };

    context.work(Arc::new(claims), queue, 1, vec![storage.claims.synced()]);
}

fn start_volumes(context: &mut ControllerContext<'_>, storage: &StorageCaches) {
    let queue = WorkQueue::new();
    queue_on_change(&storage.volumes, &queue, plan::VOLUME_FINALIZER);

    let protection = ProtectionFinalizer {
        client: context.client("pv-protection-controller"),
        resource: &resources::VOLUMES,
        finalizer: plan::VOLUME_FINALIZER,
        objects: storage.volumes.clone(),
    };

    context.work(
        Arc::new(VolumeProtectionController(protection)),
        queue,
        1,
        vec![storage.volumes.synced()],
    );
}

fn start_classes(context: &mut ControllerContext<'_>, storage: &StorageCaches) {
    let queue = WorkQueue::new();
    let classes = Cache::<ProtectedObject>::new();
    queue_on_change(&classes, &queue, plan::CLASS_FINALIZER);

    for users in [&storage.claims, &storage.volumes] {
        let touched = queue.clone();
        let classes = classes.clone();

        users.on_change(move |_| {
            let deleting = classes
                .all()
                .into_iter()
                .filter(|class| class.metadata().deleting());

            deleting.for_each(|class| touched.add(class.metadata().key()));
        });
    }

    context.follow(&classes, WatchSource::all(&resources::ATTRIBUTES_CLASSES));

    let protection = ProtectionFinalizer {
        client: context.client("volumeattributesclass-protection-controller"),
        resource: &resources::ATTRIBUTES_CLASSES,
        finalizer: plan::CLASS_FINALIZER,
        objects: classes.clone(),
    };

    let ready = vec![
        classes.synced(),
        storage.claims.synced(),
        storage.volumes.synced(),
    ];

    context.work(
        Arc::new(ClassProtectionController {
            protection,
            storage: storage.clone(),
        }),
        queue,
        1,
        ready,
    );
}

pub(crate) fn start_groups(context: &mut ControllerContext<'_>, gated: &GatedResources, pods: &Cache<Pod>) {
    let queue = WorkQueue::new();
    let groups = Cache::<ProtectedObject>::new();
    let finalizer = kinds::scheduling::pod_group::FINALIZER;
    queue_on_change(&groups, &queue, finalizer);
    let touched = queue.clone();

    pods.on_change(move |change| {
        let pod = change.latest();
        let has_ended = change.new.is_none_or(|new| new.terminal());

        if let Some(group) = pod.spec.scheduling_group.as_ref().filter(|_| has_ended) {
            touched.add(group.key(&pod.metadata));
        }
    });

    gated.follow(context, &groups, &resources::POD_GROUPS);
    let client = context.client("podgroup-protection-controller");

    let protection = ProtectionFinalizer {
        client,
        resource: &resources::POD_GROUPS,
        finalizer,
        objects: groups,
    };

    context.work(
        Arc::new(PodGroupProtectionController(protection, pods.clone())),
        queue,
        1,
        Vec::new(),
    );
}

fn queue_on_change(objects: &Cache<ProtectedObject>, queue: &WorkQueue, finalizer: &'static str) {
    let queue = queue.clone();

    objects.on_change(move |change| {
        if let Some(object) = change
            .new
            .filter(|object| plan::need(&object.tree, finalizer) != FinalizerChange::Nothing)
        {
            queue.add(object.metadata().key());
        }
    });
}

/// When to look at an object again that a pod of its namespace uses. A cache that lists again may never have that pod, and
/// then does not report its end.
fn await_end(pods: &Cache<Pod>, used: &ObjectKey, pod: &str) -> Action {
    if pods.get(&ObjectKey::new(used.namespace.as_str(), pod)).is_some() {
        Action::AwaitChange
    } else {
        Action::Retry
    }
}

/// Adds and removes the finalizer of one kind.
struct ProtectionFinalizer {
    client: Client,
    resource: &'static ResourceType,
    finalizer: &'static str,
    objects: Cache<ProtectedObject>,
}

impl ProtectionFinalizer {
    /// Returns the object if it is being deleted and has the finalizer. Adds the finalizer to an object that
    /// lacks it.
    async fn candidate(&self, key: &ObjectKey) -> Result<Option<Arc<ProtectedObject>>, kube::Error> {
        let Some(object) = self.objects.get(key) else {
            return Ok(None);
        };

        match plan::need(&object.tree, self.finalizer) {
            FinalizerChange::Nothing => Ok(None),
            FinalizerChange::Add => self
                .write(key, plan::with_finalizer(&object.tree, self.finalizer))
                .await
                .map(|()| None),
            FinalizerChange::Remove => Ok(Some(object)),
        }
    }

    async fn release(&self, key: &ObjectKey, object: &ProtectedObject) -> Result<Action, kube::Error> {
        self.write(key, plan::without_finalizer(&object.tree, self.finalizer))
            .await
            .map(|()| Action::AwaitChange)
    }

    async fn write(&self, key: &ObjectKey, object: Value) -> Result<(), kube::Error> {
        let path = key.path();

        match self.client.update(self.resource, path, &object).await {
            Err(error) if !failure::is_not_found(&error) => Err(error),
            _ => Ok(()),
        }
    }
}

struct ClaimProtectionController {
    protection: ProtectionFinalizer,
    pods: Cache<Pod>,
    deleted: TerminatingClaims,
}

/// The claims that are being deleted, and whose finalizer this controller has not removed yet.
#[derive(Clone, Default)]
struct TerminatingClaims(Arc<Mutex<BTreeMap<ObjectKey, Arc<ProtectedObject>>>>);

impl TerminatingClaims {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ObjectKey, Arc<ProtectedObject>>> {
        self.0.lock()
    }

    fn of(&self, namespace: &str) -> Vec<(ObjectKey, Arc<ProtectedObject>)> {
        let all = self.lock();

        let own = all
            .range(ObjectKey::new(namespace, "")..)
            .take_while(|(key, _)| key.namespace == namespace);

        own.map(|(key, claim)| (key.clone(), Arc::clone(claim))).collect()
    }
}

impl ClaimProtectionController {
    /// Whether the cache has a pod that certainly uses the claim. A change of that pod queues the claim.
    fn has_cached_user(&self, key: &ObjectKey, claim: &ProtectedObject) -> bool {
        self.pods
            .group(&using_claim(&key.namespace, &key.name))
            .iter()
            .any(|pod| {
                let names_it =
                    |(claim, is_ephemeral): (ObjectKey, bool)| !is_ephemeral && claim.name == key.name;

                let owns_it = claim
                    .metadata
                    .controller()
                    .is_some_and(|owner| owner.uid == pod.metadata.uid);

                !pod.spec.node_name.is_empty()
                    && (pod.volume_claims().any(names_it) || (owns_it && !pod.metadata.deleting()))
            })
    }

    async fn release(&self, key: &ObjectKey, claim: &Arc<ProtectedObject>) -> Result<(), kube::Error> {
        self.protection.release(key, claim).await?;
        let mut deleted = self.deleted.lock();

        if deleted.get(key).is_some_and(|known| Arc::ptr_eq(known, claim)) {
            deleted.remove(key);
        }

        Ok(())
    }
}

impl Reconcile for ClaimProtectionController {
    fn name(&self) -> &'static str {
        "pvc-protection"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(claim) = self.protection.candidate(key).await? else {
            return Ok(Action::AwaitChange);
        };

        if !self.deleted.lock().contains_key(key) || self.has_cached_user(key, &claim) {
            return Ok(Action::AwaitChange);
        }

        // The server is asked, because a pod that the cache does not contain yet would lose its volume. Its answer holds
        // for all claims of the namespace that were deleted before.
        let claims = self.deleted.of(&key.namespace);

        let pods: ObjectList<Value> = self
            .protection
            .client
            .list(&resources::PODS, &key.namespace, &[])
            .await?;

        let mut result = Ok(Action::AwaitChange);

        for (other, claim) in claims
            .iter()
            .filter(|(other, claim)| other == key || !self.has_cached_user(other, claim))
        {
            let next = match pods.items.iter().find(|pod| plan::pod_uses(pod, &claim.tree)) {
                Some(user) => Ok(await_end(&self.pods, other, str_at(user, "metadata.name"))),
                None => self.release(other, claim).await.map(|()| Action::AwaitChange),
            };

            // Each other claim is in the queue, or waits for a pod whose end queues it.
            if other == key {
                result = next;
            }
        }

        result
    }
}

struct PodGroupProtectionController(ProtectionFinalizer, Cache<Pod>);

impl Reconcile for PodGroupProtectionController {
    fn name(&self) -> &'static str {
        "podgroup-protection"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(group) = self.0.candidate(key).await? else {
            return Ok(Action::AwaitChange);
        };

        let pods: ObjectList<Pod> = self.0.client.list(&resources::PODS, &key.namespace, &[]).await?;

        let is_member = |pod: &Pod| {
            pod.spec
                .scheduling_group
                .as_ref()
                .is_some_and(|own| own.key(&pod.metadata) == *key)
        };

        if let Some(member) = pods.items.iter().find(|pod| is_member(pod) && !pod.terminal()) {
            return Ok(await_end(&self.1, key, &member.metadata.name));
        }

        self.0.release(key, &group).await
    }
}

struct VolumeProtectionController(ProtectionFinalizer);

impl Reconcile for VolumeProtectionController {
    fn name(&self) -> &'static str {
        "pv-protection"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        // The binder removes the finalizer of such a volume when the node has answered, whichever object was deleted first.
        let is_for_binder = |volume: &ProtectedObject| directories::goes_with_claim(&volume.tree);

        if self
            .0
            .objects
            .get(key)
            .is_some_and(|volume| is_for_binder(&volume) && directories::is_marked(&volume.tree))
        {
            return Ok(Action::AwaitChange);
        }

        match self.0.candidate(key).await? {
            Some(volume) if !plan::is_bound(&volume.tree) && !is_for_binder(&volume) => {
                self.0.release(key, &volume).await
            }
            _ => Ok(Action::AwaitChange),
        }
    }
}

struct ClassProtectionController {
    protection: ProtectionFinalizer,
    storage: StorageCaches,
}

impl Reconcile for ClassProtectionController {
    fn name(&self) -> &'static str {
        "volumeattributesclass-protection"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(class) = self.protection.candidate(key).await? else {
            return Ok(Action::AwaitChange);
        };

        let users = [self.storage.claims.all(), self.storage.volumes.all()];

        if users
            .iter()
            .flatten()
            .any(|user| plan::has_class(&user.tree, &key.name))
        {
            return Ok(Action::AwaitChange);
        }

        self.protection.release(key, &class).await
    }
}
