//! Snapshots: the state, its history and its log position in one file.
//!
//! ```text
//! magic, format version
//! header record, object records, change records     each preceded by its length
//! checksum of everything before                     32 bytes
//! ```
//!
//! From [`mvcc::earlier_levels::COMPACT_STATE`] on, XXH3-128 replaces SHA-256 in the checksum and the state hash, and objects may be edits of
//! earlier ones; see [`mvcc::records`]. Only the header says so.
//!
//! A file gets its final name only after it is complete and synced to disk. A snapshot is used only if its checksum,
//! its record counts and the hash of the restored state are correct.
//!
//! Upstream: `go.etcd.io/etcd/server/v3/etcdserver/api/snap`.

mod incoming;
#[cfg(test)]
mod tests;
mod verifier;

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use mvcc::earlier_levels::LEVELED_SNAPSHOTS;
use mvcc::records::{self, StateRestorer};
use mvcc::{Checksum, HashForm, Revision, StoreState};
use openraft::RaftSnapshotBuilder;
use prost::Message;
use proto::FORMAT_VERSION;
use proto::store as wire;

pub(crate) use self::incoming::IncomingSnapshot;
use self::incoming::SpooledSnapshot;
use self::verifier::SnapshotVerifier;
use super::convert::{self, damaged};
use super::memory_snapshot::MemorySnapshot;
use super::types::{LogId, SnapshotMeta, StoredMembership, TypeConfig};
use crate::alarm::PanicAlarm;
use crate::housekeeping::LONG_LOG_BYTES;
use crate::volume::FILE_MODE;

const MAGIC: &[u8; 8] = b"KNTKSNAP";

/// Length of the magic and the format version.
pub(crate) const HEAD: usize = MAGIC.len() + 1;

/// The format of a snapshot whose header names a feature level above 0, see [`LEVELED_SNAPSHOTS`]. Otherwise it
/// is the same as [`FORMAT_VERSION`].
const FORMAT_LEVELED: u8 = 2;

/// The extension of a snapshot that is being received. Earlier versions also used it for those that they built.
const UNFINISHED: &str = "tmp";

/// The size of the reads and writes of a file.
const BUFFER_BYTES: usize = 64 << 10;

/// Length of the checksum in bytes.
pub(crate) const CHECKSUM: usize = 32;

/// The storage for the current snapshot. Clones share it.
#[derive(Debug, Clone)]
pub(crate) enum SnapshotStorage {
    /// In a directory.
    Dir(PathBuf),
    /// In memory, as long as a clone of the storage exists.
    Memory(MemorySnapshot),
    /// Not encoded: a frozen copy of the state, which shares the unchanged objects with the current state.
    Frozen(Arc<Mutex<Option<Box<SnapshotContents>>>>),
}

/// The bytes of one snapshot.
#[derive(Debug, Clone)]
pub(crate) enum SnapshotBytes {
    File(PathBuf),
    /// Received from another member and not installed yet.
    Spooled(Arc<SpooledSnapshot>),
    Memory(Bytes),
    Frozen(Box<SnapshotContents>),
}

/// The content of a snapshot.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotContents {
    pub(crate) state: StoreState,
    pub(crate) last_applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
}

pub(crate) type RaftSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotBytes>;

impl SnapshotBytes {
    pub(crate) fn reader(&self) -> io::Result<Box<dyn Read + Send>> {
        match self {
            Self::File(path) => Ok(Box::new(BufReader::with_capacity(
                BUFFER_BYTES,
                File::open(path)?,
            ))),
            Self::Spooled(spooled) => Ok(Box::new(BufReader::with_capacity(
                BUFFER_BYTES,
                File::open(spooled.path())?,
            ))),
            Self::Memory(bytes) => Ok(Box::new(io::Cursor::new(bytes.clone()))),
            Self::Frozen(contents) => {
                let mut bytes = Vec::new();
                encode(contents, &mut bytes)?;
                Ok(Box::new(io::Cursor::new(bytes)))
            }
        }
    }

    /// Reads and verifies the whole snapshot.
    pub(crate) fn load(&self) -> io::Result<SnapshotContents> {
        match self {
            Self::Frozen(contents) => Ok((**contents).clone()),
            Self::File(_) | Self::Spooled(_) | Self::Memory(_) => {
                let contents = decode(self.reader()?)?;
                let form = HashForm::at(contents.state.feature_level());

                Ok(SnapshotContents {
                    state: contents.state.hashed_in(form),
                    ..contents
                })
            }
        }
    }

