//! What the claims of a pod require from its node, and the volumes that they can be bound to.
//!
//! Claims and volumes are JSON trees, as for the controller that binds them.
//!
//! Upstream: `pkg/scheduler/framework/plugins/volumebinding`, `pkg/scheduler/framework/plugins/volumerestrictions`,
//! `pkg/scheduler/framework/plugins/volumezone`, `pkg/scheduler/framework/plugins/nodevolumelimits`.

mod score;
mod steps;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use api_objects::datasets::{self, LOCK};
use api_objects::directories::{self, PROVISIONER, annotation};
use api_objects::node_affinity::NodeSelector;
use api_objects::provisioning::{SELECTED_NODE, refusal, volume_name};
use api_objects::tree::{at, list_at, str_at, strings_at};
use api_objects::unschedulable::VOLUME_AFFINITY;
use controller_runtime::{LabelSelector, ObjectKey, ObjectView as _};
use json_tree::Value;
use values::command_line;
use values::quantity;

use super::node_state::NodeState;
use super::plugin::{NodeRejection, RejectionReasons, SchedulerPlugin, SchedulerPlugins};
use super::space::{self, AllocatedSpace};
use super::view::{Node, Pod, Volume, VolumeAttachment};
use crate::ephemeral;
use crate::views::{MetadataOnly, WithTree};
use crate::volumes::plan;

/// A claim, volume, storage class or CSINode.
pub(crate) type StorageObject = WithTree<MetadataOnly>;

const NO_ROOM: &str = "node(s) did not have enough free storage";
const ZONE: &str = "topology.kubernetes.io/zone";
const REGION: &str = "topology.kubernetes.io/region";

/// The labels of a volume, each with the label that counts on a node without it.
const ZONE_LABELS: [(&str, &str); 4] = [
    (ZONE, ZONE),
    (REGION, REGION),
    ("failure-domain.beta.kubernetes.io/zone", ZONE),
    ("failure-domain.beta.kubernetes.io/region", REGION),
];

/// The storage objects of the cluster.
#[derive(Debug, Default)]
pub(crate) struct StorageInventory {
    pub(crate) claims: BTreeMap<ObjectKey, Arc<StorageObject>>,
    pub(crate) volumes: BTreeMap<ObjectKey, Arc<StorageObject>>,
    pub(crate) classes: BTreeMap<ObjectKey, Arc<StorageObject>>,
    pub(crate) drivers: BTreeMap<ObjectKey, Arc<StorageObject>>,
    /// The free space that drivers report.
    pub(crate) capacities: BTreeMap<ObjectKey, Arc<StorageObject>>,
    /// For each node, its drivers with the number of volumes that they allow.
    limits: HashMap<String, Vec<(String, usize)>>,
    /// For each node, the name of the volume by the name of its VolumeAttachment.
    attached: HashMap<String, BTreeMap<String, String>>,
    /// The node of each VolumeAttachment.
    attachments: HashMap<String, String>,
    /// Number of assigned pods that use a claim.
    users: BTreeMap<ObjectKey, usize>,
    /// Names of volumes that were chosen for a claim which does not refer to them yet.
    reserved: BTreeMap<String, ObjectKey>,
    /// The nodes that were chosen for claims whose volumes a provisioner creates. The claims may not name them yet.
    requested: BTreeMap<ObjectKey, String>,
}

impl StorageInventory {
    /// Replaces or removes the CSINode of a node.
    pub(crate) fn set_limits(&mut self, node: String, object: Option<&StorageObject>) {
        self.limits.remove(&node);

        let drivers = object
            .into_iter()
            .flat_map(|object| list_at(&object.tree, "spec.drivers"));

        for driver in drivers {
            let count = at(driver, "allocatable.count").and_then(Value::as_u64);

            let limit = count
                .and_then(|count| usize::try_from(count).ok())
                .unwrap_or(usize::MAX);

            self.limits
                .entry(node.clone())
                .or_default()
                .push((str_at(driver, "name").to_owned(), limit));
        }
    }

