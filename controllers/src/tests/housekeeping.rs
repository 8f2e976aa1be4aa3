//! The small controllers for tokens, certificates, roles and the ranges of Services.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use json_tree::{Value, json};

use super::spy::{Call, Spy, only, refusal};
use super::{FakeApi, pass};
use crate::{ControllerName, ControllerOptions, CsrAuthority, CsrContents, TokenGenerator};

#[derive(Debug)]
struct Signer;

impl TokenGenerator for Signer {
    fn token(&self, _: &str, _: (&str, &str), _: &str, _: &str) -> Option<String> {
        Some("token".to_owned())
    }
}

impl CsrAuthority for Signer {
    fn read(&self, _: &Value) -> Result<CsrContents, String> {
        Ok(CsrContents {
            common_name: "system:node:n".to_owned(),
            is_kubelet_client: true,
            refusal: None,
        })
    }

    fn sign(&self, _: &Value, _: jiff::Timestamp) -> Result<String, String> {
        Ok("certificate".to_owned())
    }
}

/// Runs the controller for tokens with an account that lists the old tokens `guarded` and `plain`.
fn lead_tokens(api: &FakeApi) -> Spy {
    let secrets = json!([{ "name": "guarded" }, { "name": "plain" }]);

    api.merge(
        "serviceaccounts",
        "robot",
        json!({ "metadata": { "namespace": "a" }, "secrets": secrets }),
    );

    for name in ["guarded", "plain"] {
        let metadata = json!({
            "namespace": "a", "creationTimestamp": "2020-01-01T00:00:00Z",
            "annotations": { "kubernetes.io/service-account.name": "robot" },
        });

        let data = json!({ "namespace": "YQ==", "token": "YQ==" });
        api.merge("secrets", name, json!({ "metadata": metadata, "data": data }));
    }

    Spy::lead(
        api,
        ControllerOptions {
            tokens: Some(Arc::new(Signer)),
            ..only(&[ControllerName::ServiceAccountToken])
        },
    )
}

#[tokio::test(start_paused = true)]
async fn a_deleted_token_is_removed_from_its_account() {
    let api = FakeApi::new();
    let _spy = lead_tokens(&api);
    pass(1).await;
    api.delete("secrets", "plain");
    pass(1).await;

    assert_eq!(
        api.get("serviceaccounts", "robot")["secrets"],
        json!([{ "name": "guarded" }])
    );
}

