//! The devices, classes and claims of the cluster, and which devices are in use. Each change updates it in place.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_objects::tree::{list_at, str_at};
use controller_runtime::ObjectKey;
use json_tree::Value;
use kinds::resource_claims::CelDeviceSelector;
use parking_lot::Mutex;

use super::capacity::{ConsumedCapacity, amount, entries};
use super::slice::{DevicePoolId, NumberedSelector, ResourceSlice, SliceDevice};
use crate::scheduler::view::Node;
use crate::views::{MetadataOnly, WithTree};

/// A ResourceClaim or a DeviceClass.
pub(crate) type DeviceObject = WithTree<MetadataOnly>;

/// Number of compiled expressions that are kept.
const SELECTORS_MAX: usize = 256;
/// Each class provides the extended resource with this prefix and its name.
const CLASS_RESOURCE: &str = "deviceclass.resource.kubernetes.io/";

#[derive(Debug, Default)]
pub(crate) struct DeviceInventory {
    pub(crate) classes: BTreeMap<ObjectKey, Arc<DeviceObject>>,
    pub(crate) rules: super::rules::DeviceTaintRules,
    claims: BTreeMap<ObjectKey, Arc<DeviceObject>>,
    slices: BTreeMap<String, Arc<ResourceSlice>>,
    pools: BTreeMap<DevicePoolId, DevicePool>,
    /// The pools with slices for a node. The empty name has those with slices for several nodes.
    by_node: BTreeMap<String, BTreeSet<DevicePoolId>>,
    /// Uids of the claims whose allocation is being written.
    pub(super) allocating: BTreeSet<String>,
    /// Compiled expressions, and the number of the last one.
    selectors: Mutex<(BTreeMap<String, NumberedSelector>, u64)>,
}

#[derive(Debug, Default)]
pub(super) struct DevicePool {
    slices: BTreeMap<String, Arc<ResourceSlice>>,
    /// The slices of the latest generation. Empty while some are missing or they contradict each other.
    pub(super) current: Vec<Arc<ResourceSlice>>,
    /// Whether a pod may have to wait for a driver before it can use a device.
    pub(super) has_binding_conditions: bool,
    /// The allocated devices by name.
    pub(super) used: BTreeMap<String, DeviceUsage>,
}

#[derive(Debug, Default)]
pub(super) struct DeviceUsage {
    /// Number of allocations of the whole device. One that is being written counts twice for a moment.
    pub(super) whole: i64,
    shares: i64,
    pub(super) consumed: ConsumedCapacity,
}

impl DeviceInventory {
    pub(crate) fn claim(&self, key: &ObjectKey) -> Option<&Arc<DeviceObject>> {
        self.claims.get(key)
    }

    /// Replaces or removes a claim. Returns whether devices became free.
    pub(crate) fn set_claim(&mut self, key: ObjectKey, claim: Option<Arc<DeviceObject>>) -> bool {
        let old = self.claims.remove(&key);

        let [before, after] = [&old, &claim].map(|claim| {
            claim
                .as_ref()
                .map_or(&Value::Null, |claim| &claim.tree["status"]["allocation"])
        });

        self.count(before, -1);
        self.count(after, 1);
        let freed = !before.is_null() && before != after;
        self.claims.extend(claim.map(|claim| (key, claim)));
        freed
    }

    /// Counts the devices of an allocation `by` times more.
    pub(super) fn count(&mut self, allocation: &Value, by: i64) {
        for result in list_at(allocation, "devices.results")
            .iter()
            .filter(|result| result["adminAccess"] != true)
        {
            let id = (
                str_at(result, "driver").to_owned(),
                str_at(result, "pool").to_owned(),
            );

            let pool = self.pools.entry(id.clone()).or_default();
            let name = str_at(result, "device");
            let used = pool.used.entry(name.to_owned()).or_default();

            let count = if result["shareID"].is_null() {
                &mut used.whole
            } else {
                &mut used.shares
            };

            *count += by;
            assert!(*count >= 0, "a device is released only after it was counted");

            for (capacity, taken) in entries(&result["consumedCapacity"]) {
                *used.consumed.entry(capacity.clone()).or_default() += i128::from(by) * amount(taken);
            }

            if used.whole == 0 && used.shares == 0 {
                pool.used.remove(name);
            }

            self.drop_if_empty(&id);
        }
    }

