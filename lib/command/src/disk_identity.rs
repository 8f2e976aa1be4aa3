//! Tells a directory whose disk is not mounted from one that is new.
//!
//! The directory gets an empty file with a unique name, its *mark*. A *record* on another disk names the mark, and the mount that
//! had the directory. The mount matters because a user who moves the data to a new disk often leaves a copy, with its mark, below
//! the mount point.

use std::borrow::Cow;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags};
use serde::{Deserialize, Serialize};
use values::command_line;

use crate::failure::{Failure, FailureCode, FailureContext as _};

use crate::{machine, private_file};

/// The file with which a user says that the directory is to be used as it is. It is removed when that has been recorded.
pub const CONSENT: &str = ".kontiki-new";
/// The beginning of the name of a mark. With the dot, `rm -r DIR/*` empties a directory and leaves its identity.
const MARK: &str = ".kontiki-disk-";

/// A directory that must not be taken for empty while its disk is missing. All methods block.
#[derive(Clone, Debug)]
pub struct GuardedDirectory {
    /// What the directory is for, such as "the data directory".
    pub purpose: &'static str,
    /// The directory.
    pub directory: PathBuf,
    /// The file of the record. One for another directory is ignored, and replaced.
    pub record: PathBuf,
    /// Whether the directory is reached through [`machine::path`].
    pub is_of_machine: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct MarkRecord {
    directory: PathBuf,
    mark: String,
    mount: PathBuf,
    /// See [`GuardedDirectory::parent`].
    #[serde(default)]
    parent: Option<(u64, SystemTime)>,
}

/// Lets the next start use a directory that a command has just filled on purpose, also if it is on a new disk.
///
/// # Errors
/// The directory cannot be written.
pub fn consent(directory: &Path) -> Result<(), Failure> {
    File::create(directory.join(CONSENT))
        .map(drop)
        .step(&format!("cannot write to {}", directory.display()))
}

impl GuardedDirectory {
    /// Writes nothing. A directory that has no record passes.
    ///
    /// # Errors
    /// The directory is not the recorded one.
    pub fn check(&self) -> Result<(), Failure> {
        let Some(MarkRecord { mark, mount, .. }) = self.read() else {
            return Ok(());
        };

        // This comes first, because it triggers an automount.
        let found = self
            .reach(&self.directory.join(&mark))
            .and_then(|path| path.metadata());

        let directory = self.directory.display();
        let is_mounted = self.is_mount(&mount);

        if (found.is_ok() && is_mounted) || self.has(CONSENT) {
            return Ok(());
        }

        let why = match found {
            _ if !is_mounted => format!("nothing is mounted at {}", mount.display()),
            Err(error) if error.kind() != io::ErrorKind::NotFound => error.to_string(),
            _ => format!(
                "it lacks its file {mark}, so it was removed, or its disk is not mounted or is another one"
            ),
        };

        let anew = command_line!(
            "mkdir -p {} && touch {}",
            self.directory,
            self.directory.join(CONSENT)
        );

        Err(Failure::new(
            FailureCode::Unavailable,
            format!("{} {directory} is missing", self.purpose),
        )
        .why(why)
        .fix(format!(
            "mount its disk; to start anew with what is there now: {anew}"
        )))
    }

    /// Marks and records a directory that has passed [`Self::check`], unless that is done. It creates the directory.
    ///
    /// # Errors
    /// The mark or the record cannot be written.
    pub fn adopt(&self) -> io::Result<()> {
        static ADOPTING: Mutex<()> = Mutex::new(());
        let _held = ADOPTING.lock();
        let before = self.read();
        let has_consent = self.has(CONSENT);

        // The mark stays the same, so that a user can alternate between two disks after one consent for each.
        let unique = || {
            format!(
                "{MARK}{:x}-{:x}",
                jiff::Timestamp::now().as_microsecond(),
                std::process::id()
            )
        };

        let mark = before.as_ref().map_or_else(unique, |record| record.mark.clone());
        let directory = self.reach(&self.directory)?;

        if before.is_none() || has_consent {
            machine::create_directory(&directory)?;
            File::create(directory.join(&mark))?.sync_all()?;
            machine::give(&directory.join(&mark));

            // A record whose mark is lost in a power cut would stop the next start.
            for folder in directory.ancestors().take(2) {
                // A user may lack the permission to open the parent.
                if File::open(folder).is_ok() {
                    durable::sync_directory(folder)?;
                }
            }
        }

        let mount = match &before {
            // The disk may have been unmounted since the check.
            Some(before) if !has_consent && !self.is_mount(&before.mount) => return Ok(()),
            _ => self.mount(),
        };

        let record = MarkRecord {
            directory: self.directory.clone(),
            mark,
            mount,
            parent: self.parent(),
        };

        if before.as_ref() != Some(&record) {
            let written =
                private_file::write_private(&self.record, &(serde_json::to_string(&record)? + "\n"));

            written.map_err(|failure| io::Error::other(failure.summary()))?;
        }

        if has_consent {
            fs::remove_file(directory.join(CONSENT))
        } else {
            Ok(())
        }
    }

    /// Whether the directory was deleted, as opposed to being on a missing disk. An absent disk leaves its mount point behind.
    /// Another disk has another folder above the directory, and cannot be the file system that has the record.
    pub fn was_deleted(&self) -> bool {
        let found = self.reach(&self.directory).and_then(fs::symlink_metadata);
        let is_absent = found.is_err_and(|error| error.kind() == io::ErrorKind::NotFound);

        let Some(record) = self
            .read()
            .filter(|record| is_absent && self.is_mount(&record.mount))
        else {
            return false;
        };

        let device = |path: &Path| {
            self.reach(path)
                .and_then(fs::metadata)
                .ok()
                .map(|found| found.dev())
        };

        (record.parent.is_some() && record.parent == self.parent())
            || self
                .directory
                .parent()
                .and_then(device)
                .is_some_and(|own| Some(own) == device(&self.record))
    }

