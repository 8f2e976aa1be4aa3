//! Verifies the backups of objects, for `kontiki backup verify` and for the schedule. All functions block.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use command::failure::{Failure, FailureCode};

use super::damage::{DamageNotes, VerifiedPart};
use super::survey::check_no_later_remains;
use crate::folder::{self, Backup, LoadedState};
use crate::keys::BackupKeyring;
use crate::moment::RestoreTarget;

/// A server writes the description of a backup right after its archive.
const PUBLICATION_WAIT: Duration = Duration::from_secs(2);

/// Loads a backup as a restore does, and notes in the destination whether it is damaged.
pub fn verify_objects(
    dir: &Path,
    backup: &Backup,
    keys: Option<&BackupKeyring>,
) -> Result<LoadedState, Failure> {
    let loaded = load(dir, backup, keys);
    DamageNotes::new(dir, &backup.cluster).record(VerifiedPart::Objects, backup, loaded.as_ref().err());
    loaded
}

/// As [`verify_objects`] for the newest backup, and for all else that a restore of the latest state depends on: it compares the
/// last archives of all servers, and may take the state from any of them.
pub fn verify_latest_objects(
    dir: &Path,
    newest: &Backup,
    keys: Option<&BackupKeyring>,
) -> Result<LoadedState, Failure> {
    let notes = DamageNotes::new(dir, &newest.cluster);
    let listed = folder::list(dir)?;

    let complete = check_no_later_remains(dir, &listed).or_else(|_| {
        std::thread::sleep(PUBLICATION_WAIT);
        check_no_later_remains(dir, &folder::list(dir)?)
    });

    complete.inspect_err(|failure| notes.record(VerifiedPart::Objects, newest, Some(failure)))?;

    let last_of_servers: BTreeMap<&str, &Backup> = listed
        .iter()
        .filter(|backup| {
            backup.scheduled && backup.cluster == newest.cluster && backup.history == newest.history
        })
        .map(|backup| (backup.server.as_str(), backup))
        .collect();

    let checked_load = |backup: &Backup| {
        load(dir, backup, keys)
            .inspect_err(|failure| notes.record(VerifiedPart::Objects, backup, Some(failure)))
    };

    for backup in last_of_servers
        .into_values()
        .filter(|backup| backup.name != newest.name)
    {
        checked_load(backup)?;
    }

    let loaded = checked_load(newest)?;
    notes.withdraw_all_of_objects();
    Ok(loaded)
}

/// A missing file of a backup that is still listed is damage. Otherwise the backup has just expired.
fn load(dir: &Path, backup: &Backup, keys: Option<&BackupKeyring>) -> Result<LoadedState, Failure> {
    match backup.load(RestoreTarget::Latest, keys) {
        Err(failure)
            if failure.code() == FailureCode::NotFound as u8
                && folder::list(dir)?.iter().any(|listed| listed.name == backup.name) =>
        {
            let what = format!("the backup {} lacks a file", backup.name);

            Err(Failure::new(FailureCode::Damaged, what)
                .why(failure.summary())
                .fix(
                    "put the file back from another copy, or write a new backup with `kontiki backup create`",
                ))
        }
        loaded => loaded,
    }
}
