//! Replaces the authorities, or the key that signs tokens, while the cluster runs.
//!
//! A command moves the generations in a ConfigMap (`record`) by one step (`steps`). Every server follows it: it stores the
//! step, uses it and confirms it. The leader writes the trusted authorities where nodes and pods read them (`publish`). Nothing
//! signs before all servers trust it, and nothing is retired while `dependents` finds a party that needs it.
//!
//! The files of a server count as much as the ConfigMap does: of the two, the later step replaces the earlier one. So a deleted
//! or restored ConfigMap brings no retired key back, and a restored cluster uses the later keys of its backup and its export.

mod dependents;
mod publish;
mod record;
mod steps;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use access::credential_uses::CredentialUses;
use access::pki::{KeyLineage, RotationPhase, SigningLineages};
use access::seal::Keyring;
use apiserver::ApiServer;
use command::failure::{Failure, FailureContext};
use controller_runtime::Client;
use jiff::Timestamp;
use raft_store::{Interest, Key, MemberId, Store};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

pub(crate) use dependents::NODE_AUTHORITY;
pub(crate) use publish::LINKS;
use record::{NAME, NAMESPACE, RotationRecord, ServerConfirmation};
pub use steps::{RotationAction, RotationStatus};

const RETRY: Duration = Duration::from_secs(2);
/// Interval at which the leader repairs what it has published.
const PUBLISH_EVERY: Duration = Duration::from_secs(60);
/// Interval at which a server records the clients that it has seen.
const SIGHTINGS_EVERY: Duration = Duration::from_millis(500);

/// What a rotation replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RotationSubject {
    /// The authorities of the cluster, of the front proxy and of the peers.
    Authority,
    /// The key that signs the tokens of service accounts.
    TokenKey,
}

/// The generations of everything that signs.
#[derive(Clone, PartialEq, Eq)]
pub struct SigningKeys {
    /// The CAs of the cluster and of the front proxy, and the keys that sign tokens.
    pub succession: SigningLineages,
    /// The CAs for the connections between servers.
    pub peers: KeyLineage,
}

/// Asks the server to store and to use a state.
pub type AdoptKeys = (SigningKeys, oneshot::Sender<Result<(), Failure>>);

/// The part of a running server in rotations.
pub struct SigningRotator {
    /// The folder with the certificates.
    pub pki: PathBuf,
    /// Encrypts the private keys in the record of the rotation.
    pub keyring: Arc<Keyring>,
    /// The store with the record of the rotation and the members of the cluster.
    pub store: Store,
    /// A client with the permissions of the administrator.
    pub client: Client,
    /// The API server, which knows the credentials that its clients have used.
    pub api: ApiServer,
    /// Signs the tokens of service accounts.
    pub signer: access::tokens::ServiceAccountSigner,
    /// The name of the node in the process of the server.
    pub node: Option<String>,
    /// Receives each step that the components of this server have to take.
    pub adoptions: mpsc::Sender<AdoptKeys>,
}

/// The key of the ConfigMap, which changes with each step.
pub(crate) fn record_key() -> Key {
    Key::new("configmaps", NAMESPACE, NAME)
}

/// Records that a witness uses these authorities of the peers. A witness cannot write.
pub(crate) async fn confirm_witness(
    (client, store): (&Client, &Store),
    witness: MemberId,
    serial: u64,
    peers: &KeyLineage,
) -> Result<(), Failure> {
    let record = RotationRecord::in_view(&store.view());
    let confirmation = ServerConfirmation::of_witness(serial, peers);

    if record.is_none_or(|record| record.confirmation(witness).as_ref() == Some(&confirmation)) {
        return Ok(());
    }

    record::confirm(client, witness, &confirmation).await
}

impl RotationSubject {
    const ALL: [Self; 2] = [Self::Authority, Self::TokenKey];

    /// The command that replaces it.
    pub fn command(self) -> &'static str {
        match self {
            Self::Authority => "kontiki cert rotate-ca",
            Self::TokenKey => "kontiki cert rotate-token-key",
        }
    }

    /// The name of the subject in messages.
    pub fn noun(self) -> &'static str {
        match self {
            Self::Authority => "CA",
            Self::TokenKey => "key",
        }
    }
}

impl SigningKeys {
    fn lineage(&self, subject: RotationSubject) -> &KeyLineage {
        match subject {
            RotationSubject::Authority => &self.succession.cluster,
            RotationSubject::TokenKey => &self.succession.tokens,
        }
    }
}

impl SigningRotator {
    /// Follows the ConfigMap for as long as it is polled.
    pub(super) async fn follow(&self) {
        let mut used = None;
        let mut leadership = self.store.leadership();

        loop {
            let watcher = self
                .store
                .watch(Interest::Object(record_key()), self.store.revision());

            leadership.mark_unchanged();
            let synced = self.sync(&mut used).await;

            if let Err(failure) = &synced {
                tracing::warn!(
                    failure = failure.summary(),
                    "cannot follow the rotation of keys, retrying"
                );
            }

            let (Ok(()), Ok(mut watcher)) = (synced, watcher) else {
                tokio::time::sleep(RETRY).await;
                continue;
            };

            tokio::select! {
                changes = watcher.next() => if changes.is_err() { tokio::time::sleep(RETRY).await },
                Ok(()) = leadership.changed() => {}
                () = tokio::time::sleep(PUBLISH_EVERY), if used.is_some() => {}
                () = self.sighted(used.as_ref()) => {}
            }
        }
    }

