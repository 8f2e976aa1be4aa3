//! The backups and the archive of one server in one directory. All functions block.
//!
//! Another thread writes the snapshot of a new backup, and the previous archive continues meanwhile. The new backup appears
//! with all frames since its snapshot, so the last backup of a server always reaches furthest. An archive keeps the form
//! of hash that its snapshot has, also after the feature level was raised.

use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use command::failure::{Failure, FailureCode, FailureContext as _};
use jiff::Timestamp;
use raft_store::backup::FrozenState;
use raft_store::{HashForm, Revision, StateHash, Store};

use crate::destination::{self, DamageNotes, KnownDirectory};
use crate::files::{ArchiveSink, is_url};
use crate::folder::{self, ArchivePosition, Backup, BackupLineage, LoadedState, failed};
use crate::history::{self, BackupHistory, RunningServer};
use crate::moment::RestoreTarget;
use crate::pruning::{self, BackupRetention};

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
    pub(crate) directory: PathBuf,
    known: KnownDirectory,
    open: Option<OpenArchive>,
    pending: Option<PendingBackup>,
    /// Why and when the last new backup has failed.
    failed: Option<(Failure, Instant)>,
    /// Why the archive has stopped, until one has all changes again.
    stopped: Option<Failure>,
}

/// The archive that is being written.
struct OpenArchive {
    backup: Backup,
    archive: ArchiveSink,
    form: HashForm,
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
    snapshot: JoinHandle<Result<Backup, Failure>>,
    frames: Vec<u8>,
    form: HashForm,
    end: ArchivedStateId,
}

impl BackupWriter {
    pub(crate) fn new(store: Store, directory: PathBuf, known: KnownDirectory) -> Self {
        Self {
            store,
            directory,
            known,
            open: None,
            pending: None,
            failed: None,
            stopped: None,
        }
    }

