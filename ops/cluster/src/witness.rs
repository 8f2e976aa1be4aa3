//! A witness: a member of the cluster that votes and keeps the log, and has no API and no keys but that of its own certificate.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `credentials` | the certificate and the trusted authorities in the files of the witness |
//! | `supervision` | the part of the leader: it renews the certificate, and takes the witness through a rotation |
//! | `voters` | the members in a file, which tells whether the cluster needs this vote |
//!
//! A witness calls the API port once, for its first certificate. Everything later passes through the peer port.

mod credentials;
mod supervision;
mod voters;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use command::failure::{Failure, FailureCode};
use command::private_file::write_private;
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use raft_store::peers::Member;
use raft_store::{MemberId, Store, StoreOptions};
use tokio_util::sync::CancellationToken;

use crate::data_dir;
use crate::peers::{self, ClusterPeers, PeersConfig, WitnessEnrolment};
use credentials::WitnessCredentials;
pub use supervision::WitnessSupervisor;
pub use voters::decides_quorum;

/// The folder of a witness in a data directory.
pub const FOLDER: &str = "witness";
/// The file that exists while the witness runs and has a vote. `kontiki install` waits for it.
pub const READY: &str = "ready";
/// The file beside the certificate that says that its member may have voted. The certificate has the id of the member, so it must
/// not be used without the log.
const VOTED: &str = "pki/voted";
/// Number of requests of servers that are answered at the same time.
const REQUESTS_MAX: usize = 16;

/// The configuration of a witness.
pub struct WitnessConfig {
    /// The folder of the witness in the data directory.
    pub dir: PathBuf,
    /// The name under which commands show it.
    pub name: String,
    /// The socket for requests of the servers, already listening.
    pub listener: std::net::TcpListener,
    /// The address at which the servers reach it.
    pub address: SocketAddr,
    /// The cluster to join. Only the first start needs it.
    pub enrolment: Option<WitnessEnrolment>,
}

/// A witness with its certificate.
pub struct Witness {
    dir: PathBuf,
    name: String,
    peers: ClusterPeers,
    credentials: Arc<Mutex<WitnessCredentials>>,
}

/// Whether the witness in a folder has its first certificate, and needs no token any more.
pub fn is_enrolled(dir: &Path) -> bool {
    credentials::exist(dir) || peers::has_joined(dir)
}

/// How a witness checks itself when a server asks for its health.
pub trait WitnessHealthChecks: Send + Sync + 'static {
    /// `dir` has the store of the witness.
    fn new(store: Store, dir: PathBuf, name: String, peers: &ClusterPeers) -> Self;

    /// The summary for a server, as JSON.
    fn summary(&self) -> impl Future<Output = Vec<u8>> + Send;

    /// Takes the samples from which trends are computed. Never returns.
    fn sample(&self) -> impl Future<Output = ()> + Send;
}

impl Witness {
    /// Checks the folder, and fetches the first certificate if it has none.
    ///
    /// # Errors
    /// The folder cannot be used or is damaged, or the cluster refuses the token.
    pub async fn prepare(config: WitnessConfig) -> Result<Self, Failure> {
        let WitnessConfig {
            dir,
            name,
            listener,
            address,
            enrolment,
        } = config;

        if !peers::members::is_plain_name(&name) {
            return Err(Failure::new(
                FailureCode::Usage,
                format!("{name:?} cannot be the name of a witness"),
            )
            .fix("pass one of at most 253 letters, digits, dashes and dots with --name"));
        }

        let enrolment = match (is_enrolled(&dir), enrolment) {
            (true, _) => None,
            (false, Some(enrolment)) => Some(enrolment),
            (false, None) => {
                return Err(
                    Failure::new(FailureCode::Usage, "a new witness needs --join and a token")
                        .why("a witness never creates a cluster")
                        .fix("on a server, `kontiki token create --role witness` prints the whole command"),
                );
            }
        };

        data_dir::check(&dir)?;

        // It is left after a crash.
        let _ = std::fs::remove_file(dir.join(READY));

        if let Some(enrolment) = enrolment {
            credentials::enrol(&dir, &enrolment).await?;
        }

        let credentials = WitnessCredentials::read(&dir, &name)?;
        check_log(&dir, credentials.member())?;
        let member = credentials.member();
        let material = credentials.material();
        let introduced: Vec<Member> = credentials::introduced(&dir);

        let config = PeersConfig {
            listener,
            address,
            join: None,
        };

        let peers = ClusterPeers::of_witness(&dir, config, (member, material), introduced)?;

        Ok(Self {
            dir,
            name,
            peers,
            credentials: Arc::new(Mutex::new(credentials)),
        })
    }

