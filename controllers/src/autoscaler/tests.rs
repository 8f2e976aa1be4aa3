//! Proposals and limits for small workloads.

use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};

use super::limits::ScalingHistory;
use super::metrics::MetricQuery;
use super::proposal::{ReplicaProposal, ScalingTolerance, propose};
use super::view::{AutoscalerSpec, Pod, PodMetrics, ResourceMetricSource};
use crate::AutoscalerSettings;
use crate::described::{self, Described};

const TOLERANCE: ScalingTolerance = ScalingTolerance { up: 0.1, down: 0.1 };
const WINDOW: SignedDuration = SignedDuration::from_mins(5);

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

/// Each pod is its CPU usage in thousandths; it requests 100. An `unmeasured` pod has no metrics. The result is the
/// number of replicas and the utilization.
fn check(pods: &str, percent: i64, expect: (i32, i64)) {
    let mut all = Vec::<Pod>::new();
    let mut usage = Vec::<PodMetrics>::new();

    for (index, text) in described::each(pods).enumerate() {
        let pod = Described::new(text, &["unready"]);
        let ready = if pod.is("unready") { "False" } else { "True" };

        all.push(from(json!({
            "metadata": { "name": index.to_string() },
            "spec": { "containers": [{ "name": "c", "resources": { "requests": { "cpu": "100m" } } }] },
            "status": {
                "phase": "Running",
                "startTime": "1970-01-01T00:00:00Z",
                "conditions": [{ "type": "Ready", "status": ready, "lastTransitionTime": "1970-01-01T00:00:10Z" }],
            },
        })));

        if pod.name != "unmeasured" {
            usage.push(from(json!({
                "metadata": { "name": index.to_string() },
                "timestamp": "1970-01-01T01:00:00Z",
                "window": "30s",
                "containers": [{ "name": "c", "usage": { "cpu": format!("{}m", pod.name) } }],
            })));
        }
    }

    let metric: ResourceMetricSource =
        from(json!({ "name": "cpu", "target": { "averageUtilization": percent } }));

    let current = i32::try_from(all.len()).unwrap();
    let proposal = propose(
        &AutoscalerSettings::default(),
        &metric,
        current,
        (&all, &usage),
        TOLERANCE,
        at(3600),
    )
    .unwrap();

    let ReplicaProposal {
        replicas,
        utilization,
        ..
    } = proposal;

    assert_eq!((replicas, utilization.unwrap()), expect, "{pods}");
}

fn from<T: serde::de::DeserializeOwned>(value: Value) -> T {
    json_tree::from_value(value).unwrap()
}

#[test]
fn replicas_follow_the_utilization() {
    check("90, 90", 30, (6, 90));
    check("52, 53", 50, (2, 52));
    check("10, 10, 10, 10", 50, (1, 10));
}

#[test]
fn pods_without_usage_make_a_change_smaller() {
    // As if the third used nothing.
    check("90, 90, unmeasured", 30, (6, 90));
    check("90, 90, 0 unready", 30, (6, 90));

    // As if the second used its whole request, which turns the direction.
    check("10, unmeasured", 50, (2, 10));
}

#[test]
fn an_unreadable_or_huge_usage_is_not_zero() {
    check("10, unknown", 50, (2, 10));
    check("99999999999999999999, 10", 1, (i32::MAX, i64::from(i32::MAX)));
}

#[test]
fn the_request_of_a_pod_counts_before_those_of_its_containers() {
    let utilization = |pod: Value, container: Value| {
        let spec = json!({ "resources": { "requests": pod }, "containers": [{ "resources": { "requests": container } }] });
        let pods: [Pod; 1] = [from(json!({ "spec": spec }))];
        let usage: [PodMetrics; 1] = [from(json!({ "containers": [{ "usage": { "memory": "10" } }] }))];
        let metric = from(json!({ "name": "memory", "target": { "averageUtilization": 50 } }));

        propose(
            &AutoscalerSettings::default(),
            &metric,
            1,
            (&pods, &usage),
            TOLERANCE,
            at(0),
        )
        .ok()
        .and_then(|proposal| proposal.utilization)
    };

    assert_eq!(
        utilization(json!({ "memory": "100" }), json!({ "memory": "20" })),
        Some(10)
    );

    assert_eq!(
        utilization(json!({ "cpu": "1" }), json!({ "memory": "20" })),
        Some(50)
    );

    assert_eq!(utilization(json!({ "cpu": "1" }), json!({})), None);
    assert_eq!(utilization(json!({}), json!({})), None);
}