    /// Why no new backup or no frame is written. The archive may continue without new backups.
    pub(crate) fn failure(&self) -> Option<Failure> {
        match &self.failed {
            Some((failure, _)) => Some(failure.clone()),
            None => self.stopped.clone(),
        }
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

        let mut archived = self.append(&present);

        if let Some(open) = &mut self.open {
            open.check_if_due(&self.directory);
        }

        if let Some(confirmed) = confirmed
            && self.is_backup_due(retention, &present)
            && self.claim_directory()
        {
            let pending =
                PendingBackup::begin(self.store.clone(), self.directory.clone(), retention, confirmed)?;
            self.pending = Some(pending);
        }

        if let Some(pending) = &mut self.pending {
            pending.follow(&present);
        }

        // The new backup replaces the open one only when it has its snapshot and all frames since.
        if let Some(pending) = self.pending.take_if(|pending| is_last || pending.should_finish()) {
            match pending.finish() {
                Ok(open) => {
                    let present_end = end_of(&present.state.hashed_in(open.form));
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
        open.is_damaged || open.form != present.state.form() || age >= retention.every
    }

    /// Whether files may be created in the directory. An archive needs no such check, because it fails without its file.
    fn claim_directory(&mut self) -> bool {
        if let Err(failure) = self.known.claim(&self.directory) {
            self.failed = Some((failure, Instant::now()));
            return false;
        }

        true
    }

    fn append(&mut self, present: &LoadedState) -> Result<bool, Failure> {
        let Some(open) = &mut self.open else {
            return Ok(false);
        };

        let appended = open.append(present);

        let can_continue = match &appended {
            Ok(is_complete) => *is_complete,
            // An upload can be repeated. A file may now end inside a frame, which `resumed` cuts off.
            Err(_) => is_url(&self.directory),
        };

        if !can_continue {
            self.open = None;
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
        let backups = folder::existing(&self.directory, &running.cluster).ok()?;
        let histories = BackupHistory::all(&backups);
        let own_history = BackupHistory::own(&histories, &running)?;
        let backup = *own_history.scheduled_by(&running.server).last()?;

        let position = backup
            .reach(RestoreTarget::Latest)
            .and_then(ArchivePosition::whole)
            .ok()?;
        let revision = Revision(position.revision);
        let state = self.store.frozen();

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

        let archive = ArchiveSink::resume(&backup.archive(), position.bytes).ok()?;

        Some(OpenArchive {
            backup: backup.clone(),
            archive,
            form,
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
            std::thread::spawn(move || snapshot.join().ok()?.ok()?.remove().ok());
        }
    }
}

impl OpenArchive {
    /// Returns false if the history does not lead from the end of the archive to this state.
    fn append(&mut self, present: &LoadedState) -> Result<bool, Failure> {
        self.send()?;
        let present = &hashed_in(present, self.form);

        if self.end != end_of(&present.state) {
            let Some(frame) = frame(present, self.end) else {
                return Ok(false);
            };

            self.unsent = Some((frame, end_of(&present.state)));
            self.send()?;
        }

        Ok(true)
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

    fn send(&mut self) -> Result<(), Failure> {
        if let Some((frame, end)) = &self.unsent {
            self.archive
                .append(frame)
                .map_err(|error| failed(&self.backup.archive(), &error))?;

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
        directory: PathBuf,
        retention: BackupRetention,
        confirmed: LoadedState,
    ) -> Result<Self, Failure> {
        let form = confirmed.state.form();
        let end = end_of(&confirmed.state);
        let writing = move || snapshot(&store, &directory, retention, &confirmed);

        let snapshot = std::thread::Builder::new()
            .name("backup".into())
            .spawn(writing)
            .step("cannot start a backup")?;

        Ok(Self {
            snapshot,
            frames: Vec::new(),
            form,
            end,
        })
    }

    fn follow(&mut self, present: &LoadedState) {
        let present = &hashed_in(present, self.form);

        if self.end != end_of(&present.state)
            && let Some(frame) = frame(present, self.end)
        {
            self.frames.extend(frame);
            self.end = end_of(&present.state);
        }
    }

    /// Finishing waits for the snapshot, and so stops the frames from growing further.
    fn should_finish(&self) -> bool {
        self.snapshot.is_finished() || self.frames.len() > WAITING_BYTES_MAX
    }

    fn finish(self) -> Result<OpenArchive, Failure> {
        let backup = self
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

        Ok(OpenArchive {
            backup,
            archive,
            form: self.form,
            end: self.end,
            unsent: None,
            bytes: self.frames.len() as u64,
            checked: Some((Instant::now(), 0)),
            is_damaged: false,
        })
    }
}

/// The description comes last, because readers find a backup by it.
fn publish(backup: &Backup, frames: &[u8]) -> Result<ArchiveSink, Failure> {
    let path = backup.archive();
    let archive = ArchiveSink::create(&path, frames).map_err(|error| failed(&path, &error))?;
    backup.save()?;
    Ok(archive)
}

/// Makes room, and writes the snapshot of a scheduled backup.
fn snapshot(
    store: &Store,
    directory: &Path,
    retention: BackupRetention,
    confirmed: &LoadedState,
) -> Result<Backup, Failure> {
    let running = RunningServer::of(store);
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

    // A history that begins with this backup has nothing to replace the others with.
    if let Some(own) = BackupHistory::own(&histories, &running)
        && own.rewinds() == lineage.rewinds
    {
        let server_backups = pruning::ServerBackups {
            histories: &histories,
            own,
            server: &running.server,
            servers: &servers,
        };

        let expired = server_backups.expired(retention, confirmed.time, &Backup::reach);

        if let Err(failure) = expired.and_then(|expired| expired.into_iter().try_for_each(Backup::remove)) {
            tracing::warn!(%failure, "cannot remove an old backup");
        }
    }

    Backup::begin(directory, confirmed, &running.server, lineage)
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

/// The time is rounded up, so that no change seems earlier than it was.
fn frame(present: &LoadedState, after: ArchivedStateId) -> Option<Vec<u8>> {
    present
        .state
        .frame(after, present.time.as_millisecond() + 1)
        .map(|frame| frame.encode())
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;
    use nix::sys::stat::Mode;
    use raft_store::{Env, Key, StoreOptions, StoredObject, Transaction, WriteOperation};

    use super::*;

    async fn write(store: &Store) -> u64 {
        let object = StoredObject {
            key: Key::new("configmaps", "default", "one"),
            uid: "1".into(),
            version: "v1".into(),
            sealing: None,
            labels: Vec::new(),
            attributes: Vec::new(),
            owners: Vec::new(),
            metadata: 0..0,
            revision_at: 0,
            bytes: "{}".into(),
        };

        store
            .propose(Transaction {
                operations: vec![WriteOperation::Put(object)],
                ..Transaction::default()
            })
            .await
            .unwrap();

        store.revision().0
    }

    /// Each backup seems to be from 1970, so the next one is due at once.
    fn step(writer: &mut BackupWriter, has_quorum: bool, is_last: bool) -> Result<bool, Failure> {
        let time = Timestamp::from_second(writer.store.revision().0 as i64).unwrap();

        let confirmed = has_quorum.then(|| LoadedState {
            state: writer.store.frozen(),
            time,
        });

        writer.step(
            BackupRetention {
                every: SignedDuration::from_secs(10),
                keep: SignedDuration::MAX,
            },
            confirmed,
            is_last,
        )
    }

    #[tokio::test]
    async fn no_revision_is_missing_when_the_form_of_the_hash_changes() {
        let store = Store::open(StoreOptions::in_memory(), Env::system())
            .await
            .unwrap();

        let dir = std::env::temp_dir().join(format!("kontiki-writer-forms-{}", std::process::id()));
        let first = write(&store).await;

        assert!(
            step(
                &mut BackupWriter::new(store.clone(), dir.clone(), KnownDirectory::default()),
                true,
                true
            )
            .unwrap()
        );

        write(&store).await;
        assert_eq!(store.frozen().form(), HashForm::Sha256);
        store.raise_feature_level().await.unwrap();
        write(&store).await;

        // Also a writer that starts after the change continues the archive.
        let mut writer = BackupWriter::new(store.clone(), dir.clone(), KnownDirectory::default());
        writer.open = writer.resumed();
        assert!(step(&mut writer, false, true).unwrap());
        let last = write(&store).await;

        let confirmed = LoadedState {
            state: store.frozen(),
            time: Timestamp::now(),
        };

        let never = BackupRetention {
            every: SignedDuration::MAX,
            keep: SignedDuration::MAX,
        };

        assert!(writer.step(never, Some(confirmed), true).unwrap());

        let [old, new] = &folder::list(&dir).unwrap()[..] else {
            panic!("no new backup has begun")
        };

        for revision in first..=last {
            assert_eq!(
                old.load(RestoreTarget::Revision(revision))
                    .unwrap()
                    .state
                    .view()
                    .revision()
                    .0,
                revision
            );
        }

        assert_eq!(
            new.load(RestoreTarget::Latest).unwrap().state.form(),
            HashForm::Xxh3
        );

        std::fs::remove_dir_all(&dir).unwrap();
    }

    /// The archive used to go on until the next backup was due, although none of its frames could be restored.
    #[tokio::test]
    async fn a_new_backup_follows_damage_to_the_open_one() {
        let store = Store::open(StoreOptions::in_memory(), Env::system())
            .await
            .unwrap();

        let never = BackupRetention {
            every: SignedDuration::MAX,
            keep: SignedDuration::MAX,
        };

        let step = |writer: &mut BackupWriter| {
            let confirmed = LoadedState {
                state: store.frozen(),
                time: Timestamp::from_second(store.revision().0 as i64).unwrap(),
            };

            if let Some(open) = &mut writer.open {
                open.checked = None;
            }

            assert!(writer.step(never, Some(confirmed), true).unwrap());
            writer.backup().unwrap()
        };

        for damaged in ["nothing", "json", "snapshot", "archive", "verification"] {
            let dir = tempfile::tempdir().unwrap();
            let mut writer = BackupWriter::new(store.clone(), dir.path().into(), KnownDirectory::default());
            step(&mut writer);
            write(&store).await;
            let first = step(&mut writer);

            match damaged {
                "nothing" => {}
                "verification" => {
                    let failure = Failure::new(FailureCode::Damaged, "a flipped bit");
                    let notes = DamageNotes::new(dir.path(), &first.cluster);
                    notes.record(destination::VerifiedPart::Objects, &first, Some(&failure));
                }
                extension => std::fs::write(first.archive().with_extension(extension), "x").unwrap(),
            }

            let revision = write(&store).await;
            let last = step(&mut writer);
            let loaded = last.load(RestoreTarget::Latest).unwrap();

            assert_eq!(last.name == first.name, damaged == "nothing", "{damaged}");
            assert_eq!(loaded.state.view().revision().0, revision);
        }
    }

    #[tokio::test]
    async fn the_archive_continues_without_a_quorum_and_while_a_snapshot_is_written() {
        let store = Store::open(StoreOptions::in_memory(), Env::system())
            .await
            .unwrap();

        let dir = std::env::temp_dir().join(format!("kontiki-writer-{}", std::process::id()));

        let end = |backup: &Backup| {
            backup
                .load(RestoreTarget::Latest)
                .unwrap()
                .state
                .view()
                .revision()
                .0
        };

        let mut writer = BackupWriter::new(store.clone(), dir.clone(), KnownDirectory::default());
        assert!(!step(&mut writer, false, true).unwrap() && !dir.exists());
        assert!(step(&mut writer, true, true).unwrap());
        let revision = write(&store).await;
        assert!(step(&mut writer, false, true).unwrap());

        let [first] = &folder::list(&dir).unwrap()[..] else {
            panic!("a backup without a quorum")
        };

        assert_eq!(end(first), revision);

        // The next backup waits while it lists the directory.
        let pipe = dir.join("slow.json");
        nix::unistd::mkfifo(&pipe, Mode::S_IRWXU).unwrap();
        std::fs::write(pipe.with_extension("snapshot"), "").unwrap();
        assert!(step(&mut writer, true, false).unwrap());
        let revision = write(&store).await;
        assert!(step(&mut writer, true, false).unwrap());
        assert_eq!(end(first), revision);
        std::fs::write(&pipe, "").unwrap();
        std::fs::remove_file(&pipe).unwrap();
        assert!(step(&mut writer, false, true).unwrap());
        let second = folder::list(&dir).unwrap().pop().unwrap();
        assert_eq!((second.revision, end(&second)), (revision - 1, revision));

        // A failure is reported until an archive has the changes.
        std::fs::remove_dir_all(&dir).unwrap();
        write(&store).await;
        assert!(step(&mut writer, false, false).is_err());
        assert!(!step(&mut writer, false, false).unwrap() && writer.failure().is_some());
        assert!(step(&mut writer, true, true).unwrap() && writer.failure().is_none());
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
