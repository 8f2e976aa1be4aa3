//! A ResourceSlice, prepared for many searches.

use std::collections::BTreeMap;

use api_objects::node_affinity::NodeSelector;
use api_objects::tree::{at, list_at, str_at};
use controller_runtime::{ObjectMetadata, ObjectView};
use json_tree::Value;
use kinds::resource_claims::CelDeviceSelector;
use parking_lot::Mutex;
use serde::{Deserialize, Deserializer};

use crate::scheduler::view::Node;
use crate::views::{MetadataOnly, WithTree};

/// Number of selectors whose results a device remembers. A cluster has a few for each class.
const RESULTS_MAX: usize = 64;

/// The driver and the name of a pool.
pub(crate) type DevicePoolId = (String, String);

#[derive(Debug)]
pub(crate) struct ResourceSlice {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) pool: DevicePoolId,
    pub(super) generation: i64,
    /// Number of slices of the pool in this generation.
    pub(super) count: u64,
    /// Empty unless all devices belong to one node.
    pub(super) node: String,
    pub(super) counters: Vec<Value>,
    pub(crate) devices: Vec<SliceDevice>,
}

#[derive(Debug)]
pub(crate) struct SliceDevice {
    pub(crate) name: String,
    pub(crate) tree: Value,
    pub(super) reach: NodeScope,
    pub(super) is_shared: bool,
    /// Results by the number of the selector.
    results: Mutex<BTreeMap<u64, bool>>,
}

/// The nodes that can use a device.
#[derive(Debug)]
pub(super) enum NodeScope {
    Node(String),
    Selected(NodeSelector, Value),
    All,
}

/// A compiled expression with a number that no other expression has.
#[derive(Debug, Clone)]
pub(super) struct NumberedSelector {
    pub(super) number: u64,
    pub(super) program: CelDeviceSelector,
}

impl ObjectView for ResourceSlice {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

impl<'de> Deserialize<'de> for ResourceSlice {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        WithTree::<MetadataOnly>::deserialize(deserializer).map(|whole| ResourceSlice::of(&whole))
    }
}

impl ResourceSlice {
    fn of(whole: &WithTree<MetadataOnly>) -> ResourceSlice {
        let spec = &whole.tree["spec"];

        let device = |tree: &Value| SliceDevice {
            name: str_at(tree, "name").to_owned(),
            reach: NodeScope::of(if spec["perDeviceNodeSelection"] == true {
                tree
            } else {
                spec
            }),
            is_shared: tree["allowMultipleAllocations"] == true,
            tree: tree.clone(),
            results: Mutex::default(),
        };

        ResourceSlice {
            metadata: whole.metadata.clone(),
            pool: (
                str_at(spec, "driver").to_owned(),
                str_at(spec, "pool.name").to_owned(),
            ),
            generation: spec["pool"]["generation"].as_i64().unwrap_or(0),
            count: spec["pool"]["resourceSliceCount"].as_u64().unwrap_or(1),
            node: str_at(spec, "nodeName").to_owned(),
            counters: list_at(spec, "sharedCounters").to_vec(),
            devices: list_at(spec, "devices").iter().map(device).collect(),
        }
    }
}

impl SliceDevice {
    pub(super) fn matches(&self, driver: &str, selector: &NumberedSelector) -> Result<bool, String> {
        let mut results = self.results.lock();

        if let Some(known) = results.get(&selector.number) {
            return Ok(*known);
        }

        let matches = selector.program.matches(driver, &self.tree)?;

        if results.len() == RESULTS_MAX {
            results.pop_first();
        }

        results.insert(selector.number, matches);
        Ok(matches)
    }

    /// An attribute by its name with a domain. The slice may leave out the domain of its driver.
    pub(super) fn attribute(&self, driver: &str, name: &str) -> Option<&Value> {
        let attributes = &self.tree["attributes"];

        attributes
            .get(name)
            .or_else(|| attributes.get(name.strip_prefix(driver)?.strip_prefix('/')?))
    }
}

impl NodeScope {
    /// Reads the fields `nodeName` and `nodeSelector` of a slice, a device or an allocation.
    pub(super) fn of(tree: &Value) -> NodeScope {
        match (str_at(tree, "nodeName"), at(tree, "nodeSelector")) {
            ("", None) => NodeScope::All,
            ("", Some(nodes)) => NodeScope::Selected(
                json_tree::from_value(nodes.clone()).unwrap_or_default(),
                nodes.clone(),
            ),
            (name, _) => NodeScope::Node(name.to_owned()),
        }
    }

    pub(super) fn includes(&self, node: &Node) -> bool {
        match self {
            NodeScope::Node(name) => *name == node.metadata.name,
            NodeScope::Selected(nodes, _) => nodes.matches(node.identity()),
            NodeScope::All => true,
        }
    }
}
