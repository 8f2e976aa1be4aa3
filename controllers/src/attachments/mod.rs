//! Attaches CSI volumes to the nodes of their pods, and detaches them. It creates and deletes VolumeAttachments, on which
//! the drivers act. Disks of the types iscsi and fc need no driver, and count as attached at once.
//!
//! A key is the name that nodes use for a disk. All volumes with that name share its attachments.
//!
//! Upstream: `pkg/controller/volume/attachdetach`.

mod disk;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_objects::tree::str_at;
use controller_runtime::{
    Action, Cache, Client, DeleteOptions, EventRecorder, EventType, Expectations, ObjectKey, ObjectPath,
    ObjectReference, PatchKind, Reconcile, WatchSource, WorkQueue,
};
use json_tree::{Value, json};
use parking_lot::Mutex;
use tokio::time::Instant;
use values::csi;

use self::disk::DiskRegistry;
use self::plan::{AttachmentAction, AttachmentState};
use crate::ControllerContext;
use crate::protection::StorageCaches;
use crate::resources::{ATTACHMENTS, CSI_DRIVERS, NODES, PODS};
use crate::uptime::ClusterUptime;
use crate::views::pod::{on_node, using_claim};
use crate::views::tree::{IndexedTree, TreeIndexer};
use crate::views::{MetadataOnly, Node, Pod, StorageBinding, WithTree};

const WORKERS: usize = 4;
const VOLUME: &str = "spec.source.persistentVolumeName";
/// Annotation of the nodes whose agent leaves attaching to this controller.
const MANAGED: &str = "volumes.kubernetes.io/controller-managed-attach-detach";

/// Finds attachments by `volume=NAME`, `node=NAME` and `disk=NAME`.
struct AttachmentIndex;

impl TreeIndexer for AttachmentIndex {
    fn groups(tree: &Value) -> Vec<String> {
        let ends = [
            format!("volume={}", str_at(tree, VOLUME)),
            format!("node={}", node_of(tree)),
        ];

        disk::recorded(tree)
            .iter()
            .map(|name| format!("disk={name}"))
            .chain(ends)
            .collect()
    }
}

type CachedVolume = Arc<WithTree<StorageBinding>>;

#[derive(Clone)]
struct AttachDetachCaches {
    storage: StorageCaches,
    pods: Cache<Pod>,
    nodes: Cache<Node>,
    drivers: Cache<WithTree<MetadataOnly>>,
    attachments: Cache<IndexedTree<AttachmentIndex>>,
    disks: DiskRegistry,
}

struct AttachDetachController {
    client: Client,
    recorder: EventRecorder,
    caches: AttachDetachCaches,
    /// Prevents attaching a disk to a second node before the cache has its first attachment. The keys are all its names.
    created: Expectations,
    /// For each attachment by uid: since when no pod needs it and its node is not ready.
    unneeded: Arc<Mutex<BTreeMap<String, Instant>>>,
    uptime: ClusterUptime,
    /// Whether a volume is detached from a node that cannot confirm that it has unmounted it.
    may_force: bool,
}

/// The volumes, attachments and nodes of the disk that a queue key names.
struct CsiDisk<'a> {
    id: &'a str,
    driver: &'a str,
    handle: &'a str,
    names: &'a BTreeSet<String>,
    /// The volumes of the key, each with the pods that need it.
    volumes: Vec<(CachedVolume, Vec<Arc<Pod>>)>,
    /// The attachments of the key, by node.
    attachments: BTreeMap<String, Arc<IndexedTree<AttachmentIndex>>>,
    /// The nodes that have the disk under any of its names.
    holders: BTreeSet<String>,
    /// Whether a volume that is needed or attached allows only one node.
    is_exclusive: bool,
}

/// A disk on a node.
struct DiskOnNode<'a> {
    disk: &'a CsiDisk<'a>,
    name: &'a str,
    node: Option<Arc<Node>>,
    attachment: Option<&'a WithTree<MetadataOnly>>,
    /// The pods that need the disk there, each with the name of its volume.
    pods: Vec<(&'a Pod, &'a str)>,
}

