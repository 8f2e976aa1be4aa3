//! Attaches CSI volumes to the nodes of their pods, and detaches them. It creates and deletes VolumeAttachments, on which
//! the drivers act. Disks of the types iscsi and fc need no driver, and count as attached at once.

mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use jiff::Timestamp;
use kinds::tree::{str_at, strings_at};
use runtime::{
    Cache, Client, DeleteOptions, Expectations, Key, Next, PatchKind, Queue, Reconcile, Recorder, Regarding,
    Severity, Source,
};
use serde_json::{Value, json};
use values::csi;

use self::plan::{Attachment, Step};
use crate::Starter;
use crate::protection::Storage;
use crate::resources::{ATTACHMENTS, CSI_DRIVERS, NODES, PODS};
use crate::views::pod::using_claim;
use crate::views::tree::{Index, Indexed};
use crate::views::{Named, Node, Pod, Whole};

const WORKERS: usize = 4;
const VOLUME: &str = "spec.source.persistentVolumeName";
/// Annotation of the nodes whose agent leaves attaching to this controller.
const MANAGED: &str = "volumes.kubernetes.io/controller-managed-attach-detach";

/// Finds attachments by `volume=NAME` and `node=NAME`.
struct ByEnds;

impl Index for ByEnds {
    fn groups(tree: &Value) -> Vec<String> {
        vec![format!("volume={}", str_at(tree, VOLUME)), format!("node={}", str_at(tree, "spec.nodeName"))]
    }
}

struct Attacher {
    client: Client,
    recorder: Recorder,
    storage: Storage,
    pods: Cache<Pod>,
    nodes: Cache<Node>,
    drivers: Cache<Whole<Named>>,
    attachments: Cache<Indexed<ByEnds>>,
    /// A volume must not be attached to a second node before the cache has the first.
    created: Expectations,
    /// Since when an attachment is not needed, by its uid.
    unneeded: Arc<Mutex<BTreeMap<String, Timestamp>>>,
}

/// A volume on a node.
struct Place<'a> {
    volume: &'a Whole<Named>,
    name: &'a str,
    node: Option<Arc<Node>>,
    attachment: Option<&'a Whole<Named>>,
    pods: Vec<&'a Pod>,
}

pub(crate) fn start(starter: &mut Starter<'_>, storage: &Storage, pods: &Cache<Pod>, nodes: &Cache<Node>) {
    let (queue, client) = (Queue::new(), starter.client("attachdetach-controller"));
    let attacher = Attacher {
        recorder: starter.recorder(&client, "attachdetach-controller"),
        client,
        storage: storage.clone(),
        pods: pods.clone(),
        nodes: nodes.clone(),
        drivers: Cache::new(),
        attachments: Cache::new(),
        created: Expectations::default(),
        unneeded: Arc::default(),
    };
    attacher.listen(queue.clone());
    starter.follow(&attacher.drivers, Source::all(&CSI_DRIVERS));
    starter.follow(&attacher.attachments, Source::all(&ATTACHMENTS));
    let mut ready = vec![pods.synced(), nodes.synced(), storage.claims.synced(), storage.volumes.synced()];
    ready.extend([attacher.drivers.synced(), attacher.attachments.synced()]);
    starter.work(Arc::new(attacher), queue, WORKERS, ready);
}