/// The proposal for a pod of which the container `app` uses all of its request, and `side` none, next to a copy with
/// other fields whose `app` uses three times as much.
fn beside(other: Value, container: &str) -> Option<i64> {
    let containers =
        ["app", "side"].map(|name| json!({ "name": name, "resources": { "requests": { "cpu": "1" } } }));

    let ready = json!({ "type": "Ready", "status": "True", "lastTransitionTime": at(10).to_string() });
    let status = json!({ "phase": "Running", "startTime": at(0).to_string(), "conditions": [ready] });
    let pod = |name: &str| json!({ "metadata": { "name": name }, "spec": { "containers": containers }, "status": status });
    let mut second = pod("b");

    for (part, fields) in other.as_object().unwrap() {
        second[part]
            .as_object_mut()
            .unwrap()
            .extend(fields.as_object().unwrap().clone());
    }

    let usage = |name: &str, cpu: &str| -> PodMetrics {
        let containers =
            json!([{ "name": "app", "usage": { "cpu": cpu } }, { "name": "side", "usage": { "cpu": "0" } }]);

        from(
            json!({ "metadata": { "name": name }, "timestamp": at(3600).to_string(), "window": "30s", "containers": containers }),
        )
    };

    let pods: [Pod; 2] = [from(pod("a")), from(second)];
    let usage = [usage("a", "1"), usage("b", "3")];

    let metric =
        from(json!({ "name": "cpu", "container": container, "target": { "averageUtilization": 50 } }));

    propose(
        &AutoscalerSettings::default(),
        &metric,
        2,
        (&pods, &usage),
        TOLERANCE,
        at(3600),
    )
    .ok()?
    .utilization
}

#[test]
fn the_settings_say_how_long_a_pod_is_starting() {
    // The pod started at second 0 and has been unready since second 60. It is now second 120.
    let unready = json!({ "type": "Ready", "status": "False", "lastTransitionTime": at(60).to_string() });
    let status = json!({ "phase": "Running", "startTime": at(0).to_string(), "conditions": [unready] });
    let pods: [Pod; 1] = [from(json!({ "status": status }))];
    let usage: [PodMetrics; 1] = [from(json!({ "containers": [{ "usage": { "cpu": "1" } }] }))];
    let metric = from(json!({ "name": "cpu", "target": { "averageValue": "1" } }));

    for (initialization, delay, counts) in [(300, 30, false), (100, 30, true), (100, 90, false)] {
        let settings = AutoscalerSettings {
            cpu_initialization: SignedDuration::from_secs(initialization),
            readiness_delay: SignedDuration::from_secs(delay),
            ..AutoscalerSettings::default()
        };

        let proposal = propose(&settings, &metric, 1, (&pods, &usage), TOLERANCE, at(120));
        assert_eq!(proposal.is_ok(), counts, "{settings:?}");
    }
}

#[test]
fn failed_terminating_and_starting_pods_do_not_count() {
    assert_eq!(beside(json!({}), ""), Some(100));
    let ready = json!({ "type": "Ready", "status": "True", "lastTransitionTime": at(3590).to_string() });

    for other in [
        json!({ "status": { "phase": "Failed" } }),
        json!({ "metadata": { "deletionTimestamp": at(0).to_string() } }),
        json!({ "status": { "startTime": at(3500).to_string(), "conditions": [ready] } }),
    ] {
        assert_eq!(beside(other.clone(), ""), Some(50), "{other}");
    }
}

#[test]
fn a_metric_can_be_that_of_one_container() {
    assert_eq!(
        ["app", "side", "gone"].map(|name| beside(json!({}), name)),
        [Some(200), Some(0), None]
    );
}

