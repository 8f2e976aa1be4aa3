//! The join token of servers, which can be replaced while they run.
//!
//! Each server has the token in the file `join-token`. A replacement is stored in the Secret of `keys::join_token`. Every
//! server follows the Secret and accepts only the newest token. A server that was off accepts its old token until it has read
//! the Secret.

use std::path::Path;
use std::sync::{Arc, OnceLock, RwLock};

use access::pki::{AgentToken, JoinToken, KeyLineage, SigningLineages};
use command::failure::{Failure, FailureCode, FailureContext as _};
use command::private_file::write_private;
use controller_runtime::{DeleteOptions, ResourceType, TypedWatcher, WatchSource, WatcherEvent};
use k8s::k8s_openapi::api::core::v1::Secret;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::invitation::{InvitationIssuer, InvitationUse};
use crate::joining;
use crate::keys::join_token::{NAME, NAMESPACE, opened};

/// The file with the token in the data directory of a server.
pub(crate) const FILE: &str = "join-token";

/// A replacement changes the secret in the files and a rotation the authority. A server that catches up does both at once.
static WRITING: Mutex<()> = Mutex::new(());

/// The reason why a server cannot tell whether a token is valid. The host that joins tries again.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RedeemError {
    #[error("the server is starting")]
    Starting,
    #[error(transparent)]
    ReadIssuer(std::io::Error),
    #[error(transparent)]
    Task(tokio::task::JoinError),
    #[error("{}", controller_runtime::failure::message(.0))]
    Api(kube::Error),
}

/// The token that a server accepts. Clones share it.
#[derive(Clone)]
pub struct AcceptedToken {
    token: Arc<RwLock<JoinToken>>,
    /// Reads invitations, as soon as the API answers.
    client: Arc<OnceLock<controller_runtime::Client>>,
}

/// A new token for worker nodes that is not stored yet.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TokenDraft {
    pub(crate) token: String,
    /// The id of the token in the file agent-token, which belongs to the join token.
    pub(crate) permanent_id: String,
}

impl TokenDraft {
    pub(crate) fn of(join: &JoinToken) -> Self {
        let permanent = AgentToken::of(join);
        let (id, _) = permanent.bootstrap_token().split_once('.').unwrap_or_default();

        Self {
            token: AgentToken::generate(join).to_string(),
            permanent_id: id.to_owned(),
        }
    }

    /// For the join token in the data directory of a server.
    pub(crate) fn read(dir: &Path) -> Result<Self, Failure> {
        let text = std::fs::read_to_string(dir.join(FILE)).unwrap_or_default();
        let unreadable = || {
            Failure::new(
                FailureCode::Unavailable,
                "the server cannot read its file join-token",
            )
        };
        Ok(Self::of(&JoinToken::parse(&text).ok_or_else(unreadable)?))
    }
}

impl AcceptedToken {
    pub(crate) fn new(token: JoinToken) -> Self {
        Self {
            token: Arc::new(RwLock::new(token)),
            client: Arc::default(),
        }
    }

    /// Compares a received token in constant time.
    pub fn is(&self, shown: &str) -> bool {
        self.current().is(shown)
    }

    /// Counts one use of a token from `kontiki token create`, if it is valid. `dir` is the data directory.
    ///
    /// # Errors
    /// That is not known yet.
    pub(crate) async fn redeem(
        &self,
        token: JoinToken,
        claimant: Option<String>,
        dir: &Path,
    ) -> Result<InvitationUse, RedeemError> {
        let client = self.client.get().ok_or(RedeemError::Starting)?.clone();
        let issuer = InvitationIssuer::read(self.current(), dir).map_err(RedeemError::ReadIssuer)?;

        // A client that disconnects between the two writes would end the token.
        let redeemed = tasks::spawn(async move { issuer.redeem(&client, &token, claimant.as_deref()).await });

        redeemed
            .await
            .map_err(RedeemError::Task)?
            .map_err(RedeemError::Api)
    }

    fn current(&self) -> JoinToken {
        self.token
            .read()
            .expect("no panic while the lock is held")
            .clone()
    }

