//! Records that exist only in the history. One transaction creates and deletes each of them, so the state never has it.
//!
//! Such a record is replicated, copied to new members, shared among namespaces and expired like every other change. Its writer
//! puts what a reader selects by into the name, because the index has the names and the records need not be read for them.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use mvcc::{Entry, Key, Revision, StoredObject, WriteOperation};

use super::EVIDENCE;
use super::kept::ChangeGroup;
use super::reader::{HistoryReader, KEY_BYTES, begins_with};
use super::record::HistoryRecord;

/// The place of a record in the history.
#[derive(Debug, Clone)]
pub struct EvidencePlace {
    /// The key under which it was written. Many records can have the same one.
    pub key: Key,
    /// The revision of its deletion.
    pub revision: Revision,
}

/// The operations that put an object of the resource [`EVIDENCE`] into the history. They must follow each other.
pub fn evidence_operations(record: StoredObject) -> [WriteOperation; 2] {
    assert_eq!(&*record.key.resource, EVIDENCE, "readers skip only that resource");
    let key = record.key.clone();

    [WriteOperation::Put(record), WriteOperation::Delete(key)]
}

impl HistoryReader {
    /// Finds the records after a revision whose names are selected, newest first. Without a namespace, it covers only the time
    /// that all namespaces have.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub fn find_evidence(
        &self,
        namespace: Option<&str>,
        after: Revision,
        selects: &dyn Fn(&str) -> bool,
    ) -> io::Result<Vec<EvidencePlace>> {
        let parts: Vec<&str> = [EVIDENCE].into_iter().chain(namespace).collect();
        let mut changes = BTreeMap::<Revision, Key>::new();

        self.revisions(&parts, after, &mut |object, revision| {
            if let Some((namespace, name)) = place_in_index(object)
                && selects(name)
            {
                changes.insert(revision, Key::new(EVIDENCE, namespace, name));
            }
        })?;

        let mut add = |records: &[HistoryRecord]| {
            for record in records {
                if record.revision > after && begins_with(&record.key, &parts) && selects(&record.key.name) {
                    changes.insert(record.revision, record.key.clone());
                }
            }
        };

        add(&self.recent);

        if let Some(namespace) = namespace
            && let Some(kept) = &self.older.changes
        {
            for block in kept.of(&group(namespace), None, after) {
                self.spend(0)?;
                add(&block?);
            }
        }

        self.spend(changes.len() * KEY_BYTES)?;
        let mut places = Vec::new();

        // The index does not have the kind of a change, but each deletion directly follows its creation.
        while let Some((revision, key)) = changes.pop_last() {
            changes.remove(&Revision(revision.0 - 1));
            places.push(EvidencePlace { key, revision });
        }

        Ok(places)
    }

    /// Reads a record that [`Self::find_evidence`] has found.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub fn read_evidence(&mut self, place: &EvidencePlace) -> io::Result<Option<Arc<Entry>>> {
        self.spend(0)?;

        if place.revision > self.oldest.revision {
            return self.record(place.revision)?.previous();
        }

        let Some(kept) = &self.older.changes else {
            return Ok(None);
        };

        let before = Revision(place.revision.0 - 1);
        let mut blocks = kept.of(&group(&place.key.namespace), Some(&*place.key.name), before);
        let block = blocks.next().transpose()?.unwrap_or_default();

        match block.iter().find(|record| record.revision == place.revision) {
            Some(record) => record.previous(),
            None => Ok(None),
        }
    }
}

fn group(namespace: &str) -> ChangeGroup {
    (namespace.into(), EVIDENCE.into())
}

/// The namespace and the name of an object. The index separates the parts of its key by zero bytes.
fn place_in_index(object: &[u8]) -> Option<(&str, &str)> {
    let (_resource, place) = str::from_utf8(object).ok()?.split_once('\0')?;
    place.split_once('\0')
}