    /// Encrypts the ConfigMap with the current key, so that it needs no older one.
    pub(super) async fn reseal(&self) -> Result<(), Failure> {
        loop {
            let record = RotationRecord::read(&self.client).await?;

            let Some(state) = self
                .latest(&record)?
                .filter(|_| !record.is_sealed_with(&self.keyring))
            else {
                return Ok(());
            };

            if record.write(&self.client, &state, &self.keyring).await? {
                return Ok(());
            }
        }
    }

    /// `used` is the state that this process has taken over.
    async fn sync(&self, used: &mut Option<SigningKeys>) -> Result<(), Failure> {
        let is_recorded = self.store.view().find("configmaps", NAMESPACE, NAME).is_some();

        if !is_recorded && !self.pki.join(SigningLineages::FILE).exists() {
            return Ok(());
        }

        let record = RotationRecord::read(&self.client).await?;

        let Some(state) = self.latest(&record)? else {
            return record.check_absent();
        };

        if record.open(&self.keyring, &state.peers).as_ref() != Some(&state) {
            tracing::info!(
                step = state.succession.serial,
                "the ConfigMap {NAME} is outdated, writing it again"
            );

            // A server that cannot read what another one writes must not answer at once.
            tokio::time::sleep(SIGHTINGS_EVERY).await;
            return record.write(&self.client, &state, &self.keyring).await.map(drop);
        }

        if used.as_ref() != Some(&state) || self.own()?.as_ref() != Some(&state) {
            self.adopt(&state).await?;
            *used = Some(state.clone());
        }

        let published = match self.store.term() {
            Some(_) => publish::all(&self.client, &state.succession).await,
            None => Ok(()),
        };

        self.confirm(&record, &state).await?;
        self.record_sightings(&record, &state).await?;
        published.step("cannot publish the trusted CAs")
    }

    /// The state in the files of this server. A damaged file is written again.
    fn own(&self) -> Result<Option<SigningKeys>, Failure> {
        let peers = self.own_peers()?;

        Ok(SigningLineages::read(&self.pki)
            .ok()
            .flatten()
            .map(|succession| SigningKeys { succession, peers }))
    }

    fn own_peers(&self) -> Result<KeyLineage, Failure> {
        SigningLineages::peers(&self.pki).step("cannot read the peer CA")
    }

    /// The later one of the recorded state and that of this server; `None` before the first rotation.
    fn latest(&self, record: &RotationRecord) -> Result<Option<SigningKeys>, Failure> {
        let both = [self.own()?, record.open(&self.keyring, &self.own_peers()?)];

        Ok(both
            .into_iter()
            .flatten()
            .max_by_key(|state| state.succession.serial))
    }

    async fn adopt(&self, state: &SigningKeys) -> Result<(), Failure> {
        let before = self.own()?.map(|own| own.succession.cluster.signing.id);
        let (sender, answer) = oneshot::channel();

        self.adoptions
            .send((state.clone(), sender))
            .await
            .step("the server is stopping")?;

        answer.await.step("the step was interrupted")??;

        if before.as_ref() != Some(&state.succession.cluster.signing.id) {
            // Commands on this host have used the files that were just replaced.
            self.api
                .sightings()
                .forget(&format!("user {} at ", access::users::ADMIN));
        }

        Ok(())
    }

    async fn confirm(&self, record: &RotationRecord, state: &SigningKeys) -> Result<(), Failure> {
        let Some(own) = self.store.own_member() else {
            return Ok(());
        };

        let before = record.confirmation(own.id);

        let confirmation =
            ServerConfirmation::of(state, before.as_ref(), self.node.clone(), Timestamp::now());

        if before.as_ref() == Some(&confirmation) {
            return Ok(());
        }

        record::confirm(&self.client, own.id, &confirmation).await
    }

    async fn record_sightings(&self, record: &RotationRecord, state: &SigningKeys) -> Result<(), Failure> {
        for (subject, sightings) in self.awaited(state) {
            let taken = sightings.take();

            let recorded = record
                .note(&self.client, (subject, state.lineage(subject)), &taken)
                .await;

            recorded.inspect_err(|_| sightings.put_back(taken))?;
        }

        Ok(())
    }

    /// Waits until there are sightings to record.
    async fn sighted(&self, state: Option<&SigningKeys>) {
        let awaited = state.map(|state| self.awaited(state)).unwrap_or_default();

        while !awaited.is_empty() {
            tokio::time::sleep(SIGHTINGS_EVERY).await;

            if awaited.iter().any(|(_, sightings)| !sightings.is_empty()) {
                return;
            }
        }

        std::future::pending().await
    }

    /// The sightings of the rotations whose next step retires something.
    fn awaited(&self, state: &SigningKeys) -> Vec<(RotationSubject, &CredentialUses)> {
        let all = RotationSubject::ALL
            .into_iter()
            .zip([self.api.sightings(), self.signer.sightings()]);

        all.filter(|(subject, _)| state.lineage(*subject).phase() == RotationPhase::Switched)
            .collect()
    }
}
