//! Converts a state into the sequence of records of a snapshot, and back.
//!
//! The objects come first, then the history. A version that the history shares with the state or with an earlier change
//! is referred to by its revision instead of being repeated, so that it is also shared after a restart.
//!
//! From [`COMPACT_STATE`] on, a version may be an edit of an earlier record. The bases are chosen anew: one in memory may be
//! the content of a deleted object, which must not get into a backup, and equal states get equal records.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use proto::store as wire;

use crate::bases::Bases;
use crate::decode::{self, TransactionDecoder};
use crate::earlier_levels::COMPACT_STATE;
use crate::edits::{self, TEXT_BYTES_MAX};
use crate::entry::{Change, ChangeKind, Entry};
use crate::fields::FieldWriter;
use crate::hash::{HashForm, StateHash};
use crate::object_bytes::{BytesLayout, EditBase, ObjectBytes};
use crate::state::StoreState;
use crate::types::{Key, Revision, StoredObject};
use crate::wire::{MalformedMessage, kind, read_kind, read_object, read_origin};

/// A record may refer to this many of the last bases. It is part of the format, and bounds the memory of a verification to 64 MiB.
const WINDOW: usize = 1024;

const UNDECODABLE: MalformedMessage = MalformedMessage {
    what: "a record cannot be decoded",
};

/// Passes an encoded `Entry` for each object to `emit`, in key order, and then a `Change` for each change, oldest first.
pub fn write<E>(state: &StoreState, mut emit: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
    let mut writer = RecordEncoder::default();
    let mut record = Vec::new();
    writer.shares = state.feature_level() >= COMPACT_STATE;

    for entry in state.view().entries() {
        record.clear();
        writer.entry(&mut FieldWriter::after(&mut record), entry);
        emit(&record)?;
    }

    let mut known: BTreeSet<Revision> = state.view().entries().map(|entry| entry.revision).collect();

    for change in state.history().iter() {
        record.clear();
        let mut fields = FieldWriter::after(&mut record);
        fields.number(1, change.revision.0);
        fields.number(2, change.visible.0);
        fields.number(3, kind(change.kind) as u64);
        fields.number(4, change.entry.revision.0);

        fields.number(
            5,
            change.previous.as_ref().map_or(0, |previous| previous.revision.0),
        );

        // A deletion has one version twice, and writes it as the previous one.
        let previous = change
            .previous
            .as_ref()
            .filter(|previous| known.insert(previous.revision));

        let entry = known.insert(change.entry.revision).then_some(&change.entry);

        for (field, version) in [(6, entry), (7, previous)] {
            version
                .iter()
                .for_each(|version| fields.message(field, |fields| writer.entry(fields, version)));
        }

        change.origin.iter().for_each(|origin| fields.origin(8, origin));
        emit(&record)?;
    }

    Ok(())
}

#[derive(Default)]
struct RecordEncoder {
    shares: bool,
    bases: Bases,
    /// The last bases. Nothing else keeps them alive, so no other one is chosen.
    window: VecDeque<Arc<EditBase>>,
}

impl RecordEncoder {
    fn entry(
        &mut self,
        fields: &mut FieldWriter<'_>,
        Entry {
            object,
            revision,
            created,
            ..
        }: &Entry,
    ) {
        let shared = self
            .shares
            .then(|| self.bases.share(object, &object.bytes.read(), None));

        match shared.map(|bytes| bytes.0) {
            Some(BytesLayout::Edited { base, script, .. }) => {
                let last = self.window.back().expect("the base is in the window");
                fields.version(object, None, *revision, *created);
                fields.number(5, last.number - base.number + 1);
                fields.bytes(6, &script);
            }
            Some(BytesLayout::Base(base)) => {
                fields.version(object, Some(&base.bytes.clone().into()), *revision, *created);
                fields.number(7, 1);
                keep(&mut self.window, base);
            }
            Some(BytesLayout::Plain(_)) | None => {
                fields.version(object, Some(&object.bytes), *revision, *created)
            }
        }
    }
}

fn keep(window: &mut VecDeque<Arc<EditBase>>, base: Arc<EditBase>) {
    if window.len() == WINDOW {
        window.pop_front();
    }

    window.push_back(base);
}

/// Reads the versions of one snapshot, in their order.
#[derive(Debug, Default)]
struct RecordDecoder {
    strings: TransactionDecoder,
    window: VecDeque<Arc<EditBase>>,
    /// The buffer for the content of an edited version.
    text: Vec<u8>,
}

