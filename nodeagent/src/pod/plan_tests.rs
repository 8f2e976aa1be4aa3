//! Tests of the planned actions. A case has a situation, what the worker remembers, and the expected actions.

use jiff::SignedDuration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::action::PodAction;
use super::kill::ContainerToKill;
use super::plan::{PodGoal, PodSyncPlan, PodSyncView, plan};
use super::situation::{Situation, now, sandboxes, situation};
use super::worker_state::WorkerState;
use crate::model::observed::ObservedSandbox;

fn print(plan: &PodSyncPlan) -> String {
    let mut out: Vec<String> = plan.actions.iter().map(action).collect();
    out.extend(plan.held_back.iter().map(|(name, _)| format!("hold {name}")));

    if plan.stopped {
        out.push("stopped".into());
    }

    if plan.forgotten {
        out.push("forgotten".into());
    }

    out.join(", ")
}

fn action(action: &PodAction) -> String {
    match action {
        PodAction::SetUp => "set up".into(),
        PodAction::RunSandbox { attempt } => format!("run sandbox {attempt}"),
        PodAction::StopSandbox { .. } => "stop sandbox".into(),
        PodAction::DiscardSandbox { .. } => "discard sandbox".into(),
        PodAction::RemoveSandbox { .. } => "remove sandbox".into(),
        PodAction::Start { name, attempt, .. } => match attempt {
            Some(attempt) => format!("start {name} as attempt {attempt}"),
            None => format!("start {name}"),
        },
        PodAction::Kill(kills) => {
            let one = |kill: &ContainerToKill| match kill.after.as_slice() {
                [] => kill.name.clone(),
                after => format!("{} after {}", kill.name, after.join(" ")),
            };

            format!("kill {}", kills.iter().map(one).collect::<Vec<_>>().join(" and "))
        }
        PodAction::Remove { id } => format!("remove {id}"),
        PodAction::TearDown => "tear down".into(),
        PodAction::Replace(kills) => format!("replace {}", kills[0].name),
        PodAction::Resize => "resize".into(),
        PodAction::RemoveDirectories => "remove directories".into(),
    }
}

fn planned(goal: PodGoal, text: &str, remembered: &str) -> PodSyncPlan {
    let Situation {
        pod,
        observed,
        worker_state,
    } = situation(text, remembered);

    plan(&PodSyncView {
        pod: &pod,
        observed: &observed,
        worker_state: &worker_state,
        goal,
        now: now(),
    })
}

fn check(text: &str, remembered: &str, expected: &str) {
    assert_eq!(
        print(&planned(PodGoal::Run, text, remembered)),
        expected,
        "{text} [{remembered}]"
    );
}

fn check_stop(text: &str, remembered: &str, expected: &str) {
    assert_eq!(
        print(&planned(PodGoal::Stop, text, remembered)),
        expected,
        "{text} [{remembered}]"
    );
}

fn check_forget(text: &str, remembered: &str, expected: &str) {
    assert_eq!(
        print(&planned(PodGoal::Forget, text, remembered)),
        expected,
        "{text} [{remembered}]"
    );
}

#[test]
fn from_nothing_to_running() {
    check(
        "policy Always, main a, main b | no sandbox",
        "volumes not set up",
        "set up",
    );
    check("policy Always, main a, main b | no sandbox", "", "run sandbox 0");
    check(
        "policy Always, main a, main b | sandbox ready",
        "",
        "start a, start b",
    );
    check(
        "policy Always, main a, main b | sandbox ready | a0 running",
        "",
        "start b",
    );
    check(
        "policy Always, main a, main b | sandbox ready | a0 running, b0 running",
        "",
        "",
    );

    // The container was created but its start failed, so a new one is needed.
    check(
        "policy Always, main a | sandbox ready | a0 created",
        "",
        "start a as attempt 1",
    );
}

#[test]
fn running_containers_are_left_alone() {
    check("policy Always, main a | sandbox ready | a7 running", "", "");
    check(
        "policy Always, main a | sandbox ready | a7 running",
        "volumes outdated",
        "set up",
    );
    check("policy Never, main a | sandbox ready | a0 running", "", "");
}