    /// Replaces or removes a VolumeAttachment.
    pub(crate) fn set_attachment(&mut self, name: String, attachment: Option<&VolumeAttachment>) {
        if let Some(node) = self.attachments.remove(&name)
            && self
                .attached
                .get_mut(&node)
                .is_some_and(|all| all.remove(&name).is_some() && all.is_empty())
        {
            self.attached.remove(&node);
        }

        if let Some(VolumeAttachment { spec, .. }) = attachment {
            self.attachments.insert(name.clone(), spec.node_name.clone());
            let volume = spec.source.persistent_volume_name.clone();

            self.attached
                .entry(spec.node_name.clone())
                .or_default()
                .insert(name, volume);
        }
    }

    /// The driver of a claim's volume and the name of the volume. A volume that is not known yet has the claim's uid.
    fn handle<'a>(&'a self, claim: &'a StorageObject) -> Option<(&'a str, &'a str)> {
        match self
            .volumes
            .get(&ObjectKey::new("", str_at(&claim.tree, "spec.volumeName")))
        {
            Some(volume) => handle_of(volume),
            None => Some((
                str_at(&self.class(claim)?.tree, "provisioner"),
                &claim.metadata.uid,
            )),
        }
    }

    /// The nodes on which the driver has room for a claim, with their free bytes. `None` if the driver does not report that.
    fn room(&self, claim: &StorageObject) -> Option<Vec<(LabelSelector, i64)>> {
        let class = self.class(claim)?;

        let driver = self
            .drivers
            .get(&ObjectKey::new("", str_at(&class.tree, "provisioner")))?;

        let size = bytes(&claim.tree, "spec.resources.requests.storage");

        let enough = self
            .capacities
            .values()
            .map(|capacity| &capacity.tree)
            .filter(|capacity| {
                let field = if capacity["maximumVolumeSize"].is_null() {
                    "capacity"
                } else {
                    "maximumVolumeSize"
                };

                capacity["storageClassName"] == class.metadata.name && bytes(capacity, field) >= size
            });

        let nodes = enough.filter_map(|capacity| {
            Some((
                json_tree::from_value(capacity["nodeTopology"].clone()).ok()?,
                bytes(capacity, "capacity"),
            ))
        });

        (driver.tree["spec"]["storageCapacity"] == true).then(|| nodes.collect())
    }

    pub(super) fn use_claims(&mut self, pod: &Pod, uses: bool) {
        for claim in pod.claim_keys() {
            let count = self.users.entry(claim.clone()).or_default();
            *count = if uses { *count + 1 } else { count.saturating_sub(1) };

            if *count == 0 {
                self.users.remove(&claim);
            }
        }
    }

    /// Keeps chosen volumes for their claims until [`StorageInventory::release`].
    pub(crate) fn reserve(&mut self, choices: &[VolumeChoice]) {
        for choice in choices {
            let claim = choice.claim.metadata().key();

            match &choice.volume {
                Some(volume) => drop(self.reserved.insert(volume.metadata.name.clone(), claim)),
                None => drop(self.requested.insert(claim, choice.node.clone())),
            }
        }
    }

    pub(crate) fn release(&mut self, choices: &[VolumeChoice]) {
        for choice in choices {
            match &choice.volume {
                Some(volume) => drop(self.reserved.remove(&volume.metadata.name)),
                None => drop(self.requested.remove(&choice.claim.metadata().key())),
            }
        }
    }

    /// The node on which a provisioner may already be creating the volume of a claim.
    fn selected<'a>(&'a self, claim: &'a StorageObject) -> Option<&'a str> {
        selected_node(claim).or_else(|| self.requested.get(&claim.metadata().key()).map(String::as_str))
    }

    /// The size of the volume that the built-in provisioner has yet to create for an unbound claim.
    fn needed(&self, claim: &StorageObject) -> u64 {
        let is_local = self.class(claim).is_some_and(|class| {
            class.tree["provisioner"] == PROVISIONER && refusal(&claim.tree, &class.tree).is_none()
        });

        if !is_local
            || self
                .volumes
                .contains_key(&ObjectKey::new("", volume_name(&claim.tree)))
        {
            return 0;
        }

        u64::try_from(bytes(&claim.tree, "spec.resources.requests.storage")).unwrap_or(0)
    }

    /// What the built-in volumes take, without those that are yet to be created for the claims `own`.
    fn taken<'a>(&'a self, own: &[UnboundClaim<'_>]) -> AllocatedSpace<'a> {
        let mut taken = AllocatedSpace::default();

        for volume in self
            .volumes
            .values()
            .filter(|volume| directories::is_own(&volume.tree))
        {
            taken.add_volume(directories::hostname(&volume.tree), datasets::bytes(&volume.tree));
        }

        let waiting = self
            .claims
            .values()
            .filter(|claim| str_at(&claim.tree, "spec.volumeName").is_empty());

        for claim in waiting.filter(|claim| !own.iter().any(|unbound| Arc::ptr_eq(unbound.claim, claim))) {
            self.selected(claim)
                .into_iter()
                .for_each(|node| taken.add_claim(node, self.needed(claim)));
        }

        taken
    }

    /// Whether the volume of a bound claim is known. An error if the node cannot use it.
    pub(super) fn is_usable(&self, claim: &StorageObject, node: &Node) -> Result<bool, String> {
        let name = str_at(&claim.tree, "spec.volumeName");

        match self.volumes.get(&ObjectKey::new("", name)) {
            Some(volume) if !CandidateVolume::of(volume).usable(node) => Err(format!(
                "pv {name:?} node affinity doesn't match node {:?}: no matching NodeSelectorTerms",
                node.metadata.name
            )),
            volume => Ok(volume.is_some()),
        }
    }

    /// An error if a volume that was chosen for a claim has been deleted, or no longer refers to the claim.
    pub(super) fn check_chosen(&self, chosen: &StorageObject, claim: &StorageObject) -> Result<(), String> {
        let name = &chosen.metadata.name;
        let volume = self.volumes.get(&chosen.metadata.key());
        let volume = volume.ok_or_else(|| format!("persistentvolume {name:?} was deleted"))?;
        let is_seen = volume.metadata.position() > chosen.metadata.position();

        if is_seen && str_at(&volume.tree, "spec.claimRef.uid") != claim.metadata.uid {
            return Err(format!("ClaimRef got reset for pv {name:?}"));
        }

        Ok(())
    }

    fn class(&self, claim: &StorageObject) -> Option<&Arc<StorageObject>> {
        self.classes.get(&ObjectKey::new("", plan::class_of(&claim.tree)))
    }
}

