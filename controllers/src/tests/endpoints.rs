//! How the controllers for endpoints deal with other writers, with failures and with the zones of nodes.

use api_objects::tree::{list_at, str_at};
use json_tree::{Value, json};

use super::spy::{Spy, only, refusal};
use super::{FakeApi, add_node, pass};
use crate::ControllerName;

const MODE: &str = "service.kubernetes.io/topology-mode";

/// The controllers, and a Service that selects the pods of [`add_pod`].
fn start(api: &FakeApi) -> Spy {
    let spec = json!({
        "clusterIP": "10.96.0.9", "ipFamilies": ["IPv4"], "selector": { "app": "web" },
        "ports": [{ "port": 80, "protocol": "TCP", "targetPort": 80 }],
    });

    api.merge(
        "services",
        "web",
        json!({ "metadata": { "namespace": "a" }, "spec": spec }),
    );

    Spy::lead(api, only(&[ControllerName::Endpoints]))
}

fn add_pod(api: &FakeApi, number: u8, node: &str) {
    let pod = json!({
        "metadata": { "uid": number.to_string(), "labels": { "app": "web" } },
        "spec": { "nodeName": node },
        "status": {
            "podIPs": [{ "ip": format!("10.1.0.{number}") }, { "ip": format!("fd00::{number}") }],
            "conditions": [{ "type": "Ready", "status": "True" }],
        },
    });

    api.merge("pods", &format!("p{number}"), pod);
}

/// The only slice of the controller.
fn slice(api: &FakeApi) -> Value {
    let mut slices = api.all("endpointslices");
    slices.retain(|slice| slice["metadata"]["name"] != "foreign");
    assert_eq!(slices.len(), 1, "{slices:?}");
    slices.remove(0)
}

