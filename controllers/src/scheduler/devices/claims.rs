//! What the ResourceClaims of one pod require from its node, and what must be written for the chosen node.

use std::cell::{Cell, OnceCell};
use std::sync::Arc;

use api_objects::tree::{at, list_at, str_at};
use json_tree::{Value, json};

use super::extended::{ExtendedRequests, translate};
use super::inventory::{DeviceInventory, DeviceObject};
use super::request::{DeviceRequest, DeviceSubRequest};
use super::result::allocation;
use super::search::{ChosenDevice, DeviceSearchError, search};
use super::slice::NodeScope;
use crate::scheduler::plugin::{NodeRejection, SchedulerPlugin};
use crate::scheduler::request::ResourceAmounts;
use crate::scheduler::view::{Node, Pod};

/// Number of pods that can use one claim, as limited by the API.
const CONSUMERS_MAX: usize = 256;
/// Number of alternatives of a request, as limited by the API.
const ALTERNATIVES_MAX: usize = 8;

/// The claims of one pod.
pub(crate) struct DeviceClaims<'a> {
    pod: &'a Pod,
    inventory: &'a DeviceInventory,
    allocated: Vec<(&'a Arc<DeviceObject>, NodeScope)>,
    unallocated: Vec<&'a Arc<DeviceObject>>,
    requests: Vec<DeviceRequest<'a>>,
    extended: Vec<ExtendedResource<'a>>,
    retreats: Cell<usize>,
    /// The first failure of a selector. It ends the attempt, so that a wrong expression is noticed.
    pub(crate) failure: OnceCell<String>,
    /// A claim without other users whose devices are the only reason against a node.
    pub(crate) misplaced: OnceCell<Arc<DeviceObject>>,
}

/// An extended resource. Devices serve it on the nodes that do not report it themselves.
struct ExtendedResource<'a> {
    resource: String,
    translated: ExtendedRequests,
    requests: Vec<DeviceRequest<'a>>,
}

/// A claim that is reserved for a pod before the pod is bound.
#[derive(Debug, Clone)]
pub(crate) struct ClaimReservation {
    pub(crate) claim: ReservedClaim,
    /// The new allocation, or null if the claim has one.
    pub(crate) allocation: Value,
}

#[derive(Debug, Clone)]
pub(crate) enum ReservedClaim {
    Existing(Arc<DeviceObject>),
    /// A claim that the scheduler creates for extended resources.
    Extended {
        requests: Vec<Value>,
        mappings: Vec<Value>,
    },
}

impl ClaimReservation {
    /// Keeps the devices from other pods until [`ClaimReservation::release`].
    pub(crate) fn hold(&self, inventory: &mut DeviceInventory) {
        inventory.count(&self.allocation, 1);
        inventory.allocating.extend(self.allocated_uid().cloned());
    }

    pub(crate) fn release(&self, inventory: &mut DeviceInventory) {
        inventory.count(&self.allocation, -1);

        if let Some(uid) = self.allocated_uid() {
            inventory.allocating.remove(uid);
        }
    }

    fn allocated_uid(&self) -> Option<&String> {
        match &self.claim {
            ReservedClaim::Existing(claim) if !self.allocation.is_null() => Some(&claim.metadata.uid),
            _ => None,
        }
    }
}

/// Whether all claims of the pod exist and can be used by it. Until then, it is not tried.
pub(crate) fn are_present(pod: &Pod, inventory: &DeviceInventory) -> bool {
    pod.device_claims().all(|(key, is_own)| {
        inventory.claim(&key).is_some_and(|claim| {
            let owner = claim.metadata.controller();

            !claim.metadata.deleting()
                && (!is_own || owner.is_some_and(|owner| owner.uid == pod.metadata.uid))
        })
    })
}

/// The claim for extended resources that still holds devices for an interrupted attempt.
pub(crate) fn left_over(pod: &Pod, inventory: &DeviceInventory) -> Option<Arc<DeviceObject>> {
    let name = &pod
        .status
        .extended_resource_claim_status
        .as_ref()?
        .resource_claim_name;

    let claim = inventory.claim(&controller_runtime::ObjectKey::new(
        pod.metadata.namespace.as_str(),
        name.as_str(),
    ))?;

    at(&claim.tree, "status.allocation").map(|_| Arc::clone(claim))
}