pub(crate) fn start(
    context: &mut ControllerContext<'_>,
    storage: &StorageCaches,
    pods: &Cache<Pod>,
    nodes: &Cache<Node>,
) {
    let queue = WorkQueue::new();
    let client = context.client("attachdetach-controller");

    let caches = AttachDetachCaches {
        storage: storage.clone(),
        pods: pods.clone(),
        nodes: nodes.clone(),
        drivers: Cache::new(),
        attachments: Cache::new(),
        disks: DiskRegistry::default(),
    };

    let unneeded = Arc::<Mutex<BTreeMap<String, Instant>>>::default();
    let timers = Arc::clone(&unneeded);

    caches.attachments.on_change(move |change| {
        if change.new.is_none() {
            timers.lock().remove(&change.latest().metadata.uid);
        }
    });

    caches.listen(&queue);
    context.follow(&caches.drivers, WatchSource::all(&CSI_DRIVERS));
    context.follow(&caches.attachments, WatchSource::all(&ATTACHMENTS));

    let mut ready = vec![
        pods.synced(),
        nodes.synced(),
        storage.claims.synced(),
        storage.volumes.synced(),
    ];

    ready.extend([caches.drivers.synced(), caches.attachments.synced()]);

    let attacher = AttachDetachController {
        recorder: context.recorder(&client, "attachdetach-controller"),
        client,
        caches,
        created: Expectations::default(),
        unneeded,
        uptime: context.uptime.clone(),
        may_force: !context.settings.disable_force_detach,
    };

    context.work(Arc::new(attacher), queue, WORKERS, ready);
}

impl Reconcile for AttachDetachController {
    fn name(&self) -> &'static str {
        "attach-detach"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let caches = &self.caches;
        let volumes = caches.volumes([&key.name]);

        let mut names: BTreeSet<String> = volumes
            .iter()
            .flat_map(|volume| disk::names(&volume.tree))
            .collect();

        names.insert(key.name.clone());

        let Some(_turn) = caches.disks.turn(&names) else {
            return Ok(Action::Retry);
        };

        let now = controller_runtime::clock::now();

        if !names.iter().all(|name| {
            self.created
                .satisfied(&ObjectKey::new("", name), &caches.attachments, now)
        }) {
            return Ok(Action::Retry);
        }

        let Some(disk) = caches.disk(&key.name, &names) else {
            return Ok(Action::AwaitChange);
        };

        let pods = disk.volumes.iter().flat_map(|(_, pods)| pods);
        let mut nodes: BTreeSet<&str> = pods.map(|pod| pod.spec.node_name.as_str()).collect();
        let outdated = caches.listing_without_attachment(&disk);
        nodes.extend(disk.attachments.keys().chain(&outdated).map(String::as_str));
        let mut wait = None;
        let mut retries = false;
        let mut holders = disk.holders.clone();

        // A failure on one node delays no other node.
        let mut result = Ok(());

        for name in nodes {
            let place = caches.place(&disk, name);
            let is_taken = disk.is_exclusive && holders.iter().any(|holder| holder != name);

            match plan::plan(&self.view(&place, is_taken)) {
                Some(AttachmentAction::Wait(time)) => wait = wait.into_iter().chain([time]).min(),
                Some(AttachmentAction::Refuse) => self.refuse(&place, &holders),
                Some(step) if step != AttachmentAction::Attach && caches.has_unreadable_user(&place) => {
                    retries = true
                }
                Some(step) => {
                    holders.extend((step == AttachmentAction::Attach).then(|| name.to_owned()));
                    result = result.and(self.execute(&place, step).await);

                    // Without an attachment, the change of the node does not lead back to this disk.
                    retries |= step == AttachmentAction::Unlist;
                }
                None => self.report_failure(&place),
            }
        }

