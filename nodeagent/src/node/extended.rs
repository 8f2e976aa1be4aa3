//! Extended resources that an administrator writes into the capacity of a node. The scheduler reads `allocatable`, which the node
//! derives from it.

use json_tree::Map;
use k8s_openapi::api::core::v1::Node;

/// The merge patch for `status.allocatable`; empty if it is right. The resources of device plugins are left alone, because only
/// their healthy devices are allocatable.
pub fn allocatable_patch(node: &Node, has_plugin: impl Fn(&str) -> bool) -> Map {
    let status = node.status.as_ref();
    let capacity = status.and_then(|status| status.capacity.as_ref());
    let allocatable = status.and_then(|status| status.allocatable.as_ref());

    let names = capacity
        .into_iter()
        .chain(allocatable)
        .flat_map(|amounts| amounts.keys());

    let is_extended =
        |name: &&String| name.contains('/') && !name.contains("kubernetes.io/") && !has_plugin(name);

    let change = |name: &String| {
        let [wanted, present] = [capacity, allocatable].map(|amounts| amounts?.get(name));
        (wanted != present).then(|| (name.clone(), wanted.map(|amount| amount.0.clone()).into()))
    };

    names.filter(is_extended).filter_map(change).collect()
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn extended_resources_are_allocatable_as_long_as_they_are_in_the_capacity() {
        let status = json!({
            "capacity": {"cpu": "2", "a.example/new": "4", "a.example/same": "1", "a.example/more": "3", "a.example/gpu": "2"},
            "allocatable": {"cpu": "1", "a.example/gone": "4", "a.example/same": "1", "a.example/more": "2", "a.example/gpu": "1"},
        });

        let node = json_tree::from_value(json!({"status": status})).expect("a node");
        let patch = allocatable_patch(&node, |name| name == "a.example/gpu");

        assert_eq!(
            json_tree::Value::from(patch),
            json!({"a.example/new": "4", "a.example/more": "3", "a.example/gone": null})
        );
    }
}
