//! The steps of jobs for given specs and pods.

use controller_runtime::Cache;
use jiff::Timestamp;
use json_tree::{Value, json};

use super::abandoned::is_abandoned;
use super::plan::backoff::JobBackoff;
use super::plan::index_limits::FAILURES;
use super::plan::{FINALIZER, INDEX, JobPlan, JobView, NewJobPod, plan};
use crate::described::{self, Described};
use crate::views::Pod;
use crate::views::batch::{Job, JobStatus};

const NOW: &str = "2026-01-01T01:00:00Z";

/// A pod is running unless its description names another phase. A `released` pod no longer has the finalizer.
fn pod(text: &str) -> Pod {
    let pod = Described::new(
        text,
        &[
            "succeeded",
            "failed",
            "pending",
            "deleting",
            "released",
            "index",
            "exitCode",
            "failuresBefore",
        ],
    );
    let name = pod.name;

    let phase = if pod.is("succeeded") {
        "Succeeded"
    } else if pod.is("failed") {
        "Failed"
    } else if pod.is("pending") {
        "Pending"
    } else {
        "Running"
    };

    let code: i32 = pod.value("exitCode").unwrap_or("1").parse().expect("a number");
    let end = json!({"terminated": {"exitCode": code, "finishedAt": "2026-01-01T00:30:00Z"}});
    let mut annotations = pod
        .value("index")
        .map_or_else(|| json!({}), |index| json!({INDEX: index}));

    if let Some(failures) = pod.value("failuresBefore") {
        annotations[FAILURES] = failures.into();
    }

    json_tree::from_value(json!({
        "metadata": {"name": name, "uid": name, "namespace": "n", "annotations": annotations,
            "finalizers": if pod.is("released") { json!([]) } else { json!([FINALIZER]) },
            "deletionTimestamp": pod.is("deleting").then_some("2026-01-01T00:59:00Z")},
        "status": {"phase": phase, "containerStatuses": [{"name": "c", "state": if pod.is("succeeded") || pod.is("failed") { end } else { json!({}) }}]},
    }))
    .expect("a pod")
}

fn job(spec: Value, status: Value) -> Job {
    let mut whole = json!({"parallelism": 1, "completions": 1, "backoffLimit": 6, "completionMode": "NonIndexed",
        "podReplacementPolicy": "TerminatingOrFailed"});

    let fields = whole.as_object_mut().expect("an object");
    fields.extend(spec.as_object().expect("an object").clone());
    fields.retain(|_, value| !value.is_null());

    json_tree::from_value(
        json!({"metadata": {"name": "j", "namespace": "n", "uid": "j"}, "spec": whole, "status": status}),
    )
    .expect("a job")
}

fn step(job: &Job, pods: &str) -> JobPlan {
    let pods: Vec<Pod> = described::each(pods).map(pod).collect();

    plan(&JobView {
        job,
        pods: pods.iter().collect(),
        backoff: JobBackoff::default(),
        now: NOW.parse().expect("a time"),
    })
}

