//! `kontiki dev --from`: starts from a copy of a cluster instead of an empty store.

use std::path::{Path, PathBuf};

use clap::Args;
use command::failure::{Failure, FailureCode};
use command::progress::ProgressReporter;

use crate::cli::rehearsal::{CopyFlags, CopyVolumesFlag};
use crate::cli::server_dir::create_server_dir;

#[derive(Debug, Args)]
pub(super) struct FromBackupFlags {
    #[command(flatten)]
    flags: CopyFlags,
}

impl FromBackupFlags {
    /// Returns the data directory of the server. A copy is written into `data_dir`, or else into `temporary`.
    pub(super) fn prepare(
        &self,
        data_dir: Option<PathBuf>,
        temporary: &Path,
        progress: &ProgressReporter,
    ) -> Result<Option<PathBuf>, Failure> {
        let is_used = |dir: &&PathBuf| std::fs::read_dir(dir).is_ok_and(|mut files| files.next().is_some());

        if let Some(dir) = data_dir
            .as_ref()
            .filter(|_| self.flags.is_given())
            .filter(is_used)
        {
            return Err(
                Failure::new(FailureCode::Conflict, format!("{} is not empty", dir.display()))
                    .why("a copy never replaces the data of a server")
                    .fix("omit --from to continue with that data, or choose another --data-dir"),
            );
        }

        let Some(source) = self.flags.read(progress)? else {
            return Ok(data_dir);
        };

        let rehearsal = source.copy(CopyVolumesFlag::Simulated)?;
        rehearsal.tell()?;
        let dir = data_dir.unwrap_or_else(|| temporary.join("data"));

        // An existing directory may be a mount point, or in a folder that this user cannot write.
        if dir.is_dir() {
            rehearsal.write(&dir)
        } else {
            create_server_dir(&dir, |dir| rehearsal.write(dir))
        }?;

        Ok(Some(dir))
    }
}
