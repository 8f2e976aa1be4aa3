//! What the claims of a pod require from its node, and the volumes that they can be bound to.
//!
//! Claims and volumes are JSON trees, as for the controller that binds them.

use std::collections::BTreeMap;
use std::sync::Arc;

use kinds::tree::{at, str_at, strings_at};
use runtime::{Key, View as _};
use serde_json::Value;
use values::quantity;

use super::filter::{Plugin, Rejection, selected};
use super::snapshot::NodeState;
use super::view::{Node, NodeSelector, Pod};
use crate::ephemeral;
use crate::views::{Named, Whole};
use crate::volumes::{plan, provision};

/// A claim, volume, storage class or CSINode.
pub(crate) type Object = Whole<Named>;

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
    /// The drivers of each node.
    pub(crate) nodes: BTreeMap<Key, Arc<Object>>,
    /// Number of assigned pods that use a claim.
    users: BTreeMap<Key, usize>,
    /// Names of volumes that were chosen for a claim which does not refer to them yet.
    reserved: BTreeMap<String, Key>,
}

impl Storage {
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
    pub(crate) fn reserve(&mut self, choices: &[Choice]) {
        for choice in choices {
            if let Some(volume) = &choice.volume {
                self.reserved.insert(volume.metadata.name.clone(), choice.claim.metadata().key());
            }
        }
    }

    pub(crate) fn release(&mut self, choices: &[Choice]) {
        for volume in choices.iter().filter_map(|choice| choice.volume.as_ref()) {
            self.reserved.remove(&volume.metadata.name);
        }
    }

    fn class(&self, claim: &Object) -> Option<&Arc<Object>> {
        self.classes.get(&Key::new("", plan::class_of(&claim.tree)))
    }
}

/// How an unbound claim gets its volume.
#[derive(Debug, Clone)]
pub(crate) struct Choice {
    pub(crate) claim: Arc<Object>,
    /// `None` if a provisioner creates the volume.
    pub(crate) volume: Option<Arc<Object>>,
}

impl PartialEq for Choice {
    fn eq(&self, other: &Choice) -> bool {
        let name = |choice: &Choice| choice.volume.as_ref().map(|volume| volume.metadata.name.clone());
        self.claim.metadata.uid == other.claim.metadata.uid && name(self) == name(other)
    }
}

impl Eq for Choice {}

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
        self.nodes.as_ref().is_none_or(|nodes| selected(nodes, node))
    }
}

/// An unbound claim whose volume is chosen together with the node.
struct Wanted<'a> {
    claim: &'a Arc<Object>,
    class: Option<&'a Arc<Object>>,
    /// The matching free volumes, best first.
    candidates: Vec<Candidate<'a>>,
}

impl<'a> Wanted<'a> {
    /// Whether the built-in provisioner creates the volume if there is no free one.
    fn is_local(&self) -> bool {
        self.class.is_some_and(|class| str_at(&class.tree, "provisioner") == provision::PROVISIONER)
    }