#[tokio::test(start_paused = true)]
async fn each_unused_token_is_marked_after_a_year_of_records() {
    for (since, expect) in [("2025-01-02", Value::Null), ("2024-12-30", json!("2026-01-01"))] {
        let api = FakeApi::new();
        let tracking = "kube-apiserver-legacy-service-account-token-tracking";
        api.merge("configmaps", tracking, json!({ "data": { "since": since } }));
        let spy = lead_tokens(&api);
        spy.answer(|call| call.path.ends_with("/guarded").then(|| refusal(403, "Forbidden")));
        pass(1).await;
        let labels = &api.get("secrets", "plain")["metadata"]["labels"];

        assert_eq!(
            labels["kubernetes.io/legacy-token-invalid-since"], expect,
            "{since}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_bootstrap_token_is_deleted_when_it_expires() {
    let api = FakeApi::new();
    let data = json!({ "expiration": STANDARD.encode("2026-01-01T00:00:30Z") });

    for name in ["kube-system", "other"] {
        api.merge(
            "secrets",
            name,
            json!({ "metadata": { "namespace": name }, "data": data }),
        );
    }

    let _spy = Spy::lead(&api, only(&[ControllerName::TokenCleaner]));
    pass(25).await;
    assert_eq!(api.all("secrets").len(), 2);
    pass(10).await;
    assert_eq!(api.all("secrets"), [api.get("secrets", "other")]);
}

#[tokio::test(start_paused = true)]
async fn a_request_of_a_node_is_approved_when_its_requester_has_the_permission() {
    const REQUESTS: &str = "certificatesigningrequests";
    let api = FakeApi::new();

    for (name, user) in [("first", "bootstrap"), ("renewal", "system:node:n")] {
        api.merge(REQUESTS, name, json!({ "spec": { "username": user } }));
    }

    let options = ControllerOptions {
        certificates: Some(Arc::new(Signer)),
        ..only(&[ControllerName::Certificates])
    };

    let spy = Spy::lead(&api, options);

    for (seconds, permission, expect) in [
        (1, "", [false, false]),
        (4, "selfnodeclient", [false, true]),
        (20, "nodeclient", [true, true]),
    ] {
        spy.answer(move |call| {
            let is_allowed = call.body["spec"]["resourceAttributes"]["subresource"] == permission;
            let is_review = call.path.ends_with("/subjectaccessreviews");
            is_review.then(|| (201, json!({ "status": { "allowed": is_allowed } })))
        });

        pass(seconds).await;
        let is_approved = |name| api.get(REQUESTS, name)["status"]["conditions"][0]["type"] == "Approved";
        assert_eq!(["first", "renewal"].map(is_approved), expect, "{permission}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_rules_of_each_aggregated_role_are_applied_by_force() {
    let api = FakeApi::new();
    let rules = json!([{ "verbs": ["get"] }]);

    api.merge(
        "clusterroles",
        "part",
        json!({ "metadata": { "labels": { "a": "b" } }, "rules": rules }),
    );

    for name in ["guarded", "plain"] {
        let rule = json!({ "clusterRoleSelectors": [{ "matchLabels": { "a": "b" } }] });
        api.merge("clusterroles", name, json!({ "aggregationRule": rule }));
    }

    let spy = Spy::lead(&api, only(&[ControllerName::ClusterRoleAggregation]));
    spy.answer(|call| call.path.ends_with("/guarded").then(|| refusal(403, "Forbidden")));
    pass(1).await;
    let call = &spy.writes("/plain")[0];

    assert!(
        call.content_type.contains("apply-patch") && call.query.contains("force=true"),
        "{call:?}"
    );

    let expect = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
        "metadata": { "name": "plain" }, "rules": rules,
    });

    assert_eq!(call.body, expect);
}

#[tokio::test(start_paused = true)]
async fn a_deleted_range_is_released_when_no_service_needs_it() {
    let is_release = |call: &Call| call.body["metadata"]["$deleteFromPrimitiveList/finalizers"].is_array();

    for is_address_freed in [true, false] {
        let api = FakeApi::new();

        let metadata = json!({
            "deletionTimestamp": "2025-01-01T00:00:00Z",
            "finalizers": ["networking.k8s.io/service-cidr-finalizer"],
        });

        api.merge(
            "servicecidrs",
            "old",
            json!({ "metadata": metadata, "spec": { "cidrs": ["10.0.0.0/24"] } }),
        );

        for (address, manager) in [("10.0.0.5", "ipallocator.k8s.io"), ("10.0.0.200", "another")] {
            let labels = json!({ "ipaddress.kubernetes.io/managed-by": manager });

            api.merge(
                "ipaddresses",
                address,
                json!({ "metadata": { "labels": labels } }),
            );
        }

        let spy = Spy::lead(&api, only(&[ControllerName::ServiceCidr]));

        // The API in memory has no strategic merge patch.
        spy.answer(move |call| {
            let is_new = call.path.ends_with("/new");
            (is_new || is_release(call)).then(|| (200, json!({ "metadata": {} })))
        });

        pass(2).await;
        assert!(!spy.writes("/old").iter().any(is_release));

        if is_address_freed {
            api.delete("ipaddresses", "10.0.0.5");
        } else {
            api.merge(
                "servicecidrs",
                "new",
                json!({ "spec": { "cidrs": ["10.0.0.0/25"] } }),
            );
        }

        pass(2).await;
        assert!(spy.writes("/old").iter().any(is_release), "{is_address_freed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_range_that_cannot_become_ready_gets_an_event() {
    let api = FakeApi::new();

    api.merge(
        "servicecidrs",
        "new",
        json!({ "spec": { "cidrs": ["10.0.0.0/24"] } }),
    );

    let spy = Spy::lead(&api, only(&[ControllerName::ServiceCidr]));
    spy.answer(|call| call.path.ends_with("/status").then(|| refusal(403, "Forbidden")));
    pass(1).await;
    let events = spy.events("KubernetesServiceCIDRError");
    assert_eq!(events, ["The ServiceCIDR Status can not be set to Ready=True"]);
}
