//! The contents of backups: a snapshot without history and members, and an archive of the transactions after it.
//!
//! An archive is a sequence of frames. Numbers are big-endian.
//!
//! ```text
//! length of the body (4), time in ms (8), revision (8) and state hash (32) after the frame
//! CRC-32 of the body (4), CRC-32 of all of the above (4)
//! body: one command of the log for each transaction, each preceded by its length
//! ```
//! A frame that ends early was being written, and ends the archive.

use std::io::{self, Read, Write};
use std::path::Path;

use bytes::{Buf as _, BufMut as _, Bytes};
use mvcc::{
    ChangeKind, Command, CommandBody, CommandOutcome, HashForm, ProposalId, Revision, StateHash, StoreState,
    Term, Transaction, View, WriteOperation,
};
use prost::Message as _;

use super::convert::{self, damaged};
use super::medium::RaftStorage;
use super::recovery::{StoppedMember, sole_membership};
use super::snapshot::{self, SnapshotContents};
use crate::member_id::MemberId;

/// The length of a frame's head.
const HEAD: usize = 60;

/// A state that is independent of any store.
#[derive(Debug, Clone)]
pub struct FrozenState(pub(crate) StoreState);

/// The transactions between two states.
#[derive(Debug)]
pub struct ArchiveFrame {
    /// When the second state was seen, in milliseconds since 1970.
    pub time_ms: i64,
    /// Its revision.
    pub revision: Revision,
    /// Its hash.
    pub hash: StateHash,
    /// The encoded transactions. A backup may store them in another form.
    pub body: Bytes,
}

impl FrozenState {
    /// The changes that are in memory, newest first.
    pub fn newest_changes(&self) -> impl Iterator<Item = &std::sync::Arc<mvcc::Change>> {
        self.0.history().iter().rev()
    }

    /// A state without history at the highest feature level. No entry may be newer than `revision`.
    pub fn of(revision: Revision, entries: Vec<std::sync::Arc<mvcc::Entry>>) -> Self {
        assert!(
            entries.iter().all(|entry| entry.revision <= revision),
            "no entry is newer than its state"
        );

        Self(StoreState::restored(
            mvcc::FEATURE_LEVEL_MAX,
            revision,
            revision,
            entries,
            [],
        ))
    }

    /// The objects.
    pub fn view(&self) -> &View {
        self.0.view()
    }

    /// Asserts the invariants of the state, see [`StoreState::check`].
    pub fn check(&self) {
        self.0.check();
    }

    /// Whether the feature level of this state allows a feature.
    pub fn has(&self, feature: mvcc::Feature) -> bool {
        self.0.has(feature)
    }

    /// The form of the hash at the feature level of this state.
    pub fn form(&self) -> HashForm {
        HashForm::at(self.0.feature_level())
    }

    /// The same state with the hash of an archive from before the feature level was raised. That visits every object.
    #[must_use]
    pub fn hashed_in(&self, form: HashForm) -> Self {
        Self(self.0.clone().hashed_in(form))
    }

    fn without_history(&self) -> StoreState {
        let mut state = self.0.clone();

        state.apply(
            &Command::new(ProposalId(0), CommandBody::Compact(state.revision())),
            Term(0),
        );

        state
    }

    fn contents(&self) -> SnapshotContents {
        SnapshotContents {
            state: self.without_history(),
            last_applied: None,
            membership: Default::default(),
        }
    }

    /// Writes the snapshot.
    pub fn write(&self, writer: &mut dyn Write) -> io::Result<()> {
        snapshot::encode(&self.contents(), writer)
    }

    /// Reads a snapshot, and verifies its checksum and the hash of its state.
    pub fn read(reader: &mut dyn Read) -> io::Result<Self> {
        snapshot::decode(reader).map(|contents| Self(contents.state))
    }

    /// Returns the frame that leads to this state from an earlier one, or `None` if the history does not contain that one.
    pub fn frame(&self, (after, hash): (Revision, StateHash), time_ms: i64) -> Option<ArchiveFrame> {
        self.0
            .view_at(after.min(self.0.revision()))
            .ok()
            .filter(|view| view.revision() == after && view.hash() == hash)?;

        let mut body = Vec::new();
        let mut transaction = Transaction::default();

        for change in self.0.history().after(after).ok()? {
            transaction.operations.push(match change.kind {
                ChangeKind::Deleted => WriteOperation::Delete(change.key().clone()),
                ChangeKind::Created | ChangeKind::Updated => WriteOperation::Put(change.entry.object.clone()),
            });

            if change.revision == change.visible {
                let command = Command::new(
                    ProposalId(0),
                    CommandBody::Transact(std::mem::take(&mut transaction)),
                );

                mvcc::wire::command(&command)
                    .encode_length_delimited(&mut body)
                    .expect("a vector grows");
            }
        }

        Some(ArchiveFrame {
            time_ms,
            revision: self.0.revision(),
            hash: self.0.hash(),
            body: body.into(),
        })
    }