    /// The best volume on a node that is not one of the `choices`.
    fn free(&self, node: &Node, choices: &[Choice]) -> Option<&Candidate<'a>> {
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
    wanted: Vec<Wanted<'a>>,
    /// Claims that only one pod may use.
    exclusive: Vec<Key>,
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
            wanted: Vec::new(),
            exclusive: Vec::new(),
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
            all.add(claim)?;
        }
        if all.wanted.iter().any(Wanted::is_local) {
            for volume in storage.volumes.values().filter(|volume| provision::is_own(&volume.tree)) {
                let size = bytes(&volume.tree, "spec.capacity.storage");
                *all.provisioned.entry(provision::hostname(&volume.tree)).or_default() += size;
            }
        }
        Ok(all)
    }

    /// Whether the node has too little storage for the volumes that it would have to provide.
    fn is_full(&self, node: &Node) -> bool {
        let new = self.wanted.iter().filter(|wanted| wanted.is_local() && wanted.free(node, &[]).is_none());
        let new: i64 = new.map(|wanted| bytes(&wanted.claim.tree, "spec.resources.requests.storage")).sum();
        let capacity = node.status.allocatable.get("ephemeral-storage");
        let Some(capacity) = capacity.and_then(|size| quantity::whole(size)).filter(|_| new > 0) else {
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
        let reserved = &self.storage.reserved;
        let free = self.storage.volumes.values().filter(|volume| {
            reserved.get(&volume.metadata.name).is_none_or(|owner| *owner == claim.metadata().key())
        });
        let matching = plan::matching(&claim.tree, free, |volume| &volume.tree);
        let candidates = matching.into_iter().map(Candidate::of).collect();
        self.wanted.push(Wanted { claim, class, candidates });
        Ok(())
    }

    /// Returns the first reason against a node. `original` is the state in which the pods of the node are
    /// counted as users of their claims.
    pub(crate) fn reject(&self, node: &Node, state: &NodeState, original: &NodeState) -> Option<Rejection> {
        if self.exclusive.iter().any(|claim| self.in_use(claim, state, original)) {
            let reason = "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod";
            return Some(Rejection::new(Plugin::VolumeRestrictions, reason, false));
        }
        if self.is_too_many(node, state) {
            return Some(Rejection::new(Plugin::NodeVolumeLimits, "node(s) exceed max volume count", false));
        }
        let binding = |reason: &str| Some(Rejection::new(Plugin::VolumeBinding, reason, true));
        if self.is_lost {
            return binding("node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)");
        }
        if !self.bound.iter().all(|volume| volume.usable(node)) {
            return binding("node(s) didn't match PersistentVolume's node affinity");
        }
        if self.choose(node).is_none() {
            return binding("node(s) didn't find available persistent volumes to bind");
        }
        if self.is_full(node) {
            return binding("node(s) did not have enough free storage");
        }
        if !self.bound.iter().all(|volume| in_zone(&volume.volume.tree, node)) {
            return Some(Rejection::new(Plugin::VolumeZone, "node(s) had no available volume zone", true));
        }
        None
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
        let mine: Vec<_> = self.bound.iter().filter_map(|volume| handle(&volume.volume.tree)).collect();
        let Some(drivers) = self.storage.nodes.get(&Key::new("", node.metadata.name.as_str())) else {
            return false;
        };
        let drivers = at(&drivers.tree, "spec.drivers").and_then(Value::as_array).into_iter().flatten();
        let mut limits = drivers.filter_map(|driver| {
            let limit = at(driver, "allocatable.count")?.as_u64()?;
            Some((str_at(driver, "name"), usize::try_from(limit).unwrap_or(usize::MAX)))
        });
        limits.any(|(driver, limit)| {
            let new: Vec<_> = mine.iter().filter(|(name, _)| *name == driver).collect();
            if new.is_empty() {
                return false;
            }
            let claims = state.pods.values().flat_map(|placed| placed.pod.claims());
            let volumes = claims.filter_map(|claim| {
                let name = str_at(&self.storage.claims.get(&claim)?.tree, "spec.volumeName");
                handle(&self.storage.volumes.get(&Key::new("", name))?.tree)
            });
            let mut used: std::collections::BTreeSet<_> =
                volumes.filter(|(name, _)| *name == driver).collect();
            used.extend(new);
            used.len() > limit
        })
    }

    /// A volume for each unbound claim on a node. `None` if there is none for one of them.
    pub(crate) fn choose(&self, node: &Node) -> Option<Vec<Choice>> {
        let mut choices: Vec<Choice> = Vec::new();
        for wanted in &self.wanted {
            let free = wanted.free(node, &choices);
            if free.is_none() && !wanted.class.is_some_and(|class| provisions(&class.tree, node)) {
                return None;
            }
            let volume = free.map(|candidate| Arc::clone(candidate.volume));
            choices.push(Choice { claim: Arc::clone(wanted.claim), volume });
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

/// The driver of a CSI volume and its name there.
fn handle(volume: &Value) -> Option<(&str, &str)> {
    let source = at(volume, "spec.csi")?;
    Some((str_at(source, "driver"), str_at(source, "volumeHandle")))
}

/// Whether the zone labels of a volume allow the node. Several zones are separated by `__`.
fn in_zone(volume: &Value, node: &Node) -> bool {
    let labels = &node.metadata.labels;
    if !ZONE_LABELS.iter().any(|key| labels.contains_key(*key)) {
        return true;
    }
    let volume = at(volume, "metadata.labels");
    ZONE_LABELS.iter().all(|key| {
        let zones = volume.and_then(|labels| labels.get(key)).and_then(Value::as_str);
        zones.is_none_or(|zones| {
            labels.get(*key).is_some_and(|mine| zones.split("__").any(|zone| zone == mine))
        })
    })
}
