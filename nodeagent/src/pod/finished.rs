//! Decides whether a pod has done its work.

use k8s_openapi::api::core::v1::{Container as Spec, Pod};

use super::worker_state::WorkerState;
use crate::model::observed::{RuntimeContainerState, RuntimePod};
use crate::model::spec::{self, ContainerType};

/// Whether the work of the pod is done: all main containers have ended, or an init container has failed, and none of them
/// restarts. Sidecars then end as well.
pub(super) fn has_finished(pod: &Pod, observed: &RuntimePod, worker_state: &WorkerState) -> bool {
    let exit_code = |role, container: &Spec| {
        let latest = observed.latest(&container.name)?;

        let is_final = latest.state == RuntimeContainerState::Exited
            && !worker_state.starting.contains(&container.name)
            && !spec::restarts(pod, role, container, latest.exit_code);

        is_final.then_some(latest.exit_code)
    };

    let inits = spec::init_containers(pod)
        .iter()
        .filter(|container| !spec::is_sidecar(container));

    let has_failed =
        |container: &Spec| exit_code(ContainerType::Init, container).is_some_and(|code| code != 0);

    spec::main_containers(pod)
        .iter()
        .all(|container| exit_code(ContainerType::Main, container).is_some())
        || inits.into_iter().any(has_failed)
}
