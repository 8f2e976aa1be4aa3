//! Tests of the steps of a resize and of its status. The container `c` runs with 1 CPU and 1 GiB.

use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::{Pod, PodStatus};

use super::action::PodAction;
use super::resize::{self, ResizeStatusInputs};
use super::worker_state::WorkerState;
use crate::model::observed::{ObservedContainer, RuntimeContainerState, RuntimePod};
use crate::model::resources;

fn pod(cpu: &str, policy: &str) -> Pod {
    let amounts = json!({"cpu": cpu, "memory": "1Gi"});

    json_tree::from_value(json!({"metadata": {"uid": "u"}, "spec": {"containers": [{
        "name": "c", "resources": {"requests": amounts, "limits": amounts},
        "resizePolicy": [{"resourceName": "cpu", "restartPolicy": policy}]}]}}))
    .expect("a valid pod")
}

fn observed() -> RuntimePod {
    let container = ObservedContainer {
        id: "x".into(),
        name: "c".into(),
        sandbox: "s".into(),
        attempt: 0,
        state: RuntimeContainerState::Running,
        created: Timestamp::UNIX_EPOCH,
        started: None,
        finished: None,
        exit_code: 0,
        reason: String::new(),
        message: String::new(),
        image: String::new(),
        spec_image: None,
        image_ref: String::new(),
        user: None,
        log_path: String::new(),
        has_recursive_mounts: false,
    };

    RuntimePod {
        sandboxes: Vec::new(),
        containers: vec![container],
    }
}

/// The state of a worker whose pod has 1 CPU.
fn worker_state() -> WorkerState {
    let pod = pod("1", "NotRequired");
    let container = &crate::model::spec::main_containers(&pod)[0];

    let mut worker_state = WorkerState {
        pod_size: Some(resources::totals(&pod)),
        ..WorkerState::default()
    };

    worker_state
        .sizes
        .insert("x".into(), resources::amounts(&pod, container.resources.as_ref()));

    worker_state
}

fn steps(pod: &Pod, worker_state: &WorkerState) -> (String, Option<i64>) {
    let (actions, retry_at) = resize::plan(pod, &observed(), worker_state, Timestamp::UNIX_EPOCH);

    let text = actions.iter().map(|action| match action {
        PodAction::Resize => "resize".to_owned(),
        PodAction::Replace(kills) => format!("replace {}: {}", kills[0].id, kills[0].message),
        other => panic!("unexpected {other:?}"),
    });

    (
        text.collect::<Vec<_>>().join(", "),
        retry_at.map(Timestamp::as_second),
    )
}

#[test]
fn containers_are_resized_as_their_policy_says() {
    assert_eq!(
        steps(&pod("1000m", "NotRequired"), &worker_state()),
        (String::new(), None)
    );

    assert_eq!(
        steps(&pod("2", "NotRequired"), &worker_state()),
        ("resize".into(), None)
    );

    let replaced = "replace x: Container c resize requires restart";

    assert_eq!(
        steps(&pod("2", "RestartContainer"), &worker_state()),
        (replaced.into(), None)
    );

    let retry_at = Timestamp::UNIX_EPOCH + SignedDuration::from_secs(10);

    let failed = WorkerState {
        resize_error: Some(("no".into(), retry_at)),
        ..worker_state()
    };

    assert_eq!(
        steps(&pod("2", "NotRequired"), &failed),
        (String::new(), Some(10))
    );
}

/// Returns the conditions and the CPU limit of the container in the status.
fn status(pod: &Pod, worker_state: &WorkerState, deferred: Option<&str>) -> Value {
    let container = |cpu: &str| {
        json!({"name": "c", "containerID": "r://x", "image": "", "imageID": "", "ready": true, "restartCount": 0,
            "resources": {"limits": {"cpu": cpu}}})
    };

    let of = |cpu: &str| -> PodStatus {
        json_tree::from_value(json!({"containerStatuses": [container(cpu)]})).expect("a valid status")
    };

    let old = of("1");
    let mut new = of("2");
    let now = Timestamp::UNIX_EPOCH;

    resize::report(
        &mut new,
        ResizeStatusInputs {
            pod,
            old: &old,
            observed: &observed(),
            worker_state,
            deferred,
            now,
        },
    );

    let new = json_tree::to_value(new).expect("JSON");
    let conditions = new["conditions"].as_array().cloned().unwrap_or_default();

    let conditions = conditions
        .iter()
        .map(|condition| json!([condition["type"], condition["reason"]]));

    json!([
        conditions.collect::<Vec<_>>(),
        new["containerStatuses"][0]["resources"]["limits"]["cpu"]
    ])
}

#[test]
fn the_status_shows_what_the_container_has() {
    let resized = pod("2", "NotRequired");

    assert_eq!(
        status(&resized, &worker_state(), None),
        json!([[["PodResizeInProgress", null]], "1"])
    );

    let failed = WorkerState {
        resize_error: Some(("no".into(), Timestamp::UNIX_EPOCH)),
        ..worker_state()
    };

    assert_eq!(
        status(&resized, &failed, None),
        json!([[["PodResizeInProgress", "Error"]], "1"])
    );

    let same = pod("1", "NotRequired");

    assert_eq!(
        status(&same, &worker_state(), Some("full")),
        json!([[["PodResizePending", "Deferred"]], "2"])
    );

    assert_eq!(status(&same, &worker_state(), None), json!([[], "2"]));
}

#[test]
fn a_running_init_container_is_resized() {
    let mut pod = pod("2", "NotRequired");
    let spec = pod.spec.as_mut().expect("a specification");
    spec.init_containers = Some(std::mem::take(&mut spec.containers));

    let worker_state = WorkerState {
        pod_size: Some(resources::totals(&pod)),
        ..worker_state()
    };

    assert_eq!(steps(&pod, &worker_state), ("resize".into(), None));
}
