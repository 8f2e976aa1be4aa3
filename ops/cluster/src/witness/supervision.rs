//! What the leader does for each witness: it sends the trusted authorities, signs a new certificate if the witness asks for one,
//! and writes what a witness cannot write itself, which is its name and its confirmation of a rotation.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use apiserver::signing::SERVERS;
use command::failure::{Failure, FailureCode, FailureContext};
use controller_runtime::{Client, ObjectPath, PatchKind, ResourceType};
use futures::future::{BoxFuture, join_all};
use json_tree::json;
use k8s::k8s_openapi::api::core::v1::ConfigMap;
use raft_store::{Interest, MemberId, MemberInfo, Store};

use super::credentials::GrantReceipt;
use crate::keys::signing;
use crate::peers::enrolment::{PeerAuthorities, WitnessGrant};
use crate::peers::links::PeerLinks;
use crate::peers::{ClusterPeers, members};

/// Interval between two visits. A server looks at its own certificates as often.
const VISIT_EVERY: Duration = Duration::from_secs(10);
/// A rotation waits ten seconds for a witness that has just started.
const RETRY: Duration = Duration::from_secs(2);

/// Looks after the witnesses while this server leads.
#[derive(Clone)]
pub struct WitnessSupervisor {
    dir: PathBuf,
    store: Store,
    client: Client,
    links: Arc<PeerLinks>,
}

impl WitnessSupervisor {
    /// `client` has the permissions of the administrator.
    pub fn new(peers: &ClusterPeers, store: Store, client: kube::Client) -> Self {
        Self {
            dir: peers.dir.clone(),
            store,
            client: Client::new(client),
            links: peers.links.clone(),
        }
    }

    /// Runs until it is dropped. Without a witness, it has no timer.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut membership = self.store.membership();
            let mut leadership = self.store.leadership();
            let mut logged = BTreeMap::new();

            loop {
                let mut witnesses = membership.borrow_and_update().clone();
                let leads = leadership.borrow_and_update().is_some();
                witnesses.retain(|member| leads && member.is_witness);

                tokio::select! {
                    () = self.round(&witnesses, &mut logged), if !witnesses.is_empty() => {}
                    // The senders live as long as the store.
                    _ = membership.changed() => {}
                    _ = leadership.changed() => {}
                }
            }
        })
    }

    /// Visits the witnesses, and waits until the next visit is due. `logged` has the last failure of each.
    async fn round(&self, witnesses: &[MemberInfo], logged: &mut BTreeMap<MemberId, String>) {
        let rotations = self
            .store
            .watch(Interest::Object(signing::record_key()), self.store.revision());

        let results = join_all(witnesses.iter().map(|witness| self.visit(witness))).await;
        let mut failures = BTreeMap::new();

        for (witness, result) in witnesses.iter().zip(results) {
            let Err(failure) = result else { continue };
            let address = &witness.address;
            let failure = failure.summary();

            if logged.get(&witness.id) != Some(&failure) {
                tracing::warn!(%address, failure, "cannot check the certificate of a witness, retrying");
            }

            failures.insert(witness.id, failure);
        }

        let pause = if failures.is_empty() { VISIT_EVERY } else { RETRY };
        *logged = failures;

        let stepped = async {
            let is_change = match rotations {
                Ok(mut watcher) => watcher.next().await.is_ok(),
                Err(_) => false,
            };

            if !is_change {
                tokio::time::sleep(RETRY).await;
            }
        };

        let _ = tokio::time::timeout(pause, stepped).await;
    }

    async fn visit(&self, witness: &MemberInfo) -> Result<(), Failure> {
        let authorities = PeerAuthorities::read(&self.dir).step("cannot read the peer CA")?;
        let mut receipt = self.send(witness, &authorities.grant()).await?;

        // A refused write must not stop the renewal.
        let published = self.publish(witness.id, &receipt.name).await;

        if let Some(key) = &receipt.public_key {
            let grant = authorities
                .certify(witness.id, key)
                .step("cannot sign the key of the witness")?;

            receipt = self.send(witness, &grant).await?;
        }

        match receipt {
            GrantReceipt {
                refusal: Some(why), ..
            } => Err(Failure::new(FailureCode::Conflict, why)),
            GrantReceipt {
                public_key: Some(_), ..
            } => Err(Failure::new(
                FailureCode::Conflict,
                "the witness asks for another certificate",
            )),
            _ if authorities.step == 0 => published,
            _ => signing::confirm_witness(
                (&self.client, &self.store),
                witness.id,
                authorities.step,
                &authorities.peers,
            )
            .await
            .and(published),
        }
    }

    async fn send(&self, witness: &MemberInfo, grant: &WitnessGrant) -> Result<GrantReceipt, Failure> {
        let message = serde_json::to_vec(grant).expect("texts and numbers");

        self.links
            .exchange(witness, message)
            .await
            .step("the witness does not answer")
    }

    /// Adds the name to those of the servers. The leader removes the entry when the member is removed.
    async fn publish(&self, witness: MemberId, name: &str) -> Result<(), Failure> {
        let id = witness.to_string();

        let is_known = members::names(&self.store)
            .get(&id)
            .is_some_and(|known| known == name);

        if is_known || !members::is_plain_name(name) {
            return Ok(());
        }

        let patch = json!({"data": {id: json!({"host": name}).to_string()}});
        let maps = ResourceType::of::<ConfigMap>();
        let path = ObjectPath::namespaced("kube-system", SERVERS);
        let patched = self.client.patch(&maps, path, PatchKind::Merge, &patch).await;
        patched.map(drop).step("cannot publish the name of the witness")
    }
}