    /// Returns the state after a frame. Its history contains only that frame.
    ///
    /// # Errors
    /// The frame is damaged, or does not follow this state.
    pub fn after(&self, frame: &ArchiveFrame) -> io::Result<Self> {
        let mut state = self.without_history();
        let mut body = &frame.body[..];

        while !body.is_empty() {
            let command = proto::store::Command::decode_length_delimited(&mut body)
                .ok()
                .and_then(|read| mvcc::wire::read_command(read).ok());

            state.apply(
                &command.ok_or_else(|| damaged("a transaction of the archive cannot be decoded"))?,
                Term(0),
            );
        }

        if (state.revision(), state.hash()) != (frame.revision, frame.hash) {
            return Err(damaged("the archive does not lead to the state that it names"));
        }

        Ok(Self(state))
    }

    /// The state after a further transaction; `None` if that is refused.
    pub fn with(&self, transaction: Transaction) -> Option<Self> {
        let mut state = self.without_history();
        let command = Command::new(ProposalId(0), CommandBody::Transact(transaction));

        match state.apply(&command, Term(0)).outcome {
            CommandOutcome::Applied { .. } => Some(Self(state)),
            CommandOutcome::Refused { .. } => None,
        }
    }

    /// The state at a revision of the history.
    pub fn rewound(&self, revision: Revision) -> Option<Self> {
        let view = self.0.view_at(revision.min(self.0.revision())).ok()?;
        let level = self.0.feature_level();
        let revision = view.revision();

        Some(Self(StoreState::restored(
            level,
            revision,
            revision,
            view.entries().cloned(),
            [],
        )))
    }

    /// The hash of the state at a revision, if the history contains that state.
    pub fn hash_at(&self, revision: Revision) -> Option<StateHash> {
        let view = self.0.view_at(revision.min(self.0.revision())).ok()?;
        (view.revision() == revision).then(|| view.hash())
    }

    /// Whether the history shows that the state at a revision had another hash than this printed one. A hash from before the
    /// feature level was raised may have a form that is no longer known, and then shows nothing.
    pub fn contradicts(&self, revision: Revision, hash: &str) -> bool {
        let Ok(view) = self.0.view_at(revision.min(self.0.revision())) else {
            return false;
        };

        let mut known = view.hashes().map(|own| own.to_string());

        view.revision() == revision
            && known
                .find(|own| own.len() == hash.len())
                .is_some_and(|own| own != hash)
    }

    /// The same objects at a revision that is not below this one.
    #[must_use]
    pub fn advanced(&self, revision: Revision) -> Self {
        Self(self.0.advanced(revision))
    }

    /// Creates the store of a new cluster with one member, in a directory that has none. Returns its revision.
    pub fn create_cluster(&self, dir: &Path, id: MemberId) -> io::Result<Revision> {
        StoppedMember::of_backup(dir, self.contents())?.force_new_cluster(id)
    }

    /// The storage in memory from which a store with this one member starts. The store shares the objects with this state.
    pub fn storage_in_memory(&self, id: MemberId) -> io::Result<RaftStorage> {
        // The storage has no vote, so the first election begins term 1.
        let position = convert::read_position(proto::store::LogPosition {
            term: 0,
            leader: id.0,
            index: 0,
        });

        let storage = RaftStorage::in_memory();

        storage.snapshots.save(&SnapshotContents {
            state: self.without_history().hashed_in(self.form()),
            last_applied: Some(position),
            membership: sole_membership(id, String::new(), position)?,
        })?;

        Ok(storage)
    }
}

impl StoppedMember {
    /// The state after the last entry of the log, from which a cluster can be created in another directory.
    pub fn frozen(&self) -> FrozenState {
        FrozenState(self.state().clone())
    }
}

impl ArchiveFrame {
    /// The bytes to append to an archive.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEAD + self.body.len());

        bytes.put_u32(
            self.body
                .len()
                .try_into()
                .expect("the history is far smaller than 4 GiB"),
        );

        bytes.put_i64(self.time_ms);
        bytes.put_u64(self.revision.0);
        bytes.put_slice(&self.hash.to_bytes());
        bytes.put_u32(crc32fast::hash(&self.body));
        bytes.put_u32(crc32fast::hash(&bytes));
        bytes.put_slice(&self.body);
        bytes
    }

    /// The length of [`Self::encode`].
    pub fn bytes(&self) -> u64 {
        (HEAD + self.body.len()) as u64
    }

    /// Reads the next frame, if there is a whole one.
    pub fn read(reader: &mut dyn Read) -> io::Result<Option<Self>> {
        let mut take = |length: u64| {
            let mut bytes = Vec::new();

            (&mut *reader)
                .take(length)
                .read_to_end(&mut bytes)
                .map(|read| (read as u64 == length).then(|| Bytes::from(bytes)))
        };

        let Some(mut head) = take(HEAD as u64)? else {
            return Ok(None);
        };

        if head.split_off(HEAD - 4).get_u32() != crc32fast::hash(&head) {
            return Err(damaged("a frame of the archive has a wrong checksum"));
        }

        let length = head.get_u32();
        let time_ms = head.get_i64();
        let revision = Revision(head.get_u64());
        let hash = StateHash::from_bytes(&head.split_to(32)).expect("32 bytes");

        let Some(body) = take(length.into())? else {
            return Ok(None);
        };

        if head.get_u32() != crc32fast::hash(&body) {
            return Err(damaged("transactions in the archive have a wrong checksum"));
        }

        Ok(Some(Self {
            time_ms,
            revision,
            hash,
            body,
        }))
    }
}
