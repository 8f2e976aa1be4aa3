//! Tests of phases and conditions.

use jiff::Timestamp;
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodStatus};

use super::conditions::{self, ConditionInputs};
use super::phase::{self, PhaseInputs};
use super::situation::{Situation, pod_of, situation};
use crate::model::spec;
use crate::model::termination::{self, PodTermination};
use crate::model::waiting::ContainerWaiting;

fn pod(text: &str) -> Pod {
    pod_of(text, &[])
}

fn statuses(text: &str) -> Vec<ContainerStatus> {
    text.split(", ")
        .filter(|part| !part.is_empty())
        .map(status)
        .collect()
}

fn status(text: &str) -> ContainerStatus {
    let words: Vec<&str> = text.split(' ').collect();
    let code = || words[words.len() - 1].parse::<i32>().expect("a code");
    let end = |code: i32| json!({"terminated": {"exitCode": code}});

    let (state, last, ready): (Value, Value, bool) = match words[1] {
        "waiting" => (json!({"waiting": {}}), json!({}), false),
        "running" => (json!({"running": {}}), json!({}), false),
        "ready" => (json!({"running": {}}), json!({}), true),
        "exit" => (end(code()), json!({}), code() == 0),
        "restarting" => (
            json!({"waiting": {"reason": "CrashLoopBackOff"}}),
            end(code()),
            false,
        ),
        other => panic!("unknown state {other}"),
    };

    let started = matches!(words[1], "ready" | "running");

    json_tree::from_value(
        json!({"name": words[0], "image": "", "imageID": "", "restartCount": 0,
        "state": state, "lastState": last, "ready": ready, "started": started}),
    )
    .expect("a status")
}

fn check(text: &str, all: &str, expected: &str) {
    let phase = phase::phase(&pod(text), &statuses(all), PhaseInputs::default());
    assert_eq!(phase, expected, "{text} | {all}");
}

#[test]
fn phases() {
    check("policy Always, main a", "a waiting", "Pending");
    check("policy Always, main a", "", "Pending");
    check("policy Always, main a, main b", "a running, b waiting", "Pending");
    check(
        "policy Always, main a, main b",
        "a running, b restarting after 1",
        "Running",
    );
    check("policy Always, main a", "a restarting after 1", "Running");
    check("policy Always, main a", "a exit 0", "Running");
    check("policy OnFailure, main a", "a exit 0", "Succeeded");
    check("policy OnFailure, main a", "a exit 1", "Running");
    check(
        "policy OnFailure, main a, main b",
        "a exit 0, b restarting after 1",
        "Running",
    );
    check("policy Never, main a", "a exit 0", "Succeeded");
    check("policy Never, main a", "a exit 1", "Failed");
    check("policy Never, main a, main b", "a exit 1, b running", "Running");
    check("policy Never, main a, main b", "a exit 1, b exit 0", "Failed");
}

#[test]
fn a_restart_is_not_reported_before_the_new_container_has_started() {
    use crate::model::observed::RuntimeContainerState::{Created, Running};
    let keeps = |latest, old| super::status::is_before_restart(Some(latest), &status(old));
    assert!(keeps(Created, "a restarting after 1") && keeps(Created, "a exit 1"));
    assert!(
        !keeps(Running, "a restarting after 1")
            && !keeps(Created, "a running")
            && !keeps(Created, "a waiting")
    );
}

#[test]
fn phases_with_init_containers() {
    check("policy Always, init x, main a", "x running, a waiting", "Pending");
    check("policy Always, init x, main a", "x exit 0, a waiting", "Pending");
    check("policy Always, init x, main a", "x exit 0, a running", "Running");
    check(
        "policy Always, init x, main a",
        "x restarting after 1, a waiting",
        "Pending",
    );
    check("policy Never, init x, main a", "x exit 1, a waiting", "Failed");
    check(
        "policy Always, sidecar s, main a",
        "s running, a running",
        "Running",
    );
    check(
        "policy Never, sidecar s, main a",
        "s running, a exit 0",
        "Running",
    );
    check(
        "policy Never, sidecar s, main a",
        "s exit 143, a exit 0",
        "Succeeded",
    );
    check("policy Never, sidecar s, main a", "s exit 1, a exit 1", "Failed");
}

