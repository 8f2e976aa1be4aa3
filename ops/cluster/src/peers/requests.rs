//! The pages for requests about backups and keys, and their client. The query is the request as JSON in base64.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use command::failure::{Failure, FailureCode, FailureContext};
use kontiki_backup::request::BackupRequest;
use kontiki_backup::schedule::BackupRunner;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};

use super::members::MembersClient;
use crate::keys::file::KeyFile;
use crate::keys::rotation;

pub(super) const BACKUPS: &str = "/kontiki/v1/backups";
pub(super) const KEYS: &str = "/kontiki/v1/keys";

pub(super) async fn backups(query: &str, backups: BackupRunner, dir: PathBuf) -> (u16, String) {
    let request = decode::<BackupRequest>(query);
    let answering = move || request?.answer(&backups, &dir, || Ok(KeyFile::read(&dir)?.keyring));
    let answered = tasks::spawn_blocking(answering).await;

    (
        200,
        json_tree::json!(
            answered
                .step("the request was interrupted")
                .and_then(|answer| answer)
        )
        .to_string(),
    )
}

pub(super) async fn keys(query: &str, keys: mpsc::Sender<rotation::PendingKeyRequest>) -> (u16, String) {
    let answering = async {
        let (sender, answer) = oneshot::channel();

        keys.send((decode(query)?, sender))
            .await
            .step("the server is stopping")?;

        answer.await.step("the request was interrupted")?
    };

    (200, json_tree::json!(answering.await).to_string())
}

fn decode<T: DeserializeOwned>(query: &str) -> Result<T, Failure> {
    let request = URL_SAFE_NO_PAD
        .decode(query)
        .ok()
        .and_then(|json| serde_json::from_slice(&json).ok());

    request.ok_or_else(|| {
        Failure::new(FailureCode::Skew, "the server does not understand the request")
            .fix("use the kontiki program of the server")
    })
}

impl MembersClient {
    /// Sends a request about backups.
    pub async fn backups<T: DeserializeOwned>(&self, request: &BackupRequest) -> Result<T, Failure> {
        self.request(BACKUPS, request).await
    }

    /// Sends a request about the encryption keys.
    pub async fn keys(&self, request: rotation::KeyRequest) -> Result<rotation::KeyReport, Failure> {
        self.request(KEYS, &request).await
    }

    async fn request<T: DeserializeOwned>(&self, path: &str, request: &impl Serialize) -> Result<T, Failure> {
        let query = URL_SAFE_NO_PAD.encode(serde_json::to_vec(request).step("cannot encode the request")?);
        let body = self.client().ask_once(&format!("{path}?{query}")).await?;
        serde_json::from_slice::<Result<T, Failure>>(&body).step("cannot read the answer of the server")?
    }
}
