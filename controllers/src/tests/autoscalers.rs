//! The settings, the metrics and the feature gates of the controller for autoscalers.

use std::time::Duration;

use jiff::SignedDuration;
use json_tree::{Value, json};
use kinds::FeatureGates;

use super::spy::{Spy, only};
use super::{FakeApi, pass};
use crate::{AutoscalerSettings, ControllerName};

const SCALERS: &str = "horizontalpodautoscalers";

/// Runs an autoscaler that wants a pod for each 10 of the metric `queued`, for a Deployment with 10 replicas.
fn lead(api: &FakeApi, settings: AutoscalerSettings, gates: FeatureGates) -> Spy {
    let metric = json!({ "metric": { "name": "queued" }, "target": { "averageValue": "10" } });

    let spec = json!({
        "scaleTargetRef": { "apiVersion": "apps/v1", "kind": "Deployment", "name": "d" },
        "maxReplicas": 99, "metrics": [{ "type": "External", "external": metric }],
    });

    let scale = json!({ "spec": { "replicas": 10 }, "status": { "replicas": 10, "selector": "a=b" } });
    api.merge(
        SCALERS,
        "h",
        json!({ "metadata": { "namespace": "a", "generation": 3 }, "spec": spec }),
    );
    api.merge("deployments", "d", scale);

    let mut options = only(&[ControllerName::HorizontalPodAutoscaler]);
    options.settings.autoscaler = settings;
    options.gates = gates;
    let spy = Spy::lead(api, options);

    let resources = ["deployments", "deployments/scale"]
        .map(|name| json!({ "name": name, "kind": "Deployment", "namespaced": true }));

    spy.answer(move |call| (call.path == "/apis/apps/v1").then(|| (200, json!({ "resources": resources }))));
    spy
}

/// Sets the metric, and returns the replicas after some seconds.
async fn measure(api: &FakeApi, value: &str, seconds: u64) -> Value {
    api.merge("queued", "all", json!({ "value": value }));
    pass(seconds).await;
    api.get("deployments", "d")["spec"]["replicas"].clone()
}

#[tokio::test(start_paused = true)]
async fn the_period_the_tolerance_and_the_window_can_be_set() {
    let settings = AutoscalerSettings {
        period: Duration::from_secs(2),
        tolerance: 0.5,
        downscale_window: SignedDuration::from_secs(20),
        ..AutoscalerSettings::default()
    };

    let api = FakeApi::new();
    let _spy = lead(&api, settings, FeatureGates::default());

    assert_eq!(measure(&api, "140", 5).await, 10);
    assert_eq!(measure(&api, "160", 3).await, 16);
    assert_eq!(measure(&api, "20", 15).await, 16);
    assert_eq!(measure(&api, "20", 10).await, 2);
}

#[tokio::test(start_paused = true)]
async fn reconciliations_and_evaluations_are_counted_by_their_result() {
    let api = FakeApi::new();
    let spy = lead(&api, AutoscalerSettings::default(), FeatureGates::default());
    assert_eq!(measure(&api, "200", 5).await, 20);
    assert_eq!(measure(&api, "unreadable", 15).await, 20);

    let lines = [
        r#"reconciliations_total{action="scale_up",error="none"} 1"#,
        r#"reconciliations_total{action="none",error="internal"} 1"#,
        r#"reconciliation_duration_seconds_bucket{action="scale_up",error="none",le="16.384"} 1"#,
        r#"metric_computation_total{action="scale_up",error="none",metric_type="External"} 1"#,
        r#"metric_computation_duration_seconds_count{action="none",error="internal",metric_type="External"} 1"#,
        r#"desired_replicas{hpa_name="h",namespace="a"} 20"#,
        "num_horizontal_pod_autoscalers 1",
    ];

    for line in lines {
        spy.assert_metrics(&[&format!("horizontal_pod_autoscaler_controller_{line}")]);
    }

    api.delete(SCALERS, "h");
    pass(5).await;
    assert!(!spy.metrics.page().contains("hpa_name"));
}

#[tokio::test(start_paused = true)]
async fn the_status_names_the_generation_only_with_the_gate() {
    for (gates, expected) in [
        (FeatureGates::default(), Value::Null),
        (FeatureGates::ALL, json!(3)),
    ] {
        let api = FakeApi::new();
        let _spy = lead(&api, AutoscalerSettings::default(), gates);
        measure(&api, "100", 5).await;

        let status = &api.get(SCALERS, "h")["status"];
        assert_eq!(status["conditions"][0]["type"], "AbleToScale");
        assert_eq!(status["conditions"][0]["observedGeneration"], expected);
        assert_eq!(status["observedGeneration"], expected);
    }
}

#[tokio::test(start_paused = true)]
async fn with_the_gate_an_autoscaler_waits_until_the_cache_has_its_status() {
    for (gates, while_stale) in [(FeatureGates::default(), 30), (FeatureGates::ALL, 20)] {
        let api = FakeApi::new();
        let spy = lead(&api, AutoscalerSettings::default(), gates);
        spy.freeze(&[SCALERS]);

        assert_eq!(measure(&api, "200", 5).await, 20);
        assert_eq!(measure(&api, "300", 60).await, while_stale);
        assert_eq!(
            spy.metrics.page().contains("stale_sync_skips_total{"),
            gates.is_preview
        );

        spy.freeze(&[]);
        assert_eq!(measure(&api, "300", 5).await, 30);
    }
}
