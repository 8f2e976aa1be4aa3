//! The backups and the archive of one server in one directory. All functions block.
//!
//! Another thread writes the snapshot of a new backup, and the previous archive continues meanwhile. The new backup appears
//! with all frames since its snapshot, so the last backup of a server always reaches furthest. An archive keeps the form
//! of hash that its snapshot has, also after the feature level was raised. The same holds for its format and its key.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use access::seal::Keyring;
use command::failure::{Failure, FailureCode, FailureContext as _};
use jiff::Timestamp;
use raft_store::backup::FrozenState;
use raft_store::{HashForm, Revision, StateHash, Store};

use crate::budget::{ARCHIVES_BYTES_MAX, ArchiveBudget, LOCAL_ARCHIVES_BYTES_MAX};
use crate::destination::{self, DamageNotes, KnownDirectory};
use crate::files::{ArchiveSink, is_url};
use crate::folder::{self, ArchivePosition, Backup, BackupLineage, LoadedState, failed};
use crate::format::{self, BackupEncryption};
use crate::free_space::{BackupContent, check_room};
use crate::history::{self, BackupHistory, RunningServer};
use crate::keys::BackupKey;
use crate::moment::RestoreTarget;
use crate::pruning::{self, BackupRetention};
use crate::tree::file_system;

/// The pause after a failure.
pub(crate) const RETRY: Duration = Duration::from_secs(5);
/// With this many bytes of frames for a new backup, the archive waits for the snapshot.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// How often the files of the open backup are looked for in a directory, and in an object store, which charges for it.
const CHECK_EVERY: Duration = Duration::from_secs(5);
const CHECK_BUCKET_EVERY: Duration = Duration::from_mins(5);
/// The length of a printed hash in the form [`HashForm::Sha256`].
const SHA256_DIGITS: usize = 64;

/// Identifies the state after a sequence of frames.
type ArchivedStateId = (Revision, StateHash);

pub(crate) struct BackupWriter {
    store: Store,
    keyring: Arc<Keyring>,
    pub(crate) target: BackupTarget,
    open: Option<OpenArchive>,
    pending: Option<PendingBackup>,
    /// Why and when the last new backup has failed.
    failed: Option<(Failure, Instant)>,
    /// Why the archive has stopped, until one has all changes again.
    stopped: Option<Failure>,
    /// Why the last removal of old backups has failed.
    unremoved: Option<Failure>,
}

/// Where a writer puts its backups.
#[derive(Clone)]
pub(crate) struct BackupTarget {
    pub(crate) directory: PathBuf,
    /// Whether it is the directory beside the data of the server, which no schedule names.
    pub(crate) is_local: bool,
    known: KnownDirectory,
    archives_bytes_max: u64,
}

/// Encodes the frames of one archive.
struct FrameEncoder {
    /// The name of its backup.
    name: String,
    form: HashForm,
    key: Option<BackupKey>,
}

/// The archive that is being written.
struct OpenArchive {
    backup: Backup,
    archive: ArchiveSink,
    encoder: FrameEncoder,
    budget: ArchiveBudget,
    end: ArchivedStateId,
    /// A frame whose upload has failed.
    unsent: Option<(Vec<u8>, ArchivedStateId)>,
    /// The length of the archive.
    bytes: u64,
    /// When its files were last looked for, and the length at that time.
    checked: Option<(Instant, u64)>,
    /// Whether the destination has lost a part of this backup, without which no later frame can be restored.
    is_damaged: bool,
}

/// A backup whose snapshot is being written, and the frames since.
struct PendingBackup {
    snapshot: JoinHandle<Result<WrittenSnapshot, Failure>>,
    frames: Vec<u8>,
    encoder: FrameEncoder,
    end: ArchivedStateId,
}

struct WrittenSnapshot {
    backup: Backup,
    /// Why old backups were not removed before.
    unremoved: Option<Failure>,
}

impl BackupTarget {
    pub(crate) fn scheduled(directory: PathBuf, known: KnownDirectory) -> Self {
        Self {
            directory,
            is_local: false,
            known,
            archives_bytes_max: ARCHIVES_BYTES_MAX,
        }
    }

