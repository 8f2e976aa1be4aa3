//! The endpoint of restores, and its client. `POST` has the request in its body, and answers when the objects are restored and
//! the operations on the volumes exist. `GET` with the parameter `id` tells meanwhile how far the download is.
//!
//! Another task executes the request, so a restore goes on if its client is lost.

use std::collections::BTreeMap;
use std::path::PathBuf;

use apiserver::OwnPageResponse;
use command::failure::{Failure, FailureCode, FailureContext as _};
use http::{Method, StatusCode};
use hyper::body::Bytes;
use kontiki_backup::restore::{PendingRestore, RestoreError, ServerRestoreRequest, ServerRestoreResponse};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, oneshot, watch};

use super::members::MembersClient;
use crate::keys::file::KeyFile;

pub(super) const PATH: &str = "/kontiki/v1/restore";
/// The annotation of an audit event that has the request.
const AUDITED: &str = "kontiki.local/restore";

/// Why a client has no response to a restore.
#[derive(Debug)]
pub enum RestoreCallError {
    /// The server has answered with the error of the restore.
    Failed(RestoreError),
    /// The server is of an earlier version, or does not let this client use the endpoint. It has executed nothing.
    NotOffered(Failure),
    /// The request may have arrived.
    NoResponse(Failure),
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

    /// Answers a `POST` of a client that may restore. `body` is `None` if it could not be read.
    pub(super) async fn execute(&self, body: Option<&[u8]>) -> OwnPageResponse {
        let mut annotations = Vec::new();

        let result = match decode(body) {
            Ok(request) => {
                annotations.push((AUDITED.to_owned(), request.for_log()));
                self.pass_on(request).await
            }
            Err(failure) => Err(failure.into()),
        };

        let (status, answer) = match result {
            Ok(response) => (200, json_tree::json!(response)),
            Err(error) => (error.http_status(), error.to_status()),
        };

        OwnPageResponse {
            status,
            text: answer.to_string(),
            is_json: true,
            user: None,
            annotations,
        }
    }

    /// Answers a `GET`.
    pub(super) fn progress(&self, query: &str) -> (u16, String) {
        let id = query.strip_prefix("id=").unwrap_or_default();
        let line = self.running().get(id).map(|progress| progress.borrow().clone());

        match line {
            Some(line) => (200, line),
            None => (404, "this server executes no restore with that id\n".to_owned()),
        }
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

fn decode(body: Option<&[u8]>) -> Result<ServerRestoreRequest, Failure> {
    let invalid = Failure::new(FailureCode::Usage, "the server does not understand the request")
        .fix("use the kontiki program of the server");

    let Some(body) = body else {
        return Err(invalid.why("its body is too large or incomplete"));
    };

    serde_json::from_slice(body).map_err(|error| invalid.why(error))
}

impl MembersClient {
    /// Requests a restore, and waits until its objects are written.
    pub async fn restore(
        &self,
        request: &ServerRestoreRequest,
    ) -> Result<ServerRestoreResponse, RestoreCallError> {
        let encoded = serde_json::to_vec(request).step("cannot encode the request");
        let encoded = encoded.map_err(|failure| RestoreCallError::Failed(failure.into()))?;
        let sent = self.client().send(&Method::POST, PATH, encoded.into()).await;
        let (status, body) = sent.map_err(RestoreCallError::NoResponse)?;

        if let Ok(error) = serde_json::from_slice(&body) {
            return Err(RestoreCallError::Failed(error));
        }

        // A server of an earlier version takes the join token for an unknown credential here.
        let is_closed = matches!(
            status,
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND
        );

        match self.client().accepted(status, body) {
            Ok(body) => serde_json::from_slice(&body)
                .step("cannot read the answer of the server")
                .map_err(RestoreCallError::NoResponse),
            Err(failure) if is_closed => Err(RestoreCallError::NotOffered(failure)),
            Err(failure) => Err(RestoreCallError::NoResponse(failure)),
        }
    }

    /// How far the download of a restore is, if the server that answers knows that.
    pub async fn restore_progress(&self, id: &str) -> Option<String> {
        let path = format!("{PATH}?id={id}");
        let (status, body) = self.client().send(&Method::GET, &path, Bytes::new()).await.ok()?;
        let has_line = status == StatusCode::OK && !body.is_empty();
        has_line.then(|| String::from_utf8_lossy(&body).into_owned())
    }
}
