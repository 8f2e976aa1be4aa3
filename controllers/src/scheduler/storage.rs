//! What the claims of a pod require from its node, and the volumes that they can be bound to.
//!
//! Claims and volumes are JSON trees, as for the controller that binds them.
//!
//! Upstream: `pkg/scheduler/framework/plugins/volumebinding`, `pkg/scheduler/framework/plugins/volumerestrictions`,
//! `pkg/scheduler/framework/plugins/volumezone`, `pkg/scheduler/framework/plugins/nodevolumelimits`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use api_objects::directories::annotation;
use api_objects::node_affinity::NodeSelector;
use api_objects::tree::{at, list_at, str_at, strings_at};
use runtime::{Key, LabelSelector, View as _};
use serde_json::Value;
use values::quantity;

use super::node_state::NodeState;
use super::plugin::{Plugin, Plugins, Rejection};
use super::view::{Node, Pod};
use crate::ephemeral;
use crate::views::{Named, WithTree};
use crate::volumes::claim::SELECTED_NODE;
use crate::volumes::{plan, provision};

/// A claim, volume, storage class or CSINode.
pub(crate) type Object = WithTree<Named>;

const ZONE_LABELS: [&str; 4] = [
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
];

/// The storage objects of the cluster.
#[derive(Debug, Default)]
pub(crate) struct Storage {
    pub(crate) claims: BTreeMap<Key, Arc<Object>>,
    pub(crate) volumes: BTreeMap<Key, Arc<Object>>,
    pub(crate) classes: BTreeMap<Key, Arc<Object>>,
    pub(crate) drivers: BTreeMap<Key, Arc<Object>>,
    /// The free space that drivers report.
    pub(crate) capacities: BTreeMap<Key, Arc<Object>>,
    /// For each node, the number of volumes that its drivers allow.
    limits: HashMap<String, Vec<(String, usize)>>,
    /// Number of assigned pods that use a claim.
    users: BTreeMap<Key, usize>,
    /// Names of volumes that were chosen for a claim which does not refer to them yet.
    reserved: BTreeMap<String, Key>,
}

impl Storage {
    /// Replaces or removes the CSINode of a node.
    pub(crate) fn set_limits(&mut self, node: String, object: Option<&Object>) {
        self.limits.remove(&node);
        let drivers = object.into_iter().flat_map(|object| list_at(&object.tree, "spec.drivers"));
        for driver in drivers {
            if let Some(limit) = at(driver, "allocatable.count").and_then(Value::as_u64) {
                let limit = (str_at(driver, "name").to_owned(), usize::try_from(limit).unwrap_or(usize::MAX));
                self.limits.entry(node.clone()).or_default().push(limit);
            }
        }
    }

