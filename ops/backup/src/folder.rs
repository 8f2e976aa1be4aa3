//! A directory of backups. Each has the files `NAME.snapshot`, `NAME.json`, which is written last, and perhaps `NAME.archive`.
//!
//! Only the description makes a backup visible. It is written last and removed first, so an interruption leaves unused files, but
//! never a listed backup without its snapshot.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};

use api_objects::ids::{SnapshotId, VolumeName};
use command::failure::{Failure, FailureCode};
use jiff::Timestamp;
use parking_lot::Mutex;
use raft_store::backup::{ArchiveFrame, FrozenState};
use raft_store::{Revision, View};
use serde::{Deserialize, Serialize};

use crate::archive::{self, StoredArchive};
use crate::files::{self, ArchiveFormat};
use crate::format::{self, BackupEncryption, HashingWriter, SnapshotHead, damaged};
use crate::free_space::{BackupContent, check_room};
use crate::keys::{BackupKey, BackupKeyring};
use crate::moment::RestoreTarget;
use crate::progress::DownloadMeter;
use crate::tree::file_system;

/// The description of a backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// The file of this description.
    #[serde(skip)]
    pub(crate) path: PathBuf,
    /// The name of its files, without their extension.
    pub name: String,
    /// When the state was recorded.
    pub time: Timestamp,
    /// The revision of the state.
    pub revision: u64,
    /// The hash of the state, which a verification compares.
    pub hash: String,
    /// The number of objects in the state.
    pub objects: usize,
    /// The size of the snapshot.
    pub bytes: u64,
    /// The uid of the namespace kube-system.
    pub cluster: String,
    /// The id of the server that made it.
    pub server: String,
    /// The version of Kontiki that made it.
    pub version: String,
    /// Whether the schedule made it, and will delete it.
    pub scheduled: bool,
    /// When it last passed `kontiki backup verify`.
    pub verified: Option<Timestamp>,
    /// The id of the backup key; `None` for format 1, which is neither encrypted nor authenticated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The SHA-256 of an encrypted snapshot, with which a command without keys finds damage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checksum: Option<String>,
    /// Whether the server has given up its archive to make room. It then has only the state of its snapshot.
    #[serde(
        default,
        rename = "archiveRemoved",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub is_archive_removed: bool,
    /// The backups of earlier releases lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<BackupLineage>,
    /// The volumes that `kontiki backup create` has saved with it. Its state was recorded before, and does not name their backups.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<VolumeName, SnapshotId>,
    /// The same for the digests of pushed images.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub images: BTreeSet<String>,
    /// The volumes that `kontiki backup create` has begun to save.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub requested_volumes: BTreeSet<VolumeName>,
}

/// The history that a backup belongs to. Within one history, a revision always means the same state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupLineage {
    /// The identity with which the servers accept each other. `recover` and `restore --cluster` replace it.
    pub identity: String,
    /// How often the only server was started from an earlier copy of its data.
    pub(crate) rewinds: u32,
    /// The last revision of each other history when this one wrote its first backup to the directory.
    pub follows: BTreeMap<String, u64>,
}

/// The last state that a backup and its archive contain at or before a moment.
#[derive(Clone, Debug, Default)]
pub struct ArchivePosition {
    /// When that state was recorded.
    pub time: Timestamp,
    /// The revision of that state.
    pub revision: u64,
    pub(crate) hash: String,
    /// The length of the archive up to here.
    pub(crate) bytes: u64,
    /// The first revision that was recorded after the moment.
    pub(crate) next: Option<u64>,
    /// Why the rest of the archive is unreadable.
    pub(crate) damage: Option<Failure>,
}

impl ArchivePosition {
    /// Fails if damage has ended the archive.
    pub fn whole(self) -> Result<Self, Failure> {
        self.damage.clone().map_or(Ok(self), Err)
    }
}

/// A state, and when it was recorded.
pub struct LoadedState {
    /// All objects at one revision.
    pub state: FrozenState,
    /// The time of the backup, or of the last change from its archive.
    pub time: Timestamp,
}

/// The state after a frame of an archive, from which later frames can be applied.
pub(crate) struct ReplayedState {
    state: FrozenState,
    /// The key that has opened the snapshot.
    pub(crate) key: Option<BackupKey>,
    pub(crate) position: ArchivePosition,
}

