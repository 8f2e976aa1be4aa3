//! This server as a member of a cluster: its identity, the keys that all servers share, and how it joins.
//!
//! A server founds a new cluster or joins an existing one. To join, it presents the join token to any server, receives
//! the shared authorities and keys (over TLS, never through the log), starts with an empty store and asks the members
//! to admit it. After a restart it continues as the same member.

mod client;
pub mod contacts;
mod endpoints;
pub(crate) mod enrolment;
mod events;
pub(crate) mod join;
mod join_gate;
pub mod links;
pub mod members;
mod moving;
mod previous_release;
mod restore;
mod retransmits;
mod token_connection;
mod upgrade;
mod wire;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use access::pki::{CertificateAuthority, JoinToken, PeerCertificates};
use apiserver::{ClusterAdministration, ServerRules};
use command::failure::{Failure, FailureCode, FailureContext};
use command::private_file::write_private;
use controller_runtime::panics::{restarting, retrying};
use kontiki_backup::schedule::BackupRunner;
use raft_store::peers::grpc::{GrpcTransport, PEER_NAME, serve};
use raft_store::peers::message::{Envelope, ReadIndexRequest};
use raft_store::peers::{
    BootstrapMode, Member, PeerConfig, PeerReply, PeerRequest, PeerTransport as _, admission,
};
use raft_store::{FEATURE_LEVEL_MIN, MemberId, Store};
use tokio_util::sync::CancellationToken;

use crate::joining::servers::is_removed_witness;
use crate::server_token::{self, AcceptedToken};

pub use client::AdminClient;
use contacts::PeerContacts;
use endpoints::AdminEndpoints;
pub use enrolment::WitnessEnrolment;
pub use join::JoinClient;
use join_gate::JoinGate;
use links::PeerLinks;
pub use members::{ListedMember, MemberList, MemberRole};
use restore::RestoreEndpoint;
use values::command_line;

/// The file that contains this server's number.
pub(crate) const MEMBER: &str = "member";
/// The number of the server that founds a cluster. The others choose theirs at random.
pub const FOUNDER: MemberId = MemberId(1);
/// How long a joining server looks for a leader that admits it.
const ADMISSION_MAX: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// How long a server that has started waits for a leader before it doubts that it still belongs to the cluster.
const ELECTION_MAX: Duration = Duration::from_secs(5);
/// How long a restarted server waits for the leader before it accepts requests. Without a quorum, it still serves reads.
const CONTACT_WAIT_MAX: Duration = Duration::from_secs(2);
const CONTACT_PAUSE: Duration = Duration::from_millis(20);
/// How long one request for admission may take. It includes the time to catch up with the log.
const ATTEMPT_MAX: Duration = Duration::from_secs(45);

/// How a server communicates with the other servers of its cluster.
pub struct PeersConfig {
    /// The socket for requests of the other servers, already listening.
    pub listener: std::net::TcpListener,
    /// The address at which the other servers reach this one.
    pub address: SocketAddr,
    /// The cluster to join; `None` founds a new one.
    pub join: Option<JoinClient>,
}

/// This server's identity and its connections to the other servers.
pub struct ClusterPeers {
    pub(crate) dir: PathBuf,
    member: MemberId,
    material: Arc<PeerCertificates>,
    transport: Arc<GrpcTransport>,
    /// When the other servers have last answered.
    pub contacts: Arc<PeerContacts>,
    /// Measures the connections to them.
    pub links: Arc<PeerLinks>,
    /// Those of this server. A server that joins must have the same as the one that it asks.
    pub rules: ServerRules,
    config: PeersConfig,
    /// For a witness, the members that it asks for admission.
    introduced: Option<Vec<Member>>,
}

impl ClusterPeers {
    /// Fetches the shared keys if this server joins for the first time.
    ///
    /// # Errors
    /// The cluster refuses this server, or the data directory belongs to another cluster.
    pub async fn prepare(dir: &Path, config: &PeersConfig) -> Result<(), Failure> {
        match &config.join {
            Some(join) => join.prepare(dir).await,
            None => Ok(()),
        }
    }

    /// Reads or creates this server's keys for the peer protocol. The cluster's authority must exist already.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn load(dir: &Path, config: PeersConfig) -> Result<Self, Failure> {
        let now = jiff::Timestamp::now();

        let material = PeerCertificates::load_or_create(&dir.join("pki"), PEER_NAME, now)
            .step("cannot prepare the peer certificates")?;

