//! CSINodes: the CSI drivers on a node, and the ID of the node for each driver.
//!
//! Upstream: `pkg/registry/storage/csinode`, `pkg/apis/storage/validation`.

use std::collections::{BTreeMap, BTreeSet};

use json_tree::{Value, json};

use crate::columns::{self, TableColumn};
use crate::core::pod::internal;
use crate::driver::driver_name;
use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::meta::{self, IMMUTABLE, NOT_NEGATIVE};
use crate::names::{qualified_name, subdomain_rule};
use crate::tree::{int_at, list_at, remove, same, str_at, strings_at};
use crate::{ResourceDescriptor, Strategy, Subresource};

/// Maximum length of a node's ID for a driver.
const NODE_ID_MAX: usize = 256;

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::integer("Drivers", "Number of drivers on the node."),
    TableColumn::AGE,
];

pub(super) struct CsiNodeStrategy;

impl Strategy for CsiNodeStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("storage.k8s.io", "v1", "csinodes")
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, false, subdomain_rule);
        let mut seen = BTreeSet::new();

        for (index, driver) in list_at(obj, "spec.drivers").iter().enumerate() {
            errors.extend(driver_errors(
                driver,
                &mut seen,
                &FieldPath::new("spec.drivers").index(index),
            ));
        }

        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = self.validate(new);
        let mut by_name: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();

        for now in list_at(new, "spec.drivers") {
            by_name.entry(str_at(now, "name")).or_default().push(now);
        }

        for before in list_at(old, "spec.drivers") {
            let same_name = by_name.remove(str_at(before, "name")).into_iter().flatten();
            errors.extend(same_name.filter_map(|now| fixed_driver(now, before)));
        }

        errors
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        vec![
            columns::name(obj),
            json!(list_at(obj, "spec.drivers").len()),
            columns::age(obj, now),
        ]
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn returns_deleted_object(&self) -> bool {
        true
    }
}

fn driver_errors<'a>(driver: &'a Value, seen: &mut BTreeSet<&'a str>, path: &FieldPath) -> FieldErrors {
    let name = str_at(driver, "name");
    let node = str_at(driver, "nodeID");
    let mut errors = driver_name(name, &path.child("name"));
    let node_path = path.child("nodeID");

    if node.is_empty() {
        errors.push(field::required(&node_path, ""));
    }

    if node.len() > NODE_ID_MAX {
        errors.push(field::invalid(
            &node_path,
            node,
            format!("must be {NODE_ID_MAX} characters or less"),
        ));
    }

    if let Some(count) = int_at(driver, "allocatable.count").filter(|count| *count < 0) {
        errors.push(field::invalid(
            &path.child("allocatable").child("count"),
            count,
            NOT_NEGATIVE,
        ));
    }

    if !seen.insert(name) {
        errors.push(field::duplicate(&path.child("name"), name));
    }

    errors.extend(topology_keys(driver, path));
    errors
}

/// Upstream's errors contain the path of the driver instead of the key.
fn topology_keys(driver: &Value, path: &FieldPath) -> FieldErrors {
    let mut seen = BTreeSet::new();
    let mut errors = FieldErrors::new();

    for key in strings_at(driver, "topologyKeys") {
        if key.is_empty() {
            errors.push(field::required(path, ""));
        }

        if !seen.insert(key) {
            errors.push(field::duplicate(path, key));
        }

        errors.extend(field::invalid_each(path, key, qualified_name(key)));
    }

    errors
}

/// Rejects changes of a driver, except for the number of volumes that the node supports.
fn fixed_driver(now: &Value, before: &Value) -> Option<FieldError> {
    let mut now = now.clone();
    let mut before = before.clone();

    for driver in [&mut now, &mut before] {
        remove(driver, "allocatable");
    }

    let value = || internal::bad_value("CSINodeDriver", Some(&now));

    (!same(Some(&now), Some(&before)))
        .then(|| field::invalid(&FieldPath::new("spec.drivers"), value(), IMMUTABLE))
}