    /// The server does not start without the disk of its data, so this directory needs no record.
    pub(crate) fn local(directory: PathBuf) -> Self {
        Self {
            directory,
            is_local: true,
            known: KnownDirectory::default(),
            archives_bytes_max: LOCAL_ARCHIVES_BYTES_MAX,
        }
    }

    fn budget(&self) -> ArchiveBudget {
        ArchiveBudget::of(&self.directory, self.archives_bytes_max)
    }
}

impl BackupWriter {
    pub(crate) fn new(store: Store, keyring: Arc<Keyring>, target: BackupTarget) -> Self {
        Self {
            store,
            keyring,
            target,
            open: None,
            pending: None,
            failed: None,
            stopped: None,
            unremoved: None,
        }
    }

    /// Why no new backup or no frame is written. The archive may continue without new backups.
    pub(crate) fn failure(&self) -> Option<Failure> {
        match &self.failed {
            Some((failure, _)) => Some(failure.clone()),
            None => self.stopped.clone(),
        }
    }

    /// Why the destination keeps what is no longer needed.
    pub(crate) fn removal_failure(&self) -> Option<Failure> {
        self.unremoved.clone().or_else(|| {
            let open = self.open.as_ref()?;
            Some(failed(&open.backup.archive(), open.archive.removal_error()?))
        })
    }

    /// The backup whose archive is being written.
    pub(crate) fn backup(&self) -> Option<Backup> {
        self.open.as_ref().map(|open| open.backup.clone())
    }

    /// Appends a frame, and returns whether an archive has all published changes. A new backup begins from a confirmed state when
    /// one is due, or when the history in memory no longer reaches back to the end of the archive.
    pub(crate) fn step(
        &mut self,
        retention: BackupRetention,
        mut confirmed: Option<LoadedState>,
        is_last: bool,
    ) -> Result<bool, Failure> {
        if !self.may_begin() {
            confirmed = None;
        }

        // Continuing the last archive saves a snapshot.
        if confirmed.is_some() && self.open.is_none() {
            if self.claim_directory() {
                self.resume();
            } else {
                confirmed = None;
            }
        }

        let present = LoadedState {
            state: self.store.frozen(),
            time: Timestamp::now(),
        };

        let mut archived = self.append(&present, retention);

        if let Some(open) = &mut self.open {
            open.check_if_due(&self.target.directory);
        }

        if let Some(confirmed) = confirmed
            && self.is_backup_due(retention, &present)
            && self.claim_directory()
        {
            let encryption = BackupEncryption::of(&self.keyring, &confirmed.state);
            let pending = PendingBackup::begin(
                self.store.clone(),
                self.target.clone(),
                retention,
                encryption,
                confirmed,
            )?;
            self.pending = Some(pending);
        }

        if let Some(pending) = &mut self.pending {
            pending.follow(&present);
        }

        // The new backup replaces the open one only when it has its snapshot and all frames since.
        if let Some(pending) = self.pending.take_if(|pending| is_last || pending.should_finish()) {
            match pending.finish(&self.target) {
                Ok((open, unremoved)) => {
                    let present_end = end_of(&present.state.hashed_in(open.encoder.form));
                    self.unremoved = unremoved;
                    archived = Ok(open.end == present_end);
                    self.open = Some(open);
                    self.failed = None;
                }
                Err(failure) => self.failed = Some((failure, Instant::now())),
            }
        }

        match &archived {
            Ok(true) => self.stopped = None,
            Ok(false) => {}
            Err(failure) => self.stopped = Some(failure.clone()),
        }

        archived
    }

    /// One snapshot is written at a time, and a failure is followed by a pause.
    fn may_begin(&self) -> bool {
        let has_just_failed = self.failed.as_ref().is_some_and(|(_, at)| at.elapsed() < RETRY);
        self.pending.is_none() && !has_just_failed
    }

    fn is_backup_due(&self, retention: BackupRetention, present: &LoadedState) -> bool {
        let Some(open) = &self.open else {
            return true;
        };

        // The clock may have been set back.
        let age = present.time.duration_since(open.backup.time).abs();
        let is_full = open.bytes >= open.budget.share(&open.backup);
        let key = self.key(&present.state);
        let is_outdated = open.encoder.form != present.state.form() || !has_key(&open.backup, key.as_ref());

        open.is_damaged || is_full || is_outdated || age >= retention.every
    }