/// The number of devices that serve an extended resource on a node, and how many of them are in use.
pub(crate) fn supply(inventory: &DeviceInventory, resource: &str, node: &Node) -> Option<(i64, i64)> {
    let request = json!({ "exactly": { "deviceClassName": inventory.class_of(resource)?.metadata.name } });

    let option = DeviceSubRequest::all(&request, &controller_runtime::ObjectKey::new("", ""), inventory)
        .ok()?
        .pop()?;

    let mut all = 0;
    let mut used = 0;

    for ((driver, _), pool) in inventory.pools(&node.metadata.name) {
        for device in pool.devices().filter(|device| device.reach.includes(node)) {
            if option.selects(driver, device).ok()? {
                all += 1;
                used += i64::from(pool.used.contains_key(&device.name));
            }
        }
    }

    Some((all, used))
}

/// The position of each alternative that an allocated claim has got.
fn ranks(claim: &Value) -> impl Iterator<Item = usize> {
    let results = list_at(claim, "status.allocation.devices.results");

    list_at(claim, "spec.devices.requests")
        .iter()
        .filter_map(move |request| {
            list_at(request, "firstAvailable").iter().position(|option| {
                let name = format!("{}/{}", str_at(request, "name"), str_at(option, "name"));
                results.iter().any(|result| result["request"] == name)
            })
        })
}

impl<'a> DeviceClaims<'a> {
    /// An error if the pod can run on no node. `extended` has the resources of the pod that a class provides.
    pub(crate) fn of(
        pod: &'a Pod,
        extended: &[String],
        inventory: &'a DeviceInventory,
    ) -> Result<Self, String> {
        let mut all = DeviceClaims {
            pod,
            inventory,
            allocated: Vec::new(),
            unallocated: Vec::new(),
            requests: Vec::new(),
            extended: Vec::new(),
            retreats: Cell::new(0),
            failure: OnceCell::new(),
            misplaced: OnceCell::new(),
        };

        let mut seen = std::collections::BTreeSet::new();

        for (key, _) in pod.device_claims().filter(|(key, _)| seen.insert(key.clone())) {
            all.add(
                inventory
                    .claim(&key)
                    .ok_or_else(|| format!("could not find ResourceClaim \"{key}\""))?,
            )?;
        }

        for resource in extended {
            let Some(class) = inventory.class_of(resource) else {
                continue;
            };

            let translated = translate(pod, resource, &class.metadata.name);
            let mut requests = Vec::new();

            for request in &translated.requests {
                let options = DeviceSubRequest::all(request, &pod.metadata.key(), inventory)?;

                requests.push(DeviceRequest {
                    claim: all.unallocated.len(),
                    constraints: &[],
                    options,
                });
            }

            all.extended.push(ExtendedResource {
                resource: resource.clone(),
                translated,
                requests,
            });
        }

        Ok(all)
    }

    fn add(&mut self, claim: &'a Arc<DeviceObject>) -> Result<(), String> {
        let key = claim.metadata.key();

        if let Some(allocation) = at(&claim.tree, "status.allocation") {
            if self.other_users(claim) >= CONSUMERS_MAX {
                return Err("resourceclaim in use".to_owned());
            }

            self.allocated.push((claim, NodeScope::of(allocation)));
            return Ok(());
        }

        if self.inventory.allocating.contains(&claim.metadata.uid) {
            return Err(format!(
                "resource claim {key} is in the process of being allocated"
            ));
        }

        let constraints = list_at(&claim.tree, "spec.devices.constraints");

        for request in list_at(&claim.tree, "spec.devices.requests") {
            let options = DeviceSubRequest::all(request, &key, self.inventory)?;

            self.requests.push(DeviceRequest {
                claim: self.unallocated.len(),
                constraints,
                options,
            });
        }

        self.unallocated.push(claim);
        Ok(())
    }

    fn other_users(&self, claim: &DeviceObject) -> usize {
        list_at(&claim.tree, "status.reservedFor")
            .iter()
            .filter(|user| user["uid"] != self.pod.metadata.uid)
            .count()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.allocated.is_empty() && self.unallocated.is_empty() && self.extended.is_empty()
    }

