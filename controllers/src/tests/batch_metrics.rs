//! The metrics of the controllers for Jobs and CronJobs.

use json_tree::{Value, json};

use super::spy::{Spy, only, refusal};
use super::{FakeApi, pass};
use crate::ControllerName;

/// Creates a job that needs two pods, one at a time. `more` changes its spec.
fn add_job(api: &FakeApi, more: Value) {
    let labels = json!({ "app": "task" });

    let spec = json!({
        "parallelism": 1, "completions": 2, "backoffLimit": 6, "selector": { "matchLabels": labels },
        "template": { "metadata": { "labels": labels }, "spec": {} },
    });

    api.merge(
        "jobs",
        "task",
        json!({ "metadata": { "namespace": "a" }, "spec": spec }),
    );
    api.merge("jobs", "task", json!({ "spec": more }));
}

/// Runs the controller. The API in memory only merges, so this removes the fields that a new status lacks.
fn lead(api: &FakeApi) -> Spy {
    let spy = Spy::lead(api, only(&[ControllerName::Job]));
    let api = api.clone();

    spy.answer(move |call| {
        if !call.path.ends_with("/jobs/task/status") {
            return None;
        }

        let mut status = call.body["status"].clone();
        let uncounted = &call.body["status"]["uncountedTerminatedPods"];
        status["uncountedTerminatedPods"] =
            json!({ "succeeded": uncounted["succeeded"], "failed": uncounted["failed"] });
        status["active"] = call.body["status"]["active"].clone();

        Some((200, api.merge("jobs", "task", json!({ "status": status }))))
    });

    spy
}

/// Ends the running pod with an exit code, and removes it once the controller has asked to remove its finalizer.
async fn end_pod(api: &FakeApi, code: i32) {
    let pod = api.all("pods").pop().expect("a pod runs");
    let name = pod["metadata"]["name"].as_str().unwrap();
    let phase = if code == 0 { "Succeeded" } else { "Failed" };
    let container = json!({ "name": "main", "state": { "terminated": { "exitCode": code } } });

    api.merge(
        "pods",
        name,
        json!({ "status": { "phase": phase, "containerStatuses": [container] } }),
    );

    // The API in memory stores this directive of a strategic patch as a field.
    while api.get("pods", name)["metadata"]["$deleteFromPrimitiveList/finalizers"].is_null() {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }

    api.delete("pods", name);
    pass(30).await;
}

#[track_caller]
fn check(spy: &Spy, lines: &[&str]) {
    for line in lines {
        spy.assert_metrics(&[&format!("job_controller_{line}")]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_pods_and_the_end_of_a_job_are_counted_once() {
    let api = FakeApi::new();
    let rule = json!({ "action": "Count", "onExitCodes": { "operator": "In", "values": [3] } });
    add_job(
        &api,
        json!({ "podFailurePolicy": { "rules": [rule] }, "podReplacementPolicy": "Failed" }),
    );
    let spy = lead(&api);
    pass(5).await;

    for code in [0, 3, 0] {
        end_pod(&api, code).await;
    }

    check(
        &spy,
        &[
            r#"jobs_finished_total{completion_mode="NonIndexed",reason="CompletionsReached",result="succeeded"} 1"#,
            r#"job_pods_finished_total{completion_mode="NonIndexed",result="succeeded"} 2"#,
            r#"job_pods_finished_total{completion_mode="NonIndexed",result="failed"} 1"#,
            r#"job_pods_creation_total{reason="new",status="succeeded"} 2"#,
            r#"job_pods_creation_total{reason="recreate_failed",status="succeeded"} 1"#,
            r#"pod_failures_handled_by_failure_policy_total{action="Count"} 1"#,
            r#"terminated_pods_tracking_finalizer_total{event="add"} 3"#,
            r#"terminated_pods_tracking_finalizer_total{event="delete"} 3"#,
            r#"job_syncs_total{action="pods_created",completion_mode="NonIndexed",result="success"} 3"#,
            r#"job_sync_duration_seconds_bucket{action="pods_created",completion_mode="NonIndexed",result="success",le="65.536"} 3"#,
        ],
    );
}

#[tokio::test(start_paused = true)]
async fn the_indexes_of_a_job_are_counted() {
    let api = FakeApi::new();
    add_job(
        &api,
        json!({ "completionMode": "Indexed", "backoffLimitPerIndex": 0 }),
    );
    let spy = lead(&api);
    pass(5).await;

    for code in [0, 1] {
        end_pod(&api, code).await;
    }

    check(
        &spy,
        &[
            r#"jobs_finished_total{completion_mode="Indexed",reason="FailedIndexes",result="failed"} 1"#,
            r#"job_finished_indexes_total{backoffLimit="perIndex",status="succeeded"} 1"#,
            r#"job_finished_indexes_total{backoffLimit="perIndex",status="failed"} 1"#,
            r#"job_pods_finished_total{completion_mode="Indexed",result="succeeded"} 1"#,
        ],
    );
}

#[tokio::test(start_paused = true)]
async fn refused_pods_stale_caches_and_jobs_of_other_controllers_are_counted() {
    let api = FakeApi::new();
    add_job(&api, json!({}));
    api.merge(
        "jobs",
        "other",
        json!({ "spec": { "managedBy": "example.com/queue" } }),
    );

    let spy = Spy::lead(&api, only(&[ControllerName::Job]));
    spy.answer(|call| {
        (call.method == "POST" && call.path.ends_with("/pods")).then(|| refusal(403, "Forbidden"))
    });
    spy.freeze(&["jobs"]);
    pass(5).await;

    check(
        &spy,
        &[
            r#"job_pods_creation_total{reason="new",status="failed"} 1"#,
            r#"job_syncs_total{action="pods_created",completion_mode="NonIndexed",result="error"} 1"#,
            r#"jobs_by_external_controller_total{controller_name="example.com/queue"} 1"#,
        ],
    );

    assert!(
        spy.metrics
            .page()
            .contains(r#"job_controller_stale_sync_skips_total{group="batch",resource="jobs"}"#)
    );
}

#[tokio::test(start_paused = true)]
async fn the_delay_of_a_scheduled_job_is_measured() {
    let api = FakeApi::new();
    let metadata = json!({ "namespace": "a", "creationTimestamp": "2026-01-01T00:00:00Z" });
    let spec = json!({ "schedule": "* * * * *", "timeZone": "UTC", "jobTemplate": { "spec": {} } });
    api.merge("cronjobs", "tick", json!({ "metadata": metadata, "spec": spec }));

    // The controller starts 20 seconds after the first scheduled time.
    pass(80).await;
    let spy = Spy::lead(&api, only(&[ControllerName::CronJob]));
    pass(5).await;

    spy.assert_metrics(&[
        r#"cronjob_controller_job_creation_skew_duration_seconds_bucket{le="16"} 0"#,
        r#"cronjob_controller_job_creation_skew_duration_seconds_bucket{le="32"} 1"#,
    ]);
}