impl ReplayedState {
    /// The state of the moment up to which it was replayed. A revision can be inside the last frame.
    pub(crate) fn at(&self, at: RestoreTarget) -> LoadedState {
        let state = match at {
            RestoreTarget::Revision(revision) => self
                .state
                .rewound(Revision(revision))
                .expect("the last frame contains the revision"),
            RestoreTarget::Latest | RestoreTarget::Time(_) => self.state.clone(),
        };

        LoadedState {
            state,
            time: self.position.time,
        }
    }
}

type FrameVisitor<'a> = &'a mut dyn FnMut(&ArchiveFrame) -> io::Result<()>;

/// The id of the cluster that has this state: the uid of the namespace kube-system.
pub fn cluster_of(view: &View) -> String {
    view.find("namespaces", "", "kube-system")
        .map(|entry| entry.object.uid.to_string())
        .unwrap_or_default()
}

/// Explains an error of a file of backups.
pub fn failed(path: &Path, error: &io::Error) -> Failure {
    let (code, fix) = match error.kind() {
        ErrorKind::InvalidData | ErrorKind::UnexpectedEof => (
            FailureCode::Damaged,
            "it is damaged; use another copy, or an earlier time with --at",
        ),
        ErrorKind::Unsupported => (
            FailureCode::Skew,
            "use the version of kontiki that `kontiki backup list` shows",
        ),
        kind if files::is_url(path) => (
            match kind {
                ErrorKind::PermissionDenied => FailureCode::Permission,
                ErrorKind::NotFound => FailureCode::NotFound,
                _ => FailureCode::Other,
            },
            "check that the bucket exists, and its address and credentials in the environment; see docs/operate/backup.md",
        ),
        ErrorKind::PermissionDenied => (
            FailureCode::Permission,
            "use sudo, and a directory that the user of the server may write",
        ),
        ErrorKind::NotFound => (
            FailureCode::NotFound,
            "name a directory with backups on the host of the server",
        ),
        _ => (
            FailureCode::Other,
            "check that the directory can be written and has free space",
        ),
    };

    Failure::new(code, format!("cannot use {}", path.display()))
        .why(error)
        .fix(fix)
}

/// Returns the backups in a directory, in the order of their revisions. Other files are ignored.
pub fn list(dir: &Path) -> Result<Vec<Backup>, Failure> {
    let paths = files::list(dir).map_err(|error| failed(dir, &error))?;
    let mut backups = Vec::new();

    for path in &paths {
        if path.extension().is_some_and(|end| end == "json")
            && paths.contains(&path.with_extension("snapshot"))
        {
            let mut text = Vec::new();

            match files::open(path).and_then(|mut file| file.read_to_end(&mut text)) {
                // A server has just removed it.
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                read => read.map_err(|error| failed(path, &error))?,
            };

            match serde_json::from_slice(&text) {
                Ok(backup) => backups.push(Backup {
                    path: path.clone(),
                    ..backup
                }),
                Err(error) => {
                    tracing::warn!(file = %path.display(), %error, "ignoring a backup whose description is damaged")
                }
            }
        }
    }

    backups.sort_by_key(|backup| (backup.revision, backup.time));
    Ok(backups)
}

/// Changes the description of a backup, if it exists. Several tasks of a server add to one description.
pub fn amend(
    dir: &Path,
    is_it: impl Fn(&Backup) -> bool,
    change: impl FnOnce(&mut Backup),
) -> Result<(), Failure> {
    static AMENDING: Mutex<()> = Mutex::new(());
    let _held = AMENDING.lock();

    let Some(mut backup) = list(dir)?.into_iter().find(is_it) else {
        return Ok(());
    };

    change(&mut backup);
    backup.save()
}

/// The backups of a cluster in a directory to which it is about to write. The directory may not exist yet, and the credentials
/// for a bucket may allow nothing but writes.
pub(crate) fn existing(dir: &Path, cluster: &str) -> Result<Vec<Backup>, Failure> {
    match list(dir) {
        Err(failure)
            if [FailureCode::NotFound as u8, FailureCode::Permission as u8].contains(&failure.code()) =>
        {
            Ok(Vec::new())
        }
        listed => Ok(listed?
            .into_iter()
            .filter(|backup| backup.cluster == cluster)
            .collect()),
    }
}