    /// Returns the reason against a node with these resources of its own.
    pub(crate) fn reject(&self, node: &Node, allocatable: &ResourceAmounts) -> Option<NodeRejection> {
        if self.is_empty() {
            return None;
        }

        let reason = match self.search(node, allocatable, &self.retreats) {
            Err(DeviceSearchError::Unavailable) => "cannot allocate all claims",
            Err(DeviceSearchError::LimitExceeded) => "timed out trying to allocate devices",
            Err(DeviceSearchError::Selector(why)) => {
                self.failure.get_or_init(|| why);
                "cannot allocate all claims"
            }
            Ok(_) => {
                let (claim, _) = self.allocated.iter().find(|(_, reach)| !reach.includes(node))?;

                if self.other_users(claim) == 0 {
                    self.misplaced.get_or_init(|| Arc::clone(claim));
                }

                "resourceclaim not available on the node"
            }
        };

        Some(NodeRejection::new(
            SchedulerPlugin::DynamicResources,
            reason,
            true,
        ))
    }

    /// Higher the more of the preferred alternatives a suitable node has.
    pub(crate) fn score(&self, node: &Node, allocatable: &ResourceAmounts) -> i64 {
        if self.requests.iter().all(|request| request.options.len() == 1) {
            return 0;
        }

        let mut picks = self.search(node, allocatable, &Cell::new(0)).unwrap_or_default();
        picks.dedup_by(|one, other| std::ptr::eq(one.option, other.option));

        let chosen = picks
            .iter()
            .filter(|pick| pick.option.name.contains('/'))
            .map(|pick| pick.option.rank);

        let earlier = self.allocated.iter().flat_map(|(claim, _)| ranks(&claim.tree));

        let points: usize = chosen
            .chain(earlier)
            .map(|rank| ALTERNATIVES_MAX.saturating_sub(rank))
            .sum();

        i64::try_from(points).unwrap_or(0)
    }

    /// What must be written for a node. `None` if the node is not suitable.
    pub(crate) fn choose(&self, node: &Node, allocatable: &ResourceAmounts) -> Option<Vec<ClaimReservation>> {
        let picks = self.search(node, allocatable, &Cell::new(0)).ok()?;

        let of_claim = |at: usize, owner: &str, configs: &[Value]| {
            let picks: Vec<&ChosenDevice<'_>> = picks.iter().filter(|pick| pick.claim == at).collect();
            allocation(&picks, owner, configs, &node.metadata.name)
        };

        let existing = |claim: &Arc<DeviceObject>, allocation| ClaimReservation {
            claim: ReservedClaim::Existing(Arc::clone(claim)),
            allocation,
        };

        let mut all: Vec<ClaimReservation> = self
            .allocated
            .iter()
            .map(|(claim, _)| existing(claim, Value::Null))
            .collect();

        for (at, claim) in self.unallocated.iter().enumerate() {
            all.push(existing(
                claim,
                of_claim(
                    at,
                    &claim.metadata.uid,
                    list_at(&claim.tree, "spec.devices.config"),
                ),
            ));
        }

        let mut requests = Vec::new();
        let mut mappings = Vec::new();

        for extended in self
            .extended
            .iter()
            .filter(|extended| allocatable.get(&extended.resource) == 0)
        {
            requests.extend_from_slice(&extended.translated.requests);
            mappings.extend_from_slice(&extended.translated.mappings);
        }

        if !requests.is_empty() {
            let allocation = of_claim(self.unallocated.len(), &self.pod.metadata.uid, &[]);

            all.push(ClaimReservation {
                claim: ReservedClaim::Extended { requests, mappings },
                allocation,
            });
        }

        Some(all)
    }

    fn search(
        &self,
        node: &Node,
        allocatable: &ResourceAmounts,
        retreats: &Cell<usize>,
    ) -> Result<Vec<ChosenDevice<'_>>, DeviceSearchError> {
        let extended = self
            .extended
            .iter()
            .filter(|extended| allocatable.get(&extended.resource) == 0);

        let requests: Vec<&DeviceRequest<'_>> = self
            .requests
            .iter()
            .chain(extended.flat_map(|extended| &extended.requests))
            .collect();

        if requests.is_empty() {
            Ok(Vec::new())
        } else {
            search(self.inventory, node, &requests, retreats)
        }
    }
}
