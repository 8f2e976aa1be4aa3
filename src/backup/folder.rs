//! A directory of backups. Each has the files `NAME.snapshot`, `NAME.json`, which is written last, and perhaps `NAME.archive`.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use raft_store::backup::{Frame, Frozen};
use raft_store::{Revision, View};
use serde::{Deserialize, Serialize};

use super::moment::Moment;
use crate::failure::{Code, Failure};

/// The description of a backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    #[serde(skip)]
    path: PathBuf,
    pub name: String,
    pub time: Timestamp,
    pub revision: u64,
    pub hash: String,
    pub objects: usize,
    pub bytes: u64,
    /// The uid of the namespace kube-system.
    pub cluster: String,
    /// The id of the server that made it.
    pub server: String,
    pub version: String,
    /// Whether the schedule made it, and will delete it.
    pub scheduled: bool,
    /// When it last passed `kontiki backup verify`.
    pub verified: Option<Timestamp>,
}

/// A state, and when it was recorded.
pub struct Loaded {
    pub state: Frozen,
    pub time: Timestamp,
}

pub fn cluster_of(view: &View) -> String {
    view.find("namespaces", "", "kube-system").map(|entry| entry.object.uid.to_string()).unwrap_or_default()
}

/// Explains an error of a file of backups.
pub fn failed(path: &Path, error: &io::Error) -> Failure {
    let (code, fix) = match error.kind() {
        ErrorKind::InvalidData | ErrorKind::UnexpectedEof => {
            (Code::Damaged, "it is damaged; use another copy, or an earlier time with --at")
        }
        ErrorKind::Unsupported => (Code::Skew, "use the version of kontiki that `kontiki backup list` shows"),
        ErrorKind::PermissionDenied => {
            (Code::Permission, "use sudo, and a directory that the user of the server may write")
        }
        ErrorKind::NotFound => (Code::NotFound, "name a directory with backups on the host of the server"),
        _ => (Code::Other, "check that the directory can be written and has free space"),
    };
    Failure::new(code, format!("cannot use {}", path.display())).why(error).fix(fix)
}

/// Writes a file completely or not at all, and returns its length.
fn write(path: &Path, content: &dyn Fn(&mut dyn Write) -> io::Result<()>) -> Result<u64, Failure> {
    let (unfinished, dir) = (path.with_extension("unfinished"), path.parent().unwrap_or(path));
    let written = || {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let mut file =
            BufWriter::new(File::options().create_new(true).write(true).mode(0o600).open(&unfinished)?);
        content(&mut file)?;
        file.into_inner()?.sync_all()?;
        fs::rename(&unfinished, path)?;
        File::open(dir)?.sync_all()?;
        fs::metadata(path).map(|metadata| metadata.len())
    };
    written().map_err(|error| {
        // It may not exist.
        let _ = fs::remove_file(&unfinished);
        failed(path, &error)
    })
}

/// Returns the backups in a directory, oldest first. Other files are ignored.
pub fn list(dir: &Path) -> Result<Vec<Backup>, Failure> {
    let mut backups = Vec::new();
    for entry in fs::read_dir(dir).map_err(|error| failed(dir, &error))? {
        let path = entry.map_err(|error| failed(dir, &error))?.path();
        if path.extension().is_some_and(|end| end == "json") && path.with_extension("snapshot").exists() {
            match serde_json::from_slice(&fs::read(&path).map_err(|error| failed(&path, &error))?) {
                Ok(backup) => backups.push(Backup { path, ..backup }),
                Err(error) => {
                    tracing::warn!(file = %path.display(), %error, "ignoring a backup whose description is damaged")
                }
            }
        }
    }
    backups.sort_by_key(|backup| backup.time);
    Ok(backups)
}

/// Loads a state of a cluster, or of the only one that the directory has. Of the backups of several servers, the one counts that
/// comes closest.
pub fn load(dir: &Path, cluster: Option<&str>, at: Moment) -> Result<Loaded, Failure> {
    let (mut backups, shown) = (list(dir)?, dir.display());
    backups.retain(|backup| cluster.is_none_or(|cluster| backup.cluster == cluster));
    if backups.iter().any(|backup| backup.cluster != backups[0].cluster) {
        return Err(Failure::new(Code::Conflict, format!("{shown} has backups of several clusters"))
            .fix("copy those of one to another directory"));
    }
    let mut best: Option<(Timestamp, &Backup)> = None;
    // An older backup of a schedule ends where the next one of the same server begins.
    let mut seen = std::collections::BTreeSet::new();
    for backup in backups
        .iter()
        .rev()
        .filter(|backup| backup.precedes(at) && seen.insert((&backup.server, backup.scheduled)))
    {
        let (time, revision) = backup.reach(at)?;
        if !matches!(at, Moment::Revision(wanted) if revision < wanted)
            && best.is_none_or(|(known, _)| time > known)
        {
            best = Some((time, backup));
        }
    }
    let missing = || {
        Failure::new(Code::NotFound, format!("no backup of this cluster in {shown} has that state"))
            .fix(format!("see what they cover: kontiki backup list {shown}"))
    };
    best.ok_or_else(missing)?.1.load(at)
}