    /// Replaces or removes a slice.
    pub(crate) fn set_slice(&mut self, name: &str, slice: Option<Arc<ResourceSlice>>) {
        if let Some(old) = self.slices.remove(name) {
            let pool = self.pools.get_mut(&old.pool).expect("a slice has a pool");
            pool.slices.remove(name);
            pool.update();
            let pools = self.by_node.entry(old.node.clone()).or_default();

            if !pool.slices.values().any(|other| other.node == old.node) {
                pools.remove(&old.pool);
            }

            if pools.is_empty() {
                self.by_node.remove(&old.node);
            }

            self.drop_if_empty(&old.pool);
        }

        let Some(slice) = slice else { return };
        let pool = self.pools.entry(slice.pool.clone()).or_default();
        pool.slices.insert(name.to_owned(), Arc::clone(&slice));
        pool.update();

        self.by_node
            .entry(slice.node.clone())
            .or_default()
            .insert(slice.pool.clone());

        self.slices.insert(name.to_owned(), slice);
    }

    fn drop_if_empty(&mut self, id: &DevicePoolId) {
        if self
            .pools
            .get(id)
            .is_some_and(|pool| pool.slices.is_empty() && pool.used.is_empty())
        {
            self.pools.remove(id);
        }
    }

    /// The pools that may have devices for a node.
    pub(super) fn pools(&self, node: &str) -> impl Iterator<Item = (&DevicePoolId, &DevicePool)> {
        static NONE: BTreeSet<DevicePoolId> = BTreeSet::new();
        let of = |node: &str| self.by_node.get(node).unwrap_or(&NONE);

        of(node)
            .union(of(""))
            .filter_map(|id| self.pools.get_key_value(id))
    }

    /// The class that provides an extended resource: the newest one, and of those the first by name.
    pub(crate) fn class_of(&self, resource: &str) -> Option<&Arc<DeviceObject>> {
        if let Some(name) = resource.strip_prefix(CLASS_RESOURCE) {
            return self.classes.get(&ObjectKey::new("", name));
        }

        let named = self
            .classes
            .values()
            .rev()
            .filter(|class| class.tree["spec"]["extendedResourceName"] == resource);

        named.max_by_key(|class| class.metadata.creation_timestamp)
    }

    pub(super) fn selector(&self, expression: &str) -> Result<NumberedSelector, String> {
        let (known, last) = &mut *self.selectors.lock();

        if let Some(selector) = known.get(expression) {
            return Ok(selector.clone());
        }

        if known.len() == SELECTORS_MAX {
            known.clear();
        }

        *last += 1;

        let selector = NumberedSelector {
            number: *last,
            program: CelDeviceSelector::compile(expression)?,
        };

        known.insert(expression.to_owned(), selector.clone());
        Ok(selector)
    }
}

impl DevicePool {
    pub(super) fn devices(&self) -> impl Iterator<Item = &SliceDevice> {
        self.current.iter().flat_map(|slice| &slice.devices)
    }

    /// Whether the pool concerns a node, and its devices are not known.
    pub(super) fn is_pending(&self, node: &Node) -> bool {
        let concerns = |slice: &Arc<ResourceSlice>| {
            slice.node == node.metadata.name || slice.devices.iter().any(|device| device.reach.includes(node))
        };

        self.current.is_empty() && self.slices.values().any(concerns)
    }

    fn update(&mut self) {
        let latest = self.slices.values().map(|slice| slice.generation).max();

        self.current = self
            .slices
            .values()
            .filter(|slice| Some(slice.generation) == latest)
            .cloned()
            .collect();

        let is_complete = self
            .current
            .iter()
            .all(|slice| usize::try_from(slice.count) == Ok(self.current.len()));

        if !is_complete || !self.is_consistent() {
            self.current.clear();
        }

        let waits = self
            .devices()
            .any(|device| !list_at(&device.tree, "bindingConditions").is_empty());

        self.has_binding_conditions = waits;
    }

    /// Whether the names of devices and counter sets are unique, and each consumed counter exists.
    fn is_consistent(&self) -> bool {
        let mut names = BTreeSet::new();
        let mut sets = BTreeMap::new();
        let mut declared = self.current.iter().flat_map(|slice| &slice.counters);

        let mut consumed = self
            .devices()
            .flat_map(|device| list_at(&device.tree, "consumesCounters"));

        self.devices().all(|device| names.insert(device.name.as_str()))
            && declared.all(|set| sets.insert(str_at(set, "name"), &set["counters"]).is_none())
            && consumed.all(|wanted| {
                let set = sets.get(str_at(wanted, "counterSet"));
                set.is_some_and(|set| entries(&wanted["counters"]).all(|(name, _)| set.get(name).is_some()))
            })
    }
}