        let member = member_id(dir, config.join.is_some())?;
        Self::new(dir, config, member, Arc::new(material))
    }

    /// The connections of a witness, which has got its number and its certificate from a server.
    pub(crate) fn of_witness(
        dir: &Path,
        config: PeersConfig,
        identity: (MemberId, Arc<PeerCertificates>),
        introduced: Vec<Member>,
    ) -> Result<Self, Failure> {
        let (member, material) = identity;

        let mut peers = Self::new(dir, config, member, material)?;
        peers.introduced = Some(introduced);

        Ok(peers)
    }

    fn new(
        dir: &Path,
        config: PeersConfig,
        member: MemberId,
        material: Arc<PeerCertificates>,
    ) -> Result<Self, Failure> {
        let tls = material.client().step("cannot use the peer certificate")?;
        let transport = GrpcTransport::new(tls.clone());
        let links = PeerLinks::new(GrpcTransport::new(tls), material.cluster(), member);

        Ok(Self {
            dir: dir.to_owned(),
            member,
            transport: Arc::new(transport),
            links: Arc::new(links),
            material,
            contacts: Arc::default(),
            rules: ServerRules::default(),
            config,
            introduced: None,
        })
    }

    fn is_witness(&self) -> bool {
        self.introduced.is_some()
    }

    /// Whether this server was started without a cluster to join.
    fn is_founder(&self) -> bool {
        self.config.join.is_none() && !self.is_witness()
    }

    /// The word for this member in messages.
    fn noun(&self) -> &'static str {
        if self.is_witness() { "witness" } else { "server" }
    }

    /// The certificates for the connections to other servers.
    pub fn material(&self) -> Arc<PeerCertificates> {
        self.material.clone()
    }

    /// This server's number.
    pub fn member(&self) -> MemberId {
        self.member
    }

    /// Returns a function that tells whether another server has answered within a time. One that has never answered counts as
    /// silent since this call.
    pub fn liveness(&self, within: Duration) -> impl Fn(MemberId) -> bool + Send + Sync + use<> {
        let contacts = self.contacts.clone();
        let began = std::time::Instant::now();
        move |member| contacts.answered(member).unwrap_or(began).elapsed() < within
    }

    /// Writes this server's number to its file. Must be called after the log has been created: a server that has a number but
    /// no log has lost its votes, and is refused.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn keep(&self) -> Result<(), Failure> {
        let path = self.dir.join(MEMBER);

        if path.exists() {
            return Ok(());
        }

        write_private(&path, &format!("{}\n", self.member))
    }

    /// The configuration of the store for the communication with other members.
    pub fn peering(&self) -> PeerConfig {
        let begin = if self.is_founder() {
            BootstrapMode::NewCluster
        } else {
            BootstrapMode::Join
        };

        PeerConfig {
            cluster: self.material.cluster().into(),
            address: self.config.address.to_string().into(),
            transport: self.transport.clone(),
            begin,
            is_witness: self.is_witness(),
        }
    }

    /// Answers the other members, and logs changes of the cluster, until `stop` is cancelled.
    ///
    /// # Errors
    /// The socket or the certificates cannot be used.
    pub fn serve(&self, store: &Store, stop: &CancellationToken) -> Result<(), Failure> {
        self.serve_peer_port(store, stop)?;

        let logged = store.clone();
        let logging = retrying("peer-events", move || events::log(logged.clone()));
        tasks::spawn(stop.clone().run_until_cancelled_owned(logging));

        // Only the endpoints and the status of a server use the contacts.
        if !self.is_witness() {
            let contacts = self.contacts.clone();
            let store = store.clone();
            let asking = async move { retrying("peer-contacts", || contacts.keep(&store)).await };
            tasks::spawn(stop.clone().run_until_cancelled_owned(asking));
        }

        Ok(())
    }

    fn serve_peer_port(&self, store: &Store, stop: &CancellationToken) -> Result<(), Failure> {
        let listener = self
            .config
            .listener
            .try_clone()
            .step("cannot listen on the peer port")?;

        listener
            .set_nonblocking(true)
            .step("cannot listen on the peer port")?;

        let tls = self.material.server().step("cannot use the peer certificate")?;
        let served = store.clone();
        let stopping = stop.clone();

        tasks::spawn(async move {
            let serving = restarting("peer-port", stopping, |stop| {
                let listener = listener.try_clone();
                let store = served.clone();
                let tls = tls.clone();

                async move {
                    let listener = tokio::net::TcpListener::from_std(listener?)?;
                    serve(store, listener, tls, is_removed_witness, stop).await
                }
            });

            if let Some(Err(error)) = serving.await {
                tracing::error!(%error, "failed to serve the peer port");
            }
        });

        Ok(())
    }

    /// Asks the cluster to admit this server, and returns once it is a voter. Returns at once if it is one already.
    ///
    /// # Errors
    /// The cluster refuses this server, or does not admit it within a minute.
    pub async fn admitted(&self, store: &Store) -> Result<(), Failure> {
        // The endpoints of the `kubernetes` Service come from the membership. Several servers need [`Self::excluded`].
        if store.members().len() == 1 {
            store.announce(Vec::new()).await;
        }

        wait_for_leader(store).await;

        let is_voter = store
            .members()
            .iter()
            .any(|member| member.id == self.member && member.is_voter);

        if is_voter || self.is_founder() {
            return Ok(());
        }

        // Only a server that already was a member knows the others.
        if !store.members().is_empty() && store.is_removed().await {
            return Err(self.removed());
        }

        let known = match &self.config.join {
            Some(join) => join.admitting_members(&self.dir, &self.rules.digests()).await?,
            None => self.introduced.clone().unwrap_or_default(),
        };

        if let Ok(bound) = self.config.listener.local_addr() {
            crate::shared_address::check_members(&known, bound, self.config.address.ip())?;
        }

        self.request_admission(known).await
    }

    /// Asks the members in turn, and each leader that they name, until one decides.
    async fn request_admission(&self, mut known: Vec<Member>) -> Result<(), Failure> {
        let deadline = tokio::time::Instant::now() + ADMISSION_MAX;
        let mut reason = "the cluster has no voter with an address".to_owned();

        while tokio::time::Instant::now() < deadline {
            for index in 0..known.len() {
                // A server has learned the version of the cluster together with the shared files.
                if self.is_witness() {
                    self.check_release_of(&known[index]).await?;
                }

                match self.ask(&known[index]).await {
                    AdmissionResult::Admitted => return Ok(()),
                    AdmissionResult::Refused(why) => {
                        return Err(self
                            .not_admitted(FailureCode::Conflict, &why)
                            .fix(self.advice(&known)));
                    }
                    AdmissionResult::NotLeader(leader) => {
                        if !known.iter().any(|member| member.address == leader.address) {
                            known.push(leader);
                        }

                        "the cluster has no leader yet".clone_into(&mut reason);
                    }
                    AdmissionResult::Unanswered(why) => reason = why,
                }
            }

            tokio::time::sleep(RETRY_PAUSE).await;
        }

        let fix = "check the log of the server named with --join, and that each host reaches the peer port of each other";
        Err(self.not_admitted(FailureCode::TimedOut, &reason).fix(fix))
    }

    fn not_admitted(&self, code: FailureCode, why: &str) -> Failure {
        Failure::new(code, format!("the cluster does not admit this {}", self.noun())).why(why)
    }

    /// What to do after the cluster has refused this server. `known` are its members.
    fn advice(&self, known: &[Member]) -> String {
        let address = self.config.address.to_string();
        let clean = command_line!("rm -r {}", self.dir);
        let noun = self.noun();

        let predecessor = known
            .iter()
            .find(|member| member.address == address && member.id != self.member.0);

        match predecessor {
            Some(Member { id, .. }) => format!(
                "if this host was {noun} {id} and has lost its data, run `{}` on another server, and start this one again\n\
                 otherwise choose another --advertise-address or --peer-port",
                command_line!("kontiki member remove {}", id)
            ),
            None => format!(
                "compare the address and the version of this {noun} with `kontiki member list` on another one; to join as a \
                 new {noun}: {clean}"
            ),
        }
    }

    /// Waits until it is certain that this server was removed, or that the cluster was recovered without it. Meanwhile it
    /// keeps the address of this server in the membership.
    pub async fn excluded(&self, store: &Store) -> Failure {
        tokio::select! {
            failure = self.exclusion(store) => failure,
            () = moving::keep_listed(store, self.config.join.as_ref(), &self.dir) => unreachable!("it never returns"),
        }
    }

    /// The other servers are asked only while this one has no contact with the leader.
    async fn exclusion(&self, store: &Store) -> Failure {
        let mut membership = store.membership();

        loop {
            // No other server can exclude one that is alone. The sender lives as long as `store`.
            let _ = membership
                .wait_for(|members| !matches!(&members[..], [only] if only.id == self.member))
                .await;

            tokio::time::sleep(ELECTION_MAX).await;

            if store.in_contact(ELECTION_MAX) {
                continue;
            }

            if store.is_removed().await {
                return self.removed();
            }

            // Servers of a recovered cluster do not answer the old ones.
            if let Some(join) = &self.config.join
                && store.leader().is_none()
                && let Some(failure) = join.excluded(&self.dir).await
            {
                return failure;
            }
        }
    }

    fn removed(&self) -> Failure {
        let clean = command_line!("rm -r {}", self.dir);

        Failure::new(FailureCode::Conflict, format!("{} {} was removed from the cluster", self.noun(), self.member))
            .why("`kontiki member remove` or `member replace` has removed it, so it has no vote and receives no data")
            .fix(format!("to add it as a new {}, delete its data and join again: {clean}", self.noun()))
    }

    /// Refuses a member of a release before the previous one. It would admit this one, and then wait for its vote.
    async fn check_release_of(&self, member: &Member) -> Result<(), Failure> {
        let request = PeerRequest::ReadIndex(ReadIndexRequest {
            envelope: Some(self.envelope(member)),
            address: String::new(),
        });

        let calling = self.transport.call(MemberId(member.id), &member.address, request);

        if let Ok(Ok(PeerReply::ReadIndex(reply))) = tokio::time::timeout(ATTEMPT_MAX, calling).await
            && reply.feature_level < FEATURE_LEVEL_MIN
        {
            let why = format!("{} runs kontiki {}", member.address, reply.version);
            return Err(crate::skew::outdated_cluster(why));
        }

        Ok(())
    }

    fn envelope(&self, to: &Member) -> Envelope {
        Envelope {
            cluster: self.material.cluster(),
            from: self.member.0,
            to: to.id,
        }
    }

    async fn ask(&self, member: &Member) -> AdmissionResult {
        let newcomer = Member {
            id: self.member.0,
            address: self.config.address.to_string(),
            is_witness: self.is_witness(),
        };

        let calling = self.transport.call(
            MemberId(member.id),
            &member.address,
            admission(self.envelope(member), newcomer),
        );

        let reply = match tokio::time::timeout(ATTEMPT_MAX, calling).await {
            Ok(Ok(PeerReply::Admit(reply))) => reply,
            Ok(Ok(_)) => {
                return AdmissionResult::Unanswered("the reply is of another type than the request".into());
            }
            Ok(Err(error)) => return AdmissionResult::Unanswered(error.to_string()),
            Err(_) => return AdmissionResult::Unanswered(format!("no answer within {ATTEMPT_MAX:?}")),
        };

        if reply.admitted {
            return AdmissionResult::Admitted;
        }

        if !reply.refused.is_empty() {
            return AdmissionResult::Refused(reply.refused);
        }

        match reply.leader {
            Some(leader) => AdmissionResult::NotLeader(leader),
            None => AdmissionResult::Unanswered("the cluster has no leader".into()),
        }
    }

    /// The endpoints for the administrator and for hosts that join, and the join token.
    ///
    /// # Errors
    /// The join token cannot be read or written.
    pub fn endpoints(
        &self,
        authority: &CertificateAuthority,
        backups: BackupRunner,
        keys: tokio::sync::mpsc::Sender<crate::keys::rotation::PendingKeyRequest>,
        restores: tokio::sync::mpsc::Sender<kontiki_backup::restore::PendingRestore>,
    ) -> Result<(Arc<dyn ClusterAdministration>, AcceptedToken), Failure> {
        let token = JoinToken::load_or_create(&self.dir.join(server_token::FILE), authority)
            .step("cannot prepare the join token")?;

        let token = AcceptedToken::new(token);

        let endpoints = AdminEndpoints {
            dir: self.dir.clone(),
            join_gate: JoinGate::new(
                token.clone(),
                self.dir.clone(),
                backups.store.clone(),
                self.rules.clone(),
            ),
            restores: RestoreEndpoint::new(self.dir.clone(), restores),
            contacts: self.contacts.clone(),
            backups,
            keys,
        };

        Ok((Arc::new(endpoints), token))
    }
}

