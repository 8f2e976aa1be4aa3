//! The ResourceClaims of pods are created, reserved and given up.

use json_tree::{Value, json};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::proxy::{Fault, Proxy};
use super::start_scheduler;
use crate::tests::{FakeApi, add_node, lead, pass};
use crate::{ControllerName, ControllerOptions};

const CLAIMS: &str = "resourceclaims";

/// Adds a claim with one allocated device.
fn add_claim(api: &FakeApi, name: &str, mut result: Value) {
    result["driver"] = json!("x.io");
    result["pool"] = json!("p");
    result["device"] = json!("d");
    let status = json!({ "allocation": { "devices": { "results": [result] } } });

    api.merge(
        CLAIMS,
        name,
        json!({ "metadata": { "namespace": "a" }, "status": status }),
    );
}

#[tokio::test(start_paused = true)]
async fn a_missing_template_does_not_delay_the_other_claims() {
    let api = FakeApi::new();

    api.merge(
        "resourceclaimtemplates",
        "t",
        json!({ "metadata": { "namespace": "a" }, "spec": { "spec": {} } }),
    );

    let wanted = |name: &str, template: &str| json!({ "name": name, "resourceClaimTemplateName": template });

    api.merge(
        "pods",
        "db",
        json!({ "spec": { "resourceClaims": [wanted("one", "gone"), wanted("two", "t")] } }),
    );

    let _leading = lead(&api, &[ControllerName::ResourceClaim]);
    pass(10).await;

    let names: Vec<Value> = api
        .all(CLAIMS)
        .iter()
        .map(|claim| claim["metadata"]["generateName"].clone())
        .collect();

    assert_eq!(names, ["db-two-"]);

    assert_eq!(
        api.get("pods", "db")["status"]["resourceClaimStatuses"][0]["name"],
        "two"
    );
}

#[tokio::test(start_paused = true)]
async fn a_pod_with_a_node_gets_a_named_claim_but_not_the_generated_claim_of_another_pod() {
    let api = FakeApi::new();

    ["named", "foreign"]
        .into_iter()
        .for_each(|name| add_claim(&api, name, json!({})));

    let claims = json!([{ "name": "one", "resourceClaimTemplateName": "t" }, { "name": "two", "resourceClaimName": "named" }]);
    let status = json!({ "resourceClaimStatuses": [{ "name": "one", "resourceClaimName": "foreign" }] });

    api.merge(
        "pods",
        "db",
        json!({ "spec": { "nodeName": "east", "resourceClaims": claims }, "status": status }),
    );

    let _leading = lead(&api, &[ControllerName::ResourceClaim]);
    pass(10).await;
    assert_eq!(api.get(CLAIMS, "named")["status"]["reservedFor"][0]["name"], "db");
    assert_eq!(api.get(CLAIMS, "foreign")["status"]["reservedFor"], Value::Null);
}

#[tokio::test(start_paused = true)]
async fn a_pod_waits_for_the_binding_conditions_and_a_failure_ends_only_its_reservation() {
    for (condition, node, users) in [("Attached", json!("east"), 1), ("Broken", Value::Null, 0)] {
        let api = FakeApi::new();
        add_node(&api, "east");

        add_claim(
            &api,
            "c",
            json!({ "bindingConditions": ["Attached"], "bindingFailureConditions": ["Broken"] }),
        );

        let claims = json!([{ "name": "one", "resourceClaimName": "c" }]);

        api.merge(
            "pods",
            "db",
            json!({ "spec": { "schedulerName": "default-scheduler", "resourceClaims": claims } }),
        );

        let _scheduling = start_scheduler(&api);
        pass(5).await;
        assert_eq!(api.get("pods", "db")["spec"]["nodeName"], Value::Null);

        // The cordon prevents another attempt.
        api.merge("nodes", "east", json!({ "spec": { "unschedulable": true } }));
        pass(5).await;
        let conditions = json!([{ "type": condition, "status": "True" }]);
        let devices = json!([{ "driver": "x.io", "pool": "p", "device": "d", "conditions": conditions }]);
        api.merge(CLAIMS, "c", json!({ "status": { "devices": devices } }));
        pass(20).await;
        assert_eq!(api.get("pods", "db")["spec"]["nodeName"], node);

        assert_eq!(
            api.get(CLAIMS, "c")["status"]["reservedFor"]
                .as_array()
                .map(Vec::len),
            Some(users)
        );
    }
}

