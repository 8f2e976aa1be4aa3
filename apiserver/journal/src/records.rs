//! The ConfigMaps of a journal in kube-system: its record, and the pieces of its parts.
//!
//! Their names begin like those of the operations on volumes. So only an administrator may write them, no restore brings them
//! back, and a restored cluster removes them.

use std::io::{Read as _, Write as _};
use std::sync::Arc;

use access::seal::{AssociatedData, Keyring, OsRandom};
use api_objects::datasets::OPERATION;
use api_objects::tree::str_at;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use jiff::Timestamp;
use json_tree::{Value, json};
use mvcc::{Entry, Key, Precondition, Revision, Transaction, View, WriteOperation, WriteOrigin};

use crate::group::WriteGroup;
use crate::{JournalError, ObjectCodec};

/// The label of the records. The pieces lack it.
pub const LABEL: &str = "kontiki.local/journal";

const CONFIG_MAPS: &str = "configmaps";
const SYSTEM: &str = "kube-system";
/// In base64, a piece of this size stays below the limit of a ConfigMap.
const PIECE_BYTES: usize = 750 << 10;

/// The progress of a journal.
#[derive(Clone, Debug)]
pub struct JournalRecord {
    /// The end of the name of its ConfigMap.
    pub id: String,
    /// The revision of this version; `None` until the record is stored.
    pub revision: Option<Revision>,
    pub(crate) planned_at: Revision,
    pub(crate) parts: usize,
    written: usize,
    uid: String,
    created: String,
}

/// The name of the ConfigMap with the record of a journal.
pub fn record_name(id: &str) -> String {
    format!("{OPERATION}journal-{id}")
}

impl JournalRecord {
    /// The records of all unfinished journals.
    pub fn all(now: &View, codec: &dyn ObjectCodec) -> Vec<Self> {
        let prefix = record_name("");

        named(now, &prefix)
            .filter(|entry| entry.object.label(LABEL).is_some())
            .filter_map(|entry| Self::read(now, codec, entry.object.key.name.strip_prefix(&prefix)?))
            .collect()
    }

    /// Whether objects have been written, so that the others must follow.
    pub fn has_begun(&self) -> bool {
        self.written > 0
    }

    pub(crate) fn new(id: &str, planned_at: Revision) -> Self {
        Self {
            id: id.to_owned(),
            revision: None,
            planned_at,
            parts: 0,
            written: 0,
            uid: uuid::Uuid::new_v4().to_string(),
            created: format!("{:.0}", Timestamp::now()),
        }
    }

    pub(crate) fn read(now: &View, codec: &dyn ObjectCodec, id: &str) -> Option<Self> {
        let entry = now.find(CONFIG_MAPS, SYSTEM, &record_name(id))?;
        let object = codec.open(&entry.object)?;
        let data = &object["data"];

        Some(Self {
            id: id.to_owned(),
            revision: Some(entry.revision),
            planned_at: Revision(str_at(data, "planned-at").parse().ok()?),
            parts: str_at(data, "parts").parse().ok()?,
            written: str_at(data, "written").parse().ok()?,
            uid: entry.object.uid.to_string(),
            created: str_at(&object, "metadata.creationTimestamp").to_owned(),
        })
    }

    pub(crate) fn note_version(&mut self, entry: &Entry) {
        self.revision = Some(entry.revision);
    }

    /// Writes the record, unless the store has another version than this one.
    pub(crate) fn update(&self, now: &View, codec: &dyn ObjectCodec) -> Result<Transaction, JournalError> {
        let data = json!({
            "planned-at": self.planned_at.to_string(),
            "parts": self.parts.to_string(),
            "written": self.written.to_string(),
        });

        let mut record = self.config_map(&record_name(&self.id), &self.uid);
        record["metadata"]["labels"] = json!({LABEL: self.id});
        record["data"] = data;

        Ok(self.transaction(vec![put(now, codec, record)?]))
    }

    /// Counts the next part as written, and deletes its pieces. The record ends with the last part.
    pub(crate) fn advance(&self, now: &View, codec: &dyn ObjectCodec) -> Result<Transaction, JournalError> {
        let next = Self {
            written: self.written + 1,
            ..self.clone()
        };

        if next.written >= self.parts {
            return Ok(self.removal(now));
        }

        let mut transaction = next.update(now, codec)?;
        transaction
            .operations
            .extend(deletions(now, &self.part_name(self.written)));
        Ok(transaction)
    }

    /// Deletes the record and all pieces.
    pub(crate) fn removal(&self, now: &View) -> Transaction {
        let mut operations = deletions(now, &format!("{}.", record_name(&self.id)));
        operations.push(WriteOperation::Delete(self.key()));
        self.transaction(operations)
    }