#[test]
fn the_overhead_is_added_only_to_the_request_of_a_pod() {
    let whole = json!({ "resources": { "requests": { "cpu": "2" } }, "overhead": { "cpu": "4" } });
    assert_eq!(beside(json!({ "spec": whole }), ""), Some(50));

    assert_eq!(
        beside(json!({ "spec": { "overhead": { "cpu": "4" } } }), ""),
        Some(100)
    );
}

/// Proposals at given seconds, each with the number of replicas that results. The number of replicas follows.
fn limits(spec: Value, mut current: i32, steps: &[(i64, i32, i32, &str)]) {
    let spec: AutoscalerSpec = from(spec);
    let mut history = ScalingHistory::default();
    history.begin(current, at(0));

    for (second, proposed, expect, reason) in steps {
        let limited = history.limit(&spec, WINDOW, current, *proposed, at(*second));

        assert_eq!(
            (limited.replicas, limited.limited.1),
            (*expect, *reason),
            "at {second}: {proposed}"
        );

        if limited.replicas != current {
            history.changed(limited.replicas - current, spec.behavior.as_ref(), at(*second));
            current = limited.replicas;
        }
    }
}

#[test]
fn by_default_replicas_double_and_fall_after_five_minutes() {
    let steps = [
        (1, 30, 4, "ScaleUpLimit"),
        (15, 30, 8, "ScaleUpLimit"),
        (30, 30, 10, "TooManyReplicas"),
        (45, 2, 10, "TooManyReplicas"),
        (400, 2, 2, "DesiredWithinRange"),
        (800, 0, 1, "TooFewReplicas"),
    ];

    limits(json!({ "maxReplicas": 10 }), 2, &steps);
}

#[test]
fn policies_limit_the_speed() {
    let rules = |value: i64| {
        json!({
            "stabilizationWindowSeconds": 0,
            "selectPolicy": "Max",
            "policies": [{ "type": "Pods", "value": value, "periodSeconds": 60 }],
        })
    };

    let spec = json!({ "maxReplicas": 20, "behavior": { "scaleUp": rules(2), "scaleDown": rules(1) } });

    let steps = [
        (0, 9, 4, "ScaleUpLimit"),
        (30, 9, 4, "ScaleUpLimit"),
        (61, 9, 6, "ScaleUpLimit"),
        (200, 1, 5, "ScaleDownLimit"),
        (230, 1, 5, "ScaleDownLimit"),
        (261, 4, 4, "DesiredWithinRange"),
    ];

    limits(spec, 2, &steps);
}

#[test]
fn a_new_history_waits_before_it_scales_down() {
    limits(
        json!({ "maxReplicas": 10 }),
        8,
        &[
            (299, 2, 8, "DesiredWithinRange"),
            (301, 2, 2, "DesiredWithinRange"),
        ],
    );
}

#[test]
fn percentages_the_choice_of_a_policy_and_the_window_for_scaling_up_apply() {
    let spec = |select: &str, window: i64| {
        let policies = [("Pods", 1), ("Percent", 50)]
            .map(|(ty, value)| json!({ "type": ty, "value": value, "periodSeconds": 60 }));

        let rules =
            json!({ "stabilizationWindowSeconds": window, "selectPolicy": select, "policies": policies });

        json!({ "maxReplicas": 50, "behavior": { "scaleUp": rules, "scaleDown": rules } })
    };

    for (select, up, down) in [("Max", 14, 4), ("Min", 10, 8), ("Disabled", 9, 9)] {
        limits(spec(select, 0), 9, &[(1, 40, up, "ScaleUpLimit")]);
        limits(spec(select, 0), 9, &[(1, 1, down, "ScaleDownLimit")]);
    }

    limits(
        spec("Max", 60),
        9,
        &[
            (30, 12, 9, "DesiredWithinRange"),
            (61, 13, 12, "DesiredWithinRange"),
        ],
    );
}

#[test]
fn the_history_is_short() {
    let spec: AutoscalerSpec = from(json!({ "maxReplicas": 5 }));
    let mut history = ScalingHistory::default();

    for second in 0..1000 {
        history.limit(
            &spec,
            WINDOW,
            1,
            1,
            at(0) + SignedDuration::from_secs(second * 15),
        );
    }

    assert!(format!("{history:?}").len() < 4000);
}