impl Reconcile for Attacher {
    fn name(&self) -> &'static str {
        "attach-detach"
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, kube::Error> {
        let Some(volume) = self.storage.volumes.get(key).filter(|volume| !ends(&volume.tree).0.is_empty())
        else {
            self.created.forget(key);
            return Ok(Next::Change);
        };
        if !self.created.satisfied(key, &self.attachments, runtime::clock::now()) {
            return Ok(Next::Retry);
        }
        let (pods, mut attachments) =
            (self.users(&volume), self.attachments.group(&format!("volume={}", key.name)));
        // Attachments with other names were created by another client.
        attachments.retain(|one| {
            one.metadata.name == attachment_name(&volume.tree, str_at(&one.tree, "spec.nodeName"))
        });
        let mut names: BTreeSet<&str> =
            attachments.iter().map(|one| str_at(&one.tree, "spec.nodeName")).collect();
        names.extend(pods.iter().map(|pod| pod.spec.node_name.as_str()));
        let is_exclusive =
            !strings_at(&volume.tree, "spec.accessModes").iter().any(|mode| mode.ends_with("Many"));
        let (mut next, mut is_attached) = (Next::Change, !attachments.is_empty());
        for name in names {
            let node = self.nodes.get(&Key::new("", name));
            let is_managed =
                node.as_ref().is_some_and(|node| node.metadata.annotations.contains_key(MANAGED));
            let pods =
                pods.iter().map(Arc::as_ref).filter(|pod| is_managed && pod.spec.node_name == name).collect();
            let attachment =
                attachments.iter().map(|one| &***one).find(|one| one.tree["spec"]["nodeName"] == name);
            let place = Place { volume: &volume, name, node, attachment, pods };
            match plan::plan(&self.view(&place, is_exclusive && is_attached)) {
                Some(Step::Wait(time)) => next = Next::After(time.unsigned_abs()),
                Some(step) if step != Step::Attach && self.has_unreadable_user(&place) => next = Next::Retry,
                Some(step) => {
                    is_attached |= step == Step::Attach;
                    self.execute(&place, step).await?;
                    // Without an attachment, the change of the node does not lead back to this volume.
                    next = if step == Step::Unlist { Next::Retry } else { next };
                }
                None => self.report_failure(&place),
            }
        }
        Ok(next)
    }
}

impl Attacher {
    fn listen(&self, queue: Queue) {
        let due = move |tree: &Value, path: &str| queue.add(Key::new("", str_at(tree, path)));
        let (add, claims) = (due.clone(), self.storage.claims.clone());
        self.pods.on_change(move |change| {
            for pod in change.old.iter().chain(&change.new).filter(|pod| !pod.spec.node_name.is_empty()) {
                let used = pod
                    .claims()
                    .filter_map(|name| claims.get(&Key::new(pod.metadata.namespace.as_str(), name)));
                used.for_each(|claim| add(&claim.tree, "spec.volumeName"));
            }
        });
        let add = due.clone();
        self.storage.claims.on_change(move |change| add(&change.latest().tree, "spec.volumeName"));
        let add = due.clone();
        self.storage.volumes.on_change(move |change| add(&change.latest().tree, "metadata.name"));
        let (add, unneeded) = (due.clone(), Arc::clone(&self.unneeded));
        self.attachments.on_change(move |change| {
            if change.new.is_none() {
                unneeded.lock().unwrap_or_else(PoisonError::into_inner).remove(&change.latest().metadata.uid);
            }
            add(&change.latest().tree, VOLUME);
        });
        let (add, volumes) = (due.clone(), self.storage.volumes.clone());
        self.drivers
            .on_change(move |_| volumes.all().iter().for_each(|volume| add(&volume.tree, "metadata.name")));
        let attachments = self.attachments.clone();
        self.nodes.on_change(move |change| {
            attachments
                .group(&format!("node={}", change.latest().metadata.name))
                .iter()
                .for_each(|one| due(&one.tree, VOLUME));
        });
    }