    /// The driver of a claim's volume and the name of the volume. A volume that does not exist yet has the claim's uid.
    fn handle<'a>(&'a self, claim: &'a Object) -> Option<(&'a str, &'a str)> {
        match str_at(&claim.tree, "spec.volumeName") {
            "" => Some((str_at(&self.class(claim)?.tree, "provisioner"), &claim.metadata.uid)),
            name => {
                let source = at(&self.volumes.get(&Key::new("", name))?.tree, "spec.csi")?;
                Some((str_at(source, "driver"), str_at(source, "volumeHandle")))
            }
        }
    }

    /// The nodes on which the driver has room for a claim. `None` if the driver does not report that.
    fn room(&self, claim: &Object) -> Option<Vec<LabelSelector>> {
        let class = self.class(claim)?;
        let driver = self.drivers.get(&Key::new("", str_at(&class.tree, "provisioner")))?;
        let size = bytes(&claim.tree, "spec.resources.requests.storage");
        let enough = self.capacities.values().map(|capacity| &capacity.tree).filter(|capacity| {
            let field =
                if capacity["maximumVolumeSize"].is_null() { "capacity" } else { "maximumVolumeSize" };
            capacity["storageClassName"] == class.metadata.name && bytes(capacity, field) >= size
        });
        let nodes =
            enough.filter_map(|capacity| serde_json::from_value(capacity["nodeTopology"].clone()).ok());
        (driver.tree["spec"]["storageCapacity"] == true).then(|| nodes.collect())
    }

    pub(super) fn use_claims(&mut self, pod: &Pod, uses: bool) {
        for claim in pod.claims() {
            let count = self.users.entry(claim.clone()).or_default();
            *count = if uses { *count + 1 } else { count.saturating_sub(1) };
            if *count == 0 {
                self.users.remove(&claim);
            }
        }
    }

    /// Keeps chosen volumes for their claims until [`Storage::release`].
    pub(crate) fn reserve(&mut self, choices: &[VolumeChoice]) {
        for choice in choices {
            if let Some(volume) = &choice.volume {
                self.reserved.insert(volume.metadata.name.clone(), choice.claim.metadata().key());
            }
        }
    }

    pub(crate) fn release(&mut self, choices: &[VolumeChoice]) {
        for volume in choices.iter().filter_map(|choice| choice.volume.as_ref()) {
            self.reserved.remove(&volume.metadata.name);
        }
    }

    /// Whether the volume of a bound claim is known. An error if the node cannot use it.
    pub(super) fn is_usable(&self, claim: &Object, node: &Node) -> Result<bool, String> {
        let name = str_at(&claim.tree, "spec.volumeName");
        match self.volumes.get(&Key::new("", name)) {
            Some(volume) if !Candidate::of(volume).usable(node) => Err(format!(
                "pv {name:?} node affinity doesn't match node {:?}: no matching NodeSelectorTerms",
                node.metadata.name
            )),
            volume => Ok(volume.is_some()),
        }
    }

    fn class(&self, claim: &Object) -> Option<&Arc<Object>> {
        self.classes.get(&Key::new("", plan::class_of(&claim.tree)))
    }
}

/// How an unbound claim gets its volume.
#[derive(Debug, Clone)]
pub(crate) struct VolumeChoice {
    pub(crate) claim: Arc<Object>,
    /// `None` if a provisioner creates the volume.
    pub(crate) volume: Option<Arc<Object>>,
}

/// A volume with the nodes that can use it.
struct Candidate<'a> {
    volume: &'a Arc<Object>,
    nodes: Option<NodeSelector>,
}

impl Candidate<'_> {
    fn of(volume: &Arc<Object>) -> Candidate<'_> {
        let required = at(&volume.tree, "spec.nodeAffinity.required");
        Candidate { volume, nodes: required.and_then(|nodes| serde_json::from_value(nodes.clone()).ok()) }
    }

    fn usable(&self, node: &Node) -> bool {
        self.nodes.as_ref().is_none_or(|nodes| nodes.matches(node.identity()))
    }
}

/// An unbound claim whose volume is chosen together with the node.
struct UnboundClaim<'a> {
    claim: &'a Arc<Object>,
    class: Option<&'a Arc<Object>>,
    /// The node on which a provisioner may already be creating the volume. No other node is suitable then.
    selected: Option<&'a str>,
    /// The matching free volumes, best first.
    candidates: Vec<Candidate<'a>>,
    /// See [`Storage::room`].
    room: Option<Vec<LabelSelector>>,
}

impl<'a> UnboundClaim<'a> {
    /// Whether the built-in provisioner creates the volume if there is no free one.
    fn is_local(&self) -> bool {
        self.class.is_some_and(|class| str_at(&class.tree, "provisioner") == provision::PROVISIONER)
    }

    /// The best volume on a node that is not one of the `choices`.
    fn free(&self, node: &Node, choices: &[VolumeChoice]) -> Option<&Candidate<'a>> {
        self.candidates.iter().find(|candidate| {
            let name = &candidate.volume.metadata.name;
            let mut chosen = choices.iter().filter_map(|choice| choice.volume.as_ref());
            candidate.usable(node) && !chosen.any(|volume| volume.metadata.name == *name)
        })
    }
}