    /// Accepts the newest token for as long as it is polled. `dir` is the data directory of this server.
    pub async fn follow(&self, client: kube::Client, dir: &Path) {
        let client = self
            .client
            .get_or_init(|| controller_runtime::Client::new(client))
            .clone();

        let source = WatchSource::all(&ResourceType::of::<Secret>()).fields(&format!("metadata.name={NAME}"));
        let mut secrets = TypedWatcher::<Secret>::new(client.clone(), source);

        loop {
            let found = match secrets.next().await {
                WatcherEvent::Listed(found) => found,
                WatcherEvent::Applied(found) => vec![found],
                WatcherEvent::Deleted(_) => continue,
            };

            let own = |secret: &&Secret| secret.metadata.namespace.as_deref() == Some(NAMESPACE);

            let Some(secret) = found.iter().find(own) else {
                continue;
            };

            let before = self.current();

            match opened(secret, dir) {
                // A rotation changes the authority in the file, and not that in the Secret.
                Ok(token) if before.is(&token.to_string()) => {}
                Ok(token) => {
                    *self.token.write().expect("no panic while the lock is held") = token.clone();

                    if let Err(failure) = replace(dir, &token) {
                        tracing::error!(%failure, "cannot store the new join token");
                    }

                    // A server that starts creates the Secret of the token in its file again.
                    revoke(&client, &AgentToken::of(&before)).await;
                    tracing::info!("the join token of servers was replaced");
                }
                Err(failure) => tracing::error!(%failure, "cannot use the new join token"),
            }
        }
    }
}

/// Deletes the Secret of a token for worker nodes. It may be gone already.
async fn revoke(client: &controller_runtime::Client, token: &AgentToken) {
    let (id, _) = token.bootstrap_token().split_once('.').unwrap_or_default();
    let name = format!("{}{id}", joining::SECRET_PREFIX);

    let deleted = client
        .delete(
            &ResourceType::of::<Secret>(),
            NAMESPACE,
            &name,
            &DeleteOptions::default(),
        )
        .await;

    if let Err(error) = deleted.or_else(|error| {
        if controller_runtime::failure::is_not_found(&error) {
            Ok(())
        } else {
            Err(error)
        }
    }) {
        tracing::warn!(%error, "cannot delete the token for worker nodes that belongs to the replaced join token");
    }
}

/// Stores a token from the Secret, which names the authority of the time of the replacement.
fn replace(dir: &Path, token: &JoinToken) -> Result<(), Failure> {
    let _writing = WRITING.lock();

    match SigningLineages::read(&dir.join("pki")).step("cannot read the present authority")? {
        Some(known) if token.is_for_any(&known.cluster) => store(dir, &token.repinned(&known.cluster)),
        // The rotation that this server has yet to take will repin it.
        _ => store(dir, token),
    }
}

/// Lets the files with the join tokens name the authority that signs.
pub(crate) fn repin(dir: &Path, cluster: &KeyLineage) -> Result<(), Failure> {
    let _writing = WRITING.lock();

    let token = std::fs::read_to_string(dir.join(FILE))
        .ok()
        .and_then(|text| JoinToken::parse(&text));

    match token.filter(|token| token.is_for_any(cluster) && token.repinned(cluster) != *token) {
        Some(token) => store(dir, &token.repinned(cluster)),
        None => Ok(()),
    }
}

/// Writes the files with the tokens of servers and of worker nodes.
fn store(dir: &Path, token: &JoinToken) -> Result<(), Failure> {
    write_private(
        &dir.join(joining::TOKEN_FILE),
        &format!("{}\n", AgentToken::of(token)),
    )?;

    write_private(&dir.join(FILE), &format!("{token}\n"))
}

#[cfg(test)]
mod tests {
    use access::pki::{CertificateAuthority, KeyGeneration};
    use jiff::Timestamp;

    use super::*;

    /// A restored server took the rotation first, and then wrote a token for the retired authority.
    #[test]
    fn a_replaced_token_names_the_authority_of_a_later_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let authority = CertificateAuthority::create("first", Timestamp::now()).unwrap();
        let token = JoinToken::generate(&authority).unwrap();

        let mut cluster = KeyLineage::new(KeyGeneration::of(authority.issued()));
        cluster.introduce(cluster.signing.successor("second", Timestamp::now()).unwrap());
        cluster.switch();
        cluster.finish();

        let known = SigningLineages {
            serial: 3,
            tokens_serial: 0,
            cluster: cluster.clone(),
            front_proxy: cluster.clone(),
            tokens: cluster.clone(),
        };

        let pki = dir.path().join("pki");
        std::fs::create_dir(&pki).unwrap();
        std::fs::write(
            pki.join(SigningLineages::FILE),
            serde_json::to_string(&known).unwrap(),
        )
        .unwrap();
        replace(dir.path(), &token).unwrap();

        let written = JoinToken::parse(&std::fs::read_to_string(dir.path().join(FILE)).unwrap()).unwrap();
        assert!(written.is_for(&cluster.signing.authority().unwrap()));
        assert!(written.is(&token.to_string()));
    }
}
