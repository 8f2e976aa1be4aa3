//! A directory of backups. Each has the files `NAME.snapshot`, `NAME.json`, which is written last, and perhaps `NAME.archive`.

use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use raft_store::backup::{Frame, Frozen};
use raft_store::{Revision, View};
use serde::{Deserialize, Serialize};

use super::files::{self, Archive, Content};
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
        kind if files::is_url(path) => (
            match kind {
                ErrorKind::PermissionDenied => Code::Permission,
                ErrorKind::NotFound => Code::NotFound,
                _ => Code::Other,
            },
            "check that the bucket exists, and its address and credentials in the environment; see docs/backup.md",
        ),
        ErrorKind::PermissionDenied => {
            (Code::Permission, "use sudo, and a directory that the user of the server may write")
        }
        ErrorKind::NotFound => (Code::NotFound, "name a directory with backups on the host of the server"),
        _ => (Code::Other, "check that the directory can be written and has free space"),
    };
    Failure::new(code, format!("cannot use {}", path.display())).why(error).fix(fix)
}

fn write(path: &Path, content: Content<'_>) -> Result<u64, Failure> {
    files::write(path, content).map_err(|error| failed(path, &error))
}

/// Returns the backups in a directory, oldest first. Other files are ignored.
pub fn list(dir: &Path) -> Result<Vec<Backup>, Failure> {
    let (paths, mut backups) = (files::list(dir).map_err(|error| failed(dir, &error))?, Vec::new());
    for path in &paths {
        if path.extension().is_some_and(|end| end == "json")
            && paths.contains(&path.with_extension("snapshot"))
        {
            let mut text = Vec::new();
            files::open(path)
                .and_then(|mut file| file.read_to_end(&mut text))
                .map_err(|error| failed(path, &error))?;
            match serde_json::from_slice(&text) {
                Ok(backup) => backups.push(Backup { path: path.clone(), ..backup }),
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
            Archive::create(&backup.archive()).map_err(|error| failed(&backup.archive(), &error))?;
        }
        backup.save().map(|()| backup)
    }

    /// Writes the description.
    pub fn save(&self) -> Result<(), Failure> {
        write(&self.path.with_extension("json"), &|file| Ok(serde_json::to_writer_pretty(file, self)?))
            .map(drop)
    }

    pub fn remove(&self) -> Result<(), Failure> {
        let paths = ["json", "snapshot", "archive"].map(|end| self.path.with_extension(end));
        paths.iter().try_for_each(|path| files::remove(path).map_err(|error| failed(path, &error)))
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
            let mut file: Box<dyn Read> =
                if self.scheduled { files::open_archive(&self.archive())? } else { Box::new(io::empty()) };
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
        let mut state = files::open(&path)
            .and_then(|mut file| Frozen::read(&mut file))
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