    fn meta(&self) -> io::Result<SnapshotMeta> {
        if let Self::Frozen(contents) = self {
            return Ok(contents.meta());
        }

        meta_of(read_header(self.reader()?)?.0)
    }

    /// Verifies a snapshot from another member and returns its metadata.
    pub(super) fn verified(&self) -> io::Result<SnapshotMeta> {
        match self {
            Self::Spooled(spooled) => Ok(spooled.meta().clone()),
            Self::Frozen(contents) => Ok(contents.meta()),
            Self::File(_) | Self::Memory(_) => {
                let mut verifier = SnapshotVerifier::default();
                io::copy(&mut self.reader()?, &mut verifier)?;
                verifier.finish()
            }
        }
    }
}

fn meta_of(header: wire::SnapshotHeader) -> io::Result<SnapshotMeta> {
    Ok(SnapshotMeta {
        last_log_id: header.last_applied.map(convert::read_position),
        last_membership: convert::read_stored_membership(header.membership.unwrap_or_default())?,
    })
}

impl SnapshotContents {
    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: self.last_applied,
            last_membership: self.membership.clone(),
        }
    }
}

impl SnapshotStorage {
    /// Snapshots in a directory. Incomplete files that a crash has left are removed.
    pub(crate) fn in_dir(dir: &Path) -> io::Result<Self> {
        fs::create_dir_all(dir)?;

        for file in fs::read_dir(dir)? {
            let path = file?.path();

            if path.extension().is_some_and(|extension| extension == UNFINISHED) {
                fs::remove_file(path)?;
            } else if path.file_name().is_some_and(durable::is_temporary) {
                // After a failure the store opens its directory again, while the previous engine may still write a snapshot.
                durable::remove_if_abandoned(&path);
            }
        }

        Ok(Self::Dir(dir.to_owned()))
    }

    pub(crate) fn nowhere() -> Self {
        Self::Frozen(Arc::default())
    }

    /// Whether saving and loading block on a disk.
    pub(super) fn waits(&self) -> bool {
        matches!(self, Self::Dir(_))
    }

    /// The newest snapshot.
    pub(crate) fn current(&self) -> io::Result<Option<RaftSnapshot>> {
        let Some(image) = self.newest()? else {
            return Ok(None);
        };

        Ok(Some(RaftSnapshot {
            meta: image.meta()?,
            snapshot: image,
        }))
    }

