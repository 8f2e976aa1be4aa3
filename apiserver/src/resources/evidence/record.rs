//! One record of evidence, and the name under which the history has it. Pure.
//!
//! The name consists of the class, the object that the record is about, and the controllers of that object:
//!
//! ```text
//! failure pods/web-5d9-abcde replicasets.apps/web-5d9 deployments.apps/web
//! ```

use crate::resources::storage::codec::StorageCodec;
use api_objects::evidence::ContainerPeak;
use jiff::Timestamp;
use json_tree::json;
use mvcc::{Key, StoredObject, WriteOperation};
use raft_store::history::{EVIDENCE, evidence_operations};
use serde::{Deserialize, Serialize};

/// The bytes that a record costs besides its texts.
const OVERHEAD_BYTES: usize = 384;

/// Decides who may read a record and where it is shown. Each class has a budget of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum EvidenceClass {
    /// From the status of an object. The status of the cluster counts these.
    Failure,
    /// Also from the status of an object, but no further failure, such as the restart after one.
    Note,
    Warning,
    Log,
    /// The log of a container that was stopped because its pod was deleted. Each rollout can have some.
    StopLog,
    Usage,
}

/// How a report presents an entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum EvidenceType {
    #[default]
    Failure,
    Warning,
    Stopped,
    Omitted,
}

/// The stored content of a record. Later versions must read it for as long as the history lasts.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct EvidenceContent {
    /// The records about one run of a container, or about one Event, have the same id.
    pub(crate) id: String,
    #[serde(rename = "type")]
    pub(crate) shown_as: EvidenceType,
    pub(crate) time: Timestamp,
    /// A revision at which the source of the record could be read. A reader needs a permission of that time.
    pub(crate) revision: u64,
    pub(crate) reason: String,
    pub(crate) what: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) container: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) exit_code: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) count: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) log: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) peaks: Vec<ContainerPeak>,
}

/// A record that is not written yet.
#[derive(Debug, Clone)]
pub(crate) struct EvidenceRecord {
    pub(crate) class: EvidenceClass,
    pub(crate) namespace: String,
    /// The object that it is about, and then its controllers, each as `RESOURCE/NAME`.
    pub(crate) objects: Vec<String>,
    pub(crate) content: EvidenceContent,
}

/// The parts of the name of a written record.
#[derive(Clone, Copy)]
pub(crate) struct EvidenceName<'a> {
    pub(crate) class: EvidenceClass,
    objects: &'a str,
}

impl EvidenceClass {
    const ALL: [Self; 6] = [
        Self::Failure,
        Self::Note,
        Self::Warning,
        Self::Log,
        Self::StopLog,
        Self::Usage,
    ];

    fn word(self) -> &'static str {
        match self {
            Self::Failure => "failure",
            Self::Note => "note",
            Self::Warning => "warning",
            Self::Log => "log",
            Self::StopLog => "stop-log",
            Self::Usage => "usage",
        }
    }
}

impl EvidenceContent {
    /// `None` if the key that has encrypted the record is gone.
    pub(crate) fn read(codec: &StorageCodec, object: &StoredObject) -> Option<Self> {
        serde_json::from_slice(&codec.plain(object).ok()?).ok()
    }
}

impl EvidenceRecord {
    /// The outermost controller, or else the object itself.
    pub(crate) fn workload(&self) -> &str {
        self.objects.last().map_or("", String::as_str)
    }

    /// About the bytes that the record takes in the history.
    pub(crate) fn bytes(&self) -> usize {
        let content = serde_json::to_vec(&self.content).expect("its keys are strings");

        // The creation and the deletion both have the name.
        content.len() + 2 * self.name().len() + OVERHEAD_BYTES
    }

    pub(crate) fn operations(&self, codec: &StorageCodec) -> [WriteOperation; 2] {
        let key = Key::new(EVIDENCE, self.namespace.as_str(), self.name());
        let mut tree = json!(self.content);
        tree["metadata"] = json!({"uid": EVIDENCE});

        evidence_operations(codec.evidence(key, &tree))
    }

    fn name(&self) -> String {
        format!("{} {}", self.class.word(), self.objects.join(" "))
    }
}

impl<'a> EvidenceName<'a> {
    /// `None` for a class of a later version.
    pub(crate) fn parse(name: &'a str) -> Option<Self> {
        let (word, objects) = name.split_once(' ')?;
        let class = EvidenceClass::ALL
            .into_iter()
            .find(|class| class.word() == word)?;
        Some(Self { class, objects })
    }

    /// The resource and the name of the object that the record is about, and then those of its controllers.
    pub(crate) fn objects(self) -> impl DoubleEndedIterator<Item = (&'a str, &'a str)> {
        self.objects
            .split(' ')
            .filter_map(|object| object.split_once('/'))
    }

    pub(crate) fn subject(self) -> (&'a str, &'a str) {
        self.objects().next().unwrap_or_default()
    }
}