/// A container that runs under another policy than its pod, or is being started although no policy says so.
#[test]
fn phases_follow_the_policies_of_containers() {
    let never =
        json!({"spec": {"restartPolicy": "Always", "containers": [{"name": "a", "restartPolicy": "Never"}]}});

    let never: Pod = json_tree::from_value(never).expect("a pod");
    let of = |inputs| phase::phase(&never, &statuses("a exit 1"), inputs);
    assert_eq!(of(PhaseInputs::default()), "Failed");
    let starting = ["a".to_owned()].into();

    assert_eq!(
        of(PhaseInputs {
            starting: Some(&starting),
            ..PhaseInputs::default()
        }),
        "Running"
    );
}

#[test]
fn no_container_restarts_while_the_pod_ends() {
    let ending = PhaseInputs {
        ending: true,
        initialized: true,
        ..PhaseInputs::default()
    };

    let of = |all: &str| phase::phase(&pod("policy Always, main a, main b"), &statuses(all), ending);
    assert_eq!(of("a exit 0, b exit 0"), "Succeeded");
    assert_eq!(of("a exit 137, b exit 0"), "Failed");
    assert_eq!(of("a running, b exit 0"), "Running");
}

/// Returns conditions as `Type=Status reason: message`.
fn shown(text: &str, all: &str, phase: &str, has_sandbox: bool) -> Vec<String> {
    let facts = ConditionInputs {
        has_sandbox,
        resetting: false,
    };

    let made = conditions::conditions(
        &pod(text),
        &statuses(all),
        phase,
        facts,
        &[],
        Timestamp::UNIX_EPOCH,
    );

    made.into_iter()
        .map(|condition| {
            let reason = condition
                .reason
                .map(|reason| format!(" {reason}"))
                .unwrap_or_default();

            let message = condition
                .message
                .map(|message| format!(": {message}"))
                .unwrap_or_default();

            format!("{}={}{reason}{message}", condition.type_, condition.status)
        })
        .collect()
}

#[test]
fn conditions_of_a_starting_pod() {
    assert_eq!(
        shown(
            "policy Always, init x, main a, main b",
            "x running, a waiting, b waiting",
            "Pending",
            true
        ),
        [
            "PodReadyToStartContainers=True",
            "Initialized=False ContainersNotInitialized: containers with incomplete status: [x]",
            "Ready=False ContainersNotReady: containers with unready status: [a b]",
            "ContainersReady=False ContainersNotReady: containers with unready status: [a b]",
            "PodScheduled=True",
        ]
    );

    assert_eq!(
        shown(
            "policy Always, init x, main a",
            "x exit 0, a ready",
            "Running",
            true
        ),
        [
            "PodReadyToStartContainers=True",
            "Initialized=True",
            "Ready=True",
            "ContainersReady=True",
            "PodScheduled=True"
        ]
    );
}

#[test]
fn conditions_of_a_pod_that_ended() {
    assert_eq!(
        shown("policy Never, main a", "a exit 0", "Succeeded", false),
        [
            "PodReadyToStartContainers=False",
            "Initialized=True PodCompleted",
            "Ready=False PodCompleted",
            "ContainersReady=False PodCompleted",
            "PodScheduled=True",
        ]
    );

    assert_eq!(
        shown("policy Never, main a", "a exit 1", "Failed", false)[2],
        "Ready=False PodFailed"
    );
}

#[test]
fn a_condition_keeps_the_time_of_its_last_change() {
    let later = Timestamp::UNIX_EPOCH + jiff::SignedDuration::from_secs(60);

    let of = |all: &str, old: &[_], now| {
        let facts = ConditionInputs {
            has_sandbox: true,
            resetting: false,
        };

        conditions::conditions(
            &pod("policy Always, main a"),
            &statuses(all),
            "Running",
            facts,
            old,
            now,
        )
    };

    let first = of("a running", &[], Timestamp::UNIX_EPOCH);
    let second = of("a ready", &first, later);
    let times = |index: usize| second[index].last_transition_time.as_ref().map(|time| time.0);

    assert_eq!(
        times(1),
        Some(Timestamp::UNIX_EPOCH),
        "Initialized did not change"
    );

    assert_eq!(times(2), Some(later), "Ready changed");
}