#[test]
fn restarts_follow_the_policy() {
    check(
        "policy Always, main a | sandbox ready | a0 exited with 0 1s ago",
        "",
        "start a as attempt 1",
    );
    check(
        "policy OnFailure, main a | sandbox ready | a0 exited with 0 1s ago",
        "",
        "",
    );
    check(
        "policy OnFailure, main a | sandbox ready | a0 exited with 1 1s ago",
        "",
        "start a as attempt 1",
    );
    check(
        "policy Never, main a | sandbox ready | a0 exited with 1 1s ago",
        "",
        "",
    );
    check(
        "policy Never, main a, main b | sandbox ready | a0 exited with 1 1s ago",
        "",
        "start b",
    );
}

#[test]
fn restarts_wait_for_their_back_off() {
    check(
        "policy Always, main a | sandbox ready | a1 exited with 1 3s ago",
        "a backs off for 10s",
        "hold a",
    );
    check(
        "policy Always, main a | sandbox ready | a1 exited with 1 10s ago",
        "a backs off for 10s",
        "start a as attempt 2",
    );

    check(
        "policy Always, main a, main b | sandbox ready | a1 exited with 1 3s ago, b0 running",
        "a backs off for 10s",
        "hold a",
    );

    // It is being started, which has updated its back-off already.
    check(
        "policy Always, main a | sandbox ready | a1 exited with 1 3s ago",
        "a backs off for 10s, a is starting",
        "",
    );
    let plan = planned(
        PodGoal::Run,
        "policy Always, main a | sandbox ready | a1 exited with 1 3s ago",
        "a backs off for 80s",
    );

    assert_eq!(
        plan.held_back[0].1,
        "back-off 1m20s restarting failed container=a pod=p_ns(u)"
    );

    assert_eq!(plan.wake_at, Some(now() + SignedDuration::from_secs(77)));
}

#[test]
fn init_containers_run_one_by_one() {
    check(
        "policy Always, init x, init y, main a | sandbox ready",
        "",
        "start x",
    );
    check(
        "policy Always, init x, init y, main a | sandbox ready | x0 running",
        "",
        "",
    );
    check(
        "policy Always, init x, init y, main a | sandbox ready | x0 exited with 0 1s ago",
        "",
        "start y",
    );

    check(
        "policy Always, init x, init y, main a | sandbox ready | x0 exited with 0 1s ago, y0 exited with 0 1s ago",
        "",
        "start a",
    );

    check(
        "policy Always, init x, main a | sandbox ready | x0 exited with 1 1s ago",
        "",
        "start x as attempt 1",
    );
    check(
        "policy Never, init x, main a | sandbox ready | x0 exited with 1 1s ago",
        "",
        "",
    );

    // Init containers do not run again once a main container exists in the sandbox.
    check(
        "policy Always, init x, main a | sandbox ready | a0 running",
        "",
        "",
    );
    check(
        "policy Always, init x, main a | sandbox ready | a0 exited with 1 1s ago",
        "",
        "start a as attempt 1",
    );
}

#[test]
fn sidecars_start_in_order_and_keep_running() {
    check(
        "policy Always, sidecar s, init x, main a | sandbox ready",
        "",
        "start s",
    );
    check(
        "policy Always, sidecar s, init x, main a | sandbox ready | s0 running",
        "",
        "start x",
    );
    check(
        "policy Always, sidecar s, init x, main a | sandbox ready | s0 running",
        "s has a startup probe",
        "",
    );

    check(
        "policy Always, sidecar s, init x, main a | sandbox ready | s0 running",
        "s has a startup probe, s0 passed its startup probe",
        "start x",
    );

    check(
        "policy Always, sidecar s, main a | sandbox ready | s0 running, a0 running",
        "",
        "",
    );

    // A sidecar restarts whatever the pod's policy is, and does not delay other containers.
    check(
        "policy Never, sidecar s, main a, main b | sandbox ready | s0 exited with 1 1s ago, a0 running",
        "",
        "start s as attempt 1, start b",
    );

    check(
        "policy Never, sidecar s, main a | sandbox ready | s0 exited with 0 1s ago",
        "",
        "start s as attempt 1",
    );

    // The first sidecar does not delay an init container that has started before.
    check(
        "policy Always, sidecar s, init x, init y, main a | sandbox ready | s0 exited with 1 1s ago, x0 exited with 0 1s ago",
        "",
        "start s as attempt 1, start y",
    );

    check(
        "policy Always, sidecar s, init x, main a | sandbox ready | s0 exited with 1 1s ago, x0 running",
        "s backs off for 10s",
        "hold s",
    );
}