/// The claims of one pod.
pub(crate) struct Claims<'a> {
    storage: &'a Storage,
    bound: Vec<Candidate<'a>>,
    /// A claim refers to a volume that does not exist.
    is_lost: bool,
    unbound: Vec<UnboundClaim<'a>>,
    /// Claims that only one pod may use.
    exclusive: Vec<Key>,
    /// See [`Storage::handle`].
    handles: Vec<(&'a str, &'a str)>,
    /// Bytes of the built-in provisioner's volumes on each host. Empty if the pod needs none of them.
    provisioned: BTreeMap<&'a str, i64>,
}

impl<'a> Claims<'a> {
    /// An error if the pod can run on no node.
    pub(crate) fn of(pod: &Pod, storage: &'a Storage) -> Result<Claims<'a>, String> {
        let mut all = Claims {
            storage,
            bound: Vec::new(),
            is_lost: false,
            unbound: Vec::new(),
            exclusive: Vec::new(),
            handles: Vec::new(),
            provisioned: BTreeMap::new(),
        };
        for (key, is_ephemeral) in pod.volume_claims() {
            let name = &key.name;
            let claim = storage.claims.get(&key).ok_or_else(|| {
                if is_ephemeral {
                    let what = "waiting for ephemeral volume controller to create the persistentvolumeclaim";
                    return format!("{what} {name:?}");
                }
                format!("persistentvolumeclaim {name:?} not found")
            })?;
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
        if all.unbound.iter().any(UnboundClaim::is_local) {
            for volume in storage.volumes.values().filter(|volume| provision::is_own(&volume.tree)) {
                let size = bytes(&volume.tree, "spec.capacity.storage");
                *all.provisioned.entry(provision::hostname(&volume.tree)).or_default() += size;
            }
        }
        Ok(all)
    }

    /// Whether the node has too little storage for the volumes that it would have to provide.
    fn is_full(&self, node: &Node) -> bool {
        let mut rooms = self
            .unbound
            .iter()
            .filter(|unbound| unbound.free(node, &[]).is_none())
            .filter_map(|unbound| unbound.room.as_ref());
        if rooms.any(|room| !room.iter().any(|nodes| nodes.matches(&node.metadata.labels))) {
            return true;
        }
        let new =
            self.unbound.iter().filter(|unbound| unbound.is_local() && unbound.free(node, &[]).is_none());
        let new: i64 = new.map(|unbound| bytes(&unbound.claim.tree, "spec.resources.requests.storage")).sum();
        let capacity = (new > 0).then(|| node.status.allocatable.get("ephemeral-storage")).flatten();
        let Some(capacity) = capacity.and_then(|size| quantity::whole(size)) else {
            return false;
        };
        let hostname = node.metadata.labels.get(provision::HOSTNAME).unwrap_or(&node.metadata.name);
        self.provisioned.get(hostname.as_str()).copied().unwrap_or(0) + new > capacity
    }

    fn add(&mut self, claim: &'a Arc<Object>) -> Result<(), String> {
        let volume = str_at(&claim.tree, "spec.volumeName");
        if !volume.is_empty() && !plan::is_waiting(&claim.tree) {
            match self.storage.volumes.get(&Key::new("", volume)) {
                Some(volume) => self.bound.push(Candidate::of(volume)),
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
        let (reserved, selected) = (&self.storage.reserved, annotation(&claim.tree, SELECTED_NODE));
        let free = self.storage.volumes.values().filter(|volume| {
            selected.is_none()
                && reserved.get(&volume.metadata.name).is_none_or(|owner| *owner == claim.metadata().key())
        });
        let matching = plan::matching(&claim.tree, free, |volume| &volume.tree);
        let candidates = matching.into_iter().map(Candidate::of).collect();
        self.unbound.push(UnboundClaim {
            claim,
            class,
            selected,
            candidates,
            room: self.storage.room(claim),
        });
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bound.is_empty() && self.unbound.is_empty() && !self.is_lost
    }

    /// Returns the first reason against a node. `original` is the state in which the pods of the node are
    /// counted as users of their claims.
    pub(crate) fn reject(
        &self,
        filters: Plugins,
        node: &Node,
        state: &NodeState,
        original: &NodeState,
    ) -> Option<Rejection> {
        if self.is_empty() {
            return None;
        }
        if filters.has(Plugin::VolumeRestrictions)
            && self.exclusive.iter().any(|claim| self.in_use(claim, state, original))
        {
            let reason = "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod";
            return Some(Rejection::new(Plugin::VolumeRestrictions, reason, false));
        }
        if filters.has(Plugin::NodeVolumeLimits) && self.is_too_many(node, state) {
            return Some(Rejection::new(Plugin::NodeVolumeLimits, "node(s) exceed max volume count", false));
        }
        if let Some(reason) = self.cannot_bind(node).filter(|_| filters.has(Plugin::VolumeBinding)) {
            return Some(Rejection::new(Plugin::VolumeBinding, reason, true));
        }
        if filters.has(Plugin::VolumeZone) && !self.bound.iter().all(|volume| in_zone(volume.volume, node)) {
            return Some(Rejection::new(Plugin::VolumeZone, "node(s) had no available volume zone", true));
        }
        None
    }

    fn cannot_bind(&self, node: &Node) -> Option<&'static str> {
        if self.is_lost {
            return Some("node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)");
        }
        if !self.bound.iter().all(|volume| volume.usable(node)) {
            return Some("node(s) didn't match PersistentVolume's node affinity");
        }
        if self.choose(node).is_none() {
            return Some("node(s) didn't find available persistent volumes to bind");
        }
        self.is_full(node).then_some("node(s) did not have enough free storage")
    }

    fn in_use(&self, claim: &Key, state: &NodeState, original: &NodeState) -> bool {
        let on = |state: &NodeState| {
            state.pods.values().filter(|placed| placed.pod.claims().any(|used| used == *claim)).count()
        };
        let everywhere = self.storage.users.get(claim).copied().unwrap_or(0);
        everywhere != 0 && everywhere + on(state) > on(original)
    }

    /// Whether the node would have more volumes of a driver than the driver allows.
    fn is_too_many(&self, node: &Node, state: &NodeState) -> bool {
        let storage = self.storage;
        storage.limits.get(&node.metadata.name).into_iter().flatten().any(|(driver, limit)| {
            let new = self.handles.iter().copied().filter(|(name, _)| name == driver);
            if new.clone().next().is_none() || state.volumes + self.handles.len() <= *limit {
                return false;
            }
            let claims = state.pods.values().flat_map(|placed| placed.pod.claims());
            let used = claims.filter_map(|claim| storage.handle(storage.claims.get(&claim)?));
            used.filter(|(name, _)| name == driver).chain(new).collect::<BTreeSet<_>>().len() > *limit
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
            choices.push(VolumeChoice { claim: Arc::clone(unbound.claim), volume });
        }
        Some(choices)
    }
}

fn bytes(object: &Value, path: &str) -> i64 {
    quantity::whole(str_at(object, path)).unwrap_or(0)
}

/// Whether a class creates volumes for this node.
fn provisions(class: &Value, node: &Node) -> bool {
    let provisioner = str_at(class, "provisioner");
    let terms = at(class, "allowedTopologies").and_then(Value::as_array);
    let allowed = |term: &Value| {
        let mut expressions =
            at(term, "matchLabelExpressions").and_then(Value::as_array).into_iter().flatten();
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
fn in_zone(volume: &Object, node: &Node) -> bool {
    let labels = &node.metadata.labels;
    if volume.metadata.labels.is_empty() || !ZONE_LABELS.iter().any(|key| labels.contains_key(*key)) {
        return true;
    }
    ZONE_LABELS.iter().all(|key| {
        let zones = volume.metadata.labels.get(*key);
        zones.is_none_or(|zones| {
            labels.get(*key).is_some_and(|mine| zones.split("__").any(|zone| zone == mine))
        })
    })
}