    /// The pods for which the volume must be attached.
    fn users(&self, volume: &Whole<Named>) -> Vec<Arc<Pod>> {
        let driver = self.drivers.get(&Key::new("", str_at(&volume.tree, "spec.csi.driver")));
        let key = Key::new(
            str_at(&volume.tree, "spec.claimRef.namespace"),
            str_at(&volume.tree, "spec.claimRef.name"),
        );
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

    /// Whether the volume may only seem unused, because its node, its claim or a pod cannot be decoded.
    fn has_unreadable_user(&self, place: &Place<'_>) -> bool {
        let namespace = str_at(&place.volume.tree, "spec.claimRef.namespace");
        let claim = Key::new(namespace, str_at(&place.volume.tree, "spec.claimRef.name"));
        place.pods.is_empty()
            && (self.nodes.is_unreadable(&Key::new("", place.name))
                || self.storage.claims.is_unreadable(&claim)
                || self.pods.has_unreadable(namespace))
    }

    fn view(&self, place: &Place<'_>, is_taken: bool) -> plan::View {
        let (now, id, node) = (runtime::clock::now(), unique_name(&place.volume.tree), place.node.as_deref());
        let mut since = now;
        if let Some(attachment) = place.attachment {
            let mut unneeded = self.unneeded.lock().unwrap_or_else(PoisonError::into_inner);
            since = unneeded.remove(&attachment.metadata.uid).unwrap_or(now);
            unneeded.extend(place.pods.is_empty().then(|| (attachment.metadata.uid.clone(), since)));
        }
        let in_service = node.filter(|node| !node.is_out_of_service());
        plan::View {
            attachment: match place.attachment {
                None => Attachment::Missing,
                Some(one) if one.metadata.deleting() => Attachment::Deleting,
                Some(one)
                    if one.tree["status"]["attached"] == true
                        || one.tree["spec"]["attacher"] == csi::DISKS =>
                {
                    Attachment::Attached
                }
                Some(_) => Attachment::Requested,
            },
            unneeded: place.pods.is_empty().then(|| now.duration_since(since)),
            is_taken,
            is_listed: node
                .is_some_and(|node| node.status.volumes_attached.iter().any(|one| one["name"] == id)),
            is_in_use: in_service.is_some_and(|node| node.status.volumes_in_use.contains(&id)),
            is_node_ready: node.is_some_and(Node::is_ready),
        }
    }

    async fn execute(&self, place: &Place<'_>, step: Step) -> Result<(), kube::Error> {
        let (volume, name) = (&place.volume.tree, &place.volume.metadata.name);
        match (step, &place.node, place.attachment) {
            (Step::Attach, ..) => {
                let attachment = json!({
                    "apiVersion": ATTACHMENTS.api_version(),
                    "kind": "VolumeAttachment",
                    "metadata": { "name": attachment_name(volume, place.name) },
                    "spec": { "attacher": ends(volume).0, "nodeName": place.name, "source": { "persistentVolumeName": name } },
                });
                let created = self.client.create(&ATTACHMENTS, ("", "", ""), &attachment).await?;
                self.created.wrote(
                    &place.volume.metadata.key(),
                    created.metadata.position(),
                    runtime::clock::now(),
                );
            }
            (Step::List | Step::Unlist, Some(node), _) => {
                let (mut listed, id) = (node.status.volumes_attached.clone(), unique_name(volume));
                listed.retain(|one| one["name"] != id);
                listed.extend((step == Step::List).then(|| json!({ "name": id, "devicePath": "" })));
                let patch = json!({ "metadata": { "resourceVersion": node.metadata.resource_version }, "status": { "volumesAttached": listed } });
                self.client.patch(&NODES, ("", place.name, "status"), PatchKind::Merge, &patch).await?;
                if step == Step::List {
                    self.tell(
                        place,
                        Severity::Normal,
                        "SuccessfulAttachVolume",
                        &format!("AttachVolume.Attach succeeded for volume {name:?} "),
                    );
                }
            }
            (Step::Detach, _, Some(one)) => {
                self.client
                    .delete(&ATTACHMENTS, "", &one.metadata.name, &DeleteOptions::of(&one.metadata.uid))
                    .await?
            }
            (Step::Refuse, ..) => {
                let why =
                    "Volume is already exclusively attached to one node and can't be attached to another";
                self.tell(
                    place,
                    Severity::Warning,
                    "FailedAttachVolume",
                    &format!("Multi-Attach error for volume {name:?} {why}"),
                );
            }
            _ => {}
        }
        Ok(())
    }

    fn report_failure(&self, place: &Place<'_>) {
        if let Some(why) =
            place.attachment.and_then(|one| one.tree["status"]["attachError"]["message"].as_str())
        {
            let text =
                format!("AttachVolume.Attach failed for volume {:?} : {why}", place.volume.metadata.name);
            self.tell(place, Severity::Warning, "FailedAttachVolume", &text);
        }
    }

    fn tell(&self, place: &Place<'_>, severity: Severity, reason: &str, text: &str) {
        for pod in &place.pods {
            self.recorder.event(Regarding::new(&PODS, &pod.metadata), severity, reason, text.to_owned());
        }
    }
}

/// The driver and the handle of a volume. Both are empty if it is never attached.
fn ends(volume: &Value) -> (&str, &str) {
    if ["iscsi", "fc"].iter().any(|kind| volume["spec"][kind].is_object()) {
        return (csi::DISKS, str_at(volume, "metadata.name"));
    }
    (str_at(volume, "spec.csi.driver"), str_at(volume, "spec.csi.volumeHandle"))
}

fn unique_name(volume: &Value) -> String {
    let (driver, handle) = ends(volume);
    csi::unique_name(driver, handle)
}

fn attachment_name(volume: &Value, node: &str) -> String {
    let (driver, handle) = ends(volume);
    csi::attachment_name(driver, handle, node)
}
