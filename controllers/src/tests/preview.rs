//! The controllers whose kinds and fields need a feature gate.

use json_tree::{Value, json};

use super::spy::{Spy, only};
use super::{FakeApi, lead, pass};
use crate::{ControllerName, ControllerOptions};

const BUNDLES: &str = "clustertrustbundles";

fn serve_certificates(api: &FakeApi) {
    api.merge("apiservices", "v1beta1.certificates.k8s.io", json!({}));
}

#[tokio::test(start_paused = true)]
async fn the_bundle_of_the_server_follows_its_ca_and_leaves_other_signers_alone() {
    let api = FakeApi::new();

    api.merge(
        BUNDLES,
        "a.io:b:c",
        json!({ "spec": { "signerName": "a.io/b", "trustBundle": "foreign" } }),
    );

    let contents = || {
        api.all(BUNDLES)
            .iter()
            .map(|bundle| bundle["spec"]["trustBundle"].clone())
            .collect::<Vec<_>>()
    };

    for pem in ["old", "new"] {
        let _leading = Spy::lead(
            &api,
            ControllerOptions {
                root_ca_pem: pem.to_owned(),
                ..only(&[ControllerName::RootCa])
            },
        );

        pass(5).await;
        serve_certificates(&api);
        pass(5).await;
        assert_eq!(contents(), ["foreign", pem]);

        let name = api.all(BUNDLES)[1]["metadata"]["name"]
            .as_str()
            .unwrap()
            .to_owned();

        api.merge(BUNDLES, &name, json!({ "spec": { "trustBundle": "changed" } }));
        pass(5).await;
        assert_eq!(contents(), ["foreign", pem]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_for_a_pod_certificate_is_deleted_after_15_minutes() {
    let api = FakeApi::new();
    serve_certificates(&api);
    let metadata = json!({ "namespace": "a", "creationTimestamp": "2026-01-01T00:00:00Z" });
    api.merge("podcertificaterequests", "r", json!({ "metadata": metadata }));
    let _leading = lead(&api, &[ControllerName::Certificates]);

    for (seconds, left) in [(14 * 60, 1), (2 * 60, 0)] {
        pass(seconds).await;
        assert_eq!(api.all("podcertificaterequests").len(), left);
    }
}

#[tokio::test(start_paused = true)]
async fn an_autoscaler_wakes_only_the_workload_that_it_has_scaled_to_zero() {
    let api = FakeApi::new();

    let metric =
        json!({ "metric": { "name": "queued" }, "target": { "type": "AverageValue", "averageValue": "5" } });

    let spec = json!({
        "scaleTargetRef": { "apiVersion": "apps/v1", "kind": "Deployment", "name": "d" },
        "minReplicas": 0, "maxReplicas": 9, "metrics": [{ "type": "External", "external": metric }],
    });

    api.merge(
        "horizontalpodautoscalers",
        "h",
        json!({ "metadata": { "namespace": "a" }, "spec": spec }),
    );

    api.merge(
        "deployments",
        "d",
        json!({ "spec": { "replicas": 1 }, "status": { "selector": "a=b" } }),
    );

    let spy = Spy::lead(&api, only(&[ControllerName::HorizontalPodAutoscaler]));

    let resources = ["deployments", "deployments/scale"]
        .map(|name| json!({ "name": name, "kind": "Deployment", "namespaced": true }));

    spy.answer(move |call| (call.path == "/apis/apps/v1").then(|| (200, json!({ "resources": resources }))));

    let with_queued = async |count: &str| -> Value {
        api.merge("queued", "all", json!({ "value": count }));
        pass(400).await;
        api.get("deployments", "d")["spec"]["replicas"].clone()
    };

    assert_eq!(
        with_queued("0").await,
        0,
        "{}",
        api.get("horizontalpodautoscalers", "h")
    );

    let writes = spy.writes("");

    let first = |text: &str| {
        writes
            .iter()
            .position(|call| call.body.to_string().contains(text))
            .unwrap()
    };

    assert!(
        first(r#""reason":"ScaledToZero""#) < first(r#""replicas":0"#),
        "the intention is stored first"
    );

    assert_eq!(with_queued("12").await, 3);
    api.merge("deployments", "d", json!({ "spec": { "replicas": 0 } }));
    assert_eq!(with_queued("12").await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_claim_says_since_when_no_pod_uses_it() {
    let api = FakeApi::new();
    let resizing = json!({ "type": "Resizing", "status": "True" });
    let claim = json!({ "metadata": { "namespace": "a" }, "status": { "conditions": [resizing] } });
    api.merge("persistentvolumeclaims", "c", claim);

    let conditions = async || {
        pass(5).await;
        api.get("persistentvolumeclaims", "c")["status"]["conditions"].clone()
    };

    let without_gate = lead(&api, &[ControllerName::StorageProtection]);
    assert_eq!(conditions().await, json!([resizing]));
    drop(without_gate);

    let _leading = Spy::lead(
        &api,
        ControllerOptions {
            gates: kinds::FeatureGates::ALL,
            ..only(&[ControllerName::StorageProtection])
        },
    );

    let first = conditions().await;

    assert_eq!(
        (&first[0], &first[1]["reason"]),
        (&resizing, &json!("NoPodsUsingPVC"))
    );

    let spec = json!({ "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "c" } }] });

    for name in ["p", "q"] {
        api.merge(
            "pods",
            name,
            json!({ "metadata": { "namespace": "a" }, "spec": spec }),
        );
    }

    let used = conditions().await;
    assert_eq!(used[1]["status"], "False");
    api.merge("pods", "p", json!({ "status": { "phase": "Succeeded" } }));

    assert_eq!(
        conditions().await,
        used,
        "the time stays while another pod uses the claim"
    );

    api.merge("pods", "q", json!({ "status": { "phase": "Failed" } }));
    let last = conditions().await;
    assert_eq!(last[1]["status"], "True");
    assert!(last[1]["lastTransitionTime"].as_str() > used[1]["lastTransitionTime"].as_str());
}
