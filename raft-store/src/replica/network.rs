//! Implements openraft's network interface: converts its requests to messages of the peer protocol, and replies back.

mod appends;

use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, Stream, StreamExt as _};
use openraft::OptionalSend;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use proto::peer as wire;
use tokio::time::Instant;

use self::appends::EngineAppendResult;
use super::address_book::AddressBook;
use super::consistency::ConsistencyCheck;
use super::convert;
use super::floor::{OwnKnowledge, PeerKnowledge, term_of};
use super::guard::{Candidacy, GuardPhase, RollbackGuard};
use super::pace::AppendPacer;
use super::sent::SentLog;
use super::snapshot::{RaftSnapshot, SnapshotBytes};
use super::stall::StallDetector;
use super::transport::{BootstrapMode, PeerConfig, PeerReply, PeerRequest, SnapshotBody, TransportError};
use super::types::{LogId, RaftNode, TypeConfig, Vote};
use crate::member_id::MemberId;

/// How long an append may take. It includes a write to the follower's disk.
const APPEND_WAIT_MAX: Duration = Duration::from_secs(3);

/// How long a heartbeat may take, and so the longest round trip within a majority. Only an answer renews the lease without which a
/// leader accepts no write, and two heartbeats in a row must fit into its 600 ms.
const HEARTBEAT_WAIT_MAX: Duration = Duration::from_millis(300);

/// How long a snapshot may take. It includes the transfer and the time in which the follower loads it.
pub(super) const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(300);

/// The error for a reply that does not belong to its request.
pub(super) const OTHER_REPLY: &str = "the reply is of another type than the request";

/// Creates clients for the other members.
#[derive(Clone)]
pub(crate) struct PeerClientFactory {
    me: MemberId,
    peering: Option<Arc<PeerConfig>>,
    consistency: Arc<ConsistencyCheck>,
    pace: Arc<AppendPacer>,
    book: Arc<AddressBook>,
    records: Arc<PeerRecords>,
}

/// What the clients of one engine, and its answers to other members, learn together.
#[derive(Default)]
struct PeerRecords {
    guard: RollbackGuard,
    sent: Mutex<SentLog>,
    stall: Mutex<StallDetector>,
}

/// The client for one member.
#[derive(Clone)]
pub(crate) struct PeerClient {
    me: MemberId,
    member: MemberId,
    address: String,
    peering: Option<Arc<PeerConfig>>,
    consistency: Arc<ConsistencyCheck>,
    pace: Arc<AppendPacer>,
    records: Arc<PeerRecords>,
    /// Has the present address of the member; `None` for a client that calls only `address`.
    book: Option<Arc<AddressBook>>,
    /// The engine sends no heartbeat while one is unanswered, so a lost one must not be awaited as long as an append.
    is_for_heartbeats: bool,
    /// Whether the engine knows the member as a witness.
    is_witness: bool,
}

impl PeerRecords {
    fn sent(&self) -> MutexGuard<'_, SentLog> {
        self.sent.lock().expect("no panic while the lock is held")
    }

    fn stall(&self) -> MutexGuard<'_, StallDetector> {
        self.stall.lock().expect("no panic while the lock is held")
    }

    fn found_resumed(&self, forgotten: LogId) {
        let own = OwnKnowledge {
            term: term_of(forgotten),
            last: None,
        };

        let peer = PeerKnowledge {
            acknowledged: Some(forgotten),
            ..PeerKnowledge::default()
        };

        self.guard.raise(own, peer);
        self.guard.enter(GuardPhase::Resumed);
    }
}

impl PeerClientFactory {
    pub(crate) fn new(
        me: MemberId,
        peering: Option<Arc<PeerConfig>>,
        consistency: Arc<ConsistencyCheck>,
    ) -> Self {
        Self {
            me,
            peering,
            consistency,
            pace: Arc::default(),
            book: Arc::default(),
            records: Arc::default(),
        }
    }

    pub(super) fn guard(&self) -> &RollbackGuard {
        &self.records.guard
    }

    pub(super) fn sent(&self) -> MutexGuard<'_, SentLog> {
        self.records.sent()
    }

    pub(super) fn stall(&self) -> MutexGuard<'_, StallDetector> {
        self.records.stall()
    }

    /// Ends the engine of a leader that does not remember one of its entries.
    pub(super) fn found_resumed(&self, forgotten: LogId) {
        self.records.found_resumed(forgotten);
    }

    pub(super) fn book(&self) -> &AddressBook {
        &self.book
    }

    pub(super) fn pace(&self) -> &AppendPacer {
        &self.pace
    }

    pub(crate) fn own_address(&self) -> Option<Arc<str>> {
        self.peering.as_ref().map(|peering| peering.address.clone())
    }

    /// Whether this member was started as a witness.
    pub(super) fn is_witness(&self) -> bool {
        self.peering.as_ref().is_some_and(|peering| peering.is_witness)
    }

    /// How to start if there is no data yet.
    pub(crate) fn begin(&self) -> BootstrapMode {
        self.peering
            .as_ref()
            .map_or(BootstrapMode::NewCluster, |peering| peering.begin)
    }

    /// A client that follows the member to other addresses.
    pub(crate) fn client(&self, member: MemberId, address: &str) -> PeerClient {
        let Self {
            me,
            peering,
            consistency,
            pace,
            book,
            records,
        } = self.clone();

        let address = address.to_owned();
        let book = Some(book);

        PeerClient {
            me,
            member,
            address,
            peering,
            consistency,
            pace,
            book,
            records,
            is_for_heartbeats: false,
            is_witness: false,
        }
    }

    /// A client that calls only this address.
    pub(super) fn client_at(&self, member: MemberId, address: &str) -> PeerClient {
        PeerClient {
            book: None,
            ..self.client(member, address)
        }
    }
}