impl RecordDecoder {
    /// With `bases`, a version that is neither an edit nor a base in the snapshot may become one in memory.
    fn entry(&mut self, record: &Bytes, bases: Option<&mut Bases>) -> Result<Entry, MalformedMessage> {
        let (mut object, message) = self.decode(record)?;
        let revision = Revision(message.revision);
        let created = Revision(message.created);

        if let Some(distance) = message.base_distance.checked_sub(1) {
            let base = self.window.iter().nth_back(distance as usize);

            let base = base
                .ok_or(MalformedMessage {
                    what: "the base of an entry is missing",
                })?
                .clone();

            let len = edits::text_len(&base.bytes, &message.edits)
                .filter(|_| object.bytes.is_empty() && !message.is_base);

            let len = len.ok_or(MalformedMessage {
                what: "the edits of an entry do not fit its base",
            })?;

            object.bytes = ObjectBytes(BytesLayout::Edited {
                base,
                script: message.edits[..].into(),
                len,
            });

            self.text.clear();
            object.bytes.append_to(0..len.into(), &mut self.text);
            return Ok(Entry::with_text(object, &self.text, revision, created));
        }

        let text = object.bytes.to_bytes();

        if !message.edits.is_empty() || (message.is_base && text.len() > TEXT_BYTES_MAX) {
            return Err(MalformedMessage {
                what: "the fields of an entry contradict each other",
            });
        }

        if message.is_base {
            let base = Arc::new(EditBase {
                bytes: text.clone(),
                number: 0,
            });

            object.bytes = ObjectBytes(BytesLayout::Base(base.clone()));
            keep(&mut self.window, base);
        } else if let Some(bases) = bases {
            object.bytes = bases.share(&object, &text, None);
        }

        Ok(Entry::with_text(object, &text, revision, created))
    }

    /// The object of an `Entry`, and its other fields.
    fn decode(&mut self, record: &Bytes) -> Result<(StoredObject, wire::Entry), MalformedMessage> {
        self.strings.begin();

        let usual = decode::FieldReader::of(record, |fields| {
            let object = self.strings.object(record, fields.element(1)?)?;
            let revision = fields.number(2).unwrap_or(0);
            let created = fields.number(3).unwrap_or(0);
            let base_distance = fields.small(5)?;
            let edits = record.slice_ref(fields.bytes(6));
            let is_base = fields.small(7)? != 0;

            Some((
                object,
                wire::Entry {
                    object: None,
                    revision,
                    created,
                    base_distance,
                    edits,
                    is_base,
                },
            ))
        });

        if let Some(usual) = usual {
            return Ok(usual);
        }

        let mut message = wire::Entry::decode(record.clone()).map_err(|_| UNDECODABLE)?;

        Ok((
            read_object(message.object.take().ok_or(MalformedMessage {
                what: "an entry has no object",
            })?)?,
            message,
        ))
    }
}

/// Checks records one by one and computes the state hash, without keeping them.
#[derive(Debug)]
pub struct StateHasher {
    form: HashForm,
    reader: RecordDecoder,
    hash: StateHash,
}

impl StateHasher {
    /// Begins with no object.
    pub fn new(form: HashForm) -> Self {
        Self {
            form,
            reader: RecordDecoder::default(),
            hash: StateHash::default(),
        }
    }

    /// Adds an object.
    pub fn entry(&mut self, record: &Bytes) -> Result<(), MalformedMessage> {
        self.hash.add(self.reader.entry(record, None)?.digest(self.form));
        Ok(())
    }

    /// Checks the versions of a change, and returns its revision.
    pub fn change(&mut self, record: Bytes) -> Result<Revision, MalformedMessage> {
        let message = wire::Change::decode(record).map_err(|_| UNDECODABLE)?;

        for version in message.entry.iter().chain(&message.previous) {
            self.reader.entry(version, None)?;
        }

        Ok(Revision(message.revision))
    }

    /// The hash of a state that contains exactly the added objects.
    pub fn hash(&self) -> StateHash {
        self.hash
    }
}

/// Rebuilds a state from its records, which must be passed in the order in which they were written.
#[derive(Debug)]
pub struct StateRestorer {
    feature_level: u32,
    reader: RecordDecoder,
    bases: Bases,
    entries: Vec<Arc<Entry>>,
    changes: Vec<Arc<Change>>,
    known: BTreeMap<Revision, Arc<Entry>>,
}

impl StateRestorer {
    /// Begins a state of a feature level.
    pub fn new(feature_level: u32) -> Self {
        let (reader, bases, known) = Default::default();

        Self {
            feature_level,
            reader,
            bases,
            entries: Vec::new(),
            changes: Vec::new(),
            known,
        }
    }

