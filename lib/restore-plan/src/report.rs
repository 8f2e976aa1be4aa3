//! A plan as all commands report it: each part with its source, the time of its state, and what it replaces.

use api_objects::images::PushedImageRecord;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use values::command_line;

use crate::images::{BlobLocation, ImageChoice, ImageObstacle};
use crate::objects::{ObjectSource, ObjectsAtRevision};
use crate::volumes::DataChoice;

/// Digits of an id that tell it from the others of a volume or a name, as restic and containerd shorten them.
const SNAPSHOT_DIGITS: usize = 8;
const DIGEST_DIGITS: usize = 12;

/// One row of a report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreReportRow {
    /// `objects`, `volume NAMESPACE/CLAIM` or `image NAMESPACE/NAME`.
    pub part: String,
    /// Where its state comes from. The first word is `history`, `backup`, `node`, `present` or `none`.
    pub source: String,
    /// When the part had that state; for an image, when it was pushed.
    pub time: Option<Timestamp>,
    /// What it replaces, if anything.
    pub replaces: Option<String>,
}

impl ObjectsAtRevision {
    /// The row of the objects. `replaces` is the present revision, if the command changes or deletes any.
    pub fn part(&self, replaces: Option<u64>) -> RestoreReportRow {
        let source = match self.source {
            ObjectSource::History => "history",
            ObjectSource::Backup => "backup",
        };

        RestoreReportRow {
            part: "objects".to_owned(),
            source: format!("{source}, rev:{}", self.revision),
            time: Some(self.time),
            replaces: replaces.map(|revision| format!("rev:{revision}")),
        }
    }
}

impl DataChoice {
    /// The row of a claim. `present` is the node of the data that the claim has, if it has any.
    pub fn part(&self, namespace: &str, claim: &str, present: Option<&str>) -> RestoreReportRow {
        let (source, time) = match self {
            Self::Backup { snapshot, time } => (format!("backup {snapshot:.SNAPSHOT_DIGITS$}"), Some(*time)),
            Self::Kept { at, time, .. } => (format!("node {}, old data", at.host), Some(*time)),
            Self::Unchanged { changed, .. } if present.is_some() => {
                ("present data".to_owned(), Some(*changed))
            }
            Self::Left { .. } if present.is_some() => ("present data".to_owned(), None),
            Self::Unchanged { at, changed } => (format!("node {}, deleted data", at.host), Some(*changed)),
            Self::Left { at, changed } => (format!("node {}, deleted data", at.host), *changed),
            Self::Nothing => ("none".to_owned(), None),
            Self::Undecided => ("backup, to be chosen".to_owned(), None),
        };

        let replaces = present
            .filter(|_| self.time().is_some())
            .map(|node| format!("its data on {node}"));

        RestoreReportRow {
            part: format!("volume {namespace}/{claim}"),
            source,
            time,
            replaces,
        }
    }

    /// The rest of a sentence about a claim that comes back with later data than that of `at`.
    pub fn later_than(&self, at: Timestamp, namespace: &str, claim: &str) -> Option<String> {
        let Self::Left {
            changed: Some(changed),
            ..
        } = self
        else {
            return None;
        };

        let command = command_line!(
            "kontiki restore --volumes -n {} pvc/{} --at {}",
            namespace,
            claim,
            at.to_string()
        );

        (*changed > at).then(|| {
            format!(
                "has the data of its deletion, which may have changed as late as {changed:.0}; an administrator gets \
                 earlier data with: {command}"
            )
        })
    }
}

impl ImageChoice {
    /// The row of an image. The namespace is empty for one that all namespaces get.
    pub fn part(&self, namespace: &str) -> RestoreReportRow {
        let source = match &self.source {
            _ if self.record.is_none() => "none".to_owned(),
            BlobLocation::Nodes(nodes) => format!("node {}", nodes.join(", ")),
            BlobLocation::Backup(_) => "backup".to_owned(),
            BlobLocation::Lost => "none".to_owned(),
        };

        let digest = |record: &PushedImageRecord| {
            format!(
                "sha256:{:.DIGEST_DIGITS$}",
                record.image.digest.trim_start_matches("sha256:")
            )
        };

        RestoreReportRow {
            part: format!(
                "image {}/{}",
                if namespace.is_empty() { "*" } else { namespace },
                self.name
            ),
            source,
            time: self.record.as_ref().map(|record| record.image.pushed),
            replaces: self.replaces.as_ref().map(digest),
        }
    }

    /// What the user must know or do, given the revision of the moment.
    pub fn warning(&self, namespace: &str, revision: u64) -> Option<String> {
        let owner = if namespace.is_empty() {
            "namespaces/*".to_owned()
        } else {
            format!("namespaces/{namespace}")
        };

        let name = &self.name;
        let restore = command_line!("kontiki restore -n {} --at rev:{}", namespace, revision);

        Some(match (self.obstacle, &self.record) {
            (Some(ImageObstacle::Command), None) => format!(
                "{owner} no longer has the pushed image {name}, so pods ask a registry for it; an administrator gets it back with: {restore}"
            ),
            (Some(ImageObstacle::Command), Some(_)) => format!(
                "{owner} keeps its later image {name}; an administrator gets the earlier one, with all objects of that moment: {restore}"
            ),
            (Some(ImageObstacle::Gone), _) => {
                format!(
                    "{owner} keeps its later image {name}, because no node and no backup has the earlier one"
                )
            }
            (None, _) if self.source == BlobLocation::Lost => format!(
                "{owner} lacks its pushed image {name}, which is in no backup and which the nodes may no longer keep; push it again"
            ),
            (None, _) => return None,
        })
    }
}
