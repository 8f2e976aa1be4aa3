//! Jobs and CronJobs over time.

use json_tree::{Value, json};

use super::{Cluster, complete, workload};
use crate::ControllerName;
use crate::tests::pass;

fn job() -> Value {
    let mut job = workload(0);

    for (field, number) in [("parallelism", 1), ("completions", 1), ("backoffLimit", 6)] {
        job["spec"][field] = number.into();
    }

    job
}

/// A CronJob that runs each minute.
fn cronjob(policy: &str) -> Value {
    let template =
        json!({ "metadata": { "labels": { "app": "db" }, "annotations": { "team": "x" } }, "spec": {} });

    let spec = json!({ "schedule": "* * * * *", "concurrencyPolicy": policy, "timeZone": "UTC", "jobTemplate": template });
    json!({ "metadata": { "creationTimestamp": "2026-01-01T00:00:00Z" }, "spec": spec })
}

#[tokio::test(start_paused = true)]
async fn the_deadline_of_a_job_holds_while_its_pods_are_refused() {
    let cluster = Cluster::start(ControllerName::Job, &["POST pods"]);
    let mut job = job();
    job["spec"]["activeDeadlineSeconds"] = 100.into();
    cluster.put("jobs", "work", job);
    let reason = || cluster.api.get("jobs", "work")["status"]["conditions"][0]["reason"].clone();
    pass(95).await;
    assert_eq!(reason(), Value::Null);
    pass(10).await;
    assert_eq!(reason(), "DeadlineExceeded");
}

#[tokio::test(start_paused = true)]
async fn a_job_stops_creating_pods_in_a_namespace_that_is_being_deleted() {
    let cluster = Cluster::start(ControllerName::Job, &["TERMINATING"]);
    let mut job = job();
    job["spec"]["parallelism"] = 100.into();
    job["spec"]["completions"] = 100.into();
    cluster.put("jobs", "work", job);
    pass(600).await;

    // The write of its status causes one more attempt.
    let requests = cluster.requests.lock().unwrap().clone();
    let attempts = requests
        .iter()
        .filter(|request| request.starts_with("POST work-"))
        .count();
    assert!((1..=2).contains(&attempts), "{requests:?}");
    assert!(!cluster.has_event("FailedCreate"));
}

#[tokio::test(start_paused = true)]
async fn the_pause_of_a_job_outlasts_its_failed_pod() {
    let cluster = Cluster::start(ControllerName::Job, &[]);
    cluster.put("jobs", "work", job());
    pass(5).await;
    let pod = cluster.names("pods");
    let now = values::time::format(controller_runtime::clock::now());
    let unready = json!({ "type": "Ready", "status": "False", "lastTransitionTime": now });

    cluster.api.merge(
        "pods",
        &pod,
        json!({ "status": { "phase": "Failed", "conditions": [unready] } }),
    );

    pass(3).await;
    cluster.api.delete("pods", &pod);
    pass(4).await;
    assert_eq!(cluster.names("pods"), "");
    pass(10).await;
    assert_eq!(cluster.api.all("pods").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_job_counts_ended_orphans_and_reports_too_many() {
    let cluster = Cluster::start(ControllerName::Job, &[]);

    for name in ["a", "b"] {
        cluster.put(
            "pods",
            name,
            json!({ "metadata": { "labels": { "app": "db" } }, "status": { "phase": "Succeeded" } }),
        );
    }

    cluster.put("jobs", "work", job());
    pass(10).await;
    assert_eq!(cluster.names("pods"), "a b");
    assert_eq!(cluster.api.get("jobs", "work")["status"]["succeeded"], 2);
    assert!(cluster.has_event("Completed") && cluster.has_event("TooManySucceededPods"));
}

#[tokio::test(start_paused = true)]
async fn a_time_to_live_that_the_cache_lacks_is_respected() {
    let cluster = Cluster::start(ControllerName::Job, &[]);

    cluster.put(
        "jobs",
        "work",
        json!({ "spec": { "ttlSecondsAfterFinished": 10 }, "status": complete() }),
    );

    pass(5).await;
    cluster.refuse(&["WATCH jobs"]);

    cluster.put(
        "jobs",
        "work",
        json!({ "spec": { "ttlSecondsAfterFinished": 100 } }),
    );

    pass(10).await;

    assert_eq!(
        (cluster.count("DELETE work"), cluster.names("jobs")),
        (1, "work".to_owned())
    );
}

#[tokio::test(start_paused = true)]
async fn a_scheduled_job_waits_for_its_creation_and_for_the_deletion_of_its_predecessor() {
    let cluster = Cluster::start(ControllerName::CronJob, &["POST jobs"]);
    let mut tick = cronjob("Replace");
    tick["spec"]["timeZone"] = "Asia/Tokyo".into();
    cluster.put("cronjobs", "tick", tick);
    let last = || cluster.api.get("cronjobs", "tick")["status"]["lastScheduleTime"].clone();
    pass(62).await;
    assert!(last().is_null() && cluster.has_event("FailedCreate"));
    cluster.refuse(&["DELETE tick-29453761"]);
    pass(70).await;

    assert_eq!(
        (cluster.names("jobs"), last()),
        ("tick-29453761".to_owned(), json!("2026-01-01T00:01:00Z"))
    );

    let metadata = &cluster.api.get("jobs", "tick-29453761")["metadata"];
    assert_eq!(metadata["labels"], json!({ "app": "db" }));
    let annotations = json!({ "team": "x", "batch.kubernetes.io/cronjob-scheduled-timestamp": "2026-01-01T09:01:00+09:00" });
    assert_eq!(metadata["annotations"], annotations);
}

#[tokio::test(start_paused = true)]
async fn an_active_job_counts_without_its_owner_until_it_finishes_or_is_gone() {
    let cluster = Cluster::start(ControllerName::CronJob, &[]);
    cluster.put("cronjobs", "tick", cronjob("Forbid"));
    pass(70).await;

    let job = cluster.api.merge(
        "jobs",
        "tick-29453761",
        json!({ "metadata": { "ownerReferences": null } }),
    );

    assert_eq!(
        job["metadata"]["annotations"]["batch.kubernetes.io/cronjob-scheduled-timestamp"],
        "2026-01-01T00:01:00Z"
    );

    pass(60).await;
    assert_eq!(cluster.names("jobs"), "tick-29453761");

    cluster
        .api
        .merge("jobs", "tick-29453761", json!({ "status": complete() }));

    pass(60).await;
    assert_eq!(cluster.names("jobs"), "tick-29453761 tick-29453763");
    cluster.api.delete("jobs", "tick-29453763");
    pass(5).await;
    assert!(cluster.has_event("SawCompletedJob") && cluster.has_event("MissingJob"));
    assert!(cluster.api.get("cronjobs", "tick")["status"]["active"].is_null());
}

#[tokio::test(start_paused = true)]
async fn a_zone_in_a_schedule_is_reported_and_a_deleted_cronjob_starts_nothing() {
    let cluster = Cluster::start(ControllerName::CronJob, &[]);
    let mut tick = cronjob("Allow");
    tick["spec"]["schedule"] = "TZ=UTC * * * * *".into();
    cluster.put("cronjobs", "tick", tick);
    pass(70).await;
    assert!(cluster.has_event("UnsupportedSchedule"));
    cluster.put("cronjobs", "tick", super::deletion());
    pass(60).await;
    assert_eq!(cluster.names("jobs"), "tick-29453761");
}
