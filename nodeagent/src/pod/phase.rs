//! Computes the phase of a pod from the statuses of its containers.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Container, ContainerState, ContainerStateTerminated, ContainerStatus, Pod};

use super::reset;
use crate::model::spec::{self, ContainerType};

/// Numbers of containers by state.
#[derive(Debug, Default, Clone, Copy)]
struct ContainerCounts {
    unknown: u32,
    running: u32,
    /// Never started.
    waiting: u32,
    /// Ended at least once, and not running now.
    stopped: u32,
    stopped_for_good: u32,
    succeeded: u32,
}

/// Facts about the pod that its statuses do not contain.
#[derive(Debug, Clone, Copy, Default)]
pub struct PhaseInputs<'a> {
    /// The pod is being deleted or has to end, so that no container restarts.
    pub ending: bool,
    /// A main container has started in the current sandbox.
    pub initialized: bool,
    /// All containers are about to be restarted, whatever their policies say.
    pub resetting: bool,
    /// Names of the containers that are being started, whatever their policies say.
    pub starting: Option<&'a BTreeSet<String>>,
}

impl PhaseInputs<'_> {
    /// Whether a container that has ended restarts.
    fn restarts(
        &self,
        pod: &Pod,
        role: ContainerType,
        container: &Container,
        end: &ContainerStateTerminated,
    ) -> bool {
        self.resetting
            || end.reason.as_deref() == Some(reset::REASON)
            || self.starting.is_some_and(|names| names.contains(&container.name))
            || spec::restarts(pod, role, container, end.exit_code)
    }
}

/// Returns the phase that the statuses imply. The caller has to keep a phase that is final.
pub fn phase(pod: &Pod, statuses: &[ContainerStatus], inputs: PhaseInputs<'_>) -> &'static str {
    let init = InitContainerCounts::of(pod, statuses, inputs);

    if init.failed_for_good {
        return "Failed";
    }

    let mut tally = ContainerCounts::default();

    for container in spec::init_containers(pod)
        .iter()
        .filter(|container| spec::is_sidecar(container))
    {
        tally.count_sidecar(find(statuses, &container.name));
    }

    for container in spec::main_containers(pod) {
        let restarts = |end: &_| inputs.restarts(pod, ContainerType::Main, container, end);
        tally.count_main(find(statuses, &container.name), restarts);
    }

    assert!(
        tally.succeeded <= tally.stopped,
        "a container that succeeded has stopped"
    );

    assert!(
        tally.stopped_for_good <= tally.stopped,
        "a container that never restarts has stopped"
    );

    let initializing = init.pending || (init.sidecar_pending && !inputs.initialized);

    if initializing || tally.waiting > 0 || tally.unknown > 0 {
        return "Pending";
    }

    match tally {
        ContainerCounts { running: 1.., .. } => "Running",
        ContainerCounts { stopped: 0, .. } => "Pending",
        // A container is about to restart.
        _ if !inputs.ending && tally.stopped != tally.stopped_for_good => "Running",
        _ if tally.stopped == tally.succeeded => "Succeeded",
        _ => "Failed",
    }
}

#[derive(Debug, Default)]
struct InitContainerCounts {
    pending: bool,
    sidecar_pending: bool,
    failed_for_good: bool,
}

impl InitContainerCounts {
    fn of(pod: &Pod, statuses: &[ContainerStatus], inputs: PhaseInputs<'_>) -> Self {
        let mut tally = InitContainerCounts::default();

        for container in spec::init_containers(pod) {
            let status = find(statuses, &container.name);
            let state = status.and_then(|status| status.state.as_ref());

            if spec::is_sidecar(container) {
                let started = status.is_some_and(|status| status.started == Some(true));
                let running = state.is_some_and(|state| state.running.is_some());
                let first = status.is_some_and(|status| ended(status).is_none());
                tally.sidecar_pending |= (running && !started) || (!running && first);
                continue;
            }

            match status.and_then(ended) {
                Some(end) if end.exit_code != 0 => {
                    tally.failed_for_good |= !inputs.restarts(pod, ContainerType::Init, container, end);
                    tally.pending |= state.is_some_and(|state| state.running.is_some());
                }
                // A container that succeeded is not started again, so it cannot be waiting.
                Some(_) => tally.pending |= state.is_none_or(|state| state.terminated.is_none()),
                None => tally.pending = true,
            }
        }

        tally
    }
}

impl ContainerCounts {
    fn count_sidecar(&mut self, status: Option<&ContainerStatus>) {
        match status {
            None => self.unknown += 1,
            Some(status) if is_running(status) => self.running += 1,
            Some(status) if ended(status).is_some() => {}
            Some(_) => self.waiting += 1,
        }
    }

    fn count_main(
        &mut self,
        status: Option<&ContainerStatus>,
        restarts: impl Fn(&ContainerStateTerminated) -> bool,
    ) {
        let Some(status) = status else {
            self.unknown += 1;
            return;
        };

        if is_running(status) {
            self.running += 1;
            return;
        }

        let Some(end) = ended(status) else {
            self.waiting += 1;
            return;
        };

        self.stopped += 1;
        self.stopped_for_good += u32::from(!restarts(end));
        let now = status.state.as_ref().and_then(|state| state.terminated.as_ref());
        self.succeeded += u32::from(now.is_some_and(|end| end.exit_code == 0));
    }
}

fn find<'a>(statuses: &'a [ContainerStatus], name: &str) -> Option<&'a ContainerStatus> {
    statuses.iter().find(|status| status.name == name)
}

fn is_running(status: &ContainerStatus) -> bool {
    status.state.as_ref().is_some_and(|state| state.running.is_some())
}

/// Returns how the container ended, either now or before the restart that it waits for.
fn ended(status: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    let of =
        |state: &'_ Option<ContainerState>| state.as_ref().is_some_and(|state| state.terminated.is_some());

    let state = if of(&status.state) {
        &status.state
    } else {
        &status.last_state
    };

    let waits = status.state.as_ref().is_none_or(|state| state.running.is_none());

    state
        .as_ref()
        .filter(|_| waits)
        .and_then(|state| state.terminated.as_ref())
}
