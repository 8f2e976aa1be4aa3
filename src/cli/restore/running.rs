//! Sends the request of a restore to a running server, and shows how far its download is.

use std::time::Duration;

use command::failure::{Failure, FailureCode};
use command::process::signals;
use command::progress::ProgressReporter;
use kontiki_backup::request::{BackupReport, BackupRequest};
use kontiki_backup::restore::{
    RequestedData, RestoreError, RestoreReport, ServerRestoreRequest, ServerRestoreResponse,
};
use kontiki_cluster::peers::{MembersClient, RestoreCallError};

use crate::cli::rehearsal::destination;
use crate::cli::volume::VolumeSession;

/// The time between two requests for the progress. Most restores end before the first one.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// Returns when the objects are restored, and the operations on the volumes exist. `session` is set for a restore with volumes.
pub(super) async fn send(
    members: &MembersClient,
    request: &ServerRestoreRequest,
    session: Option<&VolumeSession<'_>>,
    progress: &ProgressReporter,
) -> Result<ServerRestoreResponse, Failure> {
    let advice = match session {
        Some(session) if !request.dry_run => Some(session.advice(&request.id)),
        _ => None,
    };

    let result = tokio::select! {
        result = members.restore(request) => result,
        () = show_progress(members, &request.id, progress) => unreachable!("the progress has no end"),
        failure = interruption(advice.as_deref()) => return Err(failure),
    };

    match result {
        Ok(response) => Ok(response),
        Err(RestoreCallError::NotOffered(refusal)) => in_two_steps(members, request, session, &refusal).await,
        Err(
            RestoreCallError::NoResponse(failure)
            | RestoreCallError::Failed(RestoreError::Unconfirmed { failure }),
        ) => {
            let Some(advice) = advice else { return Err(failure) };
            let first = failure.advice().unwrap_or("see `kontiki status`").to_owned();
            Err(failure.fix(format!("{first}; if the restore has begun, {advice}")))
        }
        Err(RestoreCallError::Failed(error)) => Err(error.into()),
    }
}

/// Never ends. The line goes when the future is dropped.
async fn show_progress(members: &MembersClient, id: &str, progress: &ProgressReporter) {
    let mut step = progress.step("restoring the objects");

    loop {
        tokio::time::sleep(POLL_EVERY).await;

        if let Some(line) = members.restore_progress(id).await {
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

/// A server of an earlier version restores only the objects, and this command then requests the operations.
async fn in_two_steps(
    members: &MembersClient,
    request: &ServerRestoreRequest,
    session: Option<&VolumeSession<'_>>,
    refusal: &Failure,
) -> Result<ServerRestoreResponse, Failure> {
    if request.keys.is_some() {
        // This fails if the credential is the reason, and not the version.
        members.backups::<BackupReport>(&BackupRequest::Report).await?;

        return Err(Failure::new(
            FailureCode::Skew,
            "the server cannot restore from the backups of another cluster",
        )
        .why(refusal.summary())
        .fix("upgrade the servers"));
    }

    // The servers know the destination of a schedule.
    let destination = match &request.from {
        Some(from) => Some(destination(from)),
        None if request.volumes => {
            let report: BackupReport = members.backups(&BackupRequest::Report).await?;

            match report.schedule {
                Some(_) => None,
                None => report.directory,
            }
        }
        None => None,
    };

    let of_objects = BackupRequest::Restore {
        from: request.from.clone(),
        at: request.at,
        selection: request.selection(),
        dry_run: !request.writes_objects(),
    };

    let objects: RestoreReport = members.backups(&of_objects).await?;

    let data = match session {
        Some(session) => session
            .request_data(request, &objects, destination)
            .await
            .map_err(|failure| {
                failure.or_fix("the data in the volumes is not restored; repeat the command")
            })?,
        None => RequestedData::default(),
    };

    Ok(ServerRestoreResponse { objects, data })
}
