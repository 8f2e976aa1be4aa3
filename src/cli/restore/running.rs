//! Sends the request of a restore to a running server, and shows how far its download is.

use std::time::Duration;

use command::failure::{Failure, FailureCode};
use command::process::signals;
use command::progress::ProgressReporter;
use kontiki_backup::restore::{RestoreError, ServerRestoreRequest, ServerRestoreResponse};
use kontiki_cluster::peers::AdminClient;

use crate::cli::volume::VolumeSession;

/// The time between two requests for the progress. Most restores end before the first one.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// Returns when the objects are restored, and the operations on the volumes exist. `session` is set for a restore with volumes.
pub(super) async fn send(
    client: &AdminClient,
    request: &ServerRestoreRequest,
    session: Option<&VolumeSession<'_>>,
    progress: &ProgressReporter,
) -> Result<ServerRestoreResponse, Failure> {
    let advice = match session {
        Some(session) if !request.dry_run => Some(session.advice(&request.id)),
        _ => None,
    };

    let result = tokio::select! {
        result = client.restore(request) => result,
        () = show_progress(client, &request.id, progress) => unreachable!("the progress has no end"),
        failure = interruption(advice.as_deref()) => return Err(failure),
    };

    match result {
        Ok(response) => Ok(response),
        Err(RestoreError::Unconfirmed { failure }) => {
            let Some(advice) = advice else { return Err(failure) };
            let first = failure.advice().unwrap_or("see `kontiki status`").to_owned();
            Err(failure.fix(format!("{first}; if the restore has begun, {advice}")))
        }
        Err(error) => Err(error.into()),
    }
}

/// Never ends. The line goes when the future is dropped.
async fn show_progress(client: &AdminClient, id: &str, progress: &ProgressReporter) {
    let mut step = progress.step("restoring the objects");

    loop {
        tokio::time::sleep(POLL_EVERY).await;

        if let Some(line) = client.restore_progress(id).await {
            step.update(&line);
        }
    }
}

/// Waits for a signal, if the user can follow the restore afterwards.
async fn interruption(advice: Option<&str>) -> Failure {
    let Some(advice) = advice else {
        return std::future::pending().await;
    };

    let signalled = async { signals()?.await };

    match signalled.await {
        Ok(()) => Failure::new(FailureCode::Interrupted, "the operation keeps running").fix(advice),
        Err(failure) => failure,
    }
}
