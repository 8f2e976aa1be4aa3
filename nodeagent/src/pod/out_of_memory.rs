//! Lets an init container fail if the kernel has killed one of its processes, although its script went on and exited with 0.
//! The application would otherwise start on half-done work.

use k8s_openapi::api::core::v1::Pod;

use crate::model::observed::{ObservedContainer, RuntimePod};
use crate::model::spec;

const REASON: &str = "OOMKilled";
/// The exit code of a process that SIGKILL has ended.
const KILLED: i32 = 137;

/// Gives such containers the exit code of the killed process, from which restarts, the phase and the policies of Jobs follow.
pub(super) fn fail_init_containers(pod: &Pod, observed: &mut RuntimePod) {
    for position in 0..observed.containers.len() {
        let container = &observed.containers[position];

        if container.reason == REASON && container.exit_code == 0 && is_awaited(pod, observed, container) {
            observed.containers[position].exit_code = KILLED;
        }
    }
}

/// Whether this is an init container after which no other has started. The runtime may report the reason later than the exit,
/// and a pod that has gone on by then is not ended for it.
fn is_awaited(pod: &Pod, observed: &RuntimePod, container: &ObservedContainer) -> bool {
    let mut remaining = spec::init_containers(pod)
        .iter()
        .skip_while(|init| init.name != container.name);

    if remaining.next().is_none_or(spec::is_sidecar) {
        return false;
    }

    remaining
        .chain(spec::main_containers(pod))
        .all(|later| observed.latest_in(&container.sandbox, &later.name).is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::situation::situation;

    #[test]
    fn an_init_container_that_ran_out_of_memory_has_failed() {
        for (text, expected) in [
            (
                "policy Never, init x, main a | sandbox ready | x0 exited with 0 1s ago",
                KILLED,
            ),
            (
                "policy Never, init x, main a | sandbox ready | x0 exited with 3 1s ago",
                3,
            ),
            (
                "policy Never, init x, main a | sandbox ready | x0 exited with 0 1s ago, a0 running",
                0,
            ),
            (
                "policy Never, sidecar x, main a | sandbox ready | x0 exited with 0 1s ago",
                0,
            ),
            (
                "policy Never, main x | sandbox ready | x0 exited with 0 1s ago",
                0,
            ),
        ] {
            let mut situation = situation(text, "");
            let oldest = situation.observed.containers.len() - 1;
            situation.observed.containers[oldest].reason = REASON.to_owned();

            fail_init_containers(&situation.pod, &mut situation.observed);

            assert_eq!(
                situation.observed.containers[oldest].exit_code, expected,
                "{text}"
            );
        }
    }
}