        result.map(|()| {
            if retries {
                Action::Retry
            } else {
                wait.map_or(Action::AwaitChange, Action::RequeueAfter)
            }
        })
    }
}

impl AttachDetachCaches {
    fn listen(&self, queue: &WorkQueue) {
        let all = self.clone();
        let due = queue.clone();

        self.storage.volumes.on_change(move |change| {
            all.disks
                .update(change.old.map(|old| &old.tree), change.new.map(|new| &new.tree));

            for volume in change.old.iter().chain(&change.new) {
                all.queue_disk(&due, &disk::names(&volume.tree));
            }
        });

        let all = self.clone();
        let due = queue.clone();

        self.pods.on_change(move |change| {
            change
                .old
                .iter()
                .chain(&change.new)
                .for_each(|pod| all.queue_pod(&due, pod));
        });

        let all = self.clone();
        let due = queue.clone();

        self.storage.claims.on_change(move |change| {
            all.queue_volume(&due, str_at(&change.latest().tree, "spec.volumeName"));
        });

        let all = self.clone();
        let due = queue.clone();

        self.attachments
            .on_change(move |change| all.queue_attachment(&due, &change.latest().tree));

        let all = self.clone();
        let due = queue.clone();

        self.drivers.on_change(move |_| {
            all.storage
                .volumes
                .all()
                .iter()
                .for_each(|volume| all.queue_volume(&due, &volume.metadata.name));
        });

        let all = self.clone();
        let due = queue.clone();

        self.nodes.on_change(move |change| {
            let name = &change.latest().metadata.name;

            for attachment in all.attachments.group(&format!("node={name}")) {
                all.queue_attachment(&due, &attachment.tree);
            }

            let [old, new] =
                [change.old, change.new].map(|node| node.map(|node| listed(node)).unwrap_or_default());

            all.disks.update_listed(name, &old, &new);

            new.difference(&old)
                .for_each(|id| due.add(ObjectKey::new("", id.as_str())));

            let state = |node: Option<&Arc<Node>>| node.map(|node| (is_managed(node), node.is_ready()));

            if state(change.old) != state(change.new) {
                all.pods
                    .group(&on_node(name))
                    .iter()
                    .for_each(|pod| all.queue_pod(&due, pod));
            }
        });
    }

    /// Queues all keys of a disk.
    fn queue_disk(&self, queue: &WorkQueue, names: &[String]) {
        let others = self
            .volumes(names)
            .into_iter()
            .filter_map(|one| disk::names(&one.tree).into_iter().next());

        others
            .chain(names.first().cloned())
            .for_each(|id| queue.add(ObjectKey::new("", id)));
    }

    fn queue_volume(&self, queue: &WorkQueue, name: &str) {
        if let Some(volume) = self.storage.volumes.get(&ObjectKey::new("", name)) {
            self.queue_disk(queue, &disk::names(&volume.tree));
        }
    }

    fn queue_attachment(&self, queue: &WorkQueue, attachment: &Value) {
        self.queue_disk(queue, &disk::recorded(attachment));
        self.queue_volume(queue, str_at(attachment, VOLUME));
    }

    fn queue_pod(&self, queue: &WorkQueue, pod: &Pod) {
        for name in pod.claims().filter(|_| !pod.spec.node_name.is_empty()) {
            if let Some(claim) = self
                .storage
                .claims
                .get(&ObjectKey::new(pod.metadata.namespace.as_str(), name))
            {
                self.queue_volume(queue, str_at(&claim.tree, "spec.volumeName"));
            }
        }
    }

