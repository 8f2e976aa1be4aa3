//! Notes in a destination about failed verifications. `kontiki backup verify` needs no cluster, so this is how a server learns of
//! its result. All functions block.
//!
//! | Path below `damage/CLUSTER` | What has failed |
//! |---|---|
//! | `objects-SERVER` | a snapshot or an archive of that server |
//! | `data` | the backups of the volumes or of the pushed images |

use std::io::{self, ErrorKind};
use std::path::Path;

use command::failure::{Failure, FailureCode};
use serde::{Deserialize, Serialize};

use crate::folder::{Backup, failed};
use crate::tree::BackupFolder;

const FOLDER: &str = "damage";
const DATA: &str = "data";

/// The notes about the backups of one cluster.
#[derive(Clone, Debug)]
pub struct DamageNotes {
    tree: BackupFolder,
    cluster: String,
}

/// What a verification has found.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DamageNote {
    /// The name of the backup that was verified.
    pub backup: String,
    /// A good verification of an earlier backup does not withdraw the note.
    revision: u64,
    /// What is damaged, in one line.
    pub summary: String,
}

/// The part of a backup that a verification has read.
#[derive(Clone, Copy, Debug)]
pub enum VerifiedPart {
    /// Its snapshot and its archive.
    Objects,
    /// Its volumes and pushed images.
    Data,
}

impl DamageNotes {
    /// Nothing is read yet.
    pub fn new(destination: &Path, cluster: &str) -> Self {
        Self {
            tree: BackupFolder(destination.join(FOLDER)),
            cluster: cluster.to_owned(),
        }
    }

    /// The damage that no later verification has found repaired.
    pub fn all(&self) -> Result<Vec<DamageNote>, Failure> {
        let read = || {
            let mut notes = Vec::new();

            for file in self.tree.list(&self.cluster)? {
                notes.extend(self.read(&file.path)?);
            }

            io::Result::Ok(notes)
        };

        read().map_err(|error| failed(&self.tree.0, &error))
    }

    /// Notes damage, or withdraws the note after a good verification. Other failures say nothing about the files.
    ///
    /// The destination may be read-only, so an error is only logged.
    pub fn record(&self, part: VerifiedPart, backup: &Backup, failure: Option<&Failure>) {
        let path = self.path(part, backup);

        let recorded = match failure {
            None => self.withdraw(&path, backup),
            Some(failure) if failure.code() == FailureCode::Damaged as u8 => {
                self.write(&path, backup, failure)
            }
            Some(_) => Ok(()),
        };

        if let Err(error) = recorded {
            tracing::warn!(%error, "cannot record the result of the verification");
        }
    }

    /// Withdraws the notes about the objects of all servers, also of those that no longer write backups.
    pub(super) fn withdraw_all_of_objects(&self) {
        let withdraw = || {
            for file in self.tree.list(&self.cluster)? {
                if !file.path.ends_with(DATA) {
                    self.tree.remove(&file.path)?;
                }
            }

            io::Result::Ok(())
        };

        if let Err(error) = withdraw() {
            tracing::warn!(%error, "cannot record the result of the verification");
        }
    }

    /// Whether the snapshot or the archive of this backup has failed a verification.
    pub(crate) fn has_damaged_objects(&self, backup: &Backup) -> io::Result<bool> {
        let note = self.read(&self.path(VerifiedPart::Objects, backup))?;
        Ok(note.is_some_and(|note| note.backup == backup.name))
    }

    fn path(&self, part: VerifiedPart, backup: &Backup) -> String {
        let name = match part {
            VerifiedPart::Objects => format!("objects-{}", backup.server),
            VerifiedPart::Data => DATA.to_owned(),
        };

        Path::new(&self.cluster).join(name).display().to_string()
    }

    fn write(&self, path: &str, backup: &Backup, failure: &Failure) -> io::Result<()> {
        let note = DamageNote {
            backup: backup.name.clone(),
            revision: backup.revision,
            summary: failure.summary(),
        };

        self.tree.put(path, &serde_json::to_vec(&note)?)
    }

    fn withdraw(&self, path: &str, verified: &Backup) -> io::Result<()> {
        match self.read(path)? {
            Some(note) if note.revision <= verified.revision => self.tree.remove(path),
            _ => Ok(()),
        }
    }

    /// A note that is damaged itself still says that a verification has failed.
    fn read(&self, path: &str) -> io::Result<Option<DamageNote>> {
        let text = match self.tree.read(path, None) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read?,
        };

        let note = serde_json::from_slice(&text).unwrap_or_else(|_| DamageNote {
            backup: String::new(),
            revision: 0,
            summary: format!("the file {FOLDER}/{path} with the reason is damaged"),
        });

        Ok(Some(note))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_good_verification_of_the_same_part_and_no_earlier_backup_withdraws_a_note() {
        let dir = tempfile::tempdir().unwrap();
        let notes = DamageNotes::new(dir.path(), "cluster");
        let damage = Failure::new(FailureCode::Damaged, "damaged");
        let outage = Failure::new(FailureCode::Other, "no answer");

        for (part, server, revision, failure, count) in [
            (VerifiedPart::Data, "1", 20, Some(&outage), 0),
            (VerifiedPart::Data, "1", 20, Some(&damage), 1),
            (VerifiedPart::Objects, "1", 20, None, 1),
            (VerifiedPart::Data, "1", 20, Some(&outage), 1),
            (VerifiedPart::Data, "1", 10, None, 1),
            (VerifiedPart::Data, "2", 20, None, 0),
            (VerifiedPart::Objects, "1", 20, Some(&damage), 1),
            (VerifiedPart::Objects, "2", 30, None, 1),
            (VerifiedPart::Objects, "1", 30, None, 0),
        ] {
            let backup = Backup {
                server: server.to_owned(),
                revision,
                ..Backup::default()
            };

            notes.record(part, &backup, failure);

            assert_eq!(notes.all().unwrap().len(), count, "{part:?} {server} {revision}");
            assert!(DamageNotes::new(dir.path(), "other").all().unwrap().is_empty());
        }
    }
}