/// The actions of a step, and its true conditions. To release a pod is to remove its finalizer.
fn print(step: &JobPlan) -> String {
    let mut words: Vec<String> = Vec::new();
    let plain = step.create.iter().filter(|new| new.index.is_none()).count();

    if plain > 0 {
        words.push(format!("create {plain}"));
    }

    words.extend(
        step.create
            .iter()
            .filter_map(|new| new.index.map(|index| format!("create index {index}"))),
    );

    words.extend(step.delete.iter().map(|(name, _)| format!("delete {name}")));
    words.extend(step.release.iter().map(|name| format!("release {name}")));

    let conditions = step
        .status
        .conditions
        .iter()
        .filter(|condition| condition.status == "True");

    words.extend(conditions.map(|condition| match condition.reason.as_str() {
        "CompletionsReached" => condition.r#type.clone(),
        reason => format!("{}:{reason}", condition.r#type),
    }));

    words.join(", ")
}

fn check(spec: Value, pods: &str, expected: &str) {
    assert_eq!(print(&step(&job(spec, json!({})), pods)), expected, "{pods}");
}

#[test]
fn pods_are_created_until_enough_have_succeeded() {
    check(json!({}), "", "create 1");
    check(json!({"parallelism": 3, "completions": 5}), "a", "create 2");

    check(
        json!({"parallelism": 3, "completions": 5}),
        "a succeeded, b succeeded, c succeeded, d",
        "create 1, release a, release b, release c",
    );

    check(json!({"parallelism": 3, "completions": null}), "a, b", "create 1");
    check(
        json!({"parallelism": 3, "completions": null}),
        "a succeeded, b, c",
        "release a",
    );
    check(
        json!({"parallelism": 1, "completions": 5}),
        "a, b",
        "delete a, release a",
    );
    check(
        json!({"suspend": true}),
        "a",
        "delete a, release a, Suspended:JobSuspended",
    );
}

#[test]
fn a_pod_is_counted_in_three_writes_before_the_job_completes() {
    let first = step(&job(json!({}), json!({})), "a succeeded");
    assert_eq!(print(&first), "release a, SuccessCriteriaMet");

    let uncounted = first
        .status
        .uncounted_terminated_pods
        .clone()
        .expect("uncounted pods");

    assert_eq!(
        (uncounted.succeeded, first.status.succeeded),
        (vec!["a".to_owned()], 0)
    );

    let status = |status: &JobStatus| json_tree::to_value(status).expect("plain data");
    let second = step(&job(json!({}), status(&first.status)), "a succeeded released");
    assert_eq!(print(&second), "SuccessCriteriaMet, Complete");

    assert_eq!(
        (second.status.succeeded, second.status.completion_time),
        (1, Some(now()))
    );

    assert_eq!(second.events.len(), 1);

    // The status was written, but the finalizer was not removed.
    let again = step(&job(json!({}), status(&first.status)), "a succeeded");
    assert_eq!(again.status.succeeded, 0);
    assert_eq!(again.release, ["a"]);
}

fn now() -> Timestamp {
    NOW.parse().expect("a time")
}

#[test]
fn failures_cause_pauses_and_finally_fail_the_job() {
    check(json!({}), "a failed", "create 1, release a");

    check(
        json!({"backoffLimit": 0}),
        "a failed, b",
        "delete b, release a, release b, FailureTarget:BackoffLimitExceeded",
    );

    check(
        json!({"backoffLimit": 1}),
        "a failed released, b failed",
        "create 1, release b",
    );
    let failed = json!({"failed": 2, "conditions": [{"type": "FailureTarget", "status": "True", "reason": "BackoffLimitExceeded"}]});
    let end = step(
        &job(json!({"backoffLimit": 1}), failed),
        "a failed released, b failed released",
    );

    assert_eq!(
        print(&end),
        "FailureTarget:BackoffLimitExceeded, Failed:BackoffLimitExceeded"
    );

    let late = json!({"startTime": "2026-01-01T00:00:00Z"});
    let end = step(&job(json!({"activeDeadlineSeconds": 60}), late), "a");
    assert_eq!(print(&end), "delete a, release a, FailureTarget:DeadlineExceeded");

    let mut recent = pod("a failed");

    recent.status.container_statuses[0]
        .state
        .terminated
        .as_mut()
        .expect("ended")
        .finished_at = Some("2026-01-01T00:59:55Z".parse().expect("a time"));

    let job = job(json!({}), json!({}));

    let waiting = plan(&JobView {
        job: &job,
        pods: vec![&recent],
        backoff: JobBackoff::default(),
        now: now(),
    });

    assert!(waiting.create.is_empty());

    assert_eq!(
        waiting.wake_at,
        Some("2026-01-01T01:00:05Z".parse().expect("a time"))
    );
}

#[test]
fn each_index_succeeds_once() {
    let indexed = json!({"completionMode": "Indexed", "parallelism": 2, "completions": 4});
    check(indexed.clone(), "", "create index 0, create index 1");
    let done = step(&job(indexed.clone(), json!({})), "a index=0 succeeded, b index=1");
    assert_eq!(print(&done), "create index 2, release a");

    assert_eq!(
        (done.status.completed_indexes.as_str(), done.status.succeeded),
        ("0", 1)
    );

    check(indexed, "a index=0, b index=0", "delete b, release b");

    let limited = json!({"completionMode": "Indexed", "parallelism": 4, "completions": 2, "backoffLimitPerIndex": 0,
        "backoffLimit": i32::MAX});

    let failed = step(&job(limited, json!({})), "a index=0 failed, b index=1");
    assert_eq!(print(&failed), "release a");
    assert_eq!(failed.status.failed_indexes.as_deref(), Some("0"));
}

#[test]
fn the_last_failed_pod_of_an_index_stays_until_its_replacement_exists() {
    let limited = json!({"completionMode": "Indexed", "parallelism": 2, "completions": 2, "backoffLimitPerIndex": 2,
        "backoffLimit": i32::MAX});

    let first = step(
        &job(limited.clone(), json!({})),
        "a index=0 failed failuresBefore=1, b index=1",
    );
    assert_eq!(
        print(&first),
        "create index 0",
        "counted, but the finalizer stays"
    );
    assert_eq!(first.create[0].failures, Some(2));

    assert_eq!(
        first
            .status
            .uncounted_terminated_pods
            .map(|uncounted| uncounted.failed.len()),
        Some(0)
    );

    let second = step(
        &job(limited.clone(), json!({})),
        "a index=0 failed failuresBefore=1, b index=1, c index=0 failuresBefore=2",
    );
    assert_eq!(print(&second), "release a");
    let third = step(
        &job(limited.clone(), json!({})),
        "a index=0 failed released failuresBefore=1, b index=1, c index=0 failed failuresBefore=2",
    );

    assert_eq!(
        (print(&third).as_str(), third.status.failed_indexes.as_deref()),
        ("release c", Some("0"))
    );

    // Ignored failures have their own counter, and each index has its own pause.
    let mut ignoring = limited;

    ignoring["podFailurePolicy"] =
        json!({"rules": [{"action": "Ignore", "onExitCodes": {"operator": "In", "values": [42]}}]});

    let ignored = step(
        &job(ignoring.clone(), json!({})),
        "a index=0 failed exitCode=42 failuresBefore=1, b index=1",
    );

    assert_eq!(
        (ignored.create[0].failures, ignored.create[0].ignored),
        (Some(1), Some(1))
    );

    let mut recent = pod("a index=0 failed failuresBefore=1");

    recent.status.container_statuses[0]
        .state
        .terminated
        .as_mut()
        .expect("ended")
        .finished_at = Some("2026-01-01T00:59:55Z".parse().expect("a time"));

    let job = job(ignoring, json!({}));

    let waiting = plan(&JobView {
        job: &job,
        pods: vec![&recent],
        backoff: JobBackoff::default(),
        now: now(),
    });

    assert_eq!(print(&waiting), "create index 1");

    assert_eq!(
        waiting.wake_at,
        Some("2026-01-01T01:00:15Z".parse().expect("a time"))
    );
}

#[test]
fn policies_decide_about_failure_and_success() {
    let on_codes = |action: &str| {
        json!({"podFailurePolicy": {"rules": [
        {"action": action, "onExitCodes": {"operator": "In", "values": [42]}}]}, "backoffLimit": 0,
        "podReplacementPolicy": "Failed"})
    };

    check(
        on_codes("FailJob"),
        "a failed exitCode=42, b",
        "delete b, release a, release b, FailureTarget:PodFailurePolicy",
    );

    check(on_codes("Ignore"), "a failed exitCode=42", "create 1, release a");

    check(
        on_codes("Ignore"),
        "a failed exitCode=1",
        "release a, FailureTarget:BackoffLimitExceeded",
    );

    let policy = json!({"completionMode": "Indexed", "parallelism": 3, "completions": 3,
        "successPolicy": {"rules": [{"succeededIndexes": "0-1", "succeededCount": 1}]}});

    check(
        policy,
        "a index=1 succeeded, b index=0, c index=2",
        "delete b, delete c, release a, release b, release c, SuccessCriteriaMet:SuccessPolicy",
    );
}

#[test]
fn the_replacement_policy_decides_when_a_deleted_pod_is_replaced() {
    check(json!({}), "a deleting", "create 1, release a");
    check(json!({"podReplacementPolicy": "Failed"}), "a deleting", "");

    // Its node may have started it meanwhile, and it may still succeed.
    check(
        json!({"podReplacementPolicy": "Failed", "backoffLimit": 0}),
        "a deleting pending",
        "",
    );
}

/// Otherwise the finalizer keeps a pod without an owner, and its namespace, for ever.
#[test]
fn a_pod_that_no_job_will_count_loses_its_finalizer() {
    let finished = json!({"conditions": [{"type": "Complete", "status": "True"}]});
    let jobs = Cache::new();

    for (name, spec, status) in [
        ("running", json!({}), json!({})),
        ("finished", json!({}), finished.clone()),
        ("external", json!({"managedBy": "example.com/queue"}), finished),
    ] {
        let job = json!({"metadata": {"name": name, "namespace": "n", "uid": name}, "spec": spec, "status": status});
        jobs.insert(json_tree::from_value(job).expect("a job"));
    }

    let owned = |version: &str, name: &str, uid: &str| {
        let mut pod = pod("a");

        let owners =
            json!([{"apiVersion": version, "kind": "Job", "name": name, "uid": uid, "controller": true}]);

        pod.metadata.owner_references = json_tree::from_value(owners).expect("owners");
        is_abandoned(&pod, &jobs)
    };

    assert!(is_abandoned(&pod("a"), &jobs) && !is_abandoned(&pod("a released"), &jobs));
    assert!(owned("batch/v1", "gone", "gone") && owned("batch/v1", "finished", "finished"));
    assert!(owned("batch/v1", "running", "earlier") && !owned("batch/v1", "running", "running"));
    assert!(!owned("batch/v1", "external", "external") && !owned("example.com/v1", "gone", "gone"));
}

#[test]
fn the_pods_with_the_least_progress_are_deleted() {
    let deleted = |spec: Value| {
        let mut pods = [pod("a index=0"), pod("b index=0"), pod("c index=0")];

        for (pod, second) in pods.iter_mut().zip([2, 1, 3]) {
            pod.metadata.creation_timestamp = Timestamp::from_second(second).ok();
        }

        print(&plan(&JobView {
            job: &job(spec, json!({})),
            pods: pods.iter().collect(),
            backoff: JobBackoff::default(),
            now: now(),
        }))
    };

    assert_eq!(
        deleted(json!({"parallelism": 2, "completions": 5})),
        "delete c, release c"
    );

    assert_eq!(
        deleted(json!({"completionMode": "Indexed", "parallelism": 3, "completions": 3})),
        "delete c, delete a, release a, release c"
    );
}

#[test]
fn an_ignored_failure_causes_a_pause() {
    let rule = json!({"action": "Ignore", "onExitCodes": {"operator": "In", "values": [42]}});
    let job = job(json!({"podFailurePolicy": {"rules": [rule]}}), json!({}));
    let failed = pod("a failed exitCode=42");

    let at = |now: &str| {
        print(&plan(&JobView {
            job: &job,
            pods: vec![&failed],
            backoff: JobBackoff::default(),
            now: now.parse().expect("a time"),
        }))
    };

    assert_eq!(
        [at("2026-01-01T00:30:09Z"), at("2026-01-01T00:30:10Z")],
        ["release a", "create 1, release a"]
    );
}

#[test]
fn a_pod_has_its_index_and_one_finalizer() {
    let name = "j".repeat(60);
    let template = json!({"metadata": {"finalizers": [FINALIZER]}, "spec": {"containers": [{}]}});

    let job = json_tree::from_value(json!({"metadata": {"name": name}, "spec": {"template": template}}))
        .expect("a job");

    let pod = super::pod(
        super::common_pod(&job),
        &job,
        &NewJobPod {
            index: Some(12),
            failures: None,
            ignored: None,
        },
    );

    assert_eq!(pod["metadata"]["generateName"], format!("{}-12-", &name[..54]));
    assert_eq!(pod["spec"]["hostname"], format!("{name}-12"));
    assert_eq!(pod["metadata"]["finalizers"], json!([FINALIZER]));
    assert_eq!(pod["metadata"]["labels"][INDEX], "12");

    assert_eq!(
        pod["spec"]["containers"][0]["env"][0]["name"],
        "JOB_COMPLETION_INDEX"
    );
}

/// Each index of a range was an element of a set, so that one Job took all memory of every server in turn.
#[test]
fn ranges_of_indexes_are_not_expanded() {
    let spec = json!({"completionMode": "Indexed", "parallelism": 2, "completions": i32::MAX,
        "successPolicy": {"rules": [{"succeededIndexes": "0-2147483646"}]}});

    check(spec.clone(), "", "create index 0, create index 1");
    let late = step(&job(spec, json!({"completedIndexes": "1-2147483645"})), "");

    assert_eq!(
        (print(&late).as_str(), late.status.succeeded),
        ("create index 0, create index 2147483646", i32::MAX - 2)
    );
}

#[test]
fn indexes_beyond_the_completions_are_dropped() {
    let spec = json!({"completionMode": "Indexed", "parallelism": 2, "completions": 2});
    let step = step(
        &job(spec, json!({"completedIndexes": "0,3"})),
        "a index=1, b index=2, c index=4 failed",
    );

    assert_eq!(
        (print(&step).as_str(), step.status.completed_indexes.as_str()),
        ("delete b, release c, release b", "0")
    );

    assert!(
        step.status
            .uncounted_terminated_pods
            .expect("a list")
            .failed
            .is_empty()
    );
}

#[test]
fn a_rule_fails_an_index_and_too_many_failed_indexes_fail_the_job() {
    let rule = json!({"action": "FailIndex", "onExitCodes": {"operator": "NotIn", "values": [1]}});

    let spec = json!({"completionMode": "Indexed", "parallelism": 3, "completions": 3, "backoffLimitPerIndex": 5,
        "maxFailedIndexes": 1, "podFailurePolicy": {"rules": [rule]}});

    check(
        spec.clone(),
        "a index=0 failed exitCode=1, b index=1, c index=2",
        "create index 0",
    );
    check(
        spec.clone(),
        "a index=0 failed exitCode=2, b index=1, c index=2",
        "release a",
    );

    check(
        spec,
        "a index=0 failed exitCode=2, b index=1 failed exitCode=2, c index=2",
        "delete c, release a, release b, release c, FailureTarget:MaxFailedIndexesExceeded",
    );
}

#[test]
fn a_rule_matches_the_type_and_status_of_a_condition() {
    let rule =
        json!({"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]});

    let job = job(
        json!({"backoffLimit": 0, "podFailurePolicy": {"rules": [rule]}}),
        json!({}),
    );

    for (status, expected) in [
        ("True", "create 1, release a"),
        ("False", "release a, FailureTarget:BackoffLimitExceeded"),
    ] {
        let mut pod = pod("a failed");

        pod.status.conditions =
            json_tree::from_value(json!([{"type": "DisruptionTarget", "status": status}]))
                .expect("conditions");

        let view = JobView {
            job: &job,
            pods: vec![&pod],
            backoff: JobBackoff::default(),
            now: now(),
        };

        assert_eq!(print(&plan(&view)), expected);
    }
}

#[test]
fn a_pod_that_a_client_deletes_causes_a_pause_and_one_that_the_job_deletes_does_not() {
    let job = job(json!({}), json!({}));

    for (word, expected) in [("a deleting", "release a"), ("a deleting released", "create 1")] {
        let pod = pod(word);
        let now = "2026-01-01T00:58:30Z".parse().expect("a time");

        assert_eq!(
            print(&plan(&JobView {
                job: &job,
                pods: vec![&pod],
                backoff: JobBackoff::default(),
                now
            })),
            expected
        );
    }
}

#[test]
fn a_pod_that_was_deleted_for_a_suspension_is_no_failure_of_its_index() {
    for (limit, pod) in [
        (0, "a index=0 deleting released"),
        (0, "a index=0 failed deleting released"),
        (1, "a index=0 failed deleting released"),
    ] {
        let resumed = step(
            &job(
                json!({"completionMode": "Indexed", "backoffLimitPerIndex": limit}),
                json!({}),
            ),
            pod,
        );

        assert_eq!(
            (print(&resumed).as_str(), resumed.status.failed_indexes.as_deref()),
            ("create index 0", Some(""))
        );

        assert_eq!(resumed.create[0].failures, Some(0));
    }
}