/// The status after `old` in a situation of the plan tests. `held` waits for its back-off.
fn next(old: &PodStatus, text: &str, held: Option<&str>, stopped: bool) -> PodStatus {
    let Situation {
        pod,
        observed,
        mut worker_state,
    } = situation(text, "");

    let waiting = ContainerWaiting {
        reason: "CrashLoopBackOff".into(),
        message: String::new(),
    };

    worker_state
        .waiting
        .extend(held.map(|name| (name.to_owned(), waiting)));

    super::status::status(&super::status::PodStatusInputs {
        pod: &pod,
        old,
        observed: &observed,
        worker_state: &worker_state,
        node_ips: &[],
        runtime_name: "fake",
        forced: None,
        refused: false,
        ending: stopped,
        stopped,
        now: Timestamp::UNIX_EPOCH,
    })
}

/// Each container as `NAME attempt RESTARTS STATE`, and `after CODE` if it has a last state. Main containers come first.
fn containers(status: &PodStatus) -> String {
    let one = |status: &ContainerStatus| {
        let state = status.state.clone().unwrap_or_default();

        let state = match (state.terminated, state.running) {
            (Some(end), _) => format!("exit {}", end.exit_code),
            (None, Some(_)) => "running".to_owned(),
            (None, None) => "waiting".to_owned(),
        };

        let last = status
            .last_state
            .as_ref()
            .and_then(|last| last.terminated.as_ref());

        let last = last
            .map(|end| format!(" after {}", end.exit_code))
            .unwrap_or_default();

        format!("{} attempt {} {state}{last}", status.name, status.restart_count)
    };

    spec::container_statuses(status)
        .map(one)
        .collect::<Vec<_>>()
        .join(", ")
}

#[test]
fn containers_behind_an_init_container_that_did_not_succeed_keep_waiting() {
    for (text, held, expected) in [
        (
            "policy Never, init x, init y, main a | sandbox dead | x0 exited with 1 1s ago",
            None,
            "a attempt 0 waiting, x attempt 0 exit 1, y attempt 0 waiting",
        ),
        (
            "policy Always, init x, init y, main a | no sandbox",
            None,
            "a attempt 0 waiting, x attempt 0 exit 137, y attempt 0 waiting",
        ),
        (
            "policy Always, init x, main a | sandbox dead | x0 exited with 0 1s ago",
            None,
            "a attempt 0 exit 137, x attempt 0 exit 0",
        ),
        (
            "policy Always, main a | sandbox dead",
            Some("a"),
            "a attempt 0 exit 137",
        ),
    ] {
        let first = next(&PodStatus::default(), text, held, false);
        let ended = next(&first, text, held, true);

        assert_eq!(
            (ended.phase.as_deref(), containers(&ended).as_str()),
            (Some("Failed"), expected)
        );

        assert_eq!(next(&ended, text, held, true), ended, "{text}");
    }
}

/// The worker observes while the containers are removed, and the one that caused it already has its next back-off.
#[test]
fn a_restart_of_all_containers_counts_once_and_leaves_a_last_state() {
    let mut status = PodStatus::default();

    for (observed, held) in [
        (
            "x0 exited with 0 9s ago, a0 exited with 42 1s ago, b0 running",
            None,
        ),
        (
            "x0 exited with 0 9s ago, a0 exited with 42 1s ago, b0 exited with 137 0s ago",
            Some("a"),
        ),
        ("a0 exited with 42 1s ago", Some("a")),
        ("a0 exited with 42 1s ago", Some("a")),
        ("", Some("a")),
        ("x1 exited with 0 1s ago, a1 running, b1 running", None),
    ] {
        status = next(
            &status,
            &format!("policy Never, init x, main a restarts all on 42, main b | sandbox ready | {observed}"),
            held,
            false,
        );
    }

    assert_eq!(
        containers(&status),
        "a attempt 1 running after 137, b attempt 1 running after 137, x attempt 1 exit 0 after 137"
    );
}

