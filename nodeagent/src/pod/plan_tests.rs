//! Tests of the planned actions. Each case is a line of text.
//!
//! A case has three parts. The first is the pod: its restart policy and its containers, where `init:`, `side:` and
//! `look:` mark init containers, sidecars and ephemeral containers; a container with `!` restarts all containers when it
//! exits with 42. The second is its sandbox: `none`, `ready` or `dead`. The third lists its containers in the runtime,
//! newest last: `name#attempt`, then `created`, `running`, `unknown`, or `exit CODE AGE` with the seconds since the end;
//! `~` marks containers of an earlier sandbox. The worker's memory is a list of `novolumes`, `stale`, `torndown`,
//! `backoff NAME SECONDS`, `liveness ID`, `unstarted NAME` (has a startup probe), `started ID` (the startup probe
//! succeeded) and `starting NAME`; `outdated ID` marks a container with an earlier image.
//!
//! `kill a + b after a0` is one action: b gets its stop signal after the container with the id a0 has ended.

use jiff::{SignedDuration, Timestamp};
use json_tree::json;
use k8s_openapi::api::core::v1::Pod;

use super::action::PodAction;
use super::kill::ContainerToKill;
use super::plan::{PodGoal, PodSyncPlan, PodSyncView, plan};
use super::worker_state::{FailedProbe, VolumeSetupState, WorkerState};
use crate::model::backoff::RetryBackoff;
use crate::model::observed::{ObservedContainer, ObservedSandbox, RuntimeContainerState, RuntimePod};

fn now() -> Timestamp {
    Timestamp::UNIX_EPOCH + SignedDuration::from_hours(24)
}

pub(super) struct Situation {
    pub pod: Pod,
    pub observed: RuntimePod,
    pub memory: WorkerState,
}

pub(super) fn situation(text: &str, remembered: &str) -> Situation {
    let mut parts = text.split('|').map(str::trim);
    let pod = parts.next().expect("a pod");
    let sandbox = parts.next().expect("a sandbox");
    let containers = parts.next().unwrap_or_default();

    let unstarted: Vec<&str> = remembered
        .split(", ")
        .filter_map(|word| word.strip_prefix("unstarted "))
        .collect();

    let mut observed = RuntimePod {
        sandboxes: sandboxes(sandbox),
        containers: Vec::new(),
    };

    for (index, container) in containers.split(", ").filter(|part| !part.is_empty()).enumerate() {
        observed.containers.insert(0, container_of(container, index));
    }

    let outdated: Vec<&str> = remembered
        .split(", ")
        .filter_map(|word| word.strip_prefix("outdated "))
        .collect();

    for container in observed
        .containers
        .iter_mut()
        .filter(|other| outdated.contains(&other.id.as_str()))
    {
        container.spec_image = Some("box:1".into());
    }

    Situation {
        pod: pod_of(pod, &unstarted),
        observed,
        memory: memory(remembered),
    }
}

