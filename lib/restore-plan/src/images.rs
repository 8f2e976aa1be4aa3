//! Chooses what the name of a pushed image means after a command, and where its blobs come from.

use std::path::PathBuf;

use api_objects::images::PushedImageRecord;
use jiff::Timestamp;

use crate::{RestoreCommand, RestoreRequest, RestoreScope};

/// What exists of an image that was pushed at the moment.
#[derive(Clone, Debug)]
pub struct ImageStates {
    /// Its record at the moment.
    pub then: PushedImageRecord,
    /// The present record of that name, if the namespace has one.
    pub now: Option<PushedImageRecord>,
    /// The nodes that keep the image of the moment, under any name.
    pub nodes: Vec<String>,
    /// The directory or URL of backups that have the image of the moment.
    pub backup: Option<PathBuf>,
}

/// Where the blobs of an image are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BlobLocation {
    /// On these nodes.
    Nodes(Vec<String>),
    /// A server copies them from these backups to a node.
    Backup(PathBuf),
    /// Nowhere that the servers know of. The record still comes back, so that no pod asks a registry for the name.
    Lost,
}

/// What a name means after the command.
#[derive(Clone, Debug, PartialEq)]
pub struct ImageChoice {
    /// The complete name.
    pub name: String,
    /// The record afterwards. `None` if the name was removed, and stays so.
    pub record: Option<PushedImageRecord>,
    /// Where the blobs of that record are.
    pub source: BlobLocation,
    /// The present record, if the name gets another image.
    pub replaces: Option<PushedImageRecord>,
    /// Why the name does not mean the image of the moment.
    pub obstacle: Option<ImageObstacle>,
}

/// Why an image does not go back to the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageObstacle {
    /// Only the restore of the namespace changes an image, which other workloads may use too.
    Command,
    /// The earlier image no longer exists. An application that runs is better than one that cannot start.
    Gone,
}

pub(crate) fn choose(request: &RestoreRequest, states: &ImageStates) -> ImageChoice {
    let ImageStates {
        then,
        now,
        nodes,
        backup,
    } = states;

    let is_restore = matches!(
        request.command,
        RestoreCommand::RestoreObjects | RestoreCommand::RestoreData
    );

    let source = match backup {
        _ if !nodes.is_empty() => BlobLocation::Nodes(nodes.clone()),
        Some(destination) => BlobLocation::Backup(destination.clone()),
        None => BlobLocation::Lost,
    };

    let mut choice = ImageChoice {
        name: then.image.name.clone(),
        record: None,
        source,
        replaces: None,
        obstacle: None,
    };

    let mut record = PushedImageRecord {
        orphaned: None,
        backup: backup.clone(),
        replaced: Vec::new(),
        ..then.clone()
    };

    // The leader finds out whether the earlier nodes of a lost image have not removed it yet.
    if choice.source != BlobLocation::Lost {
        record.image.nodes.clone_from(nodes);
    }

    match now {
        Some(now) if now.image.digest == then.image.digest => {
            // The note of an image that nodes keep belongs to the schedule.
            let backup = record.backup.filter(|_| nodes.is_empty()).or(now.backup.clone());

            record = PushedImageRecord {
                backup,
                orphaned: None,
                ..now.clone()
            };

            if record.image.nodes.is_empty() {
                record.image.nodes.clone_from(nodes);
            }
        }
        Some(now) if !is_restore || request.scope == RestoreScope::Object => {
            return choice.stays(now, ImageObstacle::Command);
        }
        Some(now) if choice.source == BlobLocation::Lost => return choice.stays(now, ImageObstacle::Gone),
        Some(now) => {
            record.namespace_uid = now.namespace_uid.clone();
            record.former_uids = now.former_uids.clone();
            choice.replaces = Some(now.clone());
        }
        None if !is_restore && request.scope == RestoreScope::Object => {
            return ImageChoice {
                obstacle: Some(ImageObstacle::Command),
                ..choice
            };
        }
        None => {}
    }

    ImageChoice {
        record: Some(record),
        ..choice
    }
}

impl ImageStates {
    /// `all` are the present records of the namespace.
    pub fn new<'a>(
        then: PushedImageRecord,
        now: Option<PushedImageRecord>,
        all: impl Iterator<Item = &'a PushedImageRecord>,
        backup: Option<PathBuf>,
    ) -> Self {
        let mut kept = all.flat_map(PushedImageRecord::kept);
        let found = kept.find(|(digest, nodes)| *digest == then.image.digest && !nodes.is_empty());

        Self {
            nodes: found.map(|(_, nodes)| nodes.to_vec()).unwrap_or_default(),
            then,
            now,
            backup,
        }
    }
}

impl ImageChoice {
    /// The record to store at this time. It makes the nodes keep the image that it replaces.
    pub fn record_at(&self, time: Timestamp) -> Option<PushedImageRecord> {
        let mut record = self.record.clone()?;

        if let Some(replaced) = &self.replaces {
            record.replace(replaced, time);
        }

        Some(record)
    }

    fn stays(self, now: &PushedImageRecord, obstacle: ImageObstacle) -> Self {
        let source = match &now.backup {
            _ if !now.image.nodes.is_empty() => BlobLocation::Nodes(now.image.nodes.clone()),
            Some(destination) => BlobLocation::Backup(destination.clone()),
            None => BlobLocation::Lost,
        };

        Self {
            record: Some(now.clone()),
            source,
            obstacle: Some(obstacle),
            ..self
        }
    }
}