impl Backup {
    /// Writes the snapshot of a state that was seen at a time. It is a backup once [`Self::save`] has described it.
    pub(crate) fn begin(
        dir: &Path,
        seen: &LoadedState,
        server: &str,
        history: BackupLineage,
        encryption: Option<&BackupEncryption>,
    ) -> Result<Self, Failure> {
        let time = seen.time;
        let view = seen.state.view();
        let name = Self::name_at(time, server);
        let path = dir.join(&name).with_extension("json");
        let snapshot = path.with_extension("snapshot");
        files::remove_unfinished(dir);

        // The snapshot is compressed, so this is an upper bound.
        let has_room = |disk| check_room(&disk, view.bytes() as u64, BackupContent::Objects);

        file_system(dir)
            .and_then(|disk| disk.map_or(Ok(()), has_room))
            .map_err(|error| failed(dir, &error))?;

        let mut backup = Self {
            bytes: 0,
            path,
            name,
            time,
            revision: view.revision().0,
            hash: view.hash().to_string(),
            objects: view.len(),
            cluster: cluster_of(view),
            server: server.to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            scheduled: false,
            verified: None,
            history: Some(history),
            volumes: BTreeMap::new(),
            images: BTreeSet::new(),
            requested_volumes: BTreeSet::new(),
            key: encryption.map(|encryption| encryption.key.id().to_owned()),
            checksum: None,
            is_archive_removed: false,
        };

        let associated = backup.associated_data();
        let checksum = Cell::new(None);

        let written = files::write(&snapshot, &|file| {
            let Some(encryption) = encryption else {
                return seen.state.write(file);
            };

            let mut hashing = HashingWriter::new(file);
            encryption.write_snapshot(&mut hashing, &seen.state, &associated)?;
            checksum.set(Some(hashing.finish()));
            Ok(())
        });

        backup.bytes = written.map_err(|error| failed(&snapshot, &error))?;
        backup.checksum = checksum.take();
        Ok(backup)
    }

    pub(crate) fn name_at(time: Timestamp, server: &str) -> String {
        format!("{}-{server}", time.strftime("%Y%m%d-%H%M%S-%3f"))
    }

    /// Writes `NAME.json`, which makes the backup visible to listings. The snapshot must be complete before.
    pub fn save(&self) -> Result<(), Failure> {
        let text = serde_json::to_vec_pretty(self).expect("texts and numbers");
        files::put(&self.path, &text).map_err(|error| failed(&self.path, &error))
    }

    /// Deletes the description, the snapshot and the archive.
    pub fn remove(&self) -> Result<(), Failure> {
        let paths = ["json", "snapshot", "archive"].map(|end| self.path.with_extension(end));

        paths
            .iter()
            .try_for_each(|path| files::remove(path).map_err(|error| failed(path, &error)))
    }

    /// Deletes only the archive. The description says so first, because a missing archive counts as damage.
    pub(crate) fn remove_archive(&self) -> Result<(), Failure> {
        if !self.is_archive_removed {
            let marked = Self {
                is_archive_removed: true,
                ..self.clone()
            };

            marked.save()?;
        }

        // An archive that the destination refuses to delete can still be restored.
        let path = self.archive();
        files::remove(&path).or_else(|error| self.save().and(Err(failed(&path, &error))))
    }

    /// Whether these keys are those of its cluster, as far as its description tells.
    pub fn may_open_with(&self, keys: &BackupKeyring) -> bool {
        match &self.key {
            Some(id) => keys.find(id).is_some(),
            None => keys.accepts_plain(),
        }
    }

    pub(crate) fn archive_format(&self) -> ArchiveFormat {
        match self.key {
            Some(_) => ArchiveFormat::Encrypted,
            None => ArchiveFormat::Plain,
        }
    }

    /// The file with the changes after this backup.
    pub fn archive(&self) -> PathBuf {
        self.path.with_extension("archive")
    }

    pub(crate) fn precedes(&self, at: RestoreTarget) -> bool {
        match at {
            RestoreTarget::Latest => true,
            RestoreTarget::Time(time) => self.time <= time,
            RestoreTarget::Revision(revision) => self.revision <= revision,
        }
    }

    /// Where this backup leads on the way to a moment. The states on the way are not checked.
    pub fn reach(&self, at: RestoreTarget) -> Result<ArchivePosition, Failure> {
        self.search(&StoredArchive::new(self.archive()), at)
    }