impl PeerClient {
    /// Sends a request and waits for its reply for at most the given time.
    pub(crate) async fn call(
        &self,
        request: PeerRequest,
        within: Duration,
    ) -> Result<PeerReply, TransportError> {
        let Some(peering) = &self.peering else {
            return Err(unsent("this store has no peers"));
        };

        let address = self.address();

        if address.is_empty() {
            return Err(unsent("the address of the member is not known"));
        }

        let calling = peering.transport.call(self.member, &address, request);

        tokio::time::timeout(within, calling).await.unwrap_or_else(|_| {
            Err(TransportError {
                reason: format!("no reply within {within:?}"),
                may_have_arrived: true,
            })
        })
    }

    #[expect(clippy::unnecessary_wraps, reason = "the field of every message is optional")]
    pub(crate) fn envelope(&self) -> Option<wire::Envelope> {
        let cluster = self
            .peering
            .as_ref()
            .map(|peering| peering.cluster.to_string())
            .unwrap_or_default();

        Some(wire::Envelope {
            cluster,
            from: self.me.0,
            to: self.member.0,
        })
    }

    fn address(&self) -> String {
        self.book
            .as_ref()
            .and_then(|book| book.used(self.member.0))
            .unwrap_or_else(|| self.address.clone())
    }

    fn unreachable(&self, error: impl std::fmt::Display) -> Unreachable<TypeConfig> {
        Unreachable::from_string(format!("member {} at {}: {error}", self.member, self.address()))
    }

    async fn ask_for_vote(
        &self,
        rpc: VoteRequest<TypeConfig>,
        request: impl FnOnce(wire::VoteRequest) -> PeerRequest,
        option: &RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        match self
            .records
            .guard
            .judge(rpc.vote.leader_id.term, rpc.last_log_id)
            .await
        {
            Candidacy::Allowed => {}
            // The engine takes over the term, and tries again in the next one.
            Candidacy::Outdated(vote) => {
                return Ok(VoteResponse {
                    vote,
                    vote_granted: false,
                    last_log_id: None,
                });
            }
            Candidacy::Refused => {
                return Err(self
                    .unreachable("this member may lack acknowledged writes")
                    .into());
            }
        }

        let message = wire::VoteRequest {
            envelope: self.envelope(),
            vote: Some(convert::vote(&rpc.vote)),
            last: rpc.last_log_id.as_ref().map(convert::position),
            leadership_transfer: rpc.leadership_transfer_from.is_some(),
        };

        match self.call(request(message), option.hard_ttl()).await {
            Ok(PeerReply::Vote(wire::VoteReply {
                vote: Some(vote),
                granted,
                last,
                ..
            })) => Ok(VoteResponse {
                vote: convert::read_vote(vote),
                vote_granted: granted,
                last_log_id: last.map(convert::read_position),
            }),
            Ok(_) => Err(self.unreachable(OTHER_REPLY).into()),
            Err(error) => Err(self.unreachable(error).into()),
        }
    }

    /// The message for an append. Records that it is sent.
    fn append_request(&self, rpc: &AppendEntriesRequest<TypeConfig>) -> wire::AppendRequest {
        let term = rpc.vote.leader_id.term;
        let mut sent = self.records.sent();
        sent.on_send(term, rpc.last_log_id());
        let acknowledged = sent.acknowledged(term, self.member.0);
        let newest = sent.newest(term);
        drop(sent);

        let mut message = wire::AppendRequest {
            envelope: self.envelope(),
            vote: Some(convert::vote(&rpc.vote)),
            previous: rpc.prev_log_id.as_ref().map(convert::position),
            committed: rpc.leader_commit.as_ref().map(convert::position),
            // `limited_get_log_entries` limits the entries to the size of a message.
            entries: rpc.entries.iter().map(convert::sent_entry).collect(),
            acknowledged: acknowledged.as_ref().map(convert::position),
            agreed: None,
            last: None,
        };

        // Only heartbeats carry the mark. They are sent under load too, and the other appends stay small.
        if rpc.entries.is_empty() {
            message.agreed = self.consistency.agreed();
        }

        if self.is_for_heartbeats {
            message.last = newest.as_ref().map(convert::position);
            self.records
                .stall()
                .observe(rpc.leader_commit, newest, Instant::now());
        }

        message
    }