    fn volumes<'a>(&self, names: impl IntoIterator<Item = &'a String>) -> Vec<CachedVolume> {
        let volumes = self.disks.volumes(names).into_iter();

        volumes
            .filter_map(|name| self.storage.volumes.get(&ObjectKey::new("", name)))
            .collect()
    }

    fn disk<'a>(&self, id: &'a str, names: &'a BTreeSet<String>) -> Option<CsiDisk<'a>> {
        let (driver, handle) = disk::ends(id)?;
        let volumes = Vec::new();
        let attachments = BTreeMap::new();
        let holders = BTreeSet::new();

        let mut disk = CsiDisk {
            id,
            driver,
            handle,
            names,
            volumes,
            attachments,
            holders,
            is_exclusive: false,
        };

        let mut found: Vec<_> = names
            .iter()
            .flat_map(|name| self.attachments.group(&format!("disk={name}")))
            .collect();

        let mut running = BTreeSet::new();

        for volume in self.volumes(names) {
            let pods = self.users(&volume);

            let attachments = self
                .attachments
                .group(&format!("volume={}", volume.metadata.name));

            disk.is_exclusive |=
                disk::is_exclusive(&volume.tree) && !(pods.is_empty() && attachments.is_empty());

            let own = disk::names(&volume.tree).into_iter().next().unwrap_or_default();

            // A volume of the same name may have been another disk, and other clients choose other names.
            let is_its = |name: &str, node: &str| {
                disk::ends(&own)
                    .is_some_and(|(driver, handle)| name == csi::attachment_name(driver, handle, node))
            };

            found.extend(
                attachments
                    .into_iter()
                    .filter(|one| is_its(&one.metadata.name, node_of(&one.tree))),
            );

            running.extend(
                pods.iter()
                    .filter(|pod| pod.status.phase == "Running")
                    .map(|pod| pod.spec.node_name.clone()),
            );

            if own == id {
                let named = |pod: &Arc<Pod>| {
                    ObjectKey::new("", csi::attachment_name(driver, handle, &pod.spec.node_name))
                };

                found.extend(pods.iter().filter_map(|pod| self.attachments.get(&named(pod))));
                disk.volumes.push((volume, pods));
            }
        }

        for attachment in found {
            let node = node_of(&attachment.tree).to_owned();
            disk.holders.insert(node.clone());

            if attachment.metadata.name == csi::attachment_name(driver, handle, &node) {
                disk.attachments.insert(node, attachment);
            }
        }

        // A disk stays mounted when its attachment is deleted.
        if disk.holders.is_empty() {
            running.retain(|name| {
                self.nodes
                    .get(&ObjectKey::new("", name))
                    .is_some_and(|node| node.is_ready())
            });

            disk.holders.extend(running.pop_first());
        }

        Some(disk)
    }

    /// The nodes that list the disk although its attachment is gone, for example because another client has removed it.
    fn listing_without_attachment(&self, disk: &CsiDisk<'_>) -> Vec<String> {
        let mut nodes = self.disks.listing(disk.id);

        nodes.retain(|node| {
            let key = ObjectKey::new("", csi::attachment_name(disk.driver, disk.handle, node));
            self.attachments.get(&key).is_none() && !self.attachments.is_unreadable(&key)
        });

        nodes
    }

    /// The pods for which the volume must be attached.
    fn users(&self, volume: &WithTree<StorageBinding>) -> Vec<Arc<Pod>> {
        let driver = self
            .drivers
            .get(&ObjectKey::new("", str_at(&volume.tree, "spec.csi.driver")));

        let key = claim_of(volume);

        let is_bound = self
            .storage
            .claims
            .get(&key)
            .is_some_and(|claim| claim.tree["spec"]["volumeName"] == volume.metadata.name);

        if !is_bound || driver.is_some_and(|driver| driver.tree["spec"]["attachRequired"] == false) {
            return Vec::new();
        }

        let mut pods = self.pods.group(&using_claim(&key.namespace, &key.name));
        pods.retain(|pod| !pod.terminal() && !pod.spec.node_name.is_empty());
        pods
    }

    fn place<'a>(&self, disk: &'a CsiDisk<'a>, name: &'a str) -> DiskOnNode<'a> {
        let node = self.nodes.get(&ObjectKey::new("", name));
        let attachment = disk.attachments.get(name);

        // Pods keep their attachment, and continue to run, when the Node object is deleted.
        let counts = attachment.is_some() || node.as_deref().is_some_and(is_managed);

        let pods = disk.volumes.iter().flat_map(|(volume, pods)| {
            pods.iter()
                .map(move |pod| (&**pod, volume.metadata.name.as_str()))
        });

        let pods = pods
            .filter(|(pod, _)| counts && pod.spec.node_name == name)
            .collect();

        DiskOnNode {
            disk,
            name,
            node,
            attachment: attachment.map(|one| &***one),
            pods,
        }
    }

    /// Whether the disk may only seem unused, because its node, a volume, a claim or a pod cannot be decoded.
    fn has_unreadable_user(&self, place: &DiskOnNode<'_>) -> bool {
        let is_unreadable = |claim: ObjectKey| {
            self.storage.claims.is_unreadable(&claim) || self.pods.has_unreadable(&claim.namespace)
        };

        let source = place
            .attachment
            .map(|one| ObjectKey::new("", str_at(&one.tree, VOLUME)));

        place.pods.is_empty()
            && (self.nodes.is_unreadable(&ObjectKey::new("", place.name))
                || source.is_some_and(|volume| self.storage.volumes.is_unreadable(&volume))
                || place
                    .disk
                    .volumes
                    .iter()
                    .any(|(volume, _)| is_unreadable(claim_of(volume))))
    }
}