#[test]
fn sidecars_end_with_the_main_containers() {
    check(
        "policy Never, sidecar s, main a | sandbox ready | s0 running, a0 exited with 0 1s ago",
        "",
        "kill s",
    );

    check(
        "policy OnFailure, sidecar s, main a | sandbox ready | s0 running, a0 exited with 0 1s ago",
        "",
        "kill s",
    );

    check(
        "policy OnFailure, sidecar s, main a | sandbox ready | s0 running, a0 exited with 1 1s ago",
        "",
        "start a as attempt 1",
    );

    check(
        "policy Always, sidecar s, main a | sandbox ready | s0 running, a0 exited with 0 1s ago",
        "",
        "start a as attempt 1",
    );

    check(
        "policy Never, sidecar s, main a, main b | sandbox ready | s0 running, a0 exited with 0 1s ago, b0 running",
        "",
        "",
    );

    check(
        "policy Never, sidecar s, sidecar t, main a | sandbox ready | s0 running, t0 running, a0 exited with 1 1s ago",
        "",
        "kill t and s after t0",
    );

    // They do not restart.
    check(
        "policy Never, sidecar s, main a | sandbox ready | s0 exited with 143 1s ago, a0 exited with 0 1s ago",
        "",
        "",
    );

    // An init container has failed for good.
    check(
        "policy Never, sidecar s, init x, main a | sandbox ready | s0 running, x0 exited with 1 1s ago",
        "",
        "kill s",
    );

    check(
        "policy Never, sidecar s, ephemeral l, main a | sandbox ready | s0 running, a0 exited with 0 1s ago, l0 running",
        "",
        "kill l and s",
    );
}

#[test]
fn a_lost_container_is_stopped_before_its_replacement_starts() {
    check(
        "policy Always, main a | sandbox ready | a0 unknown",
        "",
        "kill a, start a as attempt 1",
    );

    check(
        "policy Always, sidecar s, main a | sandbox ready | s0 unknown, a0 running",
        "",
        "kill s, start s as attempt 1",
    );

    check(
        "policy Always, init x, main a | sandbox ready | x0 unknown",
        "",
        "kill x, start x as attempt 1",
    );
}

#[test]
fn a_new_image_replaces_the_container() {
    check(
        "policy Never, main a | sandbox ready | a0 running",
        "a0 has an old image",
        "kill a, start a as attempt 1",
    );

    check(
        "policy Never, sidecar s, main a | sandbox ready | s0 running, a0 running",
        "s0 has an old image",
        "kill s, start s as attempt 1",
    );

    check(
        "policy Never, init x, main a | sandbox ready | x0 running",
        "x0 has an old image",
        "",
    );

    // It does not wait for the back-off of the earlier image.
    check(
        "policy Always, main a | sandbox ready | a1 exited with 1 3s ago",
        "a backs off for 10s, a1 has an old image",
        "start a as attempt 2",
    );

    check(
        "policy Never, main a | sandbox ready | a0 exited with 1 3s ago",
        "a0 has an old image",
        "",
    );
}

#[test]
fn a_rule_restarts_all_containers() {
    let pod = "policy Never, init x, sidecar s, main a restarts all on 42, main b";
    let all = |text: &str| format!("{pod} | sandbox ready | x0 exited with 0 9s ago, s0 running, {text}");

    check(
        &all("a0 exited with 42 1s ago, b0 running"),
        "",
        "kill b and s, remove b0, remove x0, remove s0, remove a0",
    );

    check(&all("a0 exited with 1 1s ago, b0 running"), "", "");
    check(
        &all("a0 exited with 42 1s ago, b0 running"),
        "a backs off for 10s",
        "hold a",
    );
    check(
        &format!("{pod} | sandbox ready | a0 exited with 42 1s ago"),
        "",
        "remove a0",
    );
    check(&format!("{pod} | sandbox ready"), "", "start x");
    check(
        "policy Never, init x restarts all on 42, main a | sandbox ready | x0 exited with 42 1s ago",
        "",
        "remove x0",
    );

    check(
        "policy Never, sidecar s restarts all on 42, main a | sandbox ready | s0 exited with 42 1s ago, a0 running",
        "",
        "kill a, remove a0, remove s0",
    );

    check_stop(
        "policy Never, main a restarts all on 42, main b | sandbox ready | a0 exited with 42 1s ago, b0 running",
        "",
        "kill b",
    );
}