fn lead_through(proxy: &Proxy) -> DropGuard {
    let options = ControllerOptions {
        controllers: vec![ControllerName::ResourceClaim],
        ..ControllerOptions::new(String::new())
    };

    let cancel = CancellationToken::new();
    tokio::spawn(crate::run(|_| proxy.client(), options, cancel.clone()));
    cancel.drop_guard()
}

/// Adds pods with a node, and reserves the claim `c` for them.
fn add_users(api: &FakeApi, names: &[&str]) {
    let user = |name: &&str| {
        let pod = api.merge("pods", name, json!({ "spec": { "nodeName": "east" } }));
        json!({ "resource": "pods", "name": name, "uid": pod["metadata"]["uid"] })
    };

    let users: Vec<Value> = names.iter().map(user).collect();
    api.merge(CLAIMS, "c", json!({ "status": { "reservedFor": users } }));
}

fn set_taints(api: &FakeApi, is_tainted: bool) {
    let taints = is_tainted
        .then(|| json!([{ "key": "hot", "effect": "NoExecute", "timeAdded": "2026-01-01T00:00:00Z" }]));

    let spec =
        json!({ "driver": "x.io", "pool": { "name": "p" }, "devices": [{ "name": "d", "taints": taints }] });

    api.merge("resourceslices", "s", json!({ "spec": spec }));
}