impl AttachDetachController {
    fn view(&self, place: &DiskOnNode<'_>, is_taken: bool) -> plan::AttachmentView {
        let id = place.disk.id;
        let node = place.node.as_deref();
        let is_node_ready = node.is_some_and(Node::is_ready);
        let mut since = Instant::now();

        if let Some(attachment) = place.attachment {
            let mut unneeded = self.unneeded.lock();
            since = unneeded.remove(&attachment.metadata.uid).unwrap_or(since);
            let waits = place.pods.is_empty() && !is_node_ready;
            unneeded.extend(waits.then(|| (attachment.metadata.uid.clone(), since)));
        }

        plan::AttachmentView {
            attachment: match place.attachment {
                None => AttachmentState::Missing,
                Some(one) if one.metadata.deleting() => AttachmentState::Deleting,
                Some(one) if one.tree["status"]["attached"] == true || place.disk.driver == csi::DISKS => {
                    AttachmentState::Attached
                }
                Some(_) => AttachmentState::Requested,
            },
            unneeded: place.pods.is_empty().then(|| self.uptime.elapsed(since)),
            is_taken,
            is_listed: node
                .is_some_and(|node| node.status.volumes_attached.iter().any(|one| one["name"] == id)),
            is_in_use: node.is_none_or(|node| {
                !node.is_out_of_service() && node.status.volumes_in_use.iter().any(|used| used == id)
            }),
            is_node_ready,
            may_force: self.may_force,
        }
    }

    async fn execute(&self, place: &DiskOnNode<'_>, step: AttachmentAction) -> Result<(), kube::Error> {
        match (step, &place.node, place.attachment) {
            (AttachmentAction::Attach, ..) => self.attach(place).await?,
            (AttachmentAction::List | AttachmentAction::Unlist, Some(node), _) => {
                let mut listed = node.status.volumes_attached.clone();
                let id = place.disk.id;
                listed.retain(|one| one["name"] != id);

                listed.extend(
                    (step == AttachmentAction::List).then(|| json!({ "name": id, "devicePath": "" })),
                );

                let patch = json!({ "metadata": { "resourceVersion": node.metadata.resource_version }, "status": { "volumesAttached": listed } });

                self.client
                    .patch(
                        &NODES,
                        ObjectPath::cluster(place.name).status(),
                        PatchKind::Merge,
                        &patch,
                    )
                    .await?;

                if step == AttachmentAction::List {
                    let text = |name: &str| format!("AttachVolume.Attach succeeded for volume {name:?} ");
                    self.tell(place, EventType::Normal, "SuccessfulAttachVolume", &text);
                }
            }
            (AttachmentAction::Detach, _, Some(one)) => {
                self.client
                    .delete(
                        &ATTACHMENTS,
                        "",
                        &one.metadata.name,
                        &DeleteOptions::of(&one.metadata.uid),
                    )
                    .await?
            }
            _ => {}
        }

        Ok(())
    }

