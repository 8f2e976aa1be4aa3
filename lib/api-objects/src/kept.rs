//! The datasets that a node keeps after their volume was deleted or got another dataset, as a source for a restore.
//!
//! Such a dataset has the data of every moment from its last change until it was set aside. The volume records which datasets it
//! has had, and the list of a node only confirms them, so a node cannot attract a volume by listing it.

use jiff::Timestamp;
use json_tree::Value;
use serde::{Deserialize, Serialize};

use crate::datasets::{Dataset, STRAY};
use crate::directories::{self, annotation};
use crate::ids::DatasetId;

/// Annotation of a Node, as [`listing`] writes it.
pub const DATASETS: &str = "kontiki.local/kept-copies";
/// Annotation of a volume: [`DatasetLineage::former`] in JSON.
pub const FORMER: &str = "kontiki.local/former-copies";

/// Datasets in [`DATASETS`]. They add about 7 KiB to the Node object.
const LISTED_MAX: usize = 100;
/// Datasets in [`FORMER`]: enough for a search for the right moment. They add about 5 KiB to the volume.
const FORMER_MAX: usize = 32;

/// One dataset of a volume on one host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostDataset {
    /// The host name label of the node.
    pub host: String,
    /// As in [`Dataset`].
    #[serde(rename = "copy")]
    pub dataset_id: Option<DatasetId>,
}

/// The datasets that one version of a volume has had.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatasetLineage {
    /// The dataset that it names.
    pub named: HostDataset,
    /// The earlier ones, the newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former: Vec<FormerDataset>,
}

/// A dataset that a move, a restore or a recovery has replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FormerDataset {
    /// Where it was.
    #[serde(flatten)]
    pub at: HostDataset,
    /// When the volume switched to the next dataset.
    pub until: Timestamp,
    /// The instant whose data the next dataset began with. `None` after a move, which loses nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewound_to: Option<Timestamp>,
    /// A restore of this revision gives the volume this dataset back, with all that was written to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo_revision: Option<u64>,
}

impl DatasetLineage {
    /// `None` if the volume is no built-in one.
    pub fn of(volume: &Value) -> Option<Self> {
        let named = HostDataset {
            host: directories::hostname(volume).to_owned(),
            dataset_id: Dataset::of(volume)?.dataset_id,
        };

        Some(Self {
            named,
            former: former(volume),
        })
    }

    /// Whether the volume may have dropped the oldest of its former datasets.
    pub fn is_full(&self) -> bool {
        self.former.len() >= FORMER_MAX
    }
}

/// Adds the newest of the former datasets to a volume.
pub fn record_former(volume: &mut Value, newest: FormerDataset) {
    let all: Vec<_> = [newest]
        .into_iter()
        .chain(former(volume))
        .take(FORMER_MAX)
        .collect();

    volume["metadata"]["annotations"][FORMER] = serde_json::to_string(&all).expect("plain data").into();
}

/// When a move, a restore or a recovery last gave the volume another dataset.
pub fn replaced_at(volume: &Value) -> Option<Timestamp> {
    former(volume).first().map(|newest| newest.until)
}

fn former(volume: &Value) -> Vec<FormerDataset> {
    annotation(volume, FORMER)
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

/// The value of [`DATASETS`] for datasets with the times of their last changes. It has room only for the first ones.
pub fn listing<'a>(kept: impl Iterator<Item = (&'a Dataset, Timestamp)>) -> Option<String> {
    let item = |(place, changed): (&Dataset, Timestamp)| {
        format!("{}={}", place.directory(), changed.as_millisecond())
    };

    let items: Vec<_> = kept.take(LISTED_MAX).map(item).collect();
    (!items.is_empty()).then(|| items.join(","))
}

/// The time after which no file of a dataset has changed; `None` if the node does not list it.
pub fn last_change(node: &Value, place: &Dataset) -> Option<Timestamp> {
    let prefix = format!("{}=", place.directory());

    let milliseconds = annotation(node, DATASETS)?
        .split(',')
        .find_map(|item| item.strip_prefix(&prefix))?;

    Timestamp::from_millisecond(milliseconds.parse().ok()?).ok()
}

/// Whether a node has a dataset that was replaced while the node was away.
pub fn is_stray(node: &Value, place: &Dataset) -> bool {
    let directory = place.directory();
    annotation(node, STRAY).is_some_and(|all| all.split(',').any(|one| one == directory))
}