/// How an unbound claim gets its volume.
#[derive(Debug, Clone)]
pub(crate) struct VolumeChoice {
    pub(crate) claim: Arc<StorageObject>,
    /// `None` if a provisioner creates the volume.
    pub(crate) volume: Option<Arc<StorageObject>>,
    node: String,
}

/// A volume with the nodes that can use it.
struct CandidateVolume<'a> {
    volume: &'a Arc<StorageObject>,
    nodes: Option<NodeSelector>,
}

impl CandidateVolume<'_> {
    fn of(volume: &Arc<StorageObject>) -> CandidateVolume<'_> {
        let required = at(&volume.tree, "spec.nodeAffinity.required");

        // A selector that cannot be read allows no node.
        let nodes = required.map(|nodes| json_tree::from_value(nodes.clone()).unwrap_or_default());
        CandidateVolume { volume, nodes }
    }

    /// Upstream ignores `matchFields` here, and so starts a pod on a node that does not have its data.
    fn usable(&self, node: &Node) -> bool {
        self.nodes
            .as_ref()
            .is_none_or(|nodes| nodes.matches(node.identity()))
    }
}

/// An unbound claim whose volume is chosen together with the node.
struct UnboundClaim<'a> {
    claim: &'a Arc<StorageObject>,
    class: Option<&'a Arc<StorageObject>>,
    /// The node on which a provisioner may already be creating the volume. No other node is suitable then.
    selected: Option<&'a str>,
    /// The matching free volumes, best first.
    candidates: Vec<CandidateVolume<'a>>,
    /// See [`StorageInventory::room`].
    room: Option<Vec<(LabelSelector, i64)>>,
    /// See [`StorageInventory::needed`].
    needed: u64,
}

