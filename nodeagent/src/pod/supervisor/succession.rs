//! Decides when a pod may start after an earlier pod with the same name.

use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{PodWorkerHandle, Supervisor};
use crate::hardware::claims;
use crate::model::spec;
use crate::pod_table::PodObservation;

impl Supervisor {
    /// Cancelled when nothing remains of the earlier pod. A pod with ResourceClaims waits only for its containers: a
    /// driver may fail to release devices for a long time, and the pod then reports that in an event.
    pub(super) fn turn_after(&self, earlier: &PodWorkerHandle, pod: &Pod) -> CancellationToken {
        let uid = spec::uid(&earlier.desired.borrow().pod).to_owned();

        match self.pods.entries.read().expect("no panic while held").get(&uid) {
            Some(entry) if claims::has_any(pod) => when_stopped(entry.observation.clone()),
            _ => earlier.done.clone(),
        }
    }
}

fn when_stopped(mut observation: watch::Receiver<PodObservation>) -> CancellationToken {
    let stopped = CancellationToken::new();
    let guard = stopped.clone().drop_guard();

    tasks::spawn(async move {
        let has_stopped =
            |one: &PodObservation| spec::is_final(&one.status) && one.observed.running().next().is_none();

        // An error means that the worker has ended.
        let _ = observation.wait_for(has_stopped).await;
        drop(guard);
    });

    stopped
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_successor_with_claims_waits_for_the_final_phase_and_not_for_the_worker() {
        let (worker, observation) = watch::channel(PodObservation::default());
        let stopped = when_stopped(observation);

        for (phase, expected) in [("Running", false), ("Failed", true)] {
            worker
                .send_modify(|one| std::sync::Arc::make_mut(&mut one.status).phase = Some(phase.to_owned()));

            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(stopped.is_cancelled(), expected);
        }
    }
}
