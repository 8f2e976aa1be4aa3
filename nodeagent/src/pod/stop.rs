//! Stops containers: preStop hook, stop signal, grace period, kill.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Container;
use tokio_util::sync::CancellationToken;

use super::kill::{self, ContainerToKill};
use super::pod_sync::{ActionFailed, PodSync, WorkerUpdate, std_duration};
use crate::events::EventType;
use crate::model::spec;
use crate::probe::attempt::ProbedContainer;

/// Shortest time between the stop signal and the kill; upstream's value.
const GRACE_MIN: Duration = Duration::from_secs(2);

/// One token for each container that is being stopped, by id. Cancelled when the container has ended.
type EndSignals<'a> = BTreeMap<&'a str, CancellationToken>;

/// Stops containers at the same time. Each gets its stop signal after those that it waits for have ended. Fails if the
/// runtime cannot stop one of them. A missing container counts as stopped.
pub async fn kill_all(pod_sync: &PodSync, kills: &[ContainerToKill]) -> Result<(), ActionFailed> {
    let ended: EndSignals<'_> = kills
        .iter()
        .map(|kill| (kill.id.as_str(), CancellationToken::new()))
        .collect();

    let ended = &ended;

    let stops = kills.iter().map(|kill| async move {
        stop_one(pod_sync, kill, ended).await?;
        ended[kill.id.as_str()].cancel();
        Ok(())
    });

    join_all(stops).await.into_iter().collect()
}

async fn stop_one(
    pod_sync: &PodSync,
    kill: &ContainerToKill,
    ended: &EndSignals<'_>,
) -> Result<(), ActionFailed> {
    let container = spec::container(&pod_sync.pod, &kill.name).map(|(_, container)| container);
    let container = container.as_deref();
    let whole = std_duration(kill::grace(&pod_sync.pod, container, kill.cause));
    let begun = pod_sync.worker_state.stopping.get(&kill.id).copied();

    if begun.is_none() {
        pod_sync.context.recorder.container(
            &pod_sync.pod,
            &kill.name,
            EventType::Normal,
            "Killing",
            kill.message.clone(),
        );

        pod_sync.send(WorkerUpdate::Stopping(kill.id.clone()));
    }

    let since = begun.unwrap_or_else(Timestamp::now);

    // Rounded down, because the runtime accepts only whole seconds.
    let left = || {
        let used = std_duration(Timestamp::now().duration_since(since)).as_secs();
        whole.saturating_sub(Duration::from_secs(used))
    };

    if let (Some(container), None, false) = (container, begun, whole.is_zero()) {
        pre_stop(pod_sync, kill, container, whole).await;
    }

    let turn = join_all(
        kill.after
            .iter()
            .filter_map(|id| ended.get(id.as_str()))
            .map(|end| end.cancelled()),
    );

    // A container that takes too long does not prolong the life of those that wait for it.
    let _ = pod_sync
        .unless_cancelled(tokio::time::timeout(left(), turn))
        .await;

    if pod_sync.cancelled.is_cancelled() {
        return Ok(());
    }

    let stop = pod_sync
        .context
        .runtime
        .stop_container(kill.id.clone(), left().max(GRACE_MIN));

    match pod_sync.unless_cancelled(stop).await {
        Some(Err(error)) if !error.is_not_found() => {
            tracing::warn!(pod = spec::full_name(&pod_sync.pod), %error, "failed to stop container");
            Err(ActionFailed)
        }
        _ => Ok(()),
    }
}

/// Runs the preStop hook of a container, if it has one, for at most `limit`.
async fn pre_stop(pod_sync: &PodSync, kill: &ContainerToKill, container: &Container, limit: Duration) {
    let Some(hook) = container
        .lifecycle
        .as_ref()
        .and_then(|lifecycle| lifecycle.pre_stop.as_ref())
    else {
        return;
    };

    let ips = pod_sync
        .observed
        .sandboxes
        .first()
        .map(|sandbox| sandbox.ips.clone())
        .unwrap_or_default();

    let downward_values = pod_sync.context.downward_values(&pod_sync.pod, &ips);

    let subject = ProbedContainer {
        runtime: std::sync::Arc::clone(&pod_sync.context.runtime),
        id: kill.id.clone(),
        container: container.clone(),
        pod_ip: downward_values.pod_ips.first().cloned().unwrap_or_default(),
    };

    let run = tokio::time::timeout(limit, subject.hook(hook, limit));
    let recorder = &pod_sync.context.recorder;

    match pod_sync.unless_cancelled(run).await {
        Some(Ok(Err(error))) => {
            tracing::debug!(pod = spec::full_name(&pod_sync.pod), error, "preStop hook failed");
            let message = "PreStopHook failed";

            recorder.container(
                &pod_sync.pod,
                &kill.name,
                EventType::Warning,
                "FailedPreStopHook",
                message,
            );
        }
        Some(Ok(Ok(Some(warning)))) => {
            recorder.pod(
                &pod_sync.pod,
                EventType::Warning,
                "LifecycleHTTPFallback",
                warning,
            );
        }
        _ => {}
    }
}
