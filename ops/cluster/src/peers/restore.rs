//! The endpoint of restores. `POST` answers when the objects are restored and the operations on the volumes exist. `GET` with the
//! parameter `id` tells meanwhile how far the download is.
//!
//! Another task executes the request, so a restore goes on if its client is lost.

use std::collections::BTreeMap;
use std::path::PathBuf;

use apiserver::{AdminResponse, FailureStatus};
use command::failure::{Failure, FailureCode, FailureContext as _};
use json_tree::{Value, json};
use kontiki_backup::restore::{PendingRestore, RestoreError, ServerRestoreRequest, ServerRestoreResponse};
use kontiki_backup::selection::RestoreEffect;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};

use super::wire::{self, AUDITED_REQUEST};
use crate::keys::file::KeyFile;

/// The annotation of an audit event that says what the restore has written.
const AUDITED_WRITES: &str = "kontiki.local/restored";
/// Number of objects that it names, so that the event stays below 32 KiB.
const AUDITED_OBJECTS_MAX: usize = 50;

/// How far the download of a restore is.
#[derive(Serialize, Deserialize)]
pub(super) struct RestoreProgress {
    /// The line for the user; empty before the download begins.
    pub(super) line: String,
}

/// Passes requests on to the task that executes them.
pub(super) struct RestoreEndpoint {
    /// The data directory of the server.
    dir: PathBuf,
    requests: mpsc::Sender<PendingRestore>,
    /// The progress of the restores by their ids. Those that have ended are removed at the next use.
    running: Mutex<BTreeMap<String, watch::Receiver<String>>>,
}

impl RestoreEndpoint {
    pub(super) fn new(dir: PathBuf, requests: mpsc::Sender<PendingRestore>) -> Self {
        Self {
            dir,
            requests,
            running: Mutex::default(),
        }
    }

    pub(super) async fn execute(&self, body: &[u8]) -> AdminResponse {
        let mut annotations = Vec::new();
        let result = self.audited(body, &mut annotations).await;

        AdminResponse {
            result: result
                .map(|response| json!(response))
                .map_err(|error| status_of(&error)),
            annotations,
        }
    }

    pub(super) fn progress(&self, parameters: &[(String, String)]) -> Result<RestoreProgress, Failure> {
        let id = parameters.iter().find(|(name, _)| name == "id");
        let line = id.and_then(|(_, id)| self.running().get(id).map(|line| line.borrow().clone()));

        line.map(|line| RestoreProgress { line }).ok_or_else(|| {
            Failure::new(
                FailureCode::NotFound,
                "this server executes no restore with that id",
            )
        })
    }

    async fn audited(
        &self,
        body: &[u8],
        annotations: &mut Vec<(String, String)>,
    ) -> Result<ServerRestoreResponse, RestoreError> {
        let request: ServerRestoreRequest = wire::decode_request(body)?;
        annotations.push((AUDITED_REQUEST.to_owned(), request.for_log()));

        let response = self.pass_on(request.clone()).await?;

        if !request.dry_run {
            annotations.push((AUDITED_WRITES.to_owned(), writes(&request, &response).to_string()));
        }

        Ok(response)
    }

    async fn pass_on(&self, request: ServerRestoreRequest) -> Result<ServerRestoreResponse, RestoreError> {
        request.check()?;

        let dir = self.dir.clone();
        let reading = tasks::spawn_blocking(move || KeyFile::read(&dir));
        let keyring = reading.await.step("cannot read the encryption keys")??.keyring;

        let (progress, latest) = watch::channel(String::new());
        let (response, result) = oneshot::channel();
        self.running().insert(request.id.clone(), latest);

        let pending = PendingRestore {
            request,
            keyring,
            progress,
            response,
        };

        let failure = Failure::new(FailureCode::Unavailable, "the restore was interrupted")
            .why("the server is stopping")
            .fix("see `kontiki status`, and repeat the command");

        if self.requests.send(pending).await.is_err() {
            return Err(failure.into());
        }

        result.await.unwrap_or(Err(RestoreError::Unconfirmed { failure }))
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<String, watch::Receiver<String>>> {
        let mut running = self.running.lock();
        running.retain(|_, progress| progress.has_changed().is_ok());
        running
    }
}

/// The `Status` also has the fields of the error. Its `reason` tells what the store may have.
fn status_of(error: &RestoreError) -> FailureStatus {
    let FailureStatus(mut status) = wire::status_of(&error.clone().into());

    for (name, value) in json!(error).as_object().into_iter().flatten() {
        status[&**name] = value.clone();
    }

    FailureStatus(status)
}

/// What a restore has written, for the audit log.
fn writes(request: &ServerRestoreRequest, response: &ServerRestoreResponse) -> Value {
    let report = &response.objects;
    let mut count = 0_usize;
    let mut named = BTreeMap::new();

    // A restore into a new claim only compares the objects.
    if request.writes_objects() {
        for (object, effect) in &report.objects {
            let verb = match effect {
                RestoreEffect::Created => "created",
                RestoreEffect::Updated => "updated",
                RestoreEffect::Deleted => "deleted",
                RestoreEffect::Kept => continue,
            };

            count += 1;

            if count <= AUDITED_OBJECTS_MAX {
                named.insert(object, verb);
            }
        }
    }

    json!({
        "revision": report.revision,
        "previousRevision": report.previous_revision,
        "count": count,
        "objects": named,
        "volumeOperations": response.data.operations.len(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(error: &RestoreError, reason: &str, http_status: u16, exit_code: u8) {
        let FailureStatus(status) = status_of(error);
        assert_eq!(status["reason"], reason);
        assert_eq!(status["code"], json!(http_status));

        let received: RestoreError = serde_json::from_str(&status.to_string()).unwrap();
        assert_eq!(Failure::from(received).code(), exit_code);
    }

    #[test]
    fn an_error_has_the_status_and_the_exit_code_of_its_cause() {
        let failure = |code| Failure::new(code, "it failed");
        check(&failure(FailureCode::NotFound).into(), "NothingRestored", 404, 6);

        let unconfirmed = RestoreError::Unconfirmed {
            failure: failure(FailureCode::Unavailable),
        };

        check(&unconfirmed, "Unconfirmed", 503, 9);

        let incomplete = RestoreError::Incomplete {
            objects: 3,
            revision: 7,
            failure: failure(FailureCode::NotFound),
        };

        check(&incomplete, "Incomplete", 409, 7);
    }

    #[test]
    fn the_audit_log_counts_all_writes_and_names_the_first() {
        let mut objects: BTreeMap<_, _> = (100..300)
            .map(|number| (format!("secrets/{number}"), "goes"))
            .collect();
        objects.insert("pods/kept".to_owned(), "stays");

        let report = json!({"revision": 3, "time": "2027-01-01T00:00:00Z", "previousRevision": 9, "objects": objects, "warnings": []});
        let response = json_tree::from_value(json!({"objects": report, "data": {}})).unwrap();
        let request =
            json_tree::from_value(json!({"id": "a1", "namespace": "shop", "at": "latest"})).unwrap();

        let audited = writes(&request, &response);

        assert_eq!(audited["count"], 200);
        assert_eq!(audited["objects"]["secrets/100"], "deleted");
        assert_eq!(audited["objects"].as_object().unwrap().len(), AUDITED_OBJECTS_MAX);
    }
}
