//! Allocations on one node. A result lists `REQUEST=DEVICE` for each claim in turn, or the reason against the node.

use std::sync::Arc;

use api_objects::tree::{list_at, str_at};
use controller_runtime::ObjectKey;
use json_tree::{Value, from_value, json};

use super::claims::DeviceClaims;
use super::extended::translate;
use super::inventory::DeviceInventory;
use crate::scheduler::request::ResourceAmounts;
use crate::scheduler::view::{Node, Pod};

const NONE: &str = "cannot allocate all claims";

/// Allocates the `spec.devices` of a claim once for each expected result, from a slice with these fields.
fn check(mut slice: Value, claim: &Value, expected: &[&str]) {
    let mut inventory = DeviceInventory::default();

    inventory.classes.insert(
        ObjectKey::new("", "c"),
        from_value(json!({ "metadata": { "name": "c" } })).unwrap(),
    );

    slice["driver"] = "x.io".into();
    inventory.set_slice("s", from_value(json!({ "spec": slice })).unwrap());

    let pod: Pod =
        from_value(json!({ "spec": { "resourceClaims": [{ "name": "a", "resourceClaimName": "a" }] } }))
            .unwrap();

    let node: Node = from_value(json!({ "metadata": { "name": "n" } })).unwrap();

    for (number, expected) in expected.iter().enumerate() {
        let claim =
            json!({ "metadata": { "name": "a", "uid": number.to_string() }, "spec": { "devices": claim } });

        inventory.set_claim(
            ObjectKey::new("", "a"),
            Some(Arc::new(from_value(claim).unwrap())),
        );

        let claims = DeviceClaims::of(&pod, &[], &inventory).unwrap();

        if let Some(rejection) = claims.reject(&node, &ResourceAmounts::default()) {
            let reason = claims
                .failure
                .get()
                .map(String::as_str)
                .or(rejection.reasons.iter().next());

            assert_eq!(reason, Some(*expected));
            continue;
        }

        let reservation = claims
            .choose(&node, &ResourceAmounts::default())
            .unwrap()
            .remove(0);

        let shown = |one: &Value| {
            format!(
                "{}={}{}",
                str_at(one, "request"),
                str_at(one, "device"),
                str_at(one, "consumedCapacity.memory")
            )
        };

        let results: Vec<String> = list_at(&reservation.allocation, "devices.results")
            .iter()
            .map(shown)
            .collect();

        assert_eq!(results.join(" "), *expected);
        reservation.hold(&mut inventory);
    }
}

/// Devices d0, d1, … on these NUMA nodes.
fn devices(numa: &[i64]) -> Value {
    let device = |(at, numa)| json!({ "name": format!("d{at}"), "attributes": { "numa": { "int": numa } } });
    json!({ "devices": numa.iter().enumerate().map(device).collect::<Vec<_>>() })
}

fn request(name: &str, mut fields: Value) -> Value {
    fields["deviceClassName"] = "c".into();
    json!({ "name": name, "exactly": fields })
}

fn one(fields: Value) -> Value {
    json!({ "requests": [request("r", fields)] })
}

fn selecting(test: &str) -> Value {
    json!({ "selectors": [{ "cel": { "expression": format!("device.attributes['x.io'].{test}") } }] })
}

#[test]
fn a_device_is_allocated_once() {
    check(
        devices(&[0, 0, 1]),
        &one(json!({ "count": 2 })),
        &["r=d0 r=d1", NONE],
    );

    check(devices(&[0, 1]), &one(selecting("numa == 1")), &["r=d1", NONE]);

    check(
        devices(&[0, 1]),
        &one(json!({ "allocationMode": "All" })),
        &["r=d0 r=d1", NONE],
    );

    check(devices(&[]), &one(json!({ "allocationMode": "All" })), &[NONE]);

    check(
        devices(&[0]),
        &one(json!({ "adminAccess": true })),
        &["r=d0", "r=d0"],
    );

    check(devices(&[0; 40]), &one(json!({ "count": 33 })), &[NONE]);

    check(
        devices(&[0]),
        &one(selecting("size == 1")),
        &["claim a: selector #0: CEL runtime error: no such key: size"],
    );
}

#[test]
fn devices_of_other_nodes_and_of_incomplete_pools_are_not_used() {
    check(
        json!({ "nodeName": "other", "devices": [{ "name": "d" }] }),
        &one(json!({})),
        &[NONE],
    );

    check(
        json!({ "pool": { "resourceSliceCount": 2 }, "devices": [{ "name": "d" }] }),
        &one(json!({})),
        &[NONE],
    );

    let mixed = json!([{ "name": "far", "nodeName": "other" }, { "name": "near", "nodeName": "n" }]);

    check(
        json!({ "perDeviceNodeSelection": true, "devices": mixed }),
        &one(json!({})),
        &["r=near", NONE],
    );
}

#[test]
fn the_search_goes_back_for_later_requests_and_constraints() {
    let both = json!({ "requests": [request("any", json!({})), request("first", selecting("numa == 0"))] });
    check(devices(&[0, 1]), &both, &["any=d1 first=d0"]);
    let pair = |kind: &str| json!({ "requests": [request("r", json!({ "count": 2 }))], "constraints": [{ kind: "x.io/numa" }] });
    check(devices(&[0, 1, 1]), &pair("matchAttribute"), &["r=d1 r=d2", NONE]);

    check(
        devices(&[0, 0, 1]),
        &pair("distinctAttribute"),
        &["r=d0 r=d2", NONE],
    );

    let hard =
        json!({ "requests": [request("a", json!({ "count": 10 })), request("b", json!({ "count": 11 }))] });

    check(
        devices(&[0; 20]),
        &hard,
        &["timed out trying to allocate devices"],
    );
}

