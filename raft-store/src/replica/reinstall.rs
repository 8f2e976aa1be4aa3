//! Replaces the state of a member that has a wrong one with the state of the leader.
//!
//! Only the state is replaced. The log and the vote are kept, because the other members may depend on them and they
//! were not part of the comparison. After a crash in between, either the old or the new state is there. An old one is
//! detected again.

use std::io;

use openraft::rt::WatchReceiver as _;
use proto::peer as wire;

use super::convert;
use super::member::Member;
use super::network::{OTHER_REPLY, SNAPSHOT_WAIT_MAX};
use super::snapshot::SnapshotContents;
use super::transport::{
    PeerRefusal, PeerReply, PeerRequest, SnapshotBody, SnapshotDestination, TransportError,
};
use super::types::LogId;

/// The reason why the leader's state was not fetched. If several members were asked, it is that of the last one.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchStateError {
    #[error("there is no other member")]
    NoOtherMember,
    #[error(transparent)]
    Request(TransportError),
    #[error("{}", OTHER_REPLY)]
    OtherReply,
    #[error(transparent)]
    Install(io::Error),
    #[error(transparent)]
    InstallTask(tokio::task::JoinError),
}

impl Member {
    /// Fetches the leader's state and replaces this member's snapshots with it. Asks every other member, because this
    /// member's engine has stopped and does not know the leader.
    pub(super) async fn fetch_state(&self) -> Result<SnapshotContents, FetchStateError> {
        let at_least = self.log().purged();
        let mut last_error = FetchStateError::NoOtherMember;

        for other in self.members().iter().filter(|other| other.id != self.id()) {
            let client = self.peers().client(other.id, &other.address);

            let request = wire::FetchRequest {
                envelope: client.envelope(),
                at_least: at_least.as_ref().map(convert::position),
            };

            let destination = SnapshotDestination(self.snapshots().clone());

            match client
                .call(PeerRequest::Fetch(request, destination), SNAPSHOT_WAIT_MAX)
                .await
            {
                Ok(PeerReply::Fetch(body)) => return self.take_state(body, at_least).await,
                Ok(_) => last_error = FetchStateError::OtherReply,
                Err(error) => last_error = FetchStateError::Request(error),
            }
        }

        Err(last_error)
    }

    async fn take_state(
        &self,
        body: SnapshotBody,
        at_least: Option<LogId>,
    ) -> Result<SnapshotContents, FetchStateError> {
        let snapshots = self.snapshots().clone();
        let waits = snapshots.waits();

        let take = move || {
            let contents = body.0.load()?;

            if contents.last_applied < at_least {
                return Err(convert::damaged("the snapshot ends before the log begins"));
            }

            snapshots.reset(&body.0, &contents)?;
            Ok(contents)
        };

        let taken = if waits {
            tasks::spawn_blocking(take)
                .await
                .map_err(FetchStateError::InstallTask)?
        } else {
            take()
        };

        taken.map_err(FetchStateError::Install)
    }

    /// Sends a snapshot to a member that has a wrong state. Only the leader does this, because its state is the one
    /// that clients see.
    pub(super) async fn answer_fetch(
        &self,
        request: wire::FetchRequest,
    ) -> Result<SnapshotBody, PeerRefusal> {
        if self.leads().is_none() || !self.consistency().is_sound() {
            return Err(PeerRefusal::NotLeader);
        }

        // A new snapshot, so that the member applies as few entries as possible: one of them may have caused the error.
        let applied = self.metrics().borrow_watched().last_applied;
        let at_least = request.at_least.map(convert::read_position);

        self.snapshot_of(applied.max(at_least))
            .await
            .map_err(|_| PeerRefusal::Stopped)?;

        let current = self.snapshots().current().map_err(|_| PeerRefusal::Stopped)?;

        current
            .map(|snapshot| SnapshotBody(snapshot.snapshot))
            .ok_or(PeerRefusal::Stopped)
    }
}
