//! The scheduler's loop with a transport that panics or lags, and with pods that it has to give up.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::{Method, Request, Response};
use json_tree::{Value, json};
use kube::client::Body;
use tokio_util::sync::CancellationToken;

use crate::scheduler::{SchedulerConfig, run};

/// The objects of a cluster with one node, the pending pod `good` and another one.
fn items(path: &str, other: &str) -> Value {
    let pod = |name: &str| {
        let metadata = json!({ "name": name, "namespace": "a", "uid": name });
        json!({ "metadata": metadata, "spec": { "schedulerName": "default-scheduler" } })
    };

    match path {
        "/api/v1/pods" => json!([pod(other), pod("good")]),
        "/api/v1/nodes" => {
            json!([{ "metadata": { "name": "n" }, "status": { "allocatable": { "pods": "2" } } }])
        }
        _ => json!([]),
    }
}

/// The pod stayed on its node in the snapshot, and was never tried again.
#[tokio::test]
async fn a_pod_whose_binding_panics_is_tried_again() {
    let bindings = Arc::new(Mutex::new(Vec::new()));
    let cancel = CancellationToken::new();
    let seen = Arc::clone(&bindings);
    let done = cancel.clone();

    let service = tower::service_fn(move |request: Request<Body>| {
        let seen = Arc::clone(&seen);
        let done = done.clone();

        async move {
            let path = request.uri().path();

            if request
                .uri()
                .query()
                .is_some_and(|query| query.contains("watch=true"))
            {
                std::future::pending::<()>().await;
            }

            if let Some(pod) = path
                .strip_suffix("/binding")
                .and_then(|path| path.rsplit('/').next())
            {
                let is_first = !seen.lock().unwrap().contains(&pod.to_owned());
                seen.lock().unwrap().push(pod.to_owned());
                assert!(pod == "good" || !is_first, "an injected fault");

                if seen.lock().unwrap().len() == 3 {
                    done.cancel();
                }
            }

            let items = if request.method() == Method::GET {
                items(path, "bad")
            } else {
                Value::Null
            };

            let answer = json!({ "metadata": { "resourceVersion": "1" }, "items": items });
            Ok::<_, Infallible>(Response::new(Body::from(answer.to_string().into_bytes())))
        }
    });

    let client = kube::Client::new(service, "default");

    let mut config = SchedulerConfig {
        is_elected: true,
        ..SchedulerConfig::default()
    };

    config.backoff.first = jiff::SignedDuration::from_millis(10);

    let running = run(
        |_| client.clone(),
        config,
        0,
        crate::ControllerMetrics::default(),
        cancel,
    );

    tokio::time::timeout(Duration::from_secs(60), running)
        .await
        .expect("both pods are bound");

    bindings.lock().unwrap().sort();
    assert_eq!(*bindings.lock().unwrap(), ["bad", "bad", "good"]);
    assert_eq!(controller_runtime::panics::count("scheduler"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_breaks_the_snapshot_is_set_aside() {
    let writes = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&writes);

    let service = tower::service_fn(move |request: Request<Body>| {
        let seen = Arc::clone(&seen);

        async move {
            if request
                .uri()
                .query()
                .is_some_and(|query| query.contains("watch=true"))
            {
                std::future::pending::<()>().await;
            }

            let path = request.uri().path().to_owned();

            let answer =
                json!({ "metadata": { "resourceVersion": "1" }, "items": items(&path, "panicking") });

            let body = request.into_body().collect_bytes().await.unwrap();

            seen.lock()
                .unwrap()
                .push(format!("{path} {}", String::from_utf8_lossy(&body)));

            Ok::<_, Infallible>(Response::new(Body::from(answer.to_string().into_bytes())))
        }
    });

    let client = kube::Client::new(service, "default");

    let config = SchedulerConfig {
        is_elected: true,
        ..SchedulerConfig::default()
    };

    let running = run(
        |_| client.clone(),
        config,
        0,
        crate::ControllerMetrics::default(),
        CancellationToken::new(),
    );

    tokio::time::timeout(Duration::from_secs(300), running)
        .await
        .expect_err("it is not cancelled");

    let count = |path: &str, text: &str| {
        writes
            .lock()
            .unwrap()
            .iter()
            .filter(|write| write.contains(path) && write.contains(text))
            .count()
    };

    assert_eq!(count("/api/v1/pods ", ""), 3, "the scheduler starts again twice");
    assert_eq!(count("/good/binding", ""), 1);

    assert_eq!(
        (
            count("/panicking/status", "set this pod aside"),
            count("/events", "SetAside")
        ),
        (1, 1)
    );
}

#[tokio::test(start_paused = true)]
async fn a_gang_is_tried_for_the_steps_of_ten_attempts() {
    let writes = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&writes);

    let service = tower::service_fn(move |request: Request<Body>| {
        let seen = Arc::clone(&seen);

        async move {
            if request
                .uri()
                .query()
                .is_some_and(|query| query.contains("watch=true"))
            {
                std::future::pending::<()>().await;
            }

            let path = request.uri().path().to_owned();
            let answer = json!({ "metadata": { "resourceVersion": "1" }, "items": with_costly_gang(&path) });
            let body = request.into_body().collect_bytes().await.unwrap();

            seen.lock()
                .unwrap()
                .push(format!("{path} {}", String::from_utf8_lossy(&body)));

            Ok::<_, Infallible>(Response::new(Body::from(answer.to_string().into_bytes())))
        }
    });

    let client = kube::Client::new(service, "default");

    let config = SchedulerConfig {
        is_elected: true,
        ..SchedulerConfig::default()
    };

    let running = run(
        |_| client.clone(),
        config,
        0,
        crate::ControllerMetrics::default(),
        CancellationToken::new(),
    );

    tokio::time::timeout(Duration::from_millis(900), running)
        .await
        .expect_err("it is not cancelled");

    let count = |path: &str, text: &str| {
        writes
            .lock()
            .unwrap()
            .iter()
            .filter(|write| write.contains(path) && write.contains(text))
            .count()
    };

    let refusals =
        ["the pod needs more than", "the pods of its gang together"].map(|text| count("/status", text));

    assert_eq!(
        (refusals, count("/binding", "")),
        ([10, 2], 1),
        "only the pod outside of the gang is bound"
    );
}

/// The pod `good`, and a gang of twelve pods that each exceed their steps on the only node.
fn with_costly_gang(path: &str) -> Value {
    let mut items = items(path, "other");

    if path == "/api/v1/pods" {
        let member = |number: usize| {
            let mut pod = items[0].clone();

            pod["metadata"] =
                json!({ "name": number.to_string(), "namespace": "a", "uid": number.to_string() });

            pod["spec"]["schedulingGroup"] = json!({ "podGroupName": "gang" });
            pod["spec"]["tolerations"] = (0..1000).map(|_| json!({ "operator": "Exists" })).collect();
            pod
        };

        return (0..12).map(member).chain([items[1].clone()]).collect();
    } else if path == "/api/v1/nodes" {
        items[0]["spec"] =
            json!({ "taints": vec![json!({ "key": "k", "effect": "PreferNoSchedule" }); 11_000] });
    } else if path.ends_with("/podgroups") {
        let metadata = json!({ "name": "gang", "namespace": "a", "uid": "gang" });
        return json!([{ "metadata": metadata, "spec": { "schedulingPolicy": { "gang": { "minCount": 12 } } } }]);
    }

    items
}

/// A DaemonSet creates its pod as soon as a taint is removed, and the scheduler may hear of the pod first.
#[tokio::test(start_paused = true)]
async fn a_pod_that_is_ahead_of_the_watch_of_nodes_gets_no_warning() {
    assert_eq!(
        writes_if_taint_goes_after(Duration::from_millis(100)).await,
        (0, 1, 1)
    );

    assert_eq!(
        writes_if_taint_goes_after(Duration::from_secs(5)).await,
        (1, 1, 1)
    );
}

/// The numbers of warnings, conditions and bindings for the pod `good`.
async fn writes_if_taint_goes_after(delay: Duration) -> (usize, usize, usize) {
    controller_runtime::clock::simulate(jiff::Timestamp::now());
    let writes = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&writes);

    let service = tower::service_fn(move |request: Request<Body>| {
        let seen = Arc::clone(&seen);

        async move {
            let path = request.uri().path().to_owned();
            let query = request.uri().query().unwrap_or_default();
            let mut items = items(&path, "other");

            let answer = if !query.contains("watch=true") {
                if path == "/api/v1/nodes" {
                    items[0]["spec"] = json!({ "taints": [{ "key": "k", "effect": "NoSchedule" }] });
                }

                json!({ "metadata": { "resourceVersion": "1" }, "items": items })
            } else if path == "/api/v1/nodes" && query.contains("resourceVersion=1") {
                tokio::time::sleep(delay).await;
                items[0]["metadata"]["resourceVersion"] = json!("2");
                json!({ "type": "MODIFIED", "object": items[0].clone() })
            } else {
                std::future::pending().await
            };

            let body = request.into_body().collect_bytes().await.unwrap();

            seen.lock()
                .unwrap()
                .push(format!("{path} {}", String::from_utf8_lossy(&body)));

            Ok::<_, Infallible>(Response::new(Body::from(format!("{answer}\n").into_bytes())))
        }
    });

    let client = kube::Client::new(service, "default");

    let config = SchedulerConfig {
        is_elected: true,
        ..SchedulerConfig::default()
    };

    let running = run(
        |_| client.clone(),
        config,
        0,
        crate::ControllerMetrics::default(),
        CancellationToken::new(),
    );

    tokio::time::timeout(Duration::from_secs(30), running)
        .await
        .expect_err("it is not cancelled");

    let count = |text: &str| {
        writes
            .lock()
            .unwrap()
            .iter()
            .filter(|write| write.contains("good") && write.contains(text))
            .count()
    };

    (count("FailedScheduling"), count("/status"), count("/binding"))
}