    /// Adds an object.
    pub fn entry(&mut self, record: &Bytes) -> Result<(), MalformedMessage> {
        let entry = self.learn(record)?;

        // The state needs it at the end. Here it is computed while another thread can read the file.
        entry.digest(HashForm::at(self.feature_level));
        self.entries.push(entry);
        Ok(())
    }

    /// Adds a change, which must follow the previous one.
    pub fn change(&mut self, record: Bytes) -> Result<(), MalformedMessage> {
        let message = wire::Change::decode(record).map_err(|_| UNDECODABLE)?;
        let revision = Revision(message.revision);

        if self
            .changes
            .last()
            .is_some_and(|last| last.revision.next() != revision)
        {
            return Err(MalformedMessage {
                what: "the history has a gap",
            });
        }

        let kind = read_kind(message.kind())?;

        for version in message.entry.iter().chain(&message.previous) {
            self.learn(version)?;
        }

        let previous = match message.previous_revision {
            0 => None,
            revision => Some(self.version(revision)?),
        };

        let entry = self.version(message.entry_revision)?;
        let visible = Revision(message.visible);

        let fits = match (kind, &previous) {
            (ChangeKind::Created, None) => entry.revision == revision,
            (ChangeKind::Updated, Some(_)) => entry.revision == revision,
            (ChangeKind::Deleted, Some(previous)) => entry.revision == previous.revision,
            _ => false,
        };

        let came_before = previous
            .as_ref()
            .is_none_or(|previous| previous.revision < revision);

        if !fits || !came_before || visible < revision {
            return Err(MalformedMessage {
                what: "the fields of a change contradict each other",
            });
        }

        let origin = message.origin.map(read_origin);

        self.changes.push(Arc::new(Change {
            revision,
            visible,
            kind,
            entry,
            previous,
            origin,
        }));

        Ok(())
    }

    /// The restored state, after a check that the records belong together.
    pub fn finish(self, revision: Revision, compacted: Revision) -> Result<StoreState, MalformedMessage> {
        let first = self
            .changes
            .first()
            .map_or(revision.next(), |change| change.revision);

        let last = self.changes.last().map_or(compacted, |change| change.revision);

        if first != compacted.next() || last != revision {
            return Err(MalformedMessage {
                what: "the history does not end at the revision of the state",
            });
        }

        let ahead = |visible: Revision| visible > revision;

        if self.entries.iter().any(|entry| ahead(entry.revision))
            || self.changes.iter().any(|change| ahead(change.visible))
        {
            return Err(MalformedMessage {
                what: "an object is newer than the state",
            });
        }

        if !self.leads_to_the_state(compacted) {
            return Err(MalformedMessage {
                what: "the history does not lead to the state",
            });
        }

        Ok(StoreState::restored(
            self.feature_level,
            revision,
            compacted,
            self.entries,
            self.changes,
        ))
    }

    /// Simulates undoing the history, newest first. Each change must have left the version that the next change of the
    /// same object replaced; the last changes must have left the versions in the state; the first ones must have
    /// replaced versions from before the compaction point. Otherwise a later read at an old revision would fail.
    fn leads_to_the_state(&self, compacted: Revision) -> bool {
        let mut now: BTreeMap<&Key, Revision> = self
            .entries
            .iter()
            .map(|entry| (&entry.object.key, entry.revision))
            .collect();

        let is_once_each = now.len() == self.entries.len();

        let is_undone = is_once_each
            && self.changes.iter().rev().all(|change| {
                let key = &change.entry.object.key;
                let left = (change.kind != ChangeKind::Deleted).then_some(change.entry.revision);
                let found = change.previous.as_ref();

                let is_same =
                    now.get(key).copied() == left && found.is_none_or(|previous| previous.object.key == *key);

                match found {
                    Some(previous) => now.insert(key, previous.revision),
                    None => now.remove(key),
                };

                is_same
            });

        is_undone && now.values().all(|revision| *revision <= compacted)
    }

    fn learn(&mut self, record: &Bytes) -> Result<Arc<Entry>, MalformedMessage> {
        let entry = Arc::new(self.reader.entry(record, Some(&mut self.bases))?);
        self.known.insert(entry.revision, entry.clone());
        Ok(entry)
    }

    fn version(&self, revision: u64) -> Result<Arc<Entry>, MalformedMessage> {
        let known = self.known.get(&Revision(revision)).cloned();

        known.ok_or(MalformedMessage {
            what: "a change refers to a version that is missing",
        })
    }
}