    fn key(&self, state: &FrozenState) -> Option<BackupKey> {
        BackupEncryption::of(&self.keyring, state).map(|encryption| encryption.key)
    }

    /// Whether files may be created in the directory. An archive needs no such check, because it fails without its file.
    fn claim_directory(&mut self) -> bool {
        if let Err(failure) = self.target.known.claim(&self.target.directory) {
            self.failed = Some((failure, Instant::now()));
            return false;
        }

        true
    }

    fn append(&mut self, present: &LoadedState, retention: BackupRetention) -> Result<bool, Failure> {
        let Some(open) = &mut self.open else {
            return Ok(false);
        };

        let appended = open.append(present);
        let is_full = appended
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::StorageFull);
        let appended = appended.map_err(|error| failed(&open.backup.archive(), &error));

        let can_continue = match &appended {
            Ok(is_complete) => *is_complete,
            // An upload can be repeated. A file may now end inside a frame, which `resumed` cuts off.
            Err(_) => is_url(&self.target.directory) && !is_full,
        };

        if !can_continue {
            self.open = None;
        }

        // The thread of a new backup does the same.
        if is_full && self.pending.is_none() {
            self.unremoved = make_room(&self.store, &self.target, retention).err();
        }

        appended
    }

    fn resume(&mut self) {
        self.open = self.resumed();

        if self.open.is_some() {
            self.failed = None;
        }
    }

    /// Continues this server's last archive after its last whole frame.
    fn resumed(&self) -> Option<OpenArchive> {
        let running = RunningServer::of(&self.store);
        let backups = folder::existing(&self.target.directory, &running.cluster).ok()?;
        let histories = BackupHistory::all(&backups);
        let own_history = BackupHistory::own(&histories, &running)?;
        let backup = *own_history.scheduled_by(&running.server).last()?;
        let state = self.store.frozen();
        let key = self.key(&state);

        // Every writer of the destination can describe a backup without a key, and would get the changes in plain text.
        if !has_key(backup, key.as_ref()) || backup.is_archive_removed {
            return None;
        }

        let position = backup
            .reach(RestoreTarget::Latest)
            .and_then(ArchivePosition::whole)
            .ok()?;
        let revision = Revision(position.revision);

        let form = if position.hash.len() == SHA256_DIGITS {
            HashForm::Sha256
        } else {
            state.form()
        };

        // The archive must end in a state that this server has had.
        let hash = state.hashed_in(form).hash_at(revision)?;

        if hash.to_string() != position.hash {
            return None;
        }

        let archive = ArchiveSink::resume(&backup.archive(), position.bytes, backup.archive_format()).ok()?;

        Some(OpenArchive {
            backup: backup.clone(),
            archive,
            encoder: FrameEncoder {
                name: backup.name.clone(),
                form,
                key,
            },
            budget: self.target.budget(),
            end: (revision, hash),
            unsent: None,
            bytes: position.bytes,
            checked: None,
            is_damaged: false,
        })
    }
}

impl Drop for BackupWriter {
    /// Removes a snapshot that will get no description.
    fn drop(&mut self) {
        if let Some(PendingBackup { snapshot, .. }) = self.pending.take() {
            std::thread::spawn(move || snapshot.join().ok()?.ok()?.backup.remove().ok());
        }
    }
}

impl OpenArchive {
    /// Returns false if the history does not lead from the end of the archive to this state.
    fn append(&mut self, present: &LoadedState) -> io::Result<bool> {
        self.send()?;
        let present = &hashed_in(present, self.encoder.form);

        if self.end != end_of(&present.state) {
            let Some(frame) = self.encoder.frame(present, self.end) else {
                return Ok(false);
            };

            self.check_room(frame.len() as u64)?;
            self.unsent = Some((frame, end_of(&present.state)));
            self.send()?;
        }

        Ok(true)
    }