    /// Size of the newest snapshot in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        match self.newest() {
            Ok(Some(SnapshotBytes::File(path))) => fs::metadata(path).map_or(0, |metadata| metadata.len()),
            Ok(Some(SnapshotBytes::Memory(bytes))) => bytes.len() as u64,
            Ok(Some(SnapshotBytes::Spooled(_) | SnapshotBytes::Frozen(_)) | None) | Err(_) => 0,
        }
    }

    /// About the size that the newest snapshot would have without edits. The work of writing it depends on that.
    pub(crate) fn whole_bytes(&self) -> u64 {
        let header = match self.newest() {
            Ok(Some(image @ (SnapshotBytes::File(_) | SnapshotBytes::Memory(_)))) => {
                image.reader().and_then(read_header).ok()
            }
            _ => None,
        };

        header
            .map_or(0, |(header, _)| header.whole_bytes)
            .max(self.bytes())
    }

    /// The size that decides when the next snapshot is due. Edits make snapshots no more frequent than the limit of the log does.
    pub(crate) fn paced_bytes(&self) -> u64 {
        self.whole_bytes().min(LONG_LOG_BYTES).max(self.bytes())
    }

    /// Writes a snapshot, syncs it and makes it the current one.
    pub(crate) fn save(&self, contents: &SnapshotContents) -> io::Result<SnapshotBytes> {
        if let Self::Frozen(current) = self {
            let contents = Box::new(contents.clone());
            let mut current = lock(current);

            if current
                .as_ref()
                .is_none_or(|current| current.last_applied <= contents.last_applied)
            {
                *current = Some(contents.clone());
            }

            return Ok(SnapshotBytes::Frozen(contents));
        }

        self.install(contents.last_applied, |writer| encode(contents, writer))
    }

    /// Takes over a verified snapshot that came from elsewhere.
    pub(crate) fn adopt(
        &self,
        image: &SnapshotBytes,
        contents: &SnapshotContents,
    ) -> io::Result<SnapshotBytes> {
        if let (Self::Dir(dir), SnapshotBytes::File(path)) = (self, image)
            && path.parent() == Some(dir)
        {
            return Ok(image.clone());
        }

        if let (Self::Dir(dir), SnapshotBytes::Spooled(_)) = (self, image) {
            let adopted = self.adopt_file(dir, image, contents)?;
            remove_older(dir)?;
            return Ok(adopted);
        }

        if let Self::Frozen(_) = self {
            return self.save(contents);
        }

        let copy = |mut writer: &mut dyn Write| io::copy(&mut image.reader()?, &mut writer).map(drop);
        self.install(contents.last_applied, copy)
    }

    /// Replaces all snapshots, including newer ones: they were made from a wrong state.
    pub(crate) fn reset(&self, image: &SnapshotBytes, contents: &SnapshotContents) -> io::Result<()> {
        match self {
            Self::Frozen(current) => *lock(current) = None,
            Self::Memory(memory_snapshot) => memory_snapshot.replace(|_| Ok(None))?,
            Self::Dir(dir) => {
                let SnapshotBytes::File(kept) = self.adopt_file(dir, image, contents)? else {
                    unreachable!("a directory holds files")
                };

                // A crash in between leaves a newer snapshot. Its wrong state is then detected again.
                files(dir)?
                    .iter()
                    .filter(|path| **path != kept)
                    .try_for_each(fs::remove_file)?;

                return durable::sync_directory(dir);
            }
        }

        self.adopt(image, contents).map(drop)
    }

    /// Stores a snapshot under its final name in the directory.
    fn adopt_file(
        &self,
        dir: &Path,
        image: &SnapshotBytes,
        contents: &SnapshotContents,
    ) -> io::Result<SnapshotBytes> {
        let name = dir.join(file_name(contents.last_applied));

        if let SnapshotBytes::Spooled(spooled) = image {
            // The file is complete and synced, see `IncomingSnapshot`.
            durable::rename(spooled.path(), &name)?;
            return Ok(SnapshotBytes::File(name));
        }

        write_file(&name, |writer| {
            io::copy(&mut image.reader()?, writer)?;
            Ok(())
        })?;

        Ok(SnapshotBytes::File(name))
    }

    fn install(
        &self,
        last_applied: Option<LogId>,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<SnapshotBytes> {
        match self {
            Self::Frozen(_) => unreachable!("a frozen state is never written"),
            Self::Memory(memory_snapshot) => {
                let mut bytes = Vec::new();
                write(&mut bytes)?;
                let bytes = Bytes::from(bytes);

                memory_snapshot.replace(|kept| {
                    let before = kept
                        .clone()
                        .map(|bytes| SnapshotBytes::Memory(bytes).meta())
                        .transpose()?;

                    let is_newer = before.is_none_or(|before| before.last_log_id <= last_applied);
                    Ok(if is_newer { Some(bytes.clone()) } else { kept })
                })?;

                Ok(SnapshotBytes::Memory(bytes))
            }
            Self::Dir(dir) => {
                let path = dir.join(file_name(last_applied));
                write_file(&path, write)?;
                remove_older(dir)?;
                Ok(SnapshotBytes::File(path))
            }
        }
    }

    fn newest(&self) -> io::Result<Option<SnapshotBytes>> {
        match self {
            Self::Frozen(current) => Ok(lock(current).clone().map(SnapshotBytes::Frozen)),
            Self::Memory(memory_snapshot) => Ok(memory_snapshot.snapshot().map(SnapshotBytes::Memory)),
            // The name begins with the log index, so the greatest name is the newest snapshot.
            Self::Dir(dir) => Ok(files(dir)?.into_iter().max().map(SnapshotBytes::File)),
        }
    }
}

fn write_file(path: &Path, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
    durable::write_with(path, FILE_MODE, |file| {
        let mut writer = BufWriter::with_capacity(BUFFER_BYTES, file);
        write(&mut writer)?;
        writer.flush()
    })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic while the lock is held")
}

fn file_name(last_applied: Option<LogId>) -> String {
    let (index, term) = last_applied.map_or((0, 0), |id| (id.index(), id.committed_leader_id().term));
    format!("{index:020}-{term}.snapshot")
}