#[test]
fn alternatives_are_tried_in_order() {
    let option = |name: &str, count: i64| json!({ "name": name, "deviceClassName": "c", "count": count });

    let claim =
        json!({ "requests": [{ "name": "r", "firstAvailable": [option("two", 2), option("one", 1)] }] });

    check(devices(&[0; 3]), &claim, &["r/two=d0 r/two=d1", "r/one=d2", NONE]);
}

#[test]
fn taints_must_be_tolerated() {
    let slice =
        || json!({ "devices": [{ "name": "d", "taints": [{ "key": "hot", "effect": "NoSchedule" }] }] });

    check(slice(), &one(json!({})), &[NONE]);

    check(
        slice(),
        &one(json!({ "tolerations": [{ "key": "hot", "operator": "Exists" }] })),
        &["r=d"],
    );
}

#[test]
fn partitions_and_shares_do_not_exceed_the_hardware() {
    let counters = |size: &str| json!({ "memory": { "value": size } });
    let part = |name: &str, size| json!({ "name": name, "consumesCounters": [{ "counterSet": "gpu", "counters": counters(size) }] });
    let parts = [part("left", "4Gi"), part("whole", "8Gi"), part("right", "4Gi")];

    let slice =
        || json!({ "sharedCounters": [{ "name": "gpu", "counters": counters("8Gi") }], "devices": parts });

    check(slice(), &one(json!({})), &["r=left", "r=right", NONE]);
    check(slice(), &one(json!({ "count": 2 })), &["r=left r=right"]);
    let memory = json!({ "value": "8Gi", "requestPolicy": { "default": "1Gi", "validRange": { "min": "1Gi", "step": "2Gi" } } });
    let slice = || json!({ "devices": [{ "name": "d:", "allowMultipleAllocations": true, "capacity": { "memory": memory } }] });

    check(
        slice(),
        &one(json!({ "capacity": { "requests": { "memory": "2Gi" } } })),
        &["r=d:3Gi", "r=d:3Gi", NONE],
    );

    check(slice(), &one(json!({})), &["r=d:1Gi"]);
}

#[test]
fn a_pool_whose_counters_contradict_each_other_is_not_used() {
    let counters = |name: &str| json!({ name: { "value": "1" } });
    let set = json!({ "name": "gpu", "counters": counters("memory") });

    for (sets, wanted, counter, expected) in [
        (json!([set]), "gpu", "memory", "r=plain"),
        (json!([set, set]), "gpu", "memory", NONE),
        (json!([set]), "other", "memory", NONE),
        (json!([set]), "gpu", "cores", NONE),
    ] {
        let part = json!({ "name": "part", "consumesCounters": [{ "counterSet": wanted, "counters": counters(counter) }] });

        check(
            json!({ "sharedCounters": sets, "devices": [{ "name": "plain" }, part] }),
            &one(json!({})),
            &[expected],
        );
    }
}

#[test]
fn a_request_for_all_devices_leaves_out_the_shared_ones_that_are_full() {
    let shared = |name: &str, size: &str| json!({ "name": name, "allowMultipleAllocations": true, "capacity": { "memory": { "value": size } } });
    let all = one(json!({ "allocationMode": "All", "capacity": { "requests": { "memory": "1Gi" } } }));

    check(
        json!({ "devices": [shared("a:", "1Gi"), shared("b:", "2Gi")] }),
        &all,
        &["r=a:1Gi r=b:1Gi", "r=b:1Gi", NONE],
    );
}

#[test]
fn init_containers_borrow_the_devices_of_later_containers() {
    let asks =
        |name: &str, count: &str| json!({ "name": name, "resources": { "requests": { "x.io/gpu": count } } });

    let spec = json!({ "initContainers": [asks("small", "1"), asks("large", "3")], "containers": [asks("main", "2")] });
    let all = translate(&from_value(json!({ "spec": spec })).unwrap(), "x.io/gpu", "c");

    let counts: Vec<&Value> = all
        .requests
        .iter()
        .map(|request| &request["exactly"]["count"])
        .collect();

    assert_eq!(counts, [1, 2]);

    let uses = all
        .mappings
        .iter()
        .map(|one| (str_at(one, "containerName"), &str_at(one, "requestName")[..11]));

    let expected = [
        ("small", "container-2"),
        ("large", "container-2"),
        ("large", "container-1"),
        ("main", "container-2"),
    ];

    assert_eq!(uses.collect::<Vec<_>>(), expected);
}

/// Each init container was mapped to each later container.
#[test]
fn containers_do_not_multiply_the_requests_for_extended_resources() {
    let containers =
        |count: &str| vec![json!({ "name": "c", "resources": { "requests": { "x.io/gpu": count } } }); 1000];

    let pod = json!({ "spec": { "initContainers": containers("1000"), "containers": containers("1") } });
    let translated = super::extended::translate(&json_tree::from_value(pod).unwrap(), "x.io/gpu", "c");

    assert!(
        (33..100).contains(&translated.requests.len()),
        "too many for a claim"
    );

    assert!(translated.mappings.len() <= 2000);
}