    /// The id of the file system, and the time at which the folder above the directory was created, if that is known. Neither
    /// is enough alone: xfs derives its id from the number of the device, and a script formats several disks in one second.
    fn parent(&self) -> Option<(u64, SystemTime)> {
        let parent = self.reach(self.directory.parent()?).ok()?;

        // Some file servers report a time of 1970 or before for "unknown".
        let created = parent
            .metadata()
            .ok()?
            .created()
            .ok()
            .filter(|time| *time > SystemTime::UNIX_EPOCH)?;

        Some((rustix::fs::statvfs(&*parent).ok()?.f_fsid, created))
    }

    /// Removes the mark and the record, as far as they exist.
    pub fn forget(&self) {
        let mark = self.read().map(|record| self.directory.join(record.mark));
        let _ = mark.map(|mark| self.reach(&mark).and_then(fs::remove_file));
        let _ = fs::remove_file(&self.record);
    }

    /// The mount point of the file system that has the directory.
    pub fn mount(&self) -> PathBuf {
        let resolved = match self.reach(&self.directory) {
            Ok(Cow::Borrowed(path)) => path.canonicalize().ok(),
            _ => None,
        };

        let mut folders = resolved.as_ref().unwrap_or(&self.directory).ancestors();

        folders
            .find(|folder| self.is_mount(folder))
            .unwrap_or(Path::new("/"))
            .to_owned()
    }

    fn read(&self) -> Option<MarkRecord> {
        let record: MarkRecord = serde_json::from_slice(&fs::read(&self.record).ok()?).ok()?;
        (record.directory == self.directory).then_some(record)
    }

    fn has(&self, name: &str) -> bool {
        self.reach(&self.directory.join(name))
            .is_ok_and(|path| path.exists())
    }

    fn is_mount(&self, path: &Path) -> bool {
        let status =
            |path: Cow<'_, Path>| rustix::fs::statx(CWD, &*path, AtFlags::empty(), StatxFlags::empty()).ok();

        path == Path::new("/")
            || self
                .reach(path)
                .ok()
                .and_then(status)
                .is_some_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
    }

    fn reach<'a>(&self, path: &'a Path) -> io::Result<Cow<'a, Path>> {
        if self.is_of_machine {
            machine::path(path)
        } else {
            Ok(Cow::Borrowed(path))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guarded(top: &Path, name: &str) -> GuardedDirectory {
        GuardedDirectory {
            purpose: "the data",
            directory: top.join(name),
            record: top.join("record"),
            is_of_machine: false,
        }
    }

    #[test]
    fn another_directory_is_refused_until_the_user_consents() {
        let top = tempfile::tempdir().unwrap();
        let data = guarded(top.path(), "data");
        let away = top.path().join("away");
        data.check().unwrap();
        data.adopt().unwrap();
        fs::rename(&data.directory, &away).unwrap();
        assert!(data.check().unwrap_err().summary().contains("lacks its file"));
        assert!(!data.directory.exists());
        fs::create_dir(&data.directory).unwrap();
        data.adopt().unwrap();
        assert!(data.check().is_err());
        guarded(top.path(), "other").check().unwrap();

        fs::write(data.directory.join(CONSENT), "").unwrap();
        data.check().unwrap();
        data.adopt().unwrap();
        data.check().unwrap();
        assert!(!data.has(CONSENT));

        // The first disk is still known.
        fs::remove_dir_all(&data.directory).unwrap();
        fs::rename(&away, &data.directory).unwrap();
        data.check().unwrap();
    }

    #[test]
    fn a_deletion_is_told_from_another_disk_also_if_the_record_is_on_another_file_system() {
        let top = tempfile::tempdir().unwrap();
        let records = tempfile::tempdir_in("/dev/shm").unwrap();

        let data = GuardedDirectory {
            record: records.path().join("record"),
            ..guarded(top.path(), "disk/data")
        };

        data.adopt().unwrap();
        assert!(!data.was_deleted());
        fs::remove_dir_all(&data.directory).unwrap();

        let has_birth_times = top
            .path()
            .metadata()
            .unwrap()
            .created()
            .is_ok_and(|time| time > SystemTime::UNIX_EPOCH);

        assert_eq!(data.was_deleted(), has_birth_times);

        let mut record = data.read().unwrap();

        record.parent = record
            .parent
            .map(|(file_system, _)| (file_system, SystemTime::UNIX_EPOCH));

        fs::write(&data.record, serde_json::to_vec(&record).unwrap()).unwrap();
        assert!(!data.was_deleted());
    }

    #[test]
    fn a_copy_below_the_mount_point_is_refused() {
        let top = tempfile::tempdir().unwrap();
        let data = guarded(top.path(), "data");
        data.adopt().unwrap();

        let record = MarkRecord {
            mount: data.directory.clone(),
            ..data.read().unwrap()
        };

        fs::write(&data.record, serde_json::to_vec(&record).unwrap()).unwrap();
        data.adopt().unwrap();
        let expected = format!("nothing is mounted at {}", data.directory.display());
        assert!(data.check().unwrap_err().summary().ends_with(&expected));
    }
}