    /// Checks that the member has no entry which this leader has forgotten. It would take another one at that position for it.
    fn check_follower(&self, last: Option<LogId>) -> Result<(), Unreachable<TypeConfig>> {
        let forgotten = last.filter(|last| self.records.sent().has_forgotten(*last));

        if let Some(forgotten) = forgotten {
            self.records.found_resumed(forgotten);
        }

        self.check_phase()
    }

    fn check_phase(&self) -> Result<(), Unreachable<TypeConfig>> {
        match self.records.guard.phase() {
            GuardPhase::Asking | GuardPhase::Open => Ok(()),
            GuardPhase::Resumed | GuardPhase::Forked => Err(self.unreachable("this member must not lead")),
        }
    }
}

fn unsent(reason: &str) -> TransportError {
    TransportError {
        reason: reason.to_owned(),
        may_have_arrived: false,
    }
}

impl RaftNetworkFactory<TypeConfig> for PeerClientFactory {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &RaftNode) -> PeerClient {
        PeerClient {
            is_witness: node.is_witness,
            ..self.client(MemberId(target), &node.address)
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &RaftNode) -> PeerClient {
        PeerClient {
            is_for_heartbeats: true,
            ..self.client(MemberId(target), &node.address)
        }
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotBytes;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> EngineAppendResult {
        self.check_phase()?;
        let message = self.append_request(&rpc);

        let within = if self.is_for_heartbeats {
            HEARTBEAT_WAIT_MAX
        } else {
            APPEND_WAIT_MAX
        };

        match self.call(PeerRequest::Append(message), within).await {
            Ok(PeerReply::Append(wire::AppendReply {
                reply: Some(reply),
                marks,
                last,
            })) => {
                self.check_follower(last.map(convert::read_position))?;
                self.consistency.hear_of(self.member.0, &marks);

                if let wire::append_reply::Reply::Success(_) = reply
                    && let Some(accepted) = rpc.last_log_id()
                {
                    self.records
                        .sent()
                        .on_acknowledged(rpc.vote.leader_id.term, self.member.0, accepted);
                }

                Ok(match reply {
                    wire::append_reply::Reply::Success(_) => Ok(rpc.last_log_id()),
                    wire::append_reply::Reply::Partial(last) => Ok(Some(convert::read_position(last))),
                    wire::append_reply::Reply::Conflict(_) => {
                        let log_id = rpc.prev_log_id.ok_or_else(|| {
                            self.unreachable("it reports a conflict before the first entry")
                        })?;

                        Err(AppendError::Conflict { log_id, hint: None })
                    }
                    wire::append_reply::Reply::HigherVote(vote) => {
                        Err(AppendError::HigherVote(convert::read_vote(vote)))
                    }
                })
            }
            Ok(_) => Err(self.unreachable(OTHER_REPLY).into()),
            Err(error) => Err(self.unreachable(error).into()),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, EngineAppendResult>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let member = self.member.0;
        let pace = self.pace.clone();
        std::future::ready(Ok(appends::replies(self, member, pace, input.boxed(), option))).boxed()
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask_for_vote(rpc, PeerRequest::Vote, &option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask_for_vote(rpc, PeerRequest::PreVote, &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.records
            .sent()
            .on_send(vote.leader_id.term, snapshot.meta.last_log_id);

        let offer = wire::SnapshotOffer {
            envelope: self.envelope(),
            vote: Some(convert::vote(&vote)),
            last: snapshot.meta.last_log_id.as_ref().map(convert::position),
            membership: Some(convert::stored_membership(&snapshot.meta.last_membership)),
            id: String::new(),
            bytes: 0,
        };

        let request = PeerRequest::Snapshot(offer, SnapshotBody(snapshot.snapshot));
        let sending = self.call(request, SNAPSHOT_WAIT_MAX);

        tokio::select! {
            closed = cancel => Err(closed.into()),
            reply = sending => match reply {
                Ok(PeerReply::Snapshot(wire::SnapshotReply { vote: Some(vote) })) => {
                    Ok(SnapshotResponse::new(convert::read_vote(vote)))
                }
                Ok(_) => Err(self.unreachable(OTHER_REPLY).into()),
                Err(error) => Err(self.unreachable(error).into()),
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        // A leader that has removed itself is replaced by the engine, which picks any voter. An election follows instead.
        if self.is_witness && *req.to_node_id() == self.member.0 {
            return Err(self
                .unreachable("a witness does not take over the leadership")
                .into());
        }

        let message = wire::TransferRequest {
            envelope: self.envelope(),
            from: Some(convert::vote(req.from_leader())),
            to: *req.to_node_id(),
            last: req.last_log_id().map(convert::position),
        };

        match self
            .call(PeerRequest::Transfer(message), option.hard_ttl())
            .boxed()
            .await
        {
            Ok(PeerReply::Transfer(wire::TransferReply { accepted: true })) => Ok(Ok(())),
            Ok(PeerReply::Transfer(_)) => {
                let expected = req.last_log_id().copied();

                Ok(Err(TransferLeaderError::LogNotFlushed {
                    expected,
                    actual: None,
                }))
            }
            Ok(_) => Err(self.unreachable(OTHER_REPLY).into()),
            Err(error) => Err(self.unreachable(error).into()),
        }
    }
}