    /// The ConfigMaps that hold a part.
    pub(crate) fn pieces(&self, number: usize, part: &[WriteGroup], keyring: Option<&Keyring>) -> Vec<Value> {
        let name = self.part_name(number);
        let mut plain = Vec::new();
        part.iter().for_each(|group| group.encode(&mut plain));

        // The history and the archive of changes keep the pieces too.
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
        let compressed = encoder.write_all(&plain).and_then(|()| encoder.finish());
        let mut content = compressed.expect("a vector takes any write");

        if let Some(keyring) = keyring {
            content = keyring.seal(self.identity(&name), &content, &mut OsRandom);
        }

        // The garbage collector deletes the pieces if an administrator deletes the record.
        let owner =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "name": record_name(&self.id), "uid": self.uid});
        let mut pieces = Vec::new();

        for (index, bytes) in content.chunks(PIECE_BYTES).enumerate() {
            let mut piece = self.config_map(&format!("{name}{index:03}"), &uuid::Uuid::new_v4().to_string());
            piece["metadata"]["ownerReferences"] = json!([owner]);
            piece["binaryData"] = json!({"piece": STANDARD.encode(bytes)});
            pieces.push(piece);
        }

        pieces
    }

    /// The first part that is not written.
    pub(crate) fn next_part(
        &self,
        now: &View,
        codec: &dyn ObjectCodec,
        keyring: Option<&Keyring>,
    ) -> Result<Vec<WriteGroup>, JournalError> {
        let name = self.part_name(self.written);
        let unreadable = || JournalError::Unreadable(format!("{name}*"));
        let mut content = Vec::new();

        for entry in named(now, &name) {
            let piece = codec.open(&entry.object).ok_or_else(unreadable)?;
            let decoded = STANDARD.decode_vec(str_at(&piece, "binaryData.piece"), &mut content);
            decoded.map_err(|_| unreadable())?;
        }

        if let Some(keyring) = keyring {
            content = keyring
                .open(self.identity(&name), &content)
                .map_err(|_| unreadable())?;
        }

        let mut plain = Vec::new();
        let decompressed = DeflateDecoder::new(&content[..]).read_to_end(&mut plain);
        decompressed.map_err(|_| unreadable())?;

        let mut rest = &plain[..];
        let mut part = Vec::new();

        while !rest.is_empty() {
            part.push(WriteGroup::decode(&mut rest).ok_or_else(unreadable)?);
        }

        if part.is_empty() {
            return Err(unreadable());
        }

        Ok(part)
    }

    fn key(&self) -> Key {
        Key::new(CONFIG_MAPS, SYSTEM, record_name(&self.id))
    }

    /// The beginning of the names of the pieces of a part.
    fn part_name(&self, number: usize) -> String {
        format!("{}.{number}.", record_name(&self.id))
    }

    fn config_map(&self, name: &str, uid: &str) -> Value {
        let metadata =
            json!({"namespace": SYSTEM, "name": name, "uid": uid, "creationTimestamp": self.created});
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata})
    }

    /// No object has this resource, so the API server never decrypts a part for a client.
    fn identity<'a>(&'a self, part_name: &'a str) -> AssociatedData<'a> {
        AssociatedData {
            resource: LABEL,
            namespace: SYSTEM,
            name: part_name,
            uid: &self.uid,
        }
    }

    /// Operations that require this version of the record.
    fn transaction(&self, operations: Vec<WriteOperation>) -> Transaction {
        let unchanged = match self.revision {
            Some(revision) => Precondition::AtRevision(self.key(), revision),
            None => Precondition::Absent(self.key()),
        };

        let origin = WriteOrigin {
            time_us: Timestamp::now().as_microsecond(),
            user: "kontiki-restore".into(),
            client: "kontiki".into(),
            request: "update".into(),
        };

        Transaction {
            preconditions: vec![unchanged],
            operations,
            fence: None,
            origin: Some(Arc::new(origin)),
        }
    }
}

/// The operation that writes one of these ConfigMaps.
pub(crate) fn put(
    now: &View,
    codec: &dyn ObjectCodec,
    object: Value,
) -> Result<WriteOperation, JournalError> {
    let key = Key::new(CONFIG_MAPS, SYSTEM, str_at(&object, "metadata.name"));

    match codec.encode(now, &key, object) {
        Some(encoded) => Ok(WriteOperation::Put(encoded)),
        None => Err(JournalError::Unencodable(key.name.to_string())),
    }
}

fn deletions(now: &View, prefix: &str) -> Vec<WriteOperation> {
    named(now, prefix)
        .map(|entry| WriteOperation::Delete(entry.object.key.clone()))
        .collect()
}

/// The ConfigMaps whose names begin with `prefix`, in their order.
fn named<'a>(now: &'a View, prefix: &'a str) -> impl Iterator<Item = &'a Arc<Entry>> {
    now.list(CONFIG_MAPS, Some(SYSTEM), Some((SYSTEM, prefix)))
        .take_while(move |entry| entry.object.key.name.starts_with(prefix))
}