#[test]
fn a_pod_does_not_end_while_a_sidecar_restarts_all_containers() {
    let mut status = PodStatus::default();

    for observed in [
        "s0 running, a0 running",
        "s0 exited with 42 1s ago, a0 running",
        "s0 exited with 42 1s ago, a0 exited with 137 0s ago",
        "s0 exited with 42 1s ago",
        "",
        "s1 running, a1 running",
    ] {
        status = next(
            &status,
            &format!("policy Never, sidecar s restarts all on 42, main a | sandbox ready | {observed}"),
            None,
            false,
        );

        assert_eq!(status.phase.as_deref(), Some("Running"), "{observed}");
    }

    assert_eq!(
        containers(&status),
        "a attempt 1 running after 137, s attempt 1 running after 137"
    );
}

#[test]
fn a_sidecar_that_the_node_stops_restarts_nothing() {
    let mut status = PodStatus::default();

    for observed in [
        "s0 running, a0 running",
        "s0 running, a0 exited with 0 2s ago",
        "s0 exited with 42 1s ago, a0 exited with 0 2s ago",
    ] {
        status = next(
            &status,
            &format!("policy Never, sidecar s restarts all on 42, main a | sandbox ready | {observed}"),
            None,
            false,
        );
    }

    assert_eq!(status.phase.as_deref(), Some("Succeeded"));

    // The status of a pod that is deleted during a reset comes to rest.
    let text = "policy Never, sidecar s restarts all on 42, main a | sandbox dead | s0 exited with 42 1s ago";

    let running = next(
        &PodStatus::default(),
        "policy Never, sidecar s restarts all on 42, main a | sandbox ready | s0 exited with 42 1s ago, a0 running",
        None,
        false,
    );

    let ended = next(&running, text, None, true);
    assert_eq!(next(&ended, text, None, true), ended);
}

#[test]
fn the_last_state_outlives_its_container_and_is_never_the_present_one() {
    let ended = next(
        &PodStatus::default(),
        "policy Always, main a | sandbox ready | a0 exited with 3 1s ago",
        None,
        false,
    );

    let restarted = next(
        &ended,
        "policy Always, main a | sandbox ready | a1 running",
        None,
        false,
    );
    assert_eq!(containers(&restarted), "a attempt 1 running after 3");
    let held = next(
        &ended,
        "policy Always, main a | sandbox ready | a0 exited with 3 1s ago",
        Some("a"),
        false,
    );
    assert_eq!(containers(&held), "a attempt 0 waiting after 3");

    assert_eq!(
        containers(&next(
            &held,
            "policy Always, main a | sandbox dead | a0 exited with 3 1s ago",
            None,
            true
        )),
        "a attempt 0 exit 3"
    );

    let lost = next(
        &restarted,
        "policy Always, main a | sandbox ready | a1 unknown",
        None,
        false,
    );
    assert_eq!(containers(&lost), "a attempt 1 exit 137 after 3");
}

#[test]
fn a_deadline_counts_from_the_start_of_the_pod() {
    let mut pod = pod("policy Always, main a");

    pod.spec
        .as_mut()
        .expect("a specification")
        .active_deadline_seconds = Some(5);

    let status = next(
        &PodStatus::default(),
        "policy Always, main a | no sandbox",
        None,
        false,
    );
    let is_late = |second| termination::overdue(&pod, &status, Timestamp::constant(second, 0)).is_some();
    assert!(!is_late(4) && is_late(5));
}

#[test]
fn a_disruption_replaces_one_that_was_withdrawn() {
    let conditions = json!([{"type": "DisruptionTarget", "status": "False"}]);
    let mut status: PodStatus = json_tree::from_value(json!({ "conditions": conditions })).expect("a status");

    PodTermination {
        why: termination::misplaced(),
        grace: 1,
        disrupted: Some(Timestamp::UNIX_EPOCH),
    }
    .mark(&mut status);

    let shown: Vec<&str> = status
        .conditions
        .iter()
        .flatten()
        .map(|one| one.status.as_str())
        .collect();

    assert_eq!(shown, ["True"]);
}

#[test]
fn mounts_report_their_recursive_mode() {
    let mount = |mode| json!({"name": "v", "mountPath": "/v", "readOnly": true, "recursiveReadOnly": mode});
    let mounts = ["Enabled", "IfPossible", "Disabled"].map(mount);
    let container = json_tree::from_value(json!({"name": "c", "volumeMounts": mounts})).expect("a container");

    for (is_possible, second) in [(true, "Enabled"), (false, "Disabled")] {
        let mounts = super::status::volume_mounts(&container, is_possible)
            .into_iter()
            .flatten();

        let modes: Vec<String> = mounts.filter_map(|mount| mount.recursive_read_only).collect();
        assert_eq!(modes, ["Enabled", second, "Disabled"]);
    }
}

