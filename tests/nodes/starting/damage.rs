//! The ways in which a file is lost.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Result, ensure};

use super::site::{ExitOutput, files};

#[derive(Clone, Copy, Debug)]
pub enum Damage {
    Removed,
    Emptied,
    Halved,
}

pub const ALL: [Damage; 3] = [Damage::Removed, Damage::Emptied, Damage::Halved];

/// A damaged file, and the directory as it was afterwards.
pub struct Damaged {
    dir: PathBuf,
    path: PathBuf,
    whole: Vec<u8>,
    others: BTreeMap<PathBuf, (u64, SystemTime)>,
}

impl Damage {
    pub fn inflict(self, dir: &Path, path: &Path) -> Result<Damaged> {
        let whole = std::fs::read(path)?;

        match self {
            Self::Removed => std::fs::remove_file(path)?,
            Self::Emptied => std::fs::write(path, "")?,
            Self::Halved => std::fs::write(path, &whole[..whole.len() / 2])?,
        }

        Ok(Damaged {
            dir: dir.to_owned(),
            path: path.to_owned(),
            whole,
            others: state(dir)?,
        })
    }
}

impl Damaged {
    /// Checks that a refusal names the file and a fix and has changed nothing, and puts the file back.
    pub fn put_back_after(self, refusal: &ExitOutput) -> Result<()> {
        refusal.fix_for(&self.path.to_string_lossy())?;

        ensure!(
            state(&self.dir)? == self.others,
            "a file has changed: {refusal:?}"
        );

        Ok(std::fs::write(&self.path, &self.whole)?)
    }
}

/// The size of each file and the time of its last write.
fn state(dir: &Path) -> Result<BTreeMap<PathBuf, (u64, SystemTime)>> {
    let state = |path: PathBuf| {
        let file = path.metadata()?;
        Ok((path, (file.len(), file.modified()?)))
    };

    files(dir)?.into_iter().map(state).collect()
}
