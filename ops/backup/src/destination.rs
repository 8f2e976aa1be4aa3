//! Checks that a destination can be relied on. All functions block.
//!
//! The directory of the schedule must be the one that the server has written to before, and not the empty mount point of its disk.
//! `probe` tries an object store, `survey` finds lost files, `verification` reads the backups of objects, and `damage` remembers
//! what has failed.

mod damage;
mod probe;
mod survey;
mod verification;

use std::path::{Path, PathBuf};

use command::disk_identity::GuardedDirectory;
use command::failure::Failure;

pub use self::damage::{DamageNote, DamageNotes, VerifiedPart};
pub(crate) use self::probe::probe;
pub(crate) use self::survey::has_files;
pub use self::verification::{verify_latest_objects, verify_objects};
use crate::files::is_url;
use crate::folder::failed;
use crate::tree::file_system;

/// The record in the directory of the store.
const RECORD: &str = "backup-disk.json";

/// The types of NFS, SMB, CIFS, SMB2, CephFS, 9P, Lustre and AFS in `statfs`. FUSE may be a local disk.
const NETWORK_FILE_SYSTEMS: [u32; 8] = [
    0x6969,
    0x517b,
    0xff53_4d42,
    0xfe53_4d42,
    0x00c3_6400,
    0x0102_1997,
    0x0bd0_0bd0,
    0x6b41_4653,
];

/// Whether the files of a destination outlast this host. In doubt, they do not.
pub fn is_remote(destination: &Path) -> bool {
    file_system(destination)
        .is_ok_and(|found| found.is_none_or(|disk| NETWORK_FILE_SYSTEMS.contains(&(disk.f_type as u32))))
}

/// What one server remembers about the directory of the schedule. A bucket cannot be unmounted, and always passes.
#[derive(Clone, Debug, Default)]
pub struct KnownDirectory(Option<PathBuf>);

impl KnownDirectory {
    /// Keeps the record in `server_dir`, the directory of the store. Without that directory, every check passes.
    pub fn new(server_dir: Option<&Path>) -> Self {
        Self(server_dir.map(|dir| dir.join(RECORD)))
    }

    /// Fails if this is the directory of the schedule, and its disk is missing.
    pub fn check(&self, directory: &Path) -> Result<(), Failure> {
        self.guarded(directory).map_or(Ok(()), |guarded| guarded.check())
    }

    /// Checks and remembers the directory of the schedule.
    pub(crate) fn claim(&self, directory: &Path) -> Result<(), Failure> {
        let Some(guarded) = self.guarded(directory) else {
            self.forget();
            return Ok(());
        };

        guarded.check()?;
        guarded.adopt().map_err(|error| failed(directory, &error))
    }

    /// The next schedule takes its directory as it is.
    pub(crate) fn forget(&self) {
        // Usually there is none.
        let _ = self.0.as_ref().map(std::fs::remove_file);
    }

    fn guarded(&self, directory: &Path) -> Option<GuardedDirectory> {
        let record = self.0.clone().filter(|_| !is_url(directory))?;

        Some(GuardedDirectory {
            purpose: "the directory of backups",
            directory: directory.to_owned(),
            record,
            is_of_machine: true,
        })
    }
}
