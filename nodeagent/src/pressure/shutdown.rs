//! Ends the pods of a host that shuts down, so that they stop in order and their controllers replace them at once.
//!
//! A pod without a controller would never run again after that. Its containers are only stopped, and start again with the
//! host.
//!
//! Upstream: `pkg/kubelet/nodeshutdown`.

use std::time::Duration;

use futures::future::join_all;
use jiff::Timestamp;
use tokio::time::{Instant, timeout_at};

use crate::context::AgentContext;
use crate::model::failure::{PodFailure, PodFailureReason};
use crate::model::termination::PodTermination;
use crate::model::{resources, spec};
use crate::pod_table::PodTable;

/// Time after a grace period in which the containers are killed and the status is written.
const REPORT_MAX: Duration = Duration::from_secs(3);

/// Waits until the host shuts down, and ends the pods with a controller, the critical ones last. The workers must be running.
/// Returns the end of the grace period, if there is one.
pub async fn end_pods(context: &AgentContext, pods: &PodTable) -> Option<Instant> {
    context.options.host_stopping.cancelled().await;
    let grace = Some(context.options.kubelet.shutdown_grace_period.0).filter(|grace| grace.is_positive())?;
    let deadline = Instant::now() + grace.unsigned_abs();
    tracing::info!("host is shutting down, ending pods");

    context
        .node_pressure
        .send_modify(|node_pressure| node_pressure.is_shutting_down = true);

    let settings = &context.options.kubelet;
    let last = settings.shutdown_grace_period_critical_pods.0;

    for (critical, time) in [(false, grace - last), (true, last)] {
        let why = PodFailure {
            reason: PodFailureReason::Terminated,
            message: "Pod was terminated in response to imminent node shutdown.".into(),
        };

        let ending = PodTermination {
            why,
            grace: time.as_secs(),
            disrupted: Some(Timestamp::now()),
        };

        let mut due = pods.active();

        due.retain(|(pod, _)| {
            let is_controlled = pod
                .metadata
                .owner_references
                .iter()
                .flatten()
                .any(|owner| owner.controller == Some(true));

            is_controlled && !spec::is_static(pod) && resources::is_critical(pod) == critical
        });

        let ended = join_all(
            due.iter()
                .map(|(pod, _)| pods.end(spec::uid(pod), ending.clone())),
        );

        let _ = timeout_at(Instant::now() + time.unsigned_abs() + REPORT_MAX, ended).await;
    }

    Some(deadline)
}

/// Stops the remaining containers until the deadline. The workers must have ended, or they would start them again.
pub async fn stop_containers(context: &AgentContext, pods: &PodTable, deadline: Instant) {
    let mut stops = Vec::new();

    for (pod, observed) in pods.observed() {
        let grace = Duration::from_secs(spec::grace_seconds(&pod).unsigned_abs())
            .min((deadline - Instant::now()).max(REPORT_MAX));

        stops.extend(
            observed
                .running()
                .map(|container| context.runtime.stop_container(container.id.clone(), grace)),
        );
    }

    let _ = timeout_at(deadline.max(Instant::now()) + REPORT_MAX, join_all(stops)).await;
}