impl Backup {
    /// Writes a backup of a state that was seen just now.
    pub fn create(dir: &Path, state: &Frozen, server: &str, scheduled: bool) -> Result<Self, Failure> {
        let (time, view) = (Timestamp::now(), state.view());
        let name = format!("{}-{server}", time.strftime("%Y%m%d-%H%M%S-%3f"));
        let path = dir.join(&name);
        let backup = Self {
            bytes: write(&path.with_extension("snapshot"), &|file| state.write(file))?,
            path,
            name,
            time,
            revision: view.revision().0,
            hash: view.hash().to_string(),
            objects: view.len(),
            cluster: cluster_of(view),
            server: server.to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            scheduled,
            verified: None,
        };
        if scheduled {
            write(&backup.archive(), &|_| Ok(()))?;
        }
        backup.save().map(|()| backup)
    }

    /// Writes the description.
    pub fn save(&self) -> Result<(), Failure> {
        write(&self.path.with_extension("json"), &|file| Ok(serde_json::to_writer_pretty(file, self)?))
            .map(drop)
    }

    pub fn remove(&self) -> Result<(), Failure> {
        let files = ["json", "snapshot", "archive"].map(|end| self.path.with_extension(end));
        files
            .iter()
            .filter(|path| path.exists())
            .try_for_each(|path| fs::remove_file(path).map_err(|error| failed(path, &error)))
    }

    pub fn archive(&self) -> PathBuf {
        self.path.with_extension("archive")
    }

    fn precedes(&self, at: Moment) -> bool {
        match at {
            Moment::Latest => true,
            Moment::Time(time) => self.time <= time,
            Moment::Revision(revision) => self.revision <= revision,
        }
    }

    /// Visits the frames of the archive that lead to a moment. Returns the time and the revision after them.
    pub fn frames(
        &self,
        at: Moment,
        visit: &mut dyn FnMut(Frame) -> io::Result<()>,
    ) -> Result<(Timestamp, u64), Failure> {
        let mut reached = (self.time, self.revision);
        let mut read = || {
            let mut file: Box<dyn Read> = if self.scheduled {
                Box::new(BufReader::new(File::open(self.archive())?))
            } else {
                Box::new(io::empty())
            };
            while !matches!(at, Moment::Revision(wanted) if reached.1 >= wanted) {
                let Some(frame) = Frame::read(&mut file)? else { break };
                let next =
                    (Timestamp::from_millisecond(frame.time_ms).map_err(io::Error::other)?, frame.revision.0);
                if matches!(at, Moment::Time(wanted) if next.0 > wanted) {
                    break;
                }
                visit(frame)?;
                reached = next;
            }
            Ok(())
        };
        read().map(|()| reached).map_err(|error| {
            failed(&self.archive(), &error).fix(format!(
                "use another copy, or restore what precedes the error with --at rev:{}",
                reached.1
            ))
        })
    }

    /// The time and the revision up to which this backup comes on the way to a moment.
    pub fn reach(&self, at: Moment) -> Result<(Timestamp, u64), Failure> {
        self.frames(at, &mut |_| Ok(()))
    }

    /// Reads and verifies the snapshot, and the archive up to a moment.
    pub fn load(&self, at: Moment) -> Result<Loaded, Failure> {
        let path = self.path.with_extension("snapshot");
        let mut state = File::open(&path)
            .and_then(|file| Frozen::read(&mut BufReader::new(file)))
            .map_err(|error| failed(&path, &error))?;
        if state.view().hash().to_string() != self.hash {
            return Err(failed(
                &path,
                &io::Error::new(ErrorKind::InvalidData, "it is not the snapshot that its description names"),
            ));
        }
        let (time, _) = self.frames(at, &mut |frame| state.after(&frame).map(|next| state = next))?;
        if let Moment::Revision(revision) = at {
            state = state.rewound(Revision(revision)).expect("the last frame contains the revision");
        }
        Ok(Loaded { state, time })
    }
}
