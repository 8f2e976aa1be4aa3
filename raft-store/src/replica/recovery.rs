//! Makes a new cluster from the data of a stopped member, after the majority of the old cluster was lost.
//!
//! The new cluster begins with a snapshot that contains every entry of the member's log, whether it is known to be
//! committed or not: a write that was acknowledged to a client may be among the last ones. In the snapshot this member
//! is the only one, and the revision is far above the old one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use mvcc::{Revision, StoreState};

use super::applier::AppliedState;
use super::consistency::ConsistencyCheck;
use super::convert::{self, damaged};
use super::medium::{LOG, SNAPSHOTS};
use super::membership::{MemberInfo, infos};
use super::snapshot::{SnapshotContents, SnapshotStorage};
use super::tail::LogTail;
use super::types::{LogId, Membership, RaftNode, StoredMembership, Vote};
use crate::env::HashSeed;
use crate::history::{self, HistoryBridge};
use crate::log::{DiskLog, LogBackend as _, LogOp};
use crate::machine::StateMachine;
use crate::member_id::MemberId;

/// How far the revision advances. The lost members may have used the next revisions for writes that are gone now. A
/// client that has seen one of them must list again instead of waiting for the changes after it.
const REVISION_GAP: u64 = 1_000_000_000;

/// The position of an entry in the log. Of two members, the one with the greater last position has more data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    /// The term of the leader that wrote the entry.
    pub term: u64,
    /// Its index.
    pub index: u64,
}

/// The data of a stopped member. No other process can open it meanwhile.
pub struct StoppedMember {
    log: DiskLog,
    snapshots: SnapshotStorage,
    vote: Option<Vote>,
    last: LogId,
    contents: SnapshotContents,
    /// The folder of the history that leads to the contents; `None` for those of a backup.
    history: Option<PathBuf>,
}

impl StoppedMember {
    /// Reads the store in a directory.
    ///
    /// # Errors
    /// The directory contains no store, or it is in use or damaged.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let log = dir.join(LOG);