    /// The configuration of its store.
    pub fn options(&self) -> StoreOptions {
        let member = self.peers.member();
        let peering = Some(self.peers.peering());

        StoreOptions {
            member,
            peering,
            ..StoreOptions::in_dir(&self.dir)
        }
    }

    /// Answers the servers until `stop` is cancelled, and returns once the witness has a vote.
    ///
    /// # Errors
    /// The socket cannot be used, or the cluster does not admit the witness.
    pub async fn start<C: WitnessHealthChecks>(
        &self,
        store: &Store,
        stop: &CancellationToken,
    ) -> Result<(), Failure> {
        self.peers.keep()?;

        if !self.dir.join(VOTED).exists() {
            write_private(&self.dir.join(VOTED), "")?;
        }

        data_dir::note_version(&self.dir);
        let checks = C::new(store.clone(), self.dir.clone(), self.name.clone(), &self.peers);
        let answering = answer(store.summaries().requests(), checks, self.credentials.clone());
        tasks::spawn(stop.clone().run_until_cancelled_owned(answering.boxed()));
        self.peers.serve(store, stop)?;
        self.peers.admitted(store).await?;

        let listed = store.clone();
        let dir = self.dir.clone();
        let listing = async move { voters::keep_listed(&listed, &dir).await };
        tasks::spawn(stop.clone().run_until_cancelled_owned(listing));

        // A witness starts on a full disk.
        if let Err(failure) = write_private(&self.dir.join(READY), &format!("{}\n", self.description())) {
            tracing::warn!(
                failure = failure.summary(),
                "cannot record that the witness is ready"
            );
        }

        Ok(())
    }

    /// What a command prints once the witness has started.
    pub fn description(&self) -> String {
        format!("witness {} has a vote in the cluster", self.name)
    }

    /// Waits until it is certain that this witness was removed.
    pub async fn excluded(&self, store: &Store) -> Failure {
        let failure =
            controller_runtime::panics::retrying("peer-exclusion", || self.peers.excluded(store)).await;
        voters::forget(&self.dir);
        failure
    }

    /// Records that the witness no longer runs.
    pub fn note_stop(&self) {
        // The start may have failed before it was written.
        let _ = std::fs::remove_file(self.dir.join(READY));
    }
}

/// Refuses a witness that has lost a part of its log. It would vote as if it had confirmed nothing.
fn check_log(dir: &Path, member: MemberId) -> Result<(), Failure> {
    if !peers::has_joined(dir) && !dir.join(VOTED).exists() {
        return Ok(());
    }

    let is_filled = |name| std::fs::read_dir(dir.join(name)).is_ok_and(|mut files| files.next().is_some());

    let (path, why) = match raft_store::inspect(dir) {
        Err(damage) => (damage.path.clone(), damage.why.clone()),
        Ok(()) if is_filled("raft") || is_filled("raft.old") => {
            raft_store::make_room_to_start(dir);
            return Ok(());
        }
        Ok(()) => (
            dir.join("raft"),
            "it has the votes and the log of this witness".to_owned(),
        ),
    };

    let failure = data_dir::required::unusable(&path, !path.exists());
    Err(failure.why(why).fix(credentials::join_again(dir, Some(member))))
}

/// A request without a message asks for the health of the witness, and one with a message is a grant of the leader.
async fn answer(
    requests: tokio::sync::mpsc::Receiver<raft_store::SummaryQuery>,
    checks: impl WitnessHealthChecks,
    credentials: Arc<Mutex<WitnessCredentials>>,
) {
    let checks = &checks;
    let credentials = &credentials;

    let requests = futures::stream::unfold(requests, async |mut requests| {
        Some((requests.recv().await?, requests))
    });

    let answering = requests.for_each_concurrent(REQUESTS_MAX, |(message, reply)| async move {
        let answer = if message.is_empty() {
            controller_runtime::panics::contained("status", "", checks.summary().boxed()).await
        } else {
            let credentials = credentials.clone();

            let taking = tasks::spawn_blocking(move || {
                let grant = serde_json::from_slice(&message).ok()?;
                let mut credentials = credentials.lock();
                serde_json::to_vec(&credentials.take(&grant, jiff::Timestamp::now())).ok()
            });

            taking.await.ok().flatten()
        };

        // The server may have given up.
        let _ = reply.send(answer.unwrap_or_default().into());
    });

    tokio::join!(
        answering.boxed(),
        controller_runtime::panics::retrying("status", || checks.sample()).boxed()
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_that_has_voted_is_not_used_without_its_log() {
        let dir = tempfile::tempdir().unwrap();
        assert!(check_log(dir.path(), MemberId(7)).is_ok());
        write_private(&dir.path().join(VOTED), "").unwrap();
        assert!(check_log(dir.path(), MemberId(7)).is_err());
    }
}