    fn check_room(&self, bytes: u64) -> io::Result<()> {
        if self.bytes > self.budget.archive_bytes_max(&self.backup) {
            return Err(io::Error::new(
                ErrorKind::StorageFull,
                "the archive has reached its limit, and waits for a new backup",
            ));
        }

        match file_system(&self.backup.archive())? {
            Some(disk) => check_room(&disk, bytes, BackupContent::Objects),
            None => Ok(()),
        }
    }

    fn check_if_due(&mut self, directory: &Path) {
        let (every, expected_bytes) = match self.checked {
            // The list of a store may lack its latest objects.
            Some((_, earlier_bytes)) if is_url(directory) => (CHECK_BUCKET_EVERY, earlier_bytes),
            _ => (CHECK_EVERY, self.bytes),
        };

        if self.is_damaged || self.checked.is_some_and(|(at, _)| at.elapsed() < every) {
            return;
        }

        // A destination that cannot be read says nothing about its files.
        let notes = DamageNotes::new(directory, &self.backup.cluster);
        let has_files = destination::has_files(&self.backup, expected_bytes).unwrap_or(true);

        self.is_damaged = !has_files || notes.has_damaged_objects(&self.backup).unwrap_or(false);
        self.checked = Some((Instant::now(), self.bytes));

        if self.is_damaged {
            tracing::warn!(
                name = self.backup.name,
                "a file of the last backup is missing or damaged, writing a new backup"
            );
        }
    }

    fn send(&mut self) -> io::Result<()> {
        if let Some((frame, end)) = &self.unsent {
            self.archive.append(frame)?;

            self.end = *end;
            self.bytes += frame.len() as u64;
            self.unsent = None;
        }

        Ok(())
    }
}

impl PendingBackup {
    fn begin(
        store: Store,
        target: BackupTarget,
        retention: BackupRetention,
        encryption: Option<BackupEncryption>,
        confirmed: LoadedState,
    ) -> Result<Self, Failure> {
        let running = RunningServer::of(&store);

        let encoder = FrameEncoder {
            name: Backup::name_at(confirmed.time, &running.server),
            form: confirmed.state.form(),
            key: encryption.as_ref().map(|encryption| encryption.key.clone()),
        };

        let end = end_of(&confirmed.state);
        let writing = move || {
            snapshot(
                &store,
                &running,
                &target,
                retention,
                encryption.as_ref(),
                &confirmed,
            )
        };

        let snapshot = std::thread::Builder::new()
            .name("backup".into())
            .spawn(writing)
            .step("cannot start a backup")?;

        Ok(Self {
            snapshot,
            frames: Vec::new(),
            encoder,
            end,
        })
    }

    fn follow(&mut self, present: &LoadedState) {
        let present = &hashed_in(present, self.encoder.form);

        if self.end != end_of(&present.state)
            && let Some(frame) = self.encoder.frame(present, self.end)
        {
            self.frames.extend(frame);
            self.end = end_of(&present.state);
        }
    }

    /// Finishing waits for the snapshot, and so stops the frames from growing further.
    fn should_finish(&self) -> bool {
        self.snapshot.is_finished() || self.frames.len() > WAITING_BYTES_MAX
    }

    /// Also returns why old backups were not removed.
    fn finish(self, target: &BackupTarget) -> Result<(OpenArchive, Option<Failure>), Failure> {
        let WrittenSnapshot { backup, unremoved } = self
            .snapshot
            .join()
            .map_err(|_| Failure::new(FailureCode::Other, "the backup was interrupted"))??;

        let backup = Backup {
            scheduled: true,
            ..backup
        };

        let archive = match publish(&backup, &self.frames) {
            Ok(archive) => archive,
            Err(failure) => {
                // The first error is the one to report.
                let _ = backup.remove();
                return Err(failure);
            }
        };

        tracing::info!(
            name = backup.name,
            revision = backup.revision,
            bytes = backup.bytes,
            "wrote a backup"
        );

        let open = OpenArchive {
            backup,
            archive,
            encoder: self.encoder,
            budget: target.budget(),
            end: self.end,
            unsent: None,
            bytes: self.frames.len() as u64,
            checked: Some((Instant::now(), 0)),
            is_damaged: false,
        };

        Ok((open, unremoved))
    }
}