        if !log.exists() {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                format!("{} does not exist", log.display()),
            ));
        }

        let mut log = DiskLog::open(&log)?;
        let snapshots = SnapshotStorage::in_dir(&dir.join(SNAPSHOTS))?;
        let tail = LogTail::recovered(log.load()?)?;

        let core = AppliedState::new(
            StateMachine::new(StoreState::default(), HashSeed(0)),
            Arc::new(ConsistencyCheck::new(0)),
        );

        if let Some(snapshot) = snapshots.current()? {
            lock(&core).replace(snapshot.snapshot.load()?);
        }

        let applied = lock(&core).contents().last_applied;

        if tail.purged > applied {
            return Err(damaged("the snapshot for the beginning of the log is missing"));
        }

        let (_, entries) = tail.range(&(..));

        for entry in entries.iter().filter(|entry| Some(entry.log_id) > applied) {
            lock(&core).apply(entry);
        }

        let contents = lock(&core).contents();

        let last = tail
            .last()
            .max(contents.last_applied)
            .ok_or_else(|| damaged("the log is empty"))?;

        Ok(Self {
            log,
            snapshots,
            vote: tail.vote,
            last,
            contents,
            history: Some(dir.join(history::FOLDER)),
        })
    }

    /// A member with the state of a backup, in a directory that contains no store yet.
    pub(super) fn of_backup(dir: &Path, contents: SnapshotContents) -> io::Result<Self> {
        assert!(!dir.join(LOG).exists(), "a backup replaces no data");
        let mut log = DiskLog::open(&dir.join(LOG))?;
        log.load()?;

        let last = convert::read_position(proto::store::LogPosition {
            term: 1,
            leader: 1,
            index: 0,
        });

        Ok(Self {
            log,
            snapshots: SnapshotStorage::in_dir(&dir.join(SNAPSHOTS))?,
            vote: None,
            last,
            contents,
            history: None,
        })
    }

    /// The last entry of the log.
    pub fn last(&self) -> LogPosition {
        let position = convert::position(&self.last);

        LogPosition {
            term: position.term,
            index: position.index,
        }
    }

    /// The revision after the last entry.
    pub fn revision(&self) -> Revision {
        self.contents.state.revision()
    }

    /// The objects after the last entry.
    pub fn view(&self) -> &mvcc::View {
        self.contents.state.view()
    }

    /// The state after the last entry.
    pub(super) fn state(&self) -> &StoreState {
        &self.contents.state
    }

    /// The number of objects.
    pub fn objects(&self) -> usize {
        self.contents.state.view().len()
    }

    /// The members of the old cluster.
    pub fn members(&self) -> Vec<MemberInfo> {
        infos(&self.contents.membership)
    }

    /// Whether a member with a newer log still has all changes since the last one of this member. Otherwise the history of this
    /// member has a gap after [`Self::adopt`], and begins again.
    pub fn is_continued_by(&self, newer: &Self) -> bool {
        self.state().revision() >= newer.state().history().oldest()
    }

    /// Lets [`Self::force_new_cluster`] use the state of a member with a newer log, such as a witness. Nothing is written.
    pub fn adopt(&mut self, newer: Self) {
        let terms = [self.vote, newer.vote]
            .into_iter()
            .flatten()
            .map(|vote| vote.leader_id.term);

        let term = terms
            .chain([self.last().term, newer.last().term])
            .max()
            .unwrap_or_default();

        // The own log may be longer, with entries of an earlier term that were never committed.
        let index = self.last().index.max(newer.last().index);

        self.last = convert::read_position(proto::store::LogPosition {
            term,
            leader: 0,
            index,
        });

        self.contents = newer.contents;
    }

    /// Makes a new cluster whose only member is this one, as a server even if it was a witness. Returns its revision.
    ///
    /// The snapshot is written first. After a crash before the log is updated, the member starts with it, or this
    /// function is called again.
    ///
    /// # Errors
    /// The data cannot be written.
    pub fn force_new_cluster(self, id: MemberId) -> io::Result<Revision> {
        self.continue_alone(id, Revision::ZERO)
    }

    /// Like [`Self::force_new_cluster`], but continues at `wanted` if that is above the revision of this member.
    ///
    /// # Errors
    /// The data cannot be written.
    pub fn continue_alone(mut self, id: MemberId, wanted: Revision) -> io::Result<Revision> {
        let revision = if wanted > self.revision() {
            wanted
        } else {
            Revision(self.revision().0 + REVISION_GAP)
        };

        let last = convert::position(&self.last);

        let term = last
            .term
            .max(self.vote.as_ref().map_or(0, |vote| vote.leader_id.term))
            + 1;

        let next = proto::store::LogPosition {
            term,
            leader: id.0,
            index: last.index + 1,
        };

        let position = convert::read_position(next);
        let contents = self.alone(id, position, revision)?;
        let history = self.history.take();
        let bridge = history.map(|dir| HistoryBridge::begin(dir, self.state(), revision));
        self.snapshots.save(&contents)?;

        self.log.commit(vec![
            LogOp::Vote(convert::record(&convert::vote(&Vote::new(term, id.0)))),
            LogOp::Purge {
                through: position.index(),
                marker: convert::record(&convert::position(&position)),
            },
        ])?;

        if let Some(bridge) = bridge {
            bridge.finish(&contents.state);
        }

        Ok(revision)
    }

    /// The state of the new cluster. No watch continues in it, because the revision of a client may belong to a lost write.
    fn alone(&self, id: MemberId, position: LogId, revision: Revision) -> io::Result<SnapshotContents> {
        let state = &self.contents.state;
        let entries = state.view().entries().cloned();
        let state = StoreState::restored(state.feature_level(), revision, revision, entries, []);

        let address = self
            .members()
            .into_iter()
            .find(|member| member.id == id)
            .map(|member| member.address);

        Ok(SnapshotContents {
            state,
            last_applied: Some(position),
            membership: sole_membership(id, address.unwrap_or_default(), position)?,
        })
    }
}

/// The membership of a cluster with one server, as of a position in the log.
pub(super) fn sole_membership(
    id: MemberId,
    address: String,
    position: LogId,
) -> io::Result<StoredMembership> {
    let peer = RaftNode {
        address,
        is_witness: false,
    };

    let membership = Membership::new(vec![BTreeSet::from([id.0])], BTreeMap::from([(id.0, peer)]))
        .map_err(|_| damaged("a membership of one member is refused"))?;

    Ok(StoredMembership::new(Some(position), membership))
}

fn lock(core: &Mutex<AppliedState>) -> MutexGuard<'_, AppliedState> {
    core.lock().expect("no panic while the lock is held")
}