fn files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(dir)?.map(|file| file.map(|file| file.path()));
    let is_snapshot = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "snapshot");

    paths
        .filter(|path| path.as_ref().is_ok_and(is_snapshot))
        .collect()
}

/// Removes all snapshots but the newest, which is not always the one that was written last: a snapshot that this member
/// builds may be finished after a newer one has arrived from the leader and the log has been purged up to that one.
fn remove_older(dir: &Path) -> io::Result<()> {
    let mut files = files(dir)?;
    files.sort();
    files.pop();
    files.iter().try_for_each(fs::remove_file)
}

/// Builds a snapshot from a frozen state, without blocking the apply task.
pub(crate) struct SnapshotBuilder {
    pub(super) snapshots: SnapshotStorage,
    pub(super) contents: SnapshotContents,
    pub(super) alarm: PanicAlarm,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotBytes;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let snapshots = self.snapshots.clone();
        let contents = self.contents.clone();
        let guard = self.alarm.guard("the snapshot builder");

        let image = if snapshots.waits() {
            let save = move || {
                let _guard = guard;
                snapshots.save(&contents)
            };

            let save = tasks::spawn_blocking(save);
            save.await.map_err(io::Error::other)??
        } else {
            snapshots.save(&contents)?
        };

        Ok(RaftSnapshot {
            meta: self.contents.meta(),
            snapshot: image,
        })
    }
}

pub(super) fn encode(contents: &SnapshotContents, writer: &mut dyn Write) -> io::Result<()> {
    let form = HashForm::at(contents.state.feature_level());
    let state = &contents.state.clone().hashed_in(form);

    let (hash_form, whole_bytes) = match form {
        HashForm::Xxh3 => (
            form as u32,
            (state.view().bytes() + state.history().bytes()) as u64,
        ),
        HashForm::Sha256 => (0, 0),
    };

    let header = wire::SnapshotHeader {
        revision: state.revision().0,
        compacted: state.history().oldest().0,
        feature_level: state.feature_level(),
        entries: state.view().len() as u64,
        changes: state.history().len() as u64,
        state_hash: Bytes::copy_from_slice(&state.hash().to_bytes()),
        last_applied: contents.last_applied.as_ref().map(convert::position),
        membership: Some(convert::stored_membership(&contents.membership)),
        id: file_name(contents.last_applied),
        whole_bytes,
        hash_form,
    };

    let mut writer = HashingStream {
        inner: writer,
        hash: Checksum::new(form),
    };

    writer.write_all(MAGIC)?;

    writer.write_all(&[if state.feature_level() >= LEVELED_SNAPSHOTS {
        FORMAT_LEVELED
    } else {
        FORMAT_VERSION
    }])?;

    write_record(&mut writer, &header.encode_to_vec())?;
    records::write(state, |record| write_record(&mut writer, record))?;
    writer.inner.write_all(&writer.hash.value())
}

/// Verifies a snapshot in small pieces, then decodes and encodes it again.
pub(super) fn again(file: &[u8]) -> io::Result<Vec<u8>> {
    /// So small that every part of a snapshot is split somewhere.
    const PIECE: usize = 7;
    let mut verifier = SnapshotVerifier::default();
    file.chunks(PIECE).try_for_each(|piece| verifier.take(piece))?;
    verifier.finish()?;
    let mut bytes = Vec::new();
    encode(&decode(file)?, &mut bytes)?;
    Ok(bytes)
}

/// The hash of the state has the form that the file uses, as the description and the archive of a backup do.
pub(super) fn decode(reader: impl Read) -> io::Result<SnapshotContents> {
    let (header, mut reader) = read_header(reader)?;

    let mut restorer = read_objects(
        &mut reader,
        StateRestorer::new(header.feature_level),
        header.entries,
    )?;

    for _ in 0..header.changes {
        restorer.change(read_record(&mut reader)?).map_err(invalid)?;
    }

    let mut checksum = [0; CHECKSUM];
    reader.inner.read_exact(&mut checksum)?;

    if reader.hash.value() != checksum {
        return Err(damaged("a snapshot has a wrong checksum"));
    }

    let state = restorer
        .finish(Revision(header.revision), Revision(header.compacted))
        .map_err(invalid)?;

    let state = state.hashed_in(reader.hash.form());

    if state.hash().to_bytes()[..] != header.state_hash[..] {
        return Err(damaged("a snapshot has a wrong state hash"));
    }

    Ok(SnapshotContents {
        state,
        last_applied: header.last_applied.map(convert::read_position),
        membership: convert::read_stored_membership(header.membership.unwrap_or_default())?,
    })
}