#[tokio::test(start_paused = true)]
async fn what_another_client_changes_or_deletes_is_restored() {
    let api = FakeApi::new();

    let labels =
        json!({ "kubernetes.io/service-name": "web", "endpointslice.kubernetes.io/managed-by": "mesh" });

    let foreign = json!({ "metadata": { "namespace": "a", "labels": labels }, "addressType": "IPv4" });
    let foreign = api.merge("endpointslices", "foreign", foreign);
    add_pod(&api, 1, "n");
    let spy = start(&api);
    pass(5).await;
    let first = slice(&api);
    let subsets = api.get("endpoints", "web")["subsets"].clone();

    assert_eq!(
        (list_at(&first, "endpoints").len(), subsets.is_array()),
        (1, true)
    );

    let name = str_at(&first, "metadata.name");
    api.merge("endpointslices", name, json!({ "endpoints": [] }));

    // Without its label, only the name says that the object was the controller's.
    api.merge("endpoints", "web", json!({ "metadata": { "labels": null } }));
    api.delete("endpoints", "web");
    pass(5).await;
    assert_eq!(slice(&api)["endpoints"], first["endpoints"]);
    assert_eq!(api.get("endpoints", "web")["subsets"], subsets);
    api.delete("endpointslices", name);
    pass(5).await;
    assert_eq!(slice(&api)["endpoints"], first["endpoints"]);
    assert_eq!(api.get("endpointslices", "foreign"), foreign);

    spy.assert_metrics(&[
        "endpoint_slice_controller_changes{operation=\"create\"} 2",
        "endpoint_slice_controller_changes{operation=\"update\"} 1",
        "endpoint_slice_controller_endpoints_added_per_sync_sum 3",
        "endpoint_slice_controller_endpoints_desired 1",
        "endpoint_slice_controller_num_endpoint_slices 1",
    ]);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_planned_from_a_cache_that_lacks_the_last_write() {
    let api = FakeApi::new();
    let spy = start(&api);
    spy.freeze(&["endpoints", "endpointslices"]);
    pass(1).await;
    add_pod(&api, 1, "n");
    pass(5).await;
    assert_eq!(spy.writes("/endpoints").len(), 2, "one creation of each kind");
    spy.freeze(&[]);
    pass(5).await;
    assert_eq!(list_at(&slice(&api), "endpoints").len(), 1);
    assert_eq!(list_at(&api.get("endpoints", "web"), "subsets").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_failed_write_causes_an_event_unless_the_namespace_terminates() {
    for (cause, expect) in [("Other", 1), ("NamespaceTerminating", 0)] {
        let api = FakeApi::new();
        let spy = start(&api);
        let (code, mut status) = refusal(403, "Forbidden");
        status["details"] = json!({ "causes": [{ "reason": cause }] });
        spy.answer(move |call| call.path.contains("/a/endpoints").then(|| (code, status.clone())));
        pass(1).await;

        for reason in ["FailedToUpdateEndpointSlices", "FailedToCreateEndpoint"] {
            // While time stands still, two events get one name, and the second is sent again.
            let stored = api
                .all("events")
                .into_iter()
                .filter(|event| event["reason"] == reason);

            assert_eq!(stored.count(), expect, "{cause} {reason}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_failure_in_one_family_does_not_hold_back_the_other() {
    let api = FakeApi::new();
    add_pod(&api, 1, "n");
    let spy = start(&api);

    api.merge(
        "services",
        "web",
        json!({ "spec": { "ipFamilies": ["IPv4", "IPv6"] } }),
    );

    spy.answer(|call| (call.body["addressType"] == "IPv4").then(|| refusal(403, "Forbidden")));
    pass(1).await;
    assert_eq!(slice(&api)["addressType"], "IPv6");
}

#[tokio::test(start_paused = true)]
async fn addresses_that_are_not_mirrored_cause_events() {
    let api = FakeApi::new();

    let ips = (0..=1000)
        .map(|number| format!("fd00::{number}"))
        .chain(["none".to_owned()]);

    let subset = json!({ "addresses": ips.map(|ip| json!({ "ip": ip })).collect::<Vec<_>>() });
    api.merge("services", "db", json!({ "metadata": { "namespace": "a" } }));

    api.merge(
        "endpoints",
        "db",
        json!({ "metadata": { "namespace": "a" }, "subsets": [subset] }),
    );

    let spy = Spy::lead(&api, only(&[ControllerName::Endpoints]));
    pass(1).await;
    let invalid = spy.events("InvalidIPAddress");

    assert_eq!(
        invalid,
        ["Skipped 1 invalid IP addresses when mirroring to EndpointSlices"]
    );

    assert!(spy.events("TooManyAddressesToMirror")[0].ends_with(" 2 addresses were skipped"));
}

#[tokio::test(start_paused = true)]
async fn hints_follow_the_annotation_and_the_cpus_of_the_zones() {
    let api = FakeApi::new();

    let set_node = |name: &str, cpu: &str| {
        add_node(&api, name);
        let labels = json!({ "topology.kubernetes.io/zone": name });
        let node = json!({ "metadata": { "labels": labels }, "status": { "allocatable": { "cpu": cpu } } });
        api.merge("nodes", name, node);
    };

    let served = async || {
        pass(5).await;
        let slice = slice(&api);

        let hints = list_at(&slice, "endpoints")
            .iter()
            .map(|one| &one["hints"]["forZones"][0]["name"]);

        hints.map(|zone| zone.as_str().unwrap_or("-")).collect::<String>()
    };

    let annotate = |mode: &str| {
        let spec = json!({ "trafficDistribution": "PreferSameZone" });

        api.merge(
            "services",
            "web",
            json!({ "metadata": { "annotations": { MODE: mode } }, "spec": spec }),
        );
    };

    ["a", "b"].into_iter().for_each(|name| set_node(name, "2"));

    (1..)
        .zip(["a", "a", "a", "b"])
        .for_each(|(number, node)| add_pod(&api, number, node));

    let spy = start(&api);
    annotate("Auto");
    assert_eq!(served().await, "baab");
    assert_eq!(spy.writes("/endpointslices").len(), 1);
    assert_eq!(spy.events("TopologyAwareHintsEnabled").len(), 1);
    set_node("a", "6");
    assert_eq!(served().await, "aaab");
    set_node("c", "0");
    assert_eq!(served().await, "----");
    api.delete("nodes", "c");
    set_node("a", "2");
    assert_eq!(served().await, "baab");
    annotate("Disabled");
    assert_eq!(served().await, "aaab");
    let warnings = spy.events("TopologyAwareHintsDisabled");

    assert!(
        warnings[0].starts_with("Insufficient Node information"),
        "{warnings:?}"
    );

    assert_eq!(
        warnings[1..],
        ["Topology Aware Hints has been disabled, addressType: IPv4"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_new_pods_is_combined_and_a_lost_pod_is_not() {
    let api = FakeApi::new();
    (1..230).for_each(|number| add_pod(&api, number, "n"));
    let spy = start(&api);

    let shown = async || {
        tokio::time::sleep(std::time::Duration::from_millis(220)).await;
        let subsets = api.get("endpoints", "web")["subsets"].take();

        [
            api.all("endpointslices")
                .iter()
                .map(|slice| list_at(slice, "endpoints").len())
                .sum(),
            list_at(&subsets[0], "addresses").len(),
        ]
    };

    pass(5).await;
    add_pod(&api, 230, "n");
    assert_eq!(shown().await, [230; 2]);

    for number in 231..=250 {
        add_pod(&api, number, "n");
        shown().await;
    }

    let writes = spy.writes("/endpoints").len();
    assert!(writes <= 2 * 10, "{writes}");
    api.delete("pods", "p1");
    assert_eq!(shown().await, [249; 2]);
    add_pod(&api, 251, "n");
    pass(1).await;
    assert_eq!(shown().await, [250; 2]);
}
