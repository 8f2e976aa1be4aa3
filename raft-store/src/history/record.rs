//! One change as the history keeps it, and its encoding.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use mvcc::{Change, ChangeKind, Entry, Key, Revision, WriteOrigin, encode, wire};
use prost::Message as _;
use proto::store::PastChange;

use super::mark::RevisionTime;

/// The memory of a change itself and of its origin.
const OVERHEAD_BYTES: usize = 256;

/// A change with the version that it replaced. The version that it wrote is in the next change of the object, or in the state.
#[derive(Debug, Clone)]
pub struct HistoryRecord {
    /// The revision of the change.
    pub revision: Revision,
    /// The last revision of its transaction.
    pub visible: Revision,
    /// The kind of the change.
    pub kind: ChangeKind,
    /// The object that changed.
    pub key: Key,
    /// Microseconds since 1970. It never decreases from one revision to the next.
    pub time_us: i64,
    /// Who proposed the change, if that is known.
    pub origin: Option<Arc<WriteOrigin>>,
    previous: PreviousVersion,
    /// The revision before its transaction, if the other changes of that may be missing.
    pub(super) before: Option<Revision>,
}

/// A change that is not on the disk yet, with its time.
#[derive(Clone)]
pub(super) struct RecentChange {
    pub(super) change: Arc<Change>,
    pub(super) time_us: i64,
    /// The memory that it keeps alive, in bytes.
    pub(super) cost: usize,
}

#[derive(Debug, Clone)]
enum PreviousVersion {
    Shared(Option<Arc<Entry>>),
    Encoded(Bytes),
}

pub(super) fn damaged(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

/// A change that a generation can store.
pub(super) trait StorableChange {
    fn key(&self) -> &Key;
    /// Its revision and its time.
    fn revision_and_time(&self) -> (Revision, i64);
    /// Appends its `PastChange` to a chunk.
    fn encode(&self, chunk: &mut Vec<u8>);
}

impl RecentChange {
    pub(super) fn new(change: Arc<Change>, time_us: i64) -> Self {
        // The version that it wrote is in the state, or is counted with the next change of the object.
        let cost = change
            .previous
            .as_ref()
            .map_or(0, |previous| previous.object.cost());

        Self {
            change,
            time_us,
            cost: cost + OVERHEAD_BYTES,
        }
    }
}

impl StorableChange for RecentChange {
    fn key(&self) -> &Key {
        self.change.key()
    }

    fn revision_and_time(&self) -> (Revision, i64) {
        (self.change.revision, self.time_us)
    }

    fn encode(&self, chunk: &mut Vec<u8>) {
        let change = &*self.change;

        encode::delimited(chunk, |fields| {
            fields.number(1, change.revision.0);
            fields.number(2, wire::kind(change.kind) as u64);
            fields.key(3, change.key());
            fields.number(4, self.time_us.cast_unsigned());
            change.origin.iter().for_each(|origin| fields.origin(5, origin));
            change.previous.iter().for_each(|entry| fields.entry(6, entry));
            fields.number(7, change.visible.0);
        });
    }
}

impl StorableChange for HistoryRecord {
    fn key(&self) -> &Key {
        &self.key
    }

    fn revision_and_time(&self) -> (Revision, i64) {
        (self.revision, self.time_us)
    }

    fn encode(&self, chunk: &mut Vec<u8>) {
        let previous = match &self.previous {
            PreviousVersion::Shared(None) => Bytes::new(),
            PreviousVersion::Shared(Some(entry)) => wire::entry(entry).encode_to_vec().into(),
            PreviousVersion::Encoded(bytes) => bytes.clone(),
        };

        let message = PastChange {
            revision: self.revision.0,
            kind: wire::kind(self.kind).into(),
            key: Some(wire::key(&self.key)),
            time_us: self.time_us,
            origin: self.origin.as_deref().map(wire::origin),
            previous,
            visible: self.visible.0,
        };

        message.encode_length_delimited(chunk).expect("a vector grows");
    }
}

impl HistoryRecord {
    pub(super) fn of(change: &Change, time_us: i64) -> Self {
        let revision = change.revision;
        let kind = change.kind;
        let origin = change.origin.clone();
        let previous = PreviousVersion::Shared(change.previous.clone());
        let visible = change.visible;
        let key = change.key().clone();

        Self {
            revision,
            visible,
            kind,
            key,
            time_us,
            origin,
            previous,
            before: None,
        }
    }

    /// The version before the change; `None` for a creation.
    ///
    /// # Errors
    /// The stored version cannot be decoded.
    pub fn previous(&self) -> io::Result<Option<Arc<Entry>>> {
        match &self.previous {
            PreviousVersion::Shared(entry) => Ok(entry.clone()),
            PreviousVersion::Encoded(bytes) if bytes.is_empty() => Ok(None),
            PreviousVersion::Encoded(bytes) => {
                // Decoded from a slice, so that the version does not keep its whole chunk in memory.
                let message = proto::store::Entry::decode(&bytes[..]).map_err(damaged)?;
                Ok(Some(Arc::new(wire::read_entry(message).map_err(damaged)?)))
            }
        }
    }

    pub(super) fn mark(&self) -> RevisionTime {
        RevisionTime {
            revision: self.revision,
            time_us: self.time_us,
        }
    }

    /// Copies the replaced version out of its chunk, which it would keep in memory. Returns the memory of the record.
    pub(super) fn detach(&mut self) -> usize {
        let PreviousVersion::Encoded(bytes) = &mut self.previous else {
            return OVERHEAD_BYTES;
        };

        *bytes = Bytes::copy_from_slice(bytes);
        bytes.len() + OVERHEAD_BYTES
    }

    /// Reads all records of a chunk.
    pub(super) fn decode_all(mut chunk: Bytes) -> io::Result<Vec<Self>> {
        let mut records = Vec::new();

        while !chunk.is_empty() {
            let message = PastChange::decode_length_delimited(&mut chunk).map_err(damaged)?;

            records.push(Self {
                revision: Revision(message.revision),
                visible: Revision(message.visible),
                kind: wire::read_kind(message.kind()).map_err(damaged)?,
                key: wire::read_key(message.key).map_err(damaged)?,
                time_us: message.time_us,
                origin: message.origin.map(wire::read_origin),
                previous: PreviousVersion::Encoded(message.previous),
                before: None,
            });
        }

        Ok(records)
    }
}