#[test]
fn ephemeral_containers_start_at_once_and_only_once() {
    check(
        "policy Always, ephemeral l, main a | sandbox ready",
        "",
        "start l, start a",
    );
    check(
        "policy Always, init x, ephemeral l, main a | sandbox ready | x0 running",
        "",
        "start l",
    );
    check(
        "policy Always, ephemeral l, main a | sandbox ready | a0 running, l0 running",
        "",
        "",
    );
    check(
        "policy Always, ephemeral l, main a | sandbox ready | a0 running, l0 exited with 1 9s ago",
        "",
        "",
    );

    // Ephemeral containers neither keep the pod alive nor cause a new sandbox.
    check(
        "policy Never, ephemeral l, main a | sandbox dead | a0 exited with 0 1s ago, l0 exited with 137 1s ago",
        "",
        "",
    );

    check_stop(
        "policy Always, ephemeral l, main a | sandbox ready | a0 exited with 0 1s ago, l0 running",
        "",
        "kill l",
    );
}

#[test]
fn failed_probes_stop_the_container() {
    check(
        "policy Always, main a, main b | sandbox ready | a0 running, b0 running",
        "b0 failed its liveness probe",
        "kill b",
    );

    check(
        "policy OnFailure, main a | sandbox ready | a0 running",
        "a0 failed its liveness probe",
        "kill a, start a as attempt 1",
    );

    let kill = |text: &str| match planned(PodGoal::Run, text, "a0 failed its liveness probe")
        .actions
        .as_slice()
    {
        [PodAction::Kill(kills)] => kills[0].message.clone(),
        other => panic!("{other:?}"),
    };

    let message = kill("policy Always, main a | sandbox ready | a0 running");
    assert_eq!(message, "Container a failed liveness probe, will be restarted");

    assert_eq!(
        kill("policy Never, main a | sandbox ready | a0 running"),
        "Container a failed liveness probe"
    );
}

#[test]
fn a_dead_sandbox_is_replaced() {
    check(
        "policy Always, main a | sandbox dead | a0 exited with 137 1s ago",
        "",
        "stop sandbox, run sandbox 1",
    );

    check("policy Always, main a | sandbox dead | a0 running", "", "kill a");

    // No container would run in a new sandbox.
    check(
        "policy Never, main a | sandbox dead | a0 exited with 0 1s ago",
        "",
        "",
    );
    check(
        "policy OnFailure, main a | sandbox dead | a0 exited with 0 1s ago",
        "",
        "",
    );

    check(
        "policy Never, main a, main b | sandbox dead | a0 exited with 0 1s ago",
        "",
        "stop sandbox, run sandbox 1",
    );

    // In a new sandbox all containers start again, including init containers.
    check(
        "policy Always, init x, main a | sandbox ready | x0 exited with 0 9s ago in an old sandbox, a0 exited with 137 9s ago in an old sandbox",
        "",
        "start x as attempt 1",
    );

    check(
        "policy Always, init x, main a | sandbox ready | x0 exited with 0 9s ago in an old sandbox, a0 exited with 137 9s ago in an old sandbox, x1 exited with 0 1s ago",
        "",
        "start a as attempt 1",
    );
}

/// An action during the pause would be repeated without a pause.
#[test]
fn a_failed_sandbox_is_retried_after_a_pause_and_dead_ones_are_removed() {
    let Situation {
        pod,
        mut observed,
        mut worker_state,
    } = situation("policy Always, main a | sandbox dead", "");

    observed.sandboxes.push(ObservedSandbox {
        id: "older".into(),
        ..observed.sandboxes[0].clone()
    });

    let shown = |worker_state: &WorkerState| {
        print(&plan(&PodSyncView {
            pod: &pod,
            observed: &observed,
            worker_state,
            goal: PodGoal::Run,
            now: now(),
        }))
    };

    assert_eq!(
        shown(&worker_state),
        "stop sandbox, stop sandbox, run sandbox 1, remove sandbox"
    );

    worker_state.sandbox_retry_at = Some(now() + SignedDuration::from_secs(1));
    assert_eq!(shown(&worker_state), "");
}