/// The answers of an API server by path and query.
const ANSWERS: [(&str, &str); 9] = [
    ("/apis/networking.k8s.io", r#"{"versions": [{"version": "v1"}]}"#),
    (
        "/apis/external.metrics.k8s.io/v1beta1/namespaces/a/broken",
        r#"{"metadata": {}, "items": [{"value": "NaN"}]}"#,
    ),
    (
        "/apis",
        r#"{"groups": [{"name": "custom.metrics.k8s.io", "preferredVersion": {"version": "v9"}, "versions": [{"version": "v1beta2"}]}]}"#,
    ),
    (
        "/apis/networking.k8s.io/v1",
        r#"{"resources": [{"kind": "Ingress", "name": "ingresses"}, {"kind": "Ingress", "name": "ingresses/status"}]}"#,
    ),
    (
        "/apis/custom.metrics.k8s.io/v1beta2/namespaces/a/pods/%2A/hits?labelSelector=app%3Dweb",
        r#"{"metadata": {}, "items": [{"describedObject": {"name": "0"}, "value": "90"}, {"describedObject": {"name": "1"}, "value": "50"}]}"#,
    ),
    (
        "/apis/custom.metrics.k8s.io/v1beta2/namespaces/a/ingresses.networking.k8s.io/main/hits?metricLabelSelector=verb%3DGET",
        r#"{"metadata": {}, "items": [{"describedObject": {"name": "main"}, "value": "1500m"}]}"#,
    ),
    (
        "/apis/custom.metrics.k8s.io/v1beta2/namespaces/a/metrics/hits",
        r#"{"metadata": {}, "items": [{"describedObject": {"name": "a"}, "value": "7"}]}"#,
    ),
    (
        "/apis/external.metrics.k8s.io/v1beta1/namespaces/a/queue?labelSelector=name%20in%20%28x%2Cy%29",
        r#"{"metadata": {}, "items": [{"value": "10"}, {"value": "21"}]}"#,
    ),
    (
        "/apis/external.metrics.k8s.io/v1beta1/namespaces/a/empty",
        r#"{"metadata": {}, "items": []}"#,
    ),
];

/// Asks a metric of two ready pods. The result is the number of replicas, the name of the metric and its present value,
/// or the whole failure.
async fn ask(metric: Value) -> String {
    let answer = |request: http::Request<kube::client::Body>| async move {
        let path = request.uri().to_string();
        let answer = ANSWERS.iter().find(|(known, _)| *known == path);
        let (code, body) = answer.map_or((404, "404 page not found"), |(_, body)| (200, body));
        let body = kube::client::Body::from(body.as_bytes().to_vec());
        Ok::<_, std::convert::Infallible>(http::Response::builder().status(code).body(body).unwrap())
    };

    let pods: Vec<Pod> = from(json!([0, 1].map(|index| json!({
        "metadata": { "name": index.to_string() },
        "status": { "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] },
    }))));

    let question = MetricQuery {
        client: &controller_runtime::Client::new(kube::Client::new(tower::service_fn(answer), "a")),
        settings: &AutoscalerSettings::default(),
        namespace: "a",
        selector: "app=web",
        pods: &pods,
        wanted: 2,
        current: 2,
        tolerance: TOLERANCE,
    };

    match question.ask(&from(metric)).await {
        Ok(answer) => {
            let kind = answer.status["type"].as_str().unwrap().to_lowercase();

            format!(
                "{} by {}: {}",
                answer.replicas, answer.metric, answer.status[kind]["current"]
            )
        }
        Err(problem) => {
            assert!(problem.whole.ends_with(&problem.why), "{problem:?}");
            format!("{}: {}", problem.reason, problem.whole)
        }
    }
}

#[tokio::test]
async fn metrics_of_pods_and_objects_come_from_the_custom_metrics_api() {
    let pods =
        |name: &str| json!({ "pods": { "metric": { "name": name }, "target": { "averageValue": "35" } } });

    assert_eq!(
        ask(pods("hits")).await,
        r#"4 by pods metric hits: {"averageValue":"70"}"#
    );

    let missing = "FailedGetPodsMetric: failed to get pods metric value: unable to get metric lost: unable to fetch metrics from custom metrics API: the server could not find the requested resource (get pods.custom.metrics.k8s.io)";
    assert_eq!(ask(pods("lost")).await, missing);
    let ingress = json!({ "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "name": "main" });

    let object = |object: &Value, selector: Value, target: Value| {
        let metric = json!({ "name": "hits", "selector": selector });
        ask(json!({ "object": { "describedObject": object, "metric": metric, "target": target } }))
    };

    let get = json!({ "matchLabels": { "verb": "GET" } });
    let answer = object(&ingress, get.clone(), json!({ "value": "500m" })).await;
    assert_eq!(answer, r#"6 by Ingress metric hits: {"value":"1500m"}"#);
    let retired = json!({ "apiVersion": "networking.k8s.io/v1beta1", "kind": "Ingress", "name": "main" });

    assert_eq!(
        object(&retired, get.clone(), json!({ "value": "500m" })).await,
        answer
    );

    let both = |ty: &str| {
        object(
            &ingress,
            get.clone(),
            json!({ "type": ty, "value": "500m", "averageValue": "500m" }),
        )
    };

    assert_eq!(both("Value").await, answer);
    assert!(both("AverageValue").await.starts_with("3 by "));
    let answer = object(&ingress, get, json!({ "averageValue": "500m" })).await;
    let name = "external metric hits(&LabelSelector{MatchLabels:map[string]string{verb: GET,},MatchExpressions:[]LabelSelectorRequirement{},})";
    assert_eq!(answer, format!(r#"3 by {name}: {{"averageValue":"750m"}}"#));
    let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "name": "another" });
    let answer = object(&namespace, Value::Null, json!({ "value": "7" })).await;
    assert_eq!(answer, r#"2 by Namespace metric hits: {"value":"7"}"#);
    let rocket = json!({ "apiVersion": "v7", "kind": "Rocket", "name": "r" });
    let unknown = r#"FailedGetObjectMetric: failed to get object metric value: unable to get metric hits: unable to fetch metrics from custom metrics API: unable to map kind Rocket to resource: no matches for kind "Rocket" in group "" on Rocket a/r"#;

    assert_eq!(
        object(&rocket, Value::Null, json!({ "value": "7" })).await,
        unknown
    );
}

#[tokio::test]
async fn external_metrics_are_summed() {
    let external = |name: &str, selector: Value, target: Value| {
        ask(json!({ "external": { "metric": { "name": name, "selector": selector }, "target": target } }))
    };

    let names = json!({ "matchExpressions": [{ "key": "name", "operator": "In", "values": ["x", "y"] }] });
    let name = "external metric queue(&LabelSelector{MatchLabels:map[string]string{},MatchExpressions:[]LabelSelectorRequirement{LabelSelectorRequirement{Key:name,Operator:In,Values:[x y],},},})";
    let answer = external("queue", names.clone(), json!({ "averageValue": "10" })).await;
    assert_eq!(answer, format!(r#"4 by {name}: {{"averageValue":"15500m"}}"#));
    let answer = external("queue", names, json!({ "value": "10" })).await;
    assert_eq!(answer, format!(r#"7 by {name}: {{"value":"31"}}"#));

    let failed = |name: &str, why: &str| {
        format!(
            "FailedGetExternalMetric: failed to get {name} external metric value: failed to get {name} external metric: unable to get external metric a/{name}/nil: {why}"
        )
    };

    let answer = external("empty", Value::Null, json!({ "averageValue": "10" })).await;

    assert_eq!(
        answer,
        failed("empty", "no metrics returned from external metrics API")
    );

    let answer = external("broken", Value::Null, json!({ "averageValue": "10" })).await;
    assert_eq!(answer, failed("broken", r#"the value "NaN" is not a quantity"#));
    let answer = external("lost", Value::Null, json!({ "averageValue": "10" })).await;
    let why = "unable to fetch metrics from external metrics API: the server could not find the requested resource (get lost.external.metrics.k8s.io)";
    assert_eq!(answer, failed("lost", why));
}