/// For many objects, a second thread restores them while this one reads the file and computes its checksum.
fn read_objects(
    reader: &mut impl Read,
    mut restorer: StateRestorer,
    count: u64,
) -> io::Result<StateRestorer> {
    const BATCH: u64 = 1024;

    let restore = move |batches: &mut dyn Iterator<Item = io::Result<Vec<Bytes>>>| {
        for batch in batches {
            batch?
                .iter()
                .try_for_each(|entry| restorer.entry(entry))
                .map_err(invalid)?;
        }

        Ok(restorer)
    };

    let mut batches = (0..count.div_ceil(BATCH)).map(|at| {
        (0..BATCH.min(count - at * BATCH))
            .map(|_| read_record(reader))
            .collect()
    });

    if count <= 2 * BATCH {
        return restore(&mut batches);
    }

    std::thread::scope(|scope| {
        let (sender, receiver) = std::sync::mpsc::sync_channel(2);

        let restoring =
            std::thread::Builder::new().spawn_scoped(scope, move || restore(&mut receiver.into_iter()))?;

        // The other thread ends at the first error, and returns it.
        let _ = batches.try_for_each(move |batch| sender.send(batch));

        restoring
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Also returns the reader of the records that follow.
fn read_header<R: Read>(mut reader: R) -> io::Result<(wire::SnapshotHeader, HashingStream<R>)> {
    let mut head = [0; HEAD];
    reader.read_exact(&mut head)?;
    check_head(&head)?;
    let (header, hash) = checked_header(&head, &read_record(&mut reader)?)?;
    Ok((header, HashingStream { inner: reader, hash }))
}

/// Checks the magic and the format version.
pub(crate) fn check_head(head: &[u8]) -> io::Result<()> {
    match head.strip_prefix(MAGIC) {
        Some([FORMAT_VERSION | FORMAT_LEVELED]) => Ok(()),
        _ => Err(damaged("the file is not a snapshot, or its format is unknown")),
    }
}

/// Checks that this version supports the feature level of a snapshot, and that the format belongs to that level. Returns the header
/// and the checksum up to its end.
fn checked_header(head: &[u8], record: &[u8]) -> io::Result<(wire::SnapshotHeader, Checksum)> {
    let header = wire::SnapshotHeader::decode(record).map_err(invalid)?;
    convert::check_supported(header.feature_level)?;

    let form = if header.hash_form == 0 {
        HashForm::Sha256
    } else {
        HashForm::at(header.feature_level)
    };

    let is_leveled = head.last() == Some(&FORMAT_LEVELED);

    if is_leveled != (header.feature_level >= LEVELED_SNAPSHOTS) || header.hash_form.max(1) != form as u32 {
        return Err(damaged(
            "the format of a snapshot does not match its feature level",
        ));
    }

    let mut hashing = HashingStream {
        inner: io::sink(),
        hash: Checksum::new(form),
    };

    hashing.write_all(head)?;
    write_record(&mut hashing, record)?;
    Ok((header, hashing.hash))
}

fn write_record(writer: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    let length = u32::try_from(bytes.len()).map_err(|_| damaged("a record is larger than 4 GiB"))?;
    writer.write_all(&length.to_be_bytes())?;
    writer.write_all(bytes)
}

/// Each record has its own buffer, so that a long-lived object does not keep others in memory.
fn read_record(reader: &mut impl Read) -> io::Result<Bytes> {
    let mut length = [0; 4];
    reader.read_exact(&mut length)?;
    let length = u64::from(u32::from_be_bytes(length));

    // A large buffer grows while it is filled, so that a damaged length does not allocate memory. Others have their exact size,
    // because the object keeps its buffer.
    let mut bytes = Vec::with_capacity(length.min(1 << 20) as usize);
    reader.take(length).read_to_end(&mut bytes)?;

    if bytes.len() as u64 != length {
        return Err(damaged("a snapshot is incomplete"));
    }

    Ok(bytes.into())
}

fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

struct HashingStream<T> {
    inner: T,
    hash: Checksum,
}

impl<W: Write> Write for HashingStream<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.hash.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<R: Read> Read for HashingStream<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        self.hash.update(&buffer[..read]);
        Ok(read)
    }
}
