//! Executes the administrative requests that the API server has authenticated and authorized. [`super::client`] sends them.

use std::path::PathBuf;
use std::sync::Arc;

use apiserver::{
    AdminOperation, AdminRequest, AdminResponse, ClusterAdministration, JoinRequest, JoinResponse,
};
use command::failure::{Failure, FailureContext as _};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use json_tree::{Value, json};
use kontiki_backup::request::BackupRequest;
use kontiki_backup::schedule::BackupRunner;
use raft_store::MemberId;
use tokio::sync::{mpsc, oneshot};

use super::contacts::PeerContacts;
use super::join_gate::JoinGate;
use super::restore::RestoreEndpoint;
use super::wire::{self, AUDITED_REQUEST};
use super::{members, previous_release, upgrade};
use crate::keys::file::KeyFile;
use crate::keys::rotation::{KeyRequest, PendingKeyRequest};
use crate::server_token::TokenDraft;

/// The administrative endpoints of one server.
pub(super) struct AdminEndpoints {
    /// The data directory of the server.
    pub(super) dir: PathBuf,
    pub(super) backups: BackupRunner,
    pub(super) keys: mpsc::Sender<PendingKeyRequest>,
    pub(super) restores: RestoreEndpoint,
    pub(super) contacts: Arc<PeerContacts>,
    pub(super) join_gate: JoinGate,
}

impl ClusterAdministration for AdminEndpoints {
    fn execute(&self, request: AdminRequest) -> BoxFuture<'_, AdminResponse> {
        self.respond(request).boxed()
    }

    fn join(&self, request: JoinRequest) -> BoxFuture<'_, JoinResponse> {
        self.join_gate.respond(request).boxed()
    }
}

impl AdminEndpoints {
    async fn respond(&self, request: AdminRequest) -> AdminResponse {
        let store = &self.backups.store;
        let mut annotations = Vec::new();

        let result = match request.operation {
            AdminOperation::ListMembers => {
                Ok(json!(members::membership(store, self.contacts.ask(store).await)))
            }
            AdminOperation::RemoveMember(id) => {
                members::remove(store, MemberId(id)).await.map(|()| json!({}))
            }
            AdminOperation::TransferLeader => members::transfer(store).await.map(Value::from),
            AdminOperation::FeatureLevels => Ok(json!(upgrade::levels(store).await)),
            AdminOperation::CommitUpgrade => upgrade::commit(store, &self.dir)
                .await
                .map(|levels| json!(levels)),
            AdminOperation::DraftToken => TokenDraft::read(&self.dir).map(|draft| json!(draft)),
            AdminOperation::Keys => self.keys(&request.body, &mut annotations).await,
            AdminOperation::Backups => {
                if let Some(body) = previous_release::body_in(&request.parameters) {
                    let result = previous_release::response(self.backups(&body, &mut annotations).await);
                    return AdminResponse { result, annotations };
                }

                self.backups(&request.body, &mut annotations).await
            }
            AdminOperation::Restore => return self.restores.execute(&request.body).await,
            AdminOperation::RestoreProgress => self
                .restores
                .progress(&request.parameters)
                .map(|line| json!(line)),
        };

        AdminResponse {
            result: result.map_err(|failure| wire::status_of(&failure)),
            annotations,
        }
    }

    async fn keys(&self, body: &[u8], annotations: &mut Vec<(String, String)>) -> Result<Value, Failure> {
        let request: KeyRequest = wire::decode_request(body)?;
        annotations.push((AUDITED_REQUEST.to_owned(), json!(request).to_string()));

        let (sender, report) = oneshot::channel();
        self.keys
            .send((request, sender))
            .await
            .step("the server is stopping")?;
        let report = report.await.step("the request was interrupted")??;
        Ok(json!(report))
    }

    async fn backups(&self, body: &[u8], annotations: &mut Vec<(String, String)>) -> Result<Value, Failure> {
        let request: BackupRequest = wire::decode_request(body)?;
        annotations.push((AUDITED_REQUEST.to_owned(), json!(request).to_string()));

        let backups = self.backups.clone();
        let dir = self.dir.clone();
        let answering = move || request.answer(&backups, &dir, || Ok(KeyFile::read(&dir)?.keyring));
        tasks::spawn_blocking(answering)
            .await
            .step("the request was interrupted")?
    }
}