#[test]
fn a_phase_is_final_only_when_no_container_runs() {
    let running = next(
        &PodStatus::default(),
        "policy Never, main a | sandbox ready | a0 running",
        None,
        false,
    );

    let phase = |text| next(&running, text, None, false).phase.unwrap_or_default();

    assert_eq!(
        phase("policy Never, ephemeral l, main a | sandbox ready | a0 exited with 0 1s ago, l0 running"),
        "Running"
    );

    assert_eq!(
        phase(
            "policy Never, ephemeral l, main a | sandbox ready | a0 exited with 0 1s ago, l0 exited with 0 1s ago"
        ),
        "Succeeded"
    );
}

#[test]
fn readiness_gates_keep_a_pod_from_being_ready() {
    let mut pod = pod("policy Always, main a");

    pod.spec.as_mut().expect("a specification").readiness_gates =
        json_tree::from_value(json!([{"conditionType": "gate"}])).expect("gates");

    for (kind, state, ready) in [
        ("other", "True", "False"),
        ("gate", "False", "False"),
        ("gate", "True", "True"),
    ] {
        pod.status = json_tree::from_value(json!({"conditions": [{"type": kind, "status": state}]}))
            .expect("a status");

        let inputs = ConditionInputs::default();
        let now = Timestamp::UNIX_EPOCH;
        let all = conditions::conditions(&pod, &statuses("a ready"), "Running", inputs, &[], now);
        assert_eq!((all[2].type_.as_str(), all[2].status.as_str()), ("Ready", ready));
    }
}

#[test]
fn readiness_needs_a_result_for_this_container_and_outlives_the_agent() {
    let is_ready = |text, stored: &PodStatus| {
        let Situation {
            mut pod, observed, ..
        } = situation(text, "");

        pod.spec.as_mut().expect("a specification").containers[0].readiness_probe = Some(Default::default());

        let status = super::status::status(&super::status::PodStatusInputs {
            pod: &pod,
            old: stored,
            observed: &observed,
            worker_state: &super::worker_state::seed(&pod, stored),
            node_ips: &[],
            runtime_name: "fake",
            forced: None,
            refused: false,
            ending: false,
            stopped: false,
            now: Timestamp::UNIX_EPOCH,
        });

        spec::container_statuses(&status).all(|status| status.ready)
    };

    let first = "policy Always, main a | sandbox ready | a0 running";
    let ready = next(&PodStatus::default(), first, None, false);
    assert!(!is_ready(first, &PodStatus::default()) && is_ready(first, &ready));
    assert!(!is_ready(
        "policy Always, main a | sandbox ready | a0 exited with 1 1s ago, a1 running",
        &ready
    ));
}

#[test]
fn the_removal_of_its_containers_does_not_change_how_a_pod_has_ended() {
    let text = "policy Always, main a | sandbox ready | a0 exited with 1 9s ago, a1 exited with 0 1s ago";
    let mut ended = situation(text, "");

    let waiting = ContainerWaiting {
        reason: "CrashLoopBackOff".into(),
        message: String::new(),
    };

    ended.worker_state.waiting.insert("a".into(), waiting);

    let inputs = super::status::PodStatusInputs {
        pod: &ended.pod,
        old: &PodStatus::default(),
        observed: &ended.observed,
        worker_state: &ended.worker_state,
        node_ips: &[],
        runtime_name: "fake",
        forced: None,
        refused: false,
        ending: true,
        stopped: false,
        now: Timestamp::UNIX_EPOCH,
    };

    let before = super::status::status(&inputs);
    assert_eq!(containers(&before), "a attempt 1 exit 0 after 1");

    for stopped in [false, true] {
        let after = super::status::status(&super::status::PodStatusInputs {
            old: &before,
            observed: &Default::default(),
            stopped,
            ..inputs
        });

        assert_eq!(after.container_statuses, before.container_statuses);
        assert_eq!(after.phase.as_deref(), Some("Succeeded"));
        assert_eq!(after.pod_ips, before.pod_ips);
    }
}
