//! Decides how containers are stopped: in which order, and with which grace period.
//!
//! All containers of a pod are stopped together, so that their preStop hooks run at the same time and the grace period
//! of the pod applies once. The order concerns the stop signal: a sidecar gets it after the main containers and the
//! sidecars behind it have ended.

use std::collections::BTreeSet;

use jiff::SignedDuration;
use k8s_openapi::api::core::v1::{Container as Spec, Pod};

use super::worker_state::FailedProbe;
use crate::model::observed::{ObservedContainer, RuntimePod};
use crate::model::spec;

/// Longest grace period, 68 years. The API allows periods that fit neither into a gRPC timeout nor into the runtime's clock.
const GRACE_SECONDS_MAX: i64 = i32::MAX as i64;

/// A container to stop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerToKill {
    pub id: String,
    pub name: String,
    /// Message of the event.
    pub message: String,
    /// The reason, which decides about the grace period.
    pub cause: KillReason,
    /// Ids of the containers that end before this one gets its stop signal, if the grace period is long enough.
    pub after: Vec<String>,
}

/// The reason for stopping a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KillReason {
    /// The pod ends, or the container is replaced.
    Normal,
    /// A probe failed, whose own grace period then applies.
    Probe(FailedProbe),
    /// All containers of the pod start anew. There is no grace period.
    Reset,
}

impl ContainerToKill {
    /// Stops one container without regard to the others.
    pub fn new(container: &ObservedContainer, message: String, cause: KillReason) -> Self {
        ContainerToKill {
            id: container.id.clone(),
            name: container.name.clone(),
            message,
            cause,
            after: Vec::new(),
        }
    }
}

/// Returns how to stop all running containers of the pod.
pub fn all(pod: &Pod, observed: &RuntimePod) -> Vec<ContainerToKill> {
    let stop = |container: &ObservedContainer| ContainerToKill {
        after: predecessors(pod, observed, container),
        ..ContainerToKill::new(
            container,
            format!("Stopping container {}", container.name),
            KillReason::Normal,
        )
    };

    observed.running().map(stop).collect()
}

/// Whether stopping all containers takes no longer than the next exit. A preStop hook may outlast its container.
pub fn finishes_with_next_exit(pod: &Pod, observed: &RuntimePod) -> bool {
    let has_hook = |running: &ObservedContainer| {
        spec::container(pod, &running.name).is_some_and(|(_, container)| {
            let lifecycle = container.lifecycle.as_ref();
            lifecycle.is_some_and(|lifecycle| lifecycle.pre_stop.is_some())
        })
    };

    observed.running().count() <= 1 && !observed.running().any(has_hook)
}

/// Returns the ids of the running containers that end before this one.
fn predecessors(pod: &Pod, observed: &RuntimePod, container: &ObservedContainer) -> Vec<String> {
    let inits = spec::init_containers(pod);
    let is_this = |init: &Spec| init.name == container.name && spec::is_sidecar(init);

    let Some(position) = inits.iter().position(is_this) else {
        return Vec::new();
    };

    let later = inits[position + 1..].iter().filter(|init| spec::is_sidecar(init));

    let names: BTreeSet<&str> = later
        .chain(spec::main_containers(pod))
        .map(|container| container.name.as_str())
        .collect();

    let before = observed
        .running()
        .filter(|other| names.contains(other.name.as_str()));

    before.map(|other| other.id.clone()).collect()
}

/// Returns the time that a container has for stopping: the grace period of the deletion, or that of the failed probe.
pub fn grace(pod: &Pod, container: Option<&Spec>, cause: KillReason) -> SignedDuration {
    let own = container.and_then(|container| match cause {
        KillReason::Normal => None,
        KillReason::Probe(FailedProbe::Liveness) => {
            container
                .liveness_probe
                .as_ref()?
                .termination_grace_period_seconds
        }
        KillReason::Probe(FailedProbe::Startup) => {
            container.startup_probe.as_ref()?.termination_grace_period_seconds
        }
        KillReason::Reset => Some(0),
    });

    let deleting = pod.metadata.deletion_grace_period_seconds.is_some();

    let seconds = own
        .filter(|_| !deleting)
        .unwrap_or_else(|| spec::grace_seconds(pod));

    SignedDuration::from_secs(seconds.clamp(0, GRACE_SECONDS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::situation::situation;
    use json_tree::json;

    #[test]
    fn only_the_last_exit_without_a_hook_finishes_the_stop() {
        let check = |containers: &str, has_hook: bool, expected: bool| {
            let text = format!("policy Always, main a, main b | sandbox ready | {containers}");
            let mut stopping = situation(&text, "");

            if has_hook {
                let hook = json_tree::from_value(json!({"preStop": {"sleep": {"seconds": 30}}}));
                let spec = stopping.pod.spec.as_mut().expect("a specification");
                spec.containers[0].lifecycle = Some(hook.expect("a lifecycle"));
            }

            let found = finishes_with_next_exit(&stopping.pod, &stopping.observed);
            assert_eq!(found, expected, "{containers}, hook: {has_hook}");
        };

        check("a0 running, b0 running", false, false);
        check("a0 running, b0 exited with 0 1s ago", false, true);
        check("a0 running, b0 exited with 0 1s ago", true, false);
        check("a0 exited with 0 1s ago, b0 exited with 0 1s ago", true, true);
    }

    /// The grace period of the deletion counts most, then that of the probe, then that of the pod.
    #[test]
    fn grace_periods() {
        let check = |deletion: Option<i64>, probe: Option<i64>, cause: KillReason, expected: i64| {
            let container = json!({"name": "a", "livenessProbe": {"terminationGracePeriodSeconds": probe}});

            let pod = json!({"metadata": {"deletionGracePeriodSeconds": deletion},
                "spec": {"terminationGracePeriodSeconds": 60, "containers": [container]}});

            let pod: Pod = json_tree::from_value(pod).expect("a pod");
            let found = grace(&pod, spec::main_containers(&pod).first(), cause);
            assert_eq!(found.as_secs(), expected, "{deletion:?} {probe:?} {cause:?}");
        };

        let liveness = KillReason::Probe(FailedProbe::Liveness);
        check(None, None, KillReason::Normal, 60);
        check(None, Some(5), KillReason::Normal, 60);
        check(None, Some(5), liveness, 5);
        check(None, Some(90), liveness, 90);
        check(None, None, liveness, 60);
        check(None, Some(5), KillReason::Probe(FailedProbe::Startup), 60);
        check(Some(1), Some(5), liveness, 1);
        check(None, Some(5), KillReason::Reset, 0);
        check(Some(i64::MAX), None, KillReason::Normal, GRACE_SECONDS_MAX);
    }
}