/// The result of a request for admission.
enum AdmissionResult {
    Admitted,
    Refused(String),
    /// Another server is the leader and has to be asked.
    NotLeader(Member),
    Unanswered(String),
}

/// Without a leader, a restarted server would refuse its first requests.
async fn wait_for_leader(store: &Store) {
    let deadline = tokio::time::Instant::now() + CONTACT_WAIT_MAX;

    while !store.in_contact(ELECTION_MAX) && tokio::time::Instant::now() < deadline {
        if store.members().len() < 2 {
            break;
        }

        tokio::time::sleep(CONTACT_PAUSE).await;
    }
}

/// This server's number, which never changes. The inventory of the data directory has checked the file.
fn member_id(dir: &Path, joins: bool) -> Result<MemberId, Failure> {
    let path = dir.join(MEMBER);

    match std::fs::read_to_string(&path) {
        Ok(text) => text.trim().parse().map(MemberId).map_err(|error| {
            Failure::new(
                FailureCode::Other,
                format!("{} does not contain a number", path.display()),
            )
            .why(error)
            .fix("write the id into it that `kontiki member list` shows for this server")
        }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            Ok(if joins { join::new_id() } else { FOUNDER })
        }
        Err(error) => Err(error).step(&format!("cannot read {}", path.display())),
    }
}

/// Whether the data directory is that of a member.
pub fn has_joined(dir: &Path) -> bool {
    dir.join(MEMBER).exists()
}
