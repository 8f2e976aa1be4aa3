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

/// The memory of a worker whose pod has 1 CPU.
fn memory() -> WorkerState {
    let pod = pod("1", "NotRequired");
    let container = &crate::model::spec::main_containers(&pod)[0];

    let mut memory = WorkerState {
        pod_size: Some(resources::totals(&pod)),
        ..WorkerState::default()
    };

    memory
        .sizes
        .insert("x".into(), resources::amounts(&pod, container.resources.as_ref()));

    memory
}

fn steps(pod: &Pod, memory: &WorkerState) -> (String, Option<i64>) {
    let (actions, retry_at) = resize::plan(pod, &observed(), memory, Timestamp::UNIX_EPOCH);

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
        steps(&pod("1000m", "NotRequired"), &memory()),
        (String::new(), None)
    );

    assert_eq!(
        steps(&pod("2", "NotRequired"), &memory()),
        ("resize".into(), None)
    );

    let replaced = "replace x: Container c resize requires restart";

    assert_eq!(
        steps(&pod("2", "RestartContainer"), &memory()),
        (replaced.into(), None)
    );

    let retry_at = Timestamp::UNIX_EPOCH + SignedDuration::from_secs(10);

    let failed = WorkerState {
        resize_error: Some(("no".into(), retry_at)),
        ..memory()
    };

    assert_eq!(
        steps(&pod("2", "NotRequired"), &failed),
        (String::new(), Some(10))
    );
}

/// Returns the conditions and the CPU limit of the container in the status.
fn status(pod: &Pod, memory: &WorkerState, deferred: Option<&str>) -> Value {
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
            memory,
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
        status(&resized, &memory(), None),
        json!([[["PodResizeInProgress", null]], "1"])
    );

    let failed = WorkerState {
        resize_error: Some(("no".into(), Timestamp::UNIX_EPOCH)),
        ..memory()
    };

    assert_eq!(
        status(&resized, &failed, None),
        json!([[["PodResizeInProgress", "Error"]], "1"])
    );

    let same = pod("1", "NotRequired");

    assert_eq!(
        status(&same, &memory(), Some("full")),
        json!([[["PodResizePending", "Deferred"]], "2"])
    );

    assert_eq!(status(&same, &memory(), None), json!([[], "2"]));
}

#[test]
fn a_running_init_container_is_resized() {
    let mut pod = pod("2", "NotRequired");
    let spec = pod.spec.as_mut().expect("a specification");
    spec.init_containers = Some(std::mem::take(&mut spec.containers));

    let memory = WorkerState {
        pod_size: Some(resources::totals(&pod)),
        ..memory()
    };

    assert_eq!(steps(&pod, &memory), ("resize".into(), None));
}
