//! Finds the parts of ResourceClaims that require additional permissions, or that determine which ones apply.

use std::collections::{BTreeMap, BTreeSet};

use json_tree::Value;

use crate::field::FieldPath;
use crate::tree::{at, bool_at, list_at, str_at, strings_at};

/// The path of a request for admin access in a claim or a template.
pub fn admin_request(obj: &Value) -> Option<String> {
    let spec = if at(obj, "spec.spec").is_some() {
        "spec.spec"
    } else {
        "spec"
    };

    let requests = list_at(obj, &format!("{spec}.devices.requests"));

    let index = requests
        .iter()
        .position(|request| bool_at(request, "exactly.adminAccess") == Some(true))?;

    Some(
        FieldPath::new("spec.devices.requests")
            .index(index)
            .child("adminAccess")
            .to_string(),
    )
}

/// The path of a device that was allocated with admin access.
pub fn admin_result(claim: &Value) -> Option<String> {
    const RESULTS: &str = "status.allocation.devices.results";
    let results = list_at(claim, RESULTS);

    let index = results
        .iter()
        .position(|result| bool_at(result, "adminAccess") == Some(true))?;

    Some(
        FieldPath::new(RESULTS)
            .index(index)
            .child("adminAccess")
            .to_string(),
    )
}

/// The node of the claim's devices, if they are all on one node.
pub fn allocated_node(claim: &Value) -> Option<&str> {
    let [term] = list_at(claim, "status.allocation.nodeSelector.nodeSelectorTerms") else {
        return None;
    };

    let [requirement] = list_at(term, "matchFields") else {
        return None;
    };

    let fits = list_at(term, "matchExpressions").is_empty()
        && str_at(requirement, "key") == "metadata.name"
        && str_at(requirement, "operator") == "In";

    match strings_at(requirement, "values")[..] {
        [node] if fits => Some(node),
        _ => None,
    }
}

/// The drivers whose device statuses differ between the two claims.
pub fn changed_drivers<'a>(new: &'a Value, old: &'a Value) -> BTreeSet<&'a str> {
    let key = |device: &'a Value| ["driver", "pool", "device", "shareID"].map(|name| str_at(device, name));
    let after = list_at(new, "status.devices");
    let before = list_at(old, "status.devices");

    let [by_key_after, by_key_before] =
        [after, before].map(|all| all.iter().rev().map(|device| (key(device), device)).collect());

    let differs = |device: &'a Value, others: &BTreeMap<_, &'a Value>| {
        others
            .get(&key(device))
            .is_none_or(|other| !crate::tree::same(Some(other), Some(device)))
    };

    let added = after.iter().filter(|device| differs(device, &by_key_before));
    let removed = before.iter().filter(|device| differs(device, &by_key_after));

    added
        .chain(removed)
        .map(|device| str_at(device, "driver"))
        .collect()
}