    /// Reads and verifies the snapshot, and the archive up to a moment. `keys` gets the encryption keys that they carry.
    pub fn load(&self, at: RestoreTarget, keys: Option<&BackupKeyring>) -> Result<LoadedState, Failure> {
        let meter = DownloadMeter::silent();
        let archive = StoredArchive::new(self.archive());

        let snapshot = self.read_snapshot(keys, &meter)?;
        let replayed = self.replay(&archive, snapshot, at, archive::WHOLE.end, keys, &meter)?;

        Ok(replayed.at(at))
    }

    /// Compares the files of an encrypted backup with their checksums. That needs no key, and finds accidental damage only.
    pub fn compare_checksums(&self) -> Result<ArchivePosition, Failure> {
        let path = self.path.with_extension("snapshot");
        let mut hashing = HashingWriter::new(io::sink());

        files::open(&path)
            .and_then(|mut file| io::copy(&mut file, &mut hashing))
            .map_err(|error| failed(&path, &error))?;

        if self.checksum != Some(hashing.finish()) {
            return Err(failed(&path, &damaged("the snapshot has a wrong checksum")));
        }

        self.scan(&StoredArchive::new(self.archive()), RestoreTarget::Latest)?
            .whole()
    }

    /// As [`Self::reach`]. It reads only a few frames of an archive that has parts.
    pub(crate) fn search(
        &self,
        archive: &StoredArchive,
        at: RestoreTarget,
    ) -> Result<ArchivePosition, Failure> {
        let start = self.start();

        if self.ends_at(&start, at) {
            return Ok(start);
        }

        match archive.range_around(at) {
            Ok(range) => self.frames(archive, range, start, at, &mut |_| Ok(())),
            Err(error) => self.interrupted(start, &error),
        }
    }

    /// As [`Self::reach`]. It reads all frames on the way, and so finds their damage.
    pub(crate) fn scan(
        &self,
        archive: &StoredArchive,
        at: RestoreTarget,
    ) -> Result<ArchivePosition, Failure> {
        self.frames(archive, archive::WHOLE, self.start(), at, &mut |_| Ok(()))
    }

    pub(crate) fn read_snapshot(
        &self,
        keys: Option<&BackupKeyring>,
        meter: &DownloadMeter<'_>,
    ) -> Result<ReplayedState, Failure> {
        let path = self.path.with_extension("snapshot");
        let unreadable = |error: io::Error| failed(&path, &error);
        let not_described = || unreadable(damaged("it is not the snapshot that its description names"));
        let mut file = meter.reader(files::open(&path).map_err(unreadable)?);

        // A stored description lacks the id of the key if 0.5.0 has amended it.
        let (state, key) = match SnapshotHead::read(&mut file).map_err(unreadable)? {
            SnapshotHead::Plain(_) if self.key.is_some() => return Err(not_described()),
            SnapshotHead::Plain(_) if keys.is_some_and(|keys| !keys.accepts_plain()) => {
                return Err(self.not_authentic());
            }
            SnapshotHead::Plain(head) => {
                let state = FrozenState::read(&mut io::Cursor::new(head).chain(file));
                (state.map_err(unreadable)?, None)
            }
            SnapshotHead::Encrypted(id) if self.key.as_ref().is_some_and(|named| *named != id) => {
                return Err(not_described());
            }
            SnapshotHead::Encrypted(id) => {
                let keys = keys.ok_or_else(|| self.needs_keys())?;
                let key = keys.find(&id).ok_or_else(|| self.needs_other_keys())?;
                let read = format::read_snapshot(&mut file, &key, &self.associated_data());
                let (state, carried) = read.map_err(unreadable)?;

                keys.collect(&carried);
                (state, Some(key))
            }
        };

        if state.view().hash().to_string() != self.hash {
            return Err(not_described());
        }

        if let Some(keys) = keys {
            keys.collect_from(state.view());
        }

        Ok(ReplayedState {
            state,
            key,
            position: self.start(),
        })
    }

    /// The fields by which a restore chooses a backup. An encrypted snapshot opens only if they are unchanged.
    fn associated_data(&self) -> String {
        let mut text = format!(
            "snapshot {} {} {} {} {} {}",
            self.name,
            self.time.as_nanosecond(),
            self.revision,
            self.hash,
            self.cluster,
            self.server
        );

        if let Some(lineage) = &self.history {
            text += &format!(" {} {}", lineage.identity, lineage.rewinds);
            text.extend(lineage.follows.iter().map(|(name, end)| format!(" {name} {end}")));
        }

        text
    }