impl<'a> UnboundClaim<'a> {
    /// The best volume on a node that is not one of the `choices`.
    fn free(&self, node: &Node, choices: &[VolumeChoice]) -> Option<&CandidateVolume<'a>> {
        self.candidates.iter().find(|candidate| {
            let name = &candidate.volume.metadata.name;
            let mut chosen = choices.iter().filter_map(|choice| choice.volume.as_ref());
            candidate.usable(node) && !chosen.any(|volume| volume.metadata.name == *name)
        })
    }
}

/// The claims of one pod.
pub(crate) struct PodVolumeClaims<'a> {
    storage: &'a StorageInventory,
    bound: Vec<CandidateVolume<'a>>,
    /// A claim refers to a volume that does not exist.
    is_lost: bool,
    unbound: Vec<UnboundClaim<'a>>,
    /// Claims that only one pod may use.
    exclusive: Vec<ObjectKey>,
    /// The disks that the pod names without a claim.
    disks: Vec<&'a Volume>,
    /// See [`StorageInventory::handle`].
    handles: Vec<(&'a str, &'a str)>,
    /// The drivers of the handles that have `preventPodSchedulingIfMissing`.
    required_drivers: BTreeSet<&'a str>,
    /// Empty if the pod needs no new volume of the built-in provisioner.
    taken: AllocatedSpace<'a>,
    /// A bound volume that an operation has locked, with the id of that.
    locked: Option<(&'a StorageObject, &'a str)>,
}

impl<'a> PodVolumeClaims<'a> {
    /// An error if the pod can run on no node.
    pub(crate) fn of(pod: &'a Pod, storage: &'a StorageInventory) -> Result<PodVolumeClaims<'a>, String> {
        let mut all = PodVolumeClaims {
            storage,
            bound: Vec::new(),
            is_lost: false,
            unbound: Vec::new(),
            exclusive: Vec::new(),
            disks: pod
                .spec
                .volumes
                .iter()
                .filter(|volume| volume.is_disk())
                .collect(),
            handles: Vec::new(),
            required_drivers: BTreeSet::new(),
            taken: AllocatedSpace::default(),
            locked: None,
        };

        let mut seen = BTreeSet::new();

        for (key, is_ephemeral) in pod.volume_claims().filter(|claim| seen.insert(claim.clone())) {
            let name = &key.name;

            let claim = storage.claims.get(&key).ok_or_else(|| {
                if is_ephemeral {
                    let what = "waiting for ephemeral volume controller to create the persistentvolumeclaim";
                    return format!("{what} {name:?}");
                }

                format!("persistentvolumeclaim {name:?} not found")
            })?;

            if str_at(&claim.tree, "status.phase") == "Lost" {
                let volume = str_at(&claim.tree, "spec.volumeName");

                return Err(format!(
                    "persistentvolumeclaim {name:?} bound to non-existent persistentvolume {volume:?}"
                ));
            }

            if claim.metadata.deleting() {
                return Err(format!("persistentvolumeclaim {name:?} is being deleted"));
            }

            if is_ephemeral {
                ephemeral::check_owner(&pod.metadata, &claim.metadata)?;
            }

            if strings_at(&claim.tree, "spec.accessModes").contains(&"ReadWriteOncePod") {
                all.exclusive.push(key);
            }

            all.handles.extend(storage.handle(claim));
            all.add(claim)?;
        }

        let is_required = |name: &&str| {
            let driver = storage.drivers.get(&ObjectKey::new("", *name));
            driver.is_some_and(|driver| driver.tree["spec"]["preventPodSchedulingIfMissing"] == true)
        };

        all.required_drivers = all
            .handles
            .iter()
            .map(|(driver, _)| *driver)
            .filter(is_required)
            .collect();

        all.unbound
            .sort_by_key(|unbound| bytes(&unbound.claim.tree, "spec.resources.requests.storage"));

        if all.unbound.iter().any(|unbound| unbound.needed > 0) {
            all.taken = storage.taken(&all.unbound);
        }

        all.locked = all
            .bound
            .iter()
            .find_map(|one| Some((&**one.volume, annotation(&one.volume.tree, LOCK)?)));

