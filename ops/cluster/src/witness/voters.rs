//! The voters of the cluster in a file of the witness. A witness has no API to ask, and nothing else can open its log while it
//! runs, so this file is how `kontiki uninstall` learns whether the cluster needs its vote.

use std::path::Path;
use std::sync::Arc;

use command::failure::{Failure, FailureContext};
use command::private_file::write_private;
use futures::future::join_all;
use raft_store::Store;
use raft_store::peers::grpc::PEER_NAME;
use tokio_rustls::TlsConnector;

use super::credentials::{self, MEMBERS, WitnessCredentials};
use crate::peers::join::known_members;
use crate::remains;

/// Writes the file, and again after each change of the members.
pub(super) async fn keep_listed(store: &Store, dir: &Path) {
    let mut membership = store.membership();

    loop {
        let voters = serde_json::to_string(&known_members(store)).expect("texts and numbers");

        if let Err(failure) = write_private(&dir.join(MEMBERS), &voters) {
            tracing::warn!(failure = failure.summary(), "cannot record the members");
        }

        if membership.changed().await.is_err() {
            return;
        }
    }
}

/// Deletes the file of a witness that was removed. Its log may end before the removal.
pub(super) fn forget(dir: &Path) {
    // A file that stays can only make `kontiki uninstall` refuse.
    let _ = std::fs::remove_file(dir.join(MEMBERS));
}

/// Whether the servers that answer have a majority only with the witness in this folder. A cluster that was recovered without it
/// has other certificates, so its servers do not count.
///
/// # Errors
/// The certificate cannot be used.
pub async fn decides_quorum(dir: &Path) -> Result<bool, Failure> {
    // Without its certificate, it cannot vote.
    let Ok(credentials) = WitnessCredentials::read(dir, "") else {
        return Ok(false);
    };

    let own = credentials.member().0;
    let voters = credentials::introduced(dir);

    if voters.iter().all(|voter| voter.id != own) {
        return Ok(false);
    }

    let tls = credentials.material().client();
    let connector = TlsConnector::from(Arc::new(tls.step("cannot use the peer certificate")?));

    let others = voters.iter().filter(|voter| voter.id != own);
    let answers =
        join_all(others.map(|voter| remains::is_trusted(&connector, PEER_NAME, &voter.address))).await;
    let answering = answers.into_iter().filter(|answers| *answers).count();

    Ok(remains::lack_one_vote(answering, voters.len()))
}