#[tokio::test(start_paused = true)]
async fn a_claim_that_was_created_before_a_failure_is_not_created_again() {
    let api = FakeApi::new();
    let proxy = Proxy::to(&api);

    api.merge(
        "resourceclaimtemplates",
        "t",
        json!({ "metadata": { "namespace": "a" }, "spec": { "spec": {} } }),
    );

    let wanted = json!([{ "name": "one", "resourceClaimTemplateName": "t" }]);

    let uid =
        api.merge("pods", "db", json!({ "spec": { "resourceClaims": wanted } }))["metadata"]["uid"].clone();

    let metadata = json!({
        "namespace": "a",
        "annotations": { "resource.kubernetes.io/pod-claim-name": "one" },
        "ownerReferences": [{ "apiVersion": "v1", "kind": "Pod", "name": "db", "uid": uid, "controller": true }],
    });

    api.merge(CLAIMS, "db-one-x", json!({ "metadata": metadata }));
    let _leading = lead_through(&proxy);
    pass(10).await;
    assert_eq!(proxy.bodies("POST resourceclaims").len(), 0);

    assert_eq!(
        api.get("pods", "db")["status"]["resourceClaimStatuses"][0]["resourceClaimName"],
        "db-one-x"
    );
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_the_cache_lacks_keeps_its_reservation_if_the_server_has_it() {
    let api = FakeApi::new();
    let proxy = Proxy::to(&api);
    add_claim(&api, "c", json!({}));
    add_users(&api, &["new", "gone"]);
    api.delete("pods", "gone");
    proxy.fail("GET pods", Fault::Empty);
    let _leading = lead_through(&proxy);
    pass(10).await;
    let users = api.get(CLAIMS, "c")["status"]["reservedFor"].clone();
    assert_eq!((&users[0]["name"], &users[1]), (&json!("new"), &Value::Null));
}

#[tokio::test(start_paused = true)]
async fn the_removal_of_a_taint_cancels_the_eviction() {
    for stays_tainted in [true, false] {
        let api = FakeApi::new();

        add_claim(
            &api,
            "c",
            json!({ "tolerations": [{ "key": "hot", "tolerationSeconds": 20 }] }),
        );

        add_users(&api, &["db"]);
        set_taints(&api, true);
        let _leading = lead(&api, &[ControllerName::ResourceClaim]);
        pass(5).await;
        assert!(!api.get("pods", "db").is_null());
        set_taints(&api, stays_tainted);
        pass(60).await;
        assert_eq!(api.get("pods", "db").is_null(), stays_tainted);
    }
}

#[tokio::test(start_paused = true)]
async fn each_pod_of_a_tainted_device_is_marked_and_deleted_by_its_uid_whatever_happens_to_the_others() {
    let api = FakeApi::new();
    let proxy = Proxy::to(&api);
    add_claim(&api, "c", json!({}));
    add_users(&api, &["first", "second"]);
    set_taints(&api, true);
    proxy.fail("DELETE pods/first", Fault::Refused);
    let _leading = lead_through(&proxy);
    pass(2).await;
    let first = api.get("pods", "first");
    assert_eq!(api.get("pods", "second"), Value::Null);

    assert_eq!(
        first["status"]["conditions"][0]["reason"],
        "DeletionByDeviceTaintManager"
    );

    assert_eq!(
        proxy.bodies("DELETE pods/first")[0]["preconditions"]["uid"],
        first["metadata"]["uid"]
    );

    assert!(
        proxy
            .bodies("POST events")
            .iter()
            .any(|event| event["reason"] == "DeviceTaintManagerEviction")
    );

    proxy.repair();
    pass(60).await;
    assert_eq!(api.get("pods", "first"), Value::Null);
}

fn set_rule(api: &FakeApi, generation: i64, effect: &str) {
    api.merge("apiservices", "v1beta2.resource.k8s.io", json!({}));

    let taint =
        json!({ "key": "hot", "effect": effect, "timeAdded": controller_runtime::clock::now().to_string() });

    let spec = json!({ "deviceSelector": { "driver": "x.io" }, "taint": taint });

    api.merge(
        "devicetaintrules",
        "r",
        json!({ "metadata": { "generation": generation }, "spec": spec }),
    );
}

#[tokio::test(start_paused = true)]
async fn a_rule_says_what_it_would_evict_and_evicts_after_the_toleration() {
    let api = FakeApi::new();

    add_claim(
        &api,
        "c",
        json!({ "tolerations": [{ "operator": "Exists", "tolerationSeconds": 60 }] }),
    );

    add_users(&api, &["db", "web"]);
    set_taints(&api, false);
    let _leading = lead(&api, &[ControllerName::ResourceClaim]);

    let after = async |seconds, pods, expected: &str| {
        pass(seconds).await;
        let condition = api.get("devicetaintrules", "r")["status"]["conditions"][0].to_string();

        assert!(
            condition.contains(expected) && api.all("pods").len() == pods,
            "{condition}"
        );
    };

    set_rule(&api, 1, "None");

    after(
        100,
        2,
        "1 published device selected. 1 allocated device selected. 2 pods would be evicted in 1 namespace",
    )
    .await;

    set_rule(&api, 2, "NoExecute");
    after(50, 2, "2 pods need to be evicted in 1 namespace.").await;
    after(50, 0, "2 pods evicted since starting the controller.").await;
    after(0, 0, "Completed").await;
}

#[tokio::test(start_paused = true)]
async fn a_rule_keeps_its_devices_from_being_allocated_whenever_the_gate_was_enabled() {
    for is_late in [false, true] {
        let api = FakeApi::new();
        add_node(&api, "east");
        set_taints(&api, false);
        api.merge("resourceslices", "s", json!({ "spec": { "nodeName": "east" } }));
        api.merge("deviceclasses", "any", json!({ "spec": {} }));
        let exactly = json!({ "deviceClassName": "any", "allocationMode": "ExactCount", "count": 1 });
        let spec = json!({ "devices": { "requests": [{ "name": "one", "exactly": exactly }] } });

        api.merge(
            CLAIMS,
            "c",
            json!({ "metadata": { "namespace": "a" }, "spec": spec }),
        );

        let _scheduling = start_scheduler(&api);

        if is_late {
            pass(60).await;
        }

        set_rule(&api, 1, "NoSchedule");

        if is_late {
            pass(6).await;
        }

        let claims = json!([{ "name": "one", "resourceClaimName": "c" }]);

        api.merge(
            "pods",
            "db",
            json!({ "spec": { "schedulerName": "default-scheduler", "resourceClaims": claims } }),
        );

        pass(20).await;
        assert_eq!(api.get("pods", "db")["spec"]["nodeName"], Value::Null);
        api.delete("devicetaintrules", "r");
        pass(20).await;
        assert_eq!(api.get("pods", "db")["spec"]["nodeName"], "east");
    }
}