        Ok(all)
    }

    /// Whether the node has too little storage for the volumes that it would have to provide.
    fn is_full(&self, node: &Node, choices: &[VolumeChoice]) -> bool {
        let created = self
            .unbound
            .iter()
            .zip(choices)
            .filter(|(_, choice)| choice.volume.is_none());

        let created = created.map(|(unbound, _)| unbound);
        let mut rooms = created.clone().filter_map(|unbound| unbound.room.as_ref());

        if rooms.any(|room| !room.iter().any(|(nodes, _)| nodes.matches(&node.metadata.labels))) {
            return true;
        }

        let new = created.map(|unbound| unbound.needed).fold(0, u64::saturating_add);
        new > 0 && self.taken.free(node).is_some_and(|free| free < new)
    }

    fn add(&mut self, claim: &'a Arc<StorageObject>) -> Result<(), String> {
        let volume = str_at(&claim.tree, "spec.volumeName");

        if !volume.is_empty() && !plan::is_waiting(&claim.tree) {
            match self.storage.volumes.get(&ObjectKey::new("", volume)) {
                Some(volume) => self.bound.push(CandidateVolume::of(volume)),
                None => self.is_lost = true,
            }

            return Ok(());
        }

        let class = self.storage.class(claim);

        let waits =
            class.is_some_and(|class| str_at(&class.tree, "volumeBindingMode") == "WaitForFirstConsumer");

        if !waits || !volume.is_empty() {
            return Err("pod has unbound immediate PersistentVolumeClaims".to_owned());
        }

        let reserved = &self.storage.reserved;
        let selected = self.storage.selected(claim);

        let free = self.storage.volumes.values().filter(|volume| {
            selected.is_none()
                && reserved
                    .get(&volume.metadata.name)
                    .is_none_or(|owner| *owner == claim.metadata().key())
        });

        let mut matching = plan::matching(&claim.tree, free, |volume| &volume.tree);

        // A volume that refers to the claim comes first. The claim must not get a second one.
        if matching
            .first()
            .is_some_and(|volume| at(&volume.tree, "spec.claimRef").is_some())
        {
            matching.truncate(1);
        }

        let candidates = matching.into_iter().map(CandidateVolume::of).collect();

        self.unbound.push(UnboundClaim {
            claim,
            class,
            selected,
            candidates,
            room: self.storage.room(claim),
            needed: self.storage.needed(claim),
        });

        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bound.is_empty() && self.unbound.is_empty() && self.disks.is_empty() && !self.is_lost
    }

    /// Returns the first reason against a node. `original` is the state in which the pods of the node are
    /// counted as users of their claims.
    pub(crate) fn reject(
        &self,
        filters: SchedulerPlugins,
        node: &Node,
        state: &NodeState,
        original: &NodeState,
    ) -> Option<NodeRejection> {
        if self.is_empty() {
            return None;
        }

        let taken = || state.pods.values().flat_map(|placed| &placed.pod.spec.volumes);

        if filters.has(SchedulerPlugin::VolumeRestrictions)
            && self
                .disks
                .iter()
                .any(|disk| taken().any(|other| disk.conflicts(other)))
        {
            return Some(NodeRejection::new(
                SchedulerPlugin::VolumeRestrictions,
                "node(s) had no available disk",
                false,
            ));
        }

        if filters.has(SchedulerPlugin::VolumeRestrictions)
            && self
                .exclusive
                .iter()
                .any(|claim| self.in_use(claim, state, original))
        {
            let reason = "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod";

            return Some(NodeRejection::new(
                SchedulerPlugin::VolumeRestrictions,
                reason,
                false,
            ));
        }

        if let Some(driver) = self
            .missing_driver(node)
            .filter(|_| filters.has(SchedulerPlugin::NodeVolumeLimits))
        {
            let reasons = RejectionReasons::Written(
                [format!("{driver} CSI driver is not installed on the node")].into(),
            );

            return Some(NodeRejection {
                plugin: SchedulerPlugin::NodeVolumeLimits,
                reasons,
                unresolvable: false,
            });
        }

        if filters.has(SchedulerPlugin::NodeVolumeLimits) && self.is_too_many(node, state) {
            return Some(NodeRejection::new(
                SchedulerPlugin::NodeVolumeLimits,
                "node(s) exceed max volume count",
                false,
            ));
        }

        if let Some(reason) = self
            .cannot_bind(node)
            .filter(|_| filters.has(SchedulerPlugin::VolumeBinding))
        {
            return Some(NodeRejection::new(SchedulerPlugin::VolumeBinding, reason, true));
        }

        if filters.has(SchedulerPlugin::VolumeZone)
            && !self.bound.iter().all(|volume| in_zone(volume.volume, node))
        {
            return Some(NodeRejection::new(
                SchedulerPlugin::VolumeZone,
                "node(s) had no available volume zone",
                true,
            ));
        }

        None
    }

    fn cannot_bind(&self, node: &Node) -> Option<&'static str> {
        if self.is_lost {
            return Some("node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)");
        }

        if self.locked.is_some() {
            return Some("node(s) unavailable due to a locked volume");
        }

        if !self.bound.iter().all(|volume| volume.usable(node)) {
            return Some(VOLUME_AFFINITY);
        }

        let Some(choices) = self.choose(node) else {
            return Some("node(s) didn't find available persistent volumes to bind");
        };

        self.is_full(node, &choices).then_some(NO_ROOM)
    }

    /// What the user can do about a built-in volume, given the reasons against the nodes.
    pub(crate) fn advice<'n>(
        &self,
        rejected: impl Iterator<Item = (&'n Node, &'n NodeRejection)>,
    ) -> Option<String> {
        let claim = |volume: &StorageObject| str_at(&volume.tree, "spec.claimRef.name").to_owned();

        if let Some((volume, operation)) = self.locked {
            let claim = claim(volume);

            return Some(format!(
                "The operation {operation} has locked the volume of the claim {claim}; see: kontiki volume list"
            ));
        }

        let own: Vec<&StorageObject> = self
            .bound
            .iter()
            .map(|one| &**one.volume)
            .filter(|one| directories::is_own(&one.tree))
            .collect();

        let mut largest = None;

        for (node, rejection) in rejected.filter(|_| !self.is_empty()) {
            let name = &node.metadata.name;

            let mut here = own
                .iter()
                .filter(|one| directories::hostname(&one.tree) == space::hostname(node));

            if node.spec.unschedulable
                && rejection.plugin == SchedulerPlugin::NodeUnschedulable
                && let Some(volume) = here.next()
            {
                let claim = claim(volume);

                let command = command_line!("kontiki volume move --from-node {}", name);
                return Some(format!(
                    "The volume of the claim {claim} is on the cordoned node {name}; uncordon it, or run: {command}"
                ));
            }

            if rejection.reasons.iter().any(|reason| reason == NO_ROOM) {
                largest = largest.max(self.taken.free(node).map(|free| (free, name)));
            }
        }

        let needed = self
            .unbound
            .iter()
            .map(|unbound| unbound.needed)
            .fold(0, u64::saturating_add);

        let (free, node) = largest.filter(|(free, _)| *free < needed)?;
        let [needed, free] = [needed, free].map(datasets::quantity);

        Some(format!(
            "The new volumes need {needed}, and the most room is {free}, on {node}; request less, or free space"
        ))
    }

    fn in_use(&self, claim: &ObjectKey, state: &NodeState, original: &NodeState) -> bool {
        let on = |state: &NodeState| {
            state
                .pods
                .values()
                .filter(|placed| placed.pod.claim_keys().any(|used| used == *claim))
                .count()
        };

        let everywhere = self.storage.users.get(claim).copied().unwrap_or(0);
        everywhere != 0 && everywhere + on(state) > on(original)
    }

    /// A driver that has not registered on the node, and wants its pods to wait for that.
    fn missing_driver(&self, node: &Node) -> Option<&str> {
        let installed = || self.storage.limits.get(&node.metadata.name).into_iter().flatten();

        self.required_drivers
            .iter()
            .copied()
            .find(|driver| !installed().any(|(name, _)| name == driver))
    }

    /// Whether the node would have more volumes of a driver than the driver allows. The volume of a deleted pod counts
    /// until it is detached.
    fn is_too_many(&self, node: &Node, state: &NodeState) -> bool {
        let storage = self.storage;
        let attached = storage.attached.get(&node.metadata.name);
        let at_most = state.volumes + attached.map_or(0, BTreeMap::len) + self.handles.len();

        storage
            .limits
            .get(&node.metadata.name)
            .into_iter()
            .flatten()
            .any(|(driver, limit)| {
                let new = self.handles.iter().copied().filter(|(name, _)| name == driver);

                if new.clone().next().is_none() || at_most <= *limit {
                    return false;
                }

                let claims = state.pods.values().flat_map(|placed| placed.pod.claim_keys());
                let used = claims.filter_map(|claim| storage.handle(storage.claims.get(&claim)?));
                let volumes = attached.into_iter().flat_map(BTreeMap::values);

                let volumes = volumes
                    .filter_map(|name| handle_of(storage.volumes.get(&ObjectKey::new("", name.as_str()))?));

                let mut all: BTreeSet<_> = used.chain(volumes).filter(|(name, _)| name == driver).collect();
                let before = all.len();
                all.extend(new);
                all.len() > before.max(*limit)
            })
    }

    /// A volume for each unbound claim on a node. `None` if there is none for one of them.
    pub(crate) fn choose(&self, node: &Node) -> Option<Vec<VolumeChoice>> {
        let mut choices: Vec<VolumeChoice> = Vec::new();

        for unbound in &self.unbound {
            if unbound.selected.is_some_and(|name| name != node.metadata.name) {
                return None;
            }

            let free = unbound.free(node, &choices);

            if free.is_none() && !unbound.class.is_some_and(|class| provisions(&class.tree, node)) {
                return None;
            }

            let volume = free.map(|candidate| Arc::clone(candidate.volume));

            choices.push(VolumeChoice {
                claim: Arc::clone(unbound.claim),
                volume,
                node: node.metadata.name.clone(),
            });
        }

        Some(choices)
    }
}