#[test]
fn the_two_newest_of_each_container_are_kept() {
    check(
        "policy Always, main a | sandbox ready | a0 exited with 1 9s ago, a1 exited with 1 9s ago, a2 running",
        "",
        "remove a0",
    );

    check(
        "policy Always, main a | sandbox ready | a1 exited with 1 9s ago, a2 running",
        "",
        "",
    );
}

#[test]
fn stopping() {
    check_stop(
        "policy Always, main a, main b | sandbox ready | a0 running, b0 running",
        "",
        "kill b and a",
    );
    check_stop(
        "policy Always, main a | sandbox ready | a0 exited with 143 1s ago",
        "",
        "stop sandbox, tear down",
    );
    check_stop(
        "policy Always, main a | sandbox dead | a0 exited with 143 1s ago",
        "",
        "stop sandbox, tear down",
    );
    check_stop(
        "policy Always, main a | sandbox dead | a0 exited with 143 1s ago",
        "torn down",
        "stopped",
    );
    check_stop("policy Always, main a | no sandbox", "torn down", "stopped");
    check_stop(
        "policy Always, main a | sandbox ready",
        "torn down",
        "stop sandbox, tear down",
    );

    // Sidecars stop last, in reverse order.
    check_stop(
        "policy Always, sidecar s, sidecar t, main a | sandbox ready | s0 running, t0 running, a0 running",
        "",
        "kill a and t after a0 and s after a0 t0",
    );

    check_stop(
        "policy Always, sidecar s, sidecar t, main a | sandbox ready | s0 running, t0 exited with 0 1s ago, a0 running",
        "",
        "kill a and s after a0",
    );
}

#[test]
fn a_deleted_pod_loses_its_sandbox_unless_its_status_needs_the_containers() {
    let check = |containers: &str, finalizers: &[&str], expected: &str| {
        let text = format!("policy Always, main a | sandbox ready | {containers}");
        let mut deleted = situation(&text, "");
        deleted.pod.metadata.deletion_timestamp = Some(Time(now()));
        deleted.pod.metadata.finalizers = Some(finalizers.iter().map(ToString::to_string).collect());

        let plan = plan(&PodSyncView {
            pod: &deleted.pod,
            observed: &deleted.observed,
            worker_state: &deleted.worker_state,
            goal: PodGoal::Stop,
            now: now(),
        });

        assert_eq!(print(&plan), expected, "{containers} {finalizers:?}");
    };

    let tracking = "batch.kubernetes.io/job-tracking";
    check("a0 running", &[], "kill a");
    check("a0 exited with 0 1s ago", &[], "discard sandbox, tear down");
    check("a0 exited with 0 1s ago", &[tracking], "stop sandbox, tear down");
    check("a0 created", &[], "stop sandbox, tear down");
}

#[test]
fn removing_all_traces() {
    check_forget("policy Always, main a | sandbox ready | a0 running", "", "kill a");

    check_forget(
        "policy Always, main a | sandbox ready | a0 exited with 143 1s ago",
        "",
        "discard sandbox, tear down",
    );

    check_forget(
        "policy Always, main a | sandbox dead | a0 exited with 143 1s ago",
        "torn down",
        "remove sandbox, stopped",
    );

    check_forget(
        "policy Always, main a | no sandbox | a0 exited with 143 1s ago in an old sandbox",
        "torn down",
        "remove a0, stopped",
    );

    check_forget(
        "policy Always, main a | no sandbox",
        "torn down",
        "remove directories, stopped, forgotten",
    );
}

#[test]
fn a_sandbox_needs_an_address_and_has_to_be_the_only_ready_one() {
    let mut observed = situation("policy Always, main a | sandbox ready", "").observed;
    assert!(observed.usable_sandbox(false).is_some());
    observed.sandboxes[0].ips.clear();
    assert!(observed.usable_sandbox(false).is_none() && observed.usable_sandbox(true).is_some());
    observed.sandboxes.extend(sandboxes("sandbox ready"));
    assert!(observed.usable_sandbox(true).is_none());
}
