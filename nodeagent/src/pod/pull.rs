//! Makes an image available to a container, as its own image or as that of a volume.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Container;
use proto::cri::Image;

use super::pod_sync::{PodSync, START_RETRY, WorkerUpdate};
use crate::events::EventType;
use crate::images::{ImageAvailability, RequiredImage};
use crate::model::waiting::ContainerWaiting;
use crate::pause::probe;

/// Returns an image that a container needs. If that fails, the worker learns the reason and the time of the next attempt.
pub async fn ensure(pod_sync: &PodSync, container: &Container, wanted: RequiredImage<'_>) -> Option<Image> {
    let name = wanted.image.to_owned();
    let known = pod_sync.worker_state.pulls.get(&name).cloned();

    let ensure = async {
        if wanted.image == probe::IMAGE
            && let Err(message) = probe::provide(pod_sync.context.runtime.as_ref()).await
        {
            let waiting = ContainerWaiting {
                reason: probe::IMPORT_FAILED.to_owned(),
                message,
            };

            return ImageAvailability::Absent {
                waiting,
                pull: None,
                retry_at: None,
            };
        }

        pod_sync
            .context
            .images
            .ensure(wanted, known, Timestamp::now())
            .await
    };

    match pod_sync.unless_cancelled(ensure).await? {
        ImageAvailability::Present(image) => {
            pod_sync.send(WorkerUpdate::Pull(name, None));
            Some(*image)
        }
        ImageAvailability::Absent {
            waiting,
            pull,
            retry_at,
        } => {
            let event = format!("Error: {}", waiting.reason);

            pod_sync.context.recorder.container(
                &pod_sync.pod,
                &container.name,
                EventType::Warning,
                "Failed",
                event,
            );

            let retry_at = retry_at.unwrap_or_else(|| Timestamp::now() + START_RETRY);
            pod_sync.send(WorkerUpdate::Pull(name, pull));
            pod_sync.send(WorkerUpdate::Waiting(container.name.clone(), Some(waiting)));
            pod_sync.send(WorkerUpdate::Retry(container.name.clone(), Some(retry_at)));
            None
        }
    }
}