/// The node that a claim names for its new volume.
pub(super) fn selected_node(claim: &StorageObject) -> Option<&str> {
    annotation(&claim.tree, SELECTED_NODE)
}

/// The driver of a volume and its name for the volume.
fn handle_of(volume: &StorageObject) -> Option<(&str, &str)> {
    let source = at(&volume.tree, "spec.csi")?;
    Some((str_at(source, "driver"), str_at(source, "volumeHandle")))
}

fn bytes(object: &Value, path: &str) -> i64 {
    quantity::whole(str_at(object, path)).unwrap_or(0)
}

/// Whether a class creates volumes for this node.
fn provisions(class: &Value, node: &Node) -> bool {
    let provisioner = str_at(class, "provisioner");
    let terms = at(class, "allowedTopologies").and_then(Value::as_array);

    let allowed = |term: &Value| {
        let mut expressions = at(term, "matchLabelExpressions")
            .and_then(Value::as_array)
            .into_iter()
            .flatten();

        expressions.all(|expression| {
            let value = node.metadata.labels.get(str_at(expression, "key"));
            value.is_some_and(|value| strings_at(expression, "values").contains(&value.as_str()))
        })
    };

    !provisioner.is_empty()
        && provisioner != "kubernetes.io/no-provisioner"
        && terms.is_none_or(|terms| terms.is_empty() || terms.iter().any(allowed))
}

/// Whether the zone labels of a volume allow the node. Several zones are separated by `__`.
fn in_zone(volume: &StorageObject, node: &Node) -> bool {
    let labels = &node.metadata.labels;

    if volume.metadata.labels.is_empty() || !ZONE_LABELS.iter().any(|(key, _)| labels.contains_key(*key)) {
        return true;
    }

    ZONE_LABELS.iter().all(|(key, successor)| {
        let zones = volume.metadata.labels.get(*key);

        zones.is_none_or(|zones| {
            let mine = labels.get(*key).or_else(|| labels.get(*successor));
            mine.is_some_and(|mine| zones.split("__").any(|zone| zone == mine))
        })
    })
}