    /// The failure of a command that has no keys.
    pub fn needs_keys(&self) -> Failure {
        Failure::new(
            FailureCode::Permission,
            format!("the backup {} is encrypted", self.name),
        )
        .fix("pass the file of `kontiki backup export-keys` with --keys")
    }

    fn needs_other_keys(&self) -> Failure {
        Failure::new(
            FailureCode::Conflict,
            format!("these keys do not decrypt the backup {}", self.name),
        )
        .why("they are those of another cluster, or the backup key was replaced after their export")
        .fix("pass the newest file that `kontiki backup export-keys` has written for its cluster with --keys")
    }

    fn not_authentic(&self) -> Failure {
        Failure::new(
            FailureCode::Conflict,
            format!("the backup {} does not belong to these keys", self.name),
        )
        .why("it is not encrypted, and their cluster has never written such a backup")
        .fix(format!(
            "pass the keys of its cluster with --keys, or remove {} and find out who has written it",
            self.path.display()
        ))
    }

    /// Applies and verifies the frames up to a moment. It requests no part that begins at or after the offset `end`.
    pub(crate) fn replay(
        &self,
        archive: &StoredArchive,
        start: ReplayedState,
        at: RestoreTarget,
        end: u64,
        keys: Option<&BackupKeyring>,
        meter: &DownloadMeter<'_>,
    ) -> Result<ReplayedState, Failure> {
        let ReplayedState {
            mut state,
            key,
            position,
        } = start;

        let mut apply = |frame: &ArchiveFrame| {
            let before = state.view().revision();

            state = match &key {
                Some(key) => state.after(&format::decrypt_frame(frame, state.view(), key, &self.name)?)?,
                None => state.after(frame)?,
            };

            if let Some(keys) = keys {
                keys.collect_after(state.view(), before);
            }

            meter.add(frame.bytes());
            Ok(())
        };

        let position = self.frames(archive, position.bytes..end, position, at, &mut apply)?;

        Ok(ReplayedState {
            state,
            key,
            position: position.whole()?,
        })
    }

    /// The position of the snapshot.
    fn start(&self) -> ArchivePosition {
        ArchivePosition {
            time: self.time,
            revision: self.revision,
            hash: self.hash.clone(),
            ..ArchivePosition::default()
        }
    }

    /// Whether no later frame is needed for a moment. A manual backup has no archive.
    fn ends_at(&self, position: &ArchivePosition, at: RestoreTarget) -> bool {
        !self.scheduled
            || self.is_archive_removed
            || matches!(at, RestoreTarget::Revision(wanted) if position.revision >= wanted)
    }

    /// Visits the frames in a range of the archive that lead to a moment. `reach` counts if there are none.
    fn frames(
        &self,
        archive: &StoredArchive,
        range: Range<u64>,
        mut reach: ArchivePosition,
        at: RestoreTarget,
        visit: FrameVisitor<'_>,
    ) -> Result<ArchivePosition, Failure> {
        if self.ends_at(&reach, at) {
            return Ok(reach);
        }

        reach.bytes = range.start;
        reach.next = None;

        let read = || {
            let mut file = archive.open(range)?;

            while !self.ends_at(&reach, at) {
                let Some(frame) = ArchiveFrame::read(&mut file)? else {
                    break;
                };

                let time = Timestamp::from_millisecond(frame.time_ms).map_err(io::Error::other)?;

                if matches!(at, RestoreTarget::Time(wanted) if time > wanted) {
                    reach.next = Some(frame.revision.0);
                    break;
                }

                visit(&frame)?;
                reach.time = time;
                reach.revision = frame.revision.0;
                reach.hash = frame.hash.to_string();
                reach.bytes += frame.bytes();
            }

            io::Result::Ok(())
        };

        match read() {
            Ok(()) => Ok(reach),
            Err(error) => self.interrupted(reach, &error),
        }
    }

    /// Damage ends an archive at a position. Any other error says nothing about the archive.
    fn interrupted(&self, reach: ArchivePosition, error: &io::Error) -> Result<ArchivePosition, Failure> {
        let failure = failed(&self.archive(), error);

        if !archive::is_damage(error) {
            return Err(failure);
        }

        let fix = format!(
            "use another copy, name the backup of another server with --from DIR/NAME.json, or restore what precedes the error with --at rev:{}",
            reach.revision
        );

        Ok(ArchivePosition {
            damage: Some(failure.fix(fix)),
            ..reach
        })
    }
}