impl FrameEncoder {
    /// The time is rounded up, so that no change seems earlier than it was.
    fn frame(&self, present: &LoadedState, after: ArchivedStateId) -> Option<Vec<u8>> {
        let mut frame = present.state.frame(after, present.time.as_millisecond() + 1)?;

        if let Some(key) = &self.key {
            frame = format::encrypt_frame(frame, &present.state, after.0, key, &self.name);
        }

        Some(frame.encode())
    }
}

fn has_key(backup: &Backup, key: Option<&BackupKey>) -> bool {
    backup.key.as_deref() == key.map(BackupKey::id)
}

/// The description comes last, because readers find a backup by it.
fn publish(backup: &Backup, frames: &[u8]) -> Result<ArchiveSink, Failure> {
    let path = backup.archive();
    let archive =
        ArchiveSink::create(&path, frames, backup.archive_format()).map_err(|error| failed(&path, &error))?;
    backup.save()?;
    Ok(archive)
}

/// Makes room, and writes the snapshot of a scheduled backup.
fn snapshot(
    store: &Store,
    running: &RunningServer,
    target: &BackupTarget,
    retention: BackupRetention,
    encryption: Option<&BackupEncryption>,
    confirmed: &LoadedState,
) -> Result<WrittenSnapshot, Failure> {
    let directory = &target.directory;
    let backups = folder::existing(directory, &running.cluster)?;

    if backups.is_empty() {
        destination::probe(directory)?;
    }

    let lineage = lineage(store, &backups)?;
    let histories = BackupHistory::all(&backups);

    let servers: Vec<String> = store
        .servers()
        .iter()
        .map(|member| member.id.to_string())
        .collect();

    let mut unremoved = None;

    // A history that begins with this backup has nothing to replace the others with.
    if let Some(own) = BackupHistory::own(&histories, running)
        && own.rewinds() == lineage.rewinds
    {
        let server_backups = pruning::ServerBackups {
            histories: &histories,
            own,
            server: &running.server,
            servers: &servers,
        };

        let expired = server_backups.expired(retention, confirmed.time, &Backup::reach);

        let removed = expired.and_then(|expired| expired.into_iter().try_for_each(Backup::remove));
        unremoved = removed.and(make_room(store, target, retention)).err();
    }

    if let Some(failure) = &unremoved {
        tracing::warn!(%failure, "cannot remove an old backup");
    }

    let backup = Backup::begin(directory, confirmed, &running.server, lineage, encryption)?;
    Ok(WrittenSnapshot { backup, unremoved })
}

/// Gives up the oldest archives of this server, if they leave no room for a further one.
fn make_room(store: &Store, target: &BackupTarget, retention: BackupRetention) -> Result<(), Failure> {
    let running = RunningServer::of(store);
    let backups = folder::existing(&target.directory, &running.cluster)?;
    let histories = BackupHistory::all(&backups);

    let Some(history) = BackupHistory::own(&histories, &running) else {
        return Ok(());
    };

    let own = history.scheduled_by(&running.server);
    target
        .budget()
        .make_room(&target.directory, &own, retention.every)
}

/// The history of a new backup of this server, which a quorum has confirmed since its start.
pub(crate) fn lineage(store: &Store, existing: &[Backup]) -> Result<BackupLineage, Failure> {
    // The state is read after the archive, which may still grow.
    let is_lost = |reach: &ArchivePosition| {
        let state = store.frozen();
        let revision = Revision(reach.revision);
        revision > state.view().revision() || state.contradicts(revision, &reach.hash)
    };

    let is_alone = store.members().len() == 1;

    history::lineage(
        existing,
        &RunningServer::of(store),
        &|reach| is_alone && is_lost(reach),
        &Backup::reach,
    )
}

fn hashed_in(present: &LoadedState, form: HashForm) -> LoadedState {
    LoadedState {
        state: present.state.hashed_in(form),
        time: present.time,
    }
}

fn end_of(state: &FrozenState) -> ArchivedStateId {
    (state.view().revision(), state.view().hash())
}

#[cfg(test)]
mod tests;
