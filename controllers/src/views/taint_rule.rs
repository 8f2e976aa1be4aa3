//! DeviceTaintRules, which a cache finds by the devices that they select.

use std::sync::Arc;

use controller_runtime::Cache;
use json_tree::Value;

use super::tree::{IndexedTree, TreeIndexer};

pub(crate) type DeviceTaintRule = IndexedTree<TaintRuleIndex>;

/// The driver, the pool and the name of a device.
pub(crate) type DeviceId<'a> = [&'a str; 3];

const PARTS: [&str; 3] = ["driver", "pool", "device"];
/// No name has this character.
const ANY: &str = "*";

pub(crate) struct TaintRuleIndex;

impl TreeIndexer for TaintRuleIndex {
    fn groups(rule: &Value) -> Vec<String> {
        selector(rule).map(|parts| parts.join(" ")).into_iter().collect()
    }
}

/// An empty selector selects all devices, and a missing one none.
fn selector(rule: &Value) -> Option<DeviceId<'_>> {
    let selector = &rule["spec"]["deviceSelector"];

    selector
        .is_object()
        .then(|| PARTS.map(|part| selector[part].as_str().unwrap_or(ANY)))
}

/// The device in the result of an allocation.
pub(crate) fn allocated(result: &Value) -> DeviceId<'_> {
    PARTS.map(|part| result[part].as_str().unwrap_or_default())
}

pub(crate) fn selects(rule: &Value, device: DeviceId<'_>) -> bool {
    selector(rule).is_some_and(|parts| {
        parts
            .into_iter()
            .zip(device)
            .all(|(part, own)| part == ANY || part == own)
    })
}

/// The rules that select a device.
pub(crate) fn of_device(rules: &Cache<DeviceTaintRule>, device: DeviceId<'_>) -> Vec<Arc<DeviceTaintRule>> {
    if rules.count() == 0 {
        return Vec::new();
    }

    let selectors =
        (0..8_u8).map(|mask| [0, 1, 2].map(|at: usize| if mask >> at & 1 == 1 { ANY } else { device[at] }));

    selectors
        .flat_map(|parts| rules.group(&parts.join(" ")))
        .collect()
}

#[test]
fn a_rule_selects_the_devices_that_have_all_its_names() {
    use json_tree::json;

    for (selector, expected) in [
        (Value::Null, false),
        (json!({}), true),
        (json!({ "pool": "p" }), true),
        (json!({ "pool": "d" }), false),
        (json!({ "driver": "d", "pool": "p", "device": "a" }), true),
        (json!({ "driver": "d", "device": "b" }), false),
    ] {
        let rule = json!({ "metadata": { "name": "r" }, "spec": { "deviceSelector": selector } });
        let rules = Cache::new();
        rules.insert(controller_runtime::client::decode::<DeviceTaintRule>(&rule.to_string()).unwrap());
        let device = ["d", "p", "a"];

        assert_eq!(
            (selects(&rule, device), of_device(&rules, device).len()),
            (expected, usize::from(expected)),
            "{rule}"
        );
    }
}