    async fn attach(&self, place: &DiskOnNode<'_>) -> Result<(), kube::Error> {
        let disk = place.disk;
        let (_, volume) = place.pods.first().expect("only a needed disk is attached");

        let others = disk
            .names
            .iter()
            .map(String::as_str)
            .filter(|name| *name != disk.id);

        let names: Vec<&str> = [disk.id].into_iter().chain(others).collect();

        let attachment = json!({
            "apiVersion": ATTACHMENTS.api_version(),
            "kind": "VolumeAttachment",
            "metadata": {
                "name": csi::attachment_name(disk.driver, disk.handle, place.name),
                "annotations": { disk::NAMES: names.join("\n") },
            },
            "spec": { "attacher": disk.driver, "nodeName": place.name, "source": { "persistentVolumeName": volume } },
        });

        let created = self
            .client
            .create(&ATTACHMENTS, ObjectPath::COLLECTION, &attachment)
            .await?;

        for name in names {
            self.created.wrote(
                &ObjectKey::new("", name),
                created.metadata.position(),
                controller_runtime::clock::now(),
            );
        }

        Ok(())
    }

    /// Tells the pods which other pods have the disk on the nodes `holders`.
    fn refuse(&self, place: &DiskOnNode<'_>, holders: &BTreeSet<String>) {
        let mut users: Vec<&Arc<Pod>> = place.disk.volumes.iter().flat_map(|(_, pods)| pods).collect();
        users.retain(|user| user.spec.node_name != place.name && holders.contains(&user.spec.node_name));

        for (pod, volume) in &place.pods {
            let near = users
                .iter()
                .filter(|user| user.metadata.namespace == pod.metadata.namespace);

            let names: Vec<&str> = near.map(|user| user.metadata.name.as_str()).collect();
            let why = plan::refusal(&names, users.len() - names.len());
            let regarding = ObjectReference::new(&PODS, &pod.metadata);
            let text = format!("Multi-Attach error for volume {volume:?} {why}");

            self.recorder
                .event(regarding, EventType::Warning, "FailedAttachVolume", text);
        }
    }

    fn report_failure(&self, place: &DiskOnNode<'_>) {
        if let Some(why) = place
            .attachment
            .and_then(|one| one.tree["status"]["attachError"]["message"].as_str())
        {
            let text = |name: &str| format!("AttachVolume.Attach failed for volume {name:?} : {why}");
            self.tell(place, EventType::Warning, "FailedAttachVolume", &text);
        }
    }

    /// Records an event for each pod. `text` gets the name of its volume.
    fn tell(&self, place: &DiskOnNode<'_>, severity: EventType, reason: &str, text: &dyn Fn(&str) -> String) {
        for (pod, volume) in &place.pods {
            self.recorder.event(
                ObjectReference::new(&PODS, &pod.metadata),
                severity,
                reason,
                text(volume),
            );
        }
    }
}

fn is_managed(node: &Node) -> bool {
    node.metadata.annotations.contains_key(MANAGED)
}

/// The disks that this controller has listed as attached in a Node object.
fn listed(node: &Node) -> BTreeSet<String> {
    let all = node.status.volumes_attached.iter().filter(|_| is_managed(node));

    all.filter_map(|one| one["name"].as_str())
        .map(str::to_owned)
        .collect()
}

fn node_of(attachment: &Value) -> &str {
    str_at(attachment, "spec.nodeName")
}

fn claim_of(volume: &WithTree<StorageBinding>) -> ObjectKey {
    ObjectKey::new(
        str_at(&volume.tree, "spec.claimRef.namespace"),
        str_at(&volume.tree, "spec.claimRef.name"),
    )
}