fn pod_of(text: &str, unstarted: &[&str]) -> Pod {
    let mut words = text.split(' ');
    let policy = words.next().expect("a policy");
    let mut init = Vec::new();
    let mut main = Vec::new();
    let mut added = Vec::new();

    for word in words {
        let (kind, name) = word.split_once(':').unwrap_or(("", word));
        let (name, resets) = name.strip_suffix('!').map_or((name, false), |name| (name, true));
        let mut container = json!({"name": name, "image": "box:2"});

        if resets {
            let codes = json!({"operator": "In", "values": [42]});
            container["restartPolicyRules"] = json!([{"action": "RestartAllContainers", "exitCodes": codes}]);
        }

        if unstarted.contains(&name) {
            container["startupProbe"] = json!({});
        }

        match kind {
            "side" => {
                container["restartPolicy"] = json!("Always");
                init.push(container);
            }
            "init" => init.push(container),
            "look" => added.push(container),
            _ => main.push(container),
        }
    }

    let spec = json!({"restartPolicy": policy, "initContainers": init, "containers": main, "ephemeralContainers": added});

    json_tree::from_value(json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u"}, "spec": spec}))
        .expect("a pod")
}

fn sandboxes(text: &str) -> Vec<ObservedSandbox> {
    let sandbox = |ready| ObservedSandbox {
        id: "s".into(),
        attempt: 0,
        ready,
        created: Timestamp::UNIX_EPOCH,
        ips: vec!["10.0.0.1".into()],
    };

    match text {
        "none" => Vec::new(),
        "ready" => vec![sandbox(true)],
        "dead" => vec![sandbox(false)],
        other => panic!("unknown sandbox {other}"),
    }
}

fn container_of(text: &str, index: usize) -> ObservedContainer {
    let words: Vec<&str> = text.split(' ').collect();
    let (name, attempt) = words[0].split_once('#').expect("an attempt");
    let (sandbox, name) = name.strip_prefix('~').map_or(("s", name), |name| ("gone", name));

    let number = |at: usize| {
        words
            .get(at)
            .and_then(|word| word.parse::<i32>().ok())
            .unwrap_or(0)
    };

    let state = match words[1] {
        "created" => RuntimeContainerState::Created,
        "running" => RuntimeContainerState::Running,
        "unknown" => RuntimeContainerState::Unknown,
        "exit" => RuntimeContainerState::Exited,
        other => panic!("unknown state {other}"),
    };

    ObservedContainer {
        id: format!("{name}{attempt}"),
        name: name.into(),
        sandbox: sandbox.into(),
        attempt: attempt.parse().expect("a number"),
        state,
        created: Timestamp::UNIX_EPOCH + SignedDuration::from_secs(i64::try_from(index).expect("few")),
        started: Some(Timestamp::UNIX_EPOCH),
        finished: Some(now() - SignedDuration::from_secs(number(3).into())),
        exit_code: number(2),
        reason: String::new(),
        message: String::new(),
        image: String::new(),
        spec_image: None,
        image_ref: String::new(),
        user: None,
        log_path: String::new(),
        has_recursive_mounts: false,
    }
}

fn memory(text: &str) -> WorkerState {
    let mut memory = WorkerState {
        volumes: VolumeSetupState::Ready { count: 0 },
        ..WorkerState::default()
    };

    for word in text.split(", ").filter(|word| !word.is_empty()) {
        match word.split(' ').collect::<Vec<_>>().as_slice() {
            ["novolumes"] => memory.volumes = VolumeSetupState::Unknown,
            ["stale"] => memory.volumes = VolumeSetupState::Ready { count: 1 },
            ["torndown"] => memory.torn_down = true,
            ["backoff", name, seconds] => {
                let delay = SignedDuration::from_secs(seconds.parse().expect("a number"));

                memory.restarts.insert(
                    (*name).into(),
                    RetryBackoff {
                        delay,
                        updated: now() - delay,
                    },
                );
            }
            ["liveness", id] => drop(memory.unhealthy.insert((*id).into(), FailedProbe::Liveness)),
            ["starting", name] => drop(memory.starting.insert((*name).into())),
            ["started", id] => drop(memory.started.insert((*id).into(), true)),
            ["unstarted" | "outdated", _] => {}
            other => panic!("unknown word {other:?}"),
        }
    }

    memory
}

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
        PodAction::RemoveSandbox { .. } => "remove sandbox".into(),
        PodAction::Start { name, attempt, .. } => match attempt {
            Some(attempt) => format!("start {name}#{attempt}"),
            None => format!("start {name}"),
        },
        PodAction::Kill(kills) => {
            let one = |kill: &ContainerToKill| match kill.after.as_slice() {
                [] => kill.name.clone(),
                after => format!("{} after {}", kill.name, after.join(" ")),
            };

            format!("kill {}", kills.iter().map(one).collect::<Vec<_>>().join(" + "))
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
        memory,
    } = situation(text, remembered);

    plan(&PodSyncView {
        pod: &pod,
        observed: &observed,
        memory: &memory,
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
    check("Always a b | none", "novolumes", "set up");
    check("Always a b | none", "", "run sandbox 0");
    check("Always a b | ready", "", "start a, start b");
    check("Always a b | ready | a#0 running", "", "start b");
    check("Always a b | ready | a#0 running, b#0 running", "", "");

    // The container was created but its start failed, so a new one is needed.
    check("Always a | ready | a#0 created", "", "start a#1");
}

#[test]
fn running_containers_are_left_alone() {
    check("Always a | ready | a#7 running", "", "");
    check("Always a | ready | a#7 running", "stale", "set up");
    check("Never a | ready | a#0 running", "", "");
}

#[test]
fn restarts_follow_the_policy() {
    check("Always a | ready | a#0 exit 0 1", "", "start a#1");
    check("OnFailure a | ready | a#0 exit 0 1", "", "");
    check("OnFailure a | ready | a#0 exit 1 1", "", "start a#1");
    check("Never a | ready | a#0 exit 1 1", "", "");
    check("Never a b | ready | a#0 exit 1 1", "", "start b");
}

#[test]
fn restarts_wait_for_their_back_off() {
    check("Always a | ready | a#1 exit 1 3", "backoff a 10", "hold a");
    check("Always a | ready | a#1 exit 1 10", "backoff a 10", "start a#2");

    check(
        "Always a b | ready | a#1 exit 1 3, b#0 running",
        "backoff a 10",
        "hold a",
    );

    // It is being started, which has updated its back-off already.
    check("Always a | ready | a#1 exit 1 3", "backoff a 10, starting a", "");
    let plan = planned(PodGoal::Run, "Always a | ready | a#1 exit 1 3", "backoff a 80");

    assert_eq!(
        plan.held_back[0].1,
        "back-off 1m20s restarting failed container=a pod=p_ns(u)"
    );

    assert_eq!(plan.wake_at, Some(now() + SignedDuration::from_secs(77)));
}

#[test]
fn init_containers_run_one_by_one() {
    check("Always init:x init:y a | ready", "", "start x");
    check("Always init:x init:y a | ready | x#0 running", "", "");
    check("Always init:x init:y a | ready | x#0 exit 0 1", "", "start y");

    check(
        "Always init:x init:y a | ready | x#0 exit 0 1, y#0 exit 0 1",
        "",
        "start a",
    );

    check("Always init:x a | ready | x#0 exit 1 1", "", "start x#1");
    check("Never init:x a | ready | x#0 exit 1 1", "", "");

    // Init containers do not run again once a main container exists in the sandbox.
    check("Always init:x a | ready | a#0 running", "", "");
    check("Always init:x a | ready | a#0 exit 1 1", "", "start a#1");
}

#[test]
fn sidecars_start_in_order_and_keep_running() {
    check("Always side:s init:x a | ready", "", "start s");
    check("Always side:s init:x a | ready | s#0 running", "", "start x");
    check("Always side:s init:x a | ready | s#0 running", "unstarted s", "");

    check(
        "Always side:s init:x a | ready | s#0 running",
        "unstarted s, started s0",
        "start x",
    );

    check("Always side:s a | ready | s#0 running, a#0 running", "", "");

    // A sidecar restarts whatever the pod's policy is, and does not delay other containers.
    check(
        "Never side:s a b | ready | s#0 exit 1 1, a#0 running",
        "",
        "start s#1, start b",
    );

    check("Never side:s a | ready | s#0 exit 0 1", "", "start s#1");

    // The first sidecar does not delay an init container that has started before.
    check(
        "Always side:s init:x init:y a | ready | s#0 exit 1 1, x#0 exit 0 1",
        "",
        "start s#1, start y",
    );

    check(
        "Always side:s init:x a | ready | s#0 exit 1 1, x#0 running",
        "backoff s 10",
        "hold s",
    );
}

#[test]
fn sidecars_end_with_the_main_containers() {
    check("Never side:s a | ready | s#0 running, a#0 exit 0 1", "", "kill s");

    check(
        "OnFailure side:s a | ready | s#0 running, a#0 exit 0 1",
        "",
        "kill s",
    );

    check(
        "OnFailure side:s a | ready | s#0 running, a#0 exit 1 1",
        "",
        "start a#1",
    );

    check(
        "Always side:s a | ready | s#0 running, a#0 exit 0 1",
        "",
        "start a#1",
    );

    check(
        "Never side:s a b | ready | s#0 running, a#0 exit 0 1, b#0 running",
        "",
        "",
    );

    check(
        "Never side:s side:t a | ready | s#0 running, t#0 running, a#0 exit 1 1",
        "",
        "kill t + s after t0",
    );

    // They do not restart.
    check("Never side:s a | ready | s#0 exit 143 1, a#0 exit 0 1", "", "");

    // An init container has failed for good.
    check(
        "Never side:s init:x a | ready | s#0 running, x#0 exit 1 1",
        "",
        "kill s",
    );

    check(
        "Never side:s look:l a | ready | s#0 running, a#0 exit 0 1, l#0 running",
        "",
        "kill l + s",
    );
}

#[test]
fn a_lost_container_is_stopped_before_its_replacement_starts() {
    check("Always a | ready | a#0 unknown", "", "kill a, start a#1");

    check(
        "Always side:s a | ready | s#0 unknown, a#0 running",
        "",
        "kill s, start s#1",
    );

    check("Always init:x a | ready | x#0 unknown", "", "kill x, start x#1");
}

#[test]
fn a_new_image_replaces_the_container() {
    check(
        "Never a | ready | a#0 running",
        "outdated a0",
        "kill a, start a#1",
    );

    check(
        "Never side:s a | ready | s#0 running, a#0 running",
        "outdated s0",
        "kill s, start s#1",
    );

    check("Never init:x a | ready | x#0 running", "outdated x0", "");

    // It does not wait for the back-off of the earlier image.
    check(
        "Always a | ready | a#1 exit 1 3",
        "backoff a 10, outdated a1",
        "start a#2",
    );

    check("Never a | ready | a#0 exit 1 3", "outdated a0", "");
}

#[test]
fn a_rule_restarts_all_containers() {
    let pod = "Never init:x side:s a! b";
    let all = |text: &str| format!("{pod} | ready | x#0 exit 0 9, s#0 running, {text}");

    check(
        &all("a#0 exit 42 1, b#0 running"),
        "",
        "kill b + s, remove b0, remove x0, remove s0, remove a0",
    );

    check(&all("a#0 exit 1 1, b#0 running"), "", "");
    check(&all("a#0 exit 42 1, b#0 running"), "backoff a 10", "hold a");
    check(&format!("{pod} | ready | a#0 exit 42 1"), "", "remove a0");
    check(&format!("{pod} | ready"), "", "start x");
    check("Never init:x! a | ready | x#0 exit 42 1", "", "remove x0");

    check(
        "Never side:s! a | ready | s#0 exit 42 1, a#0 running",
        "",
        "kill a, remove a0, remove s0",
    );

    check_stop("Never a! b | ready | a#0 exit 42 1, b#0 running", "", "kill b");
}

#[test]
fn ephemeral_containers_start_at_once_and_only_once() {
    check("Always look:l a | ready", "", "start l, start a");
    check("Always init:x look:l a | ready | x#0 running", "", "start l");
    check("Always look:l a | ready | a#0 running, l#0 running", "", "");
    check("Always look:l a | ready | a#0 running, l#0 exit 1 9", "", "");

    // Ephemeral containers neither keep the pod alive nor cause a new sandbox.
    check("Never look:l a | dead | a#0 exit 0 1, l#0 exit 137 1", "", "");

    check_stop(
        "Always look:l a | ready | a#0 exit 0 1, l#0 running",
        "",
        "kill l",
    );
}

#[test]
fn failed_probes_stop_the_container() {
    check(
        "Always a b | ready | a#0 running, b#0 running",
        "liveness b0",
        "kill b",
    );

    check(
        "OnFailure a | ready | a#0 running",
        "liveness a0",
        "kill a, start a#1",
    );

    let kill = |text: &str| match planned(PodGoal::Run, text, "liveness a0").actions.as_slice() {
        [PodAction::Kill(kills)] => kills[0].message.clone(),
        other => panic!("{other:?}"),
    };

    let message = kill("Always a | ready | a#0 running");
    assert_eq!(message, "Container a failed liveness probe, will be restarted");

    assert_eq!(
        kill("Never a | ready | a#0 running"),
        "Container a failed liveness probe"
    );
}

#[test]
fn a_dead_sandbox_is_replaced() {
    check(
        "Always a | dead | a#0 exit 137 1",
        "",
        "stop sandbox, run sandbox 1",
    );

    check("Always a | dead | a#0 running", "", "kill a");

    // No container would run in a new sandbox.
    check("Never a | dead | a#0 exit 0 1", "", "");
    check("OnFailure a | dead | a#0 exit 0 1", "", "");

    check(
        "Never a b | dead | a#0 exit 0 1",
        "",
        "stop sandbox, run sandbox 1",
    );

    // In a new sandbox all containers start again, including init containers.
    check(
        "Always init:x a | ready | ~x#0 exit 0 9, ~a#0 exit 137 9",
        "",
        "start x#1",
    );

    check(
        "Always init:x a | ready | ~x#0 exit 0 9, ~a#0 exit 137 9, x#1 exit 0 1",
        "",
        "start a#1",
    );
}

/// An action during the pause would be repeated without a pause.
#[test]
fn a_failed_sandbox_is_retried_after_a_pause_and_dead_ones_are_removed() {
    let Situation {
        pod,
        mut observed,
        mut memory,
    } = situation("Always a | dead", "");

    observed.sandboxes.push(ObservedSandbox {
        id: "older".into(),
        ..observed.sandboxes[0].clone()
    });

    let shown = |memory: &WorkerState| {
        print(&plan(&PodSyncView {
            pod: &pod,
            observed: &observed,
            memory,
            goal: PodGoal::Run,
            now: now(),
        }))
    };

    assert_eq!(
        shown(&memory),
        "stop sandbox, stop sandbox, run sandbox 1, remove sandbox"
    );

    memory.sandbox_retry_at = Some(now() + SignedDuration::from_secs(1));
    assert_eq!(shown(&memory), "");
}

#[test]
fn the_two_newest_of_each_container_are_kept() {
    check(
        "Always a | ready | a#0 exit 1 9, a#1 exit 1 9, a#2 running",
        "",
        "remove a0",
    );

    check("Always a | ready | a#1 exit 1 9, a#2 running", "", "");
}

#[test]
fn stopping() {
    check_stop("Always a b | ready | a#0 running, b#0 running", "", "kill b + a");
    check_stop("Always a | ready | a#0 exit 143 1", "", "stop sandbox, tear down");
    check_stop("Always a | dead | a#0 exit 143 1", "", "stop sandbox, tear down");
    check_stop("Always a | dead | a#0 exit 143 1", "torndown", "stopped");
    check_stop("Always a | none", "torndown", "stopped");
    check_stop("Always a | ready", "torndown", "stop sandbox, tear down");

    // Sidecars stop last, in reverse order.
    check_stop(
        "Always side:s side:t a | ready | s#0 running, t#0 running, a#0 running",
        "",
        "kill a + t after a0 + s after a0 t0",
    );

    check_stop(
        "Always side:s side:t a | ready | s#0 running, t#0 exit 0 1, a#0 running",
        "",
        "kill a + s after a0",
    );
}

#[test]
fn removing_all_traces() {
    check_forget("Always a | ready | a#0 running", "", "kill a");

    check_forget(
        "Always a | dead | a#0 exit 143 1",
        "torndown",
        "remove sandbox, stopped",
    );

    check_forget(
        "Always a | none | ~a#0 exit 143 1",
        "torndown",
        "remove a0, stopped",
    );

    check_forget(
        "Always a | none",
        "torndown",
        "remove directories, stopped, forgotten",
    );
}

#[test]
fn a_sandbox_needs_an_address_and_has_to_be_the_only_ready_one() {
    let mut observed = situation("Always a | ready", "").observed;
    assert!(observed.usable_sandbox(false).is_some());
    observed.sandboxes[0].ips.clear();
    assert!(observed.usable_sandbox(false).is_none() && observed.usable_sandbox(true).is_some());
    observed.sandboxes.extend(sandboxes("ready"));
    assert!(observed.usable_sandbox(true).is_none());
}
