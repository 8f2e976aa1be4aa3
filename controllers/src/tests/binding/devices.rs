//! The ResourceClaims of pods are created, reserved and given up.

use serde_json::{Value, json};

use super::start_scheduler;
use crate::Controller;
use crate::tests::{Api, add_node, lead, pass};

const CLAIMS: &str = "resourceclaims";

/// Adds a claim with one allocated device.
fn add_claim(api: &Api, name: &str, mut result: Value) {
    (result["driver"], result["pool"], result["device"]) = (json!("x.io"), json!("p"), json!("d"));
    let status = json!({ "allocation": { "devices": { "results": [result] } } });
    api.merge(CLAIMS, name, json!({ "metadata": { "namespace": "a" }, "status": status }));
}

#[tokio::test(start_paused = true)]
async fn a_missing_template_does_not_delay_the_other_claims() {
    let api = Api::new();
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
    let _leading = lead(&api, &[Controller::ResourceClaim]);
    pass(10).await;
    let names: Vec<Value> =
        api.all(CLAIMS).iter().map(|claim| claim["metadata"]["generateName"].clone()).collect();
    assert_eq!(names, ["db-two-"]);
    assert_eq!(api.get("pods", "db")["status"]["resourceClaimStatuses"][0]["name"], "two");
}

#[tokio::test(start_paused = true)]
async fn a_pod_with_a_node_gets_a_named_claim_but_not_the_generated_claim_of_another_pod() {
    let api = Api::new();
    ["named", "foreign"].into_iter().for_each(|name| add_claim(&api, name, json!({})));
    let claims = json!([{ "name": "one", "resourceClaimTemplateName": "t" }, { "name": "two", "resourceClaimName": "named" }]);
    let status = json!({ "resourceClaimStatuses": [{ "name": "one", "resourceClaimName": "foreign" }] });
    api.merge(
        "pods",
        "db",
        json!({ "spec": { "nodeName": "east", "resourceClaims": claims }, "status": status }),
    );
    let _leading = lead(&api, &[Controller::ResourceClaim]);
    pass(10).await;
    assert_eq!(api.get(CLAIMS, "named")["status"]["reservedFor"][0]["name"], "db");
    assert_eq!(api.get(CLAIMS, "foreign")["status"]["reservedFor"], Value::Null);
}

#[tokio::test(start_paused = true)]
async fn a_pod_waits_for_the_binding_conditions_and_a_failure_ends_only_its_reservation() {
    for (condition, node, users) in [("Attached", json!("east"), 1), ("Broken", Value::Null, 0)] {
        let api = Api::new();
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
        assert_eq!(api.get(CLAIMS, "c")["status"]["reservedFor"].as_array().map(Vec::len), Some(users));
    }
}
