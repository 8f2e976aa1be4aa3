//! One repository as rustic sees it: passes its reads and writes to the server, and saves round trips.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api_objects::ids;
use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::repofile::{ConfigFile, MasterKey, SnapshotFile, SnapshotId};
use rustic_core::{
    BytesList, Credentials, ErrorKind, FileType, Id, KeyOptions, OpenStatus, ReadBackend, Repository,
    RepositoryBackends, RepositoryOptions, RusticError, RusticResult, WriteBackend,
};
use serde::Serialize;

use super::COMPRESSION;
use super::cipher::RepositoryCipher;
use crate::failure::{ErrorContext as _, Result, WorkerError};
use crate::link::WorkerPipes;
use crate::requests::{FILE_BYTES_MAX, RepositoryFileKind, RepositoryFileName, StorageOperation, hash};
use crate::volume_commands::{RepositoryKey, ResticSnapshot};

/// The compressed directories and the index of about 200,000 files.
const CACHE_BYTES_MAX: usize = 32 << 20;

pub(super) struct RusticBackend {
    link: Arc<WorkerPipes>,
    number: usize,
    key: MasterKey,
    pub cipher: RepositoryCipher,
    cache: Mutex<FileCache>,
    /// Blobs that are about to be read, by pack and offset.
    prefetched: Mutex<HashMap<(Id, u32), Bytes>>,
    /// The first error. rustic ignores some errors, and replaces others with their consequences.
    failure: Mutex<Option<WorkerError>>,
    hides_damaged_index: AtomicBool,
}

/// Whole files. The oldest is evicted first.
#[derive(Default)]
struct FileCache {
    files: HashMap<RepositoryFileName, Bytes>,
    order: VecDeque<RepositoryFileName>,
    bytes: usize,
}

impl RusticBackend {
    pub fn new(link: &Arc<WorkerPipes>, number: usize, key: &RepositoryKey) -> Result<Arc<Self>> {
        let key = key
            .bytes()
            .ok_or_else(|| WorkerError::Invalid("the key of the repository is invalid".to_owned()))?;

        let mut master = MasterKey::new();
        master.encrypt = key[..32].to_vec();
        master.mac.k = key[32..48].to_vec();
        master.mac.r = key[48..].to_vec();

        // Poly1305 ignores these bits, and restic stores them as zeros.
        [3, 7, 11, 15].into_iter().for_each(|at| master.mac.r[at] &= 0x0f);
        [4, 8, 12].into_iter().for_each(|at| master.mac.r[at] &= 0xfc);

        Ok(Arc::new(Self {
            link: link.clone(),
            number,
            cipher: RepositoryCipher::new(&master),
            key: master,
            cache: Mutex::default(),
            prefetched: Mutex::default(),
            failure: Mutex::default(),
            hides_damaged_index: AtomicBool::new(false),
        }))
    }

    fn credentials(&self) -> Credentials {
        Credentials::Masterkey(self.key.clone())
    }

    /// From now on, rustic does not see the index files that it could not read.
    pub fn hide_damaged_index(&self) {
        self.hides_damaged_index.store(true, Ordering::Relaxed);
    }

    pub fn exists(&self) -> Result<bool> {
        Ok(self
            .fetch(RepositoryFileName {
                kind: RepositoryFileKind::Config,
                id: Id::default(),
            })?
            .is_some())
    }

    fn unopened(self: &Arc<Self>) -> Result<Repository<()>> {
        let backends = RepositoryBackends::new(self.clone(), None);

        self.explain(
            "open the repository",
            Repository::new(&RepositoryOptions::default().no_cache(true), &backends),
        )
    }

    pub fn open(self: &Arc<Self>) -> Result<Repository<OpenStatus>> {
        if !self.exists()? {
            return Err(WorkerError::Damaged(
                "the destination has no repository for the volume".to_owned(),
            ));
        }

        self.unopened()?.open(&self.credentials()).map_err(|_| {
            WorkerError::Damaged("cannot decrypt the configuration of the repository: it is damaged, or was written with other keys".to_owned())
        })
    }

    pub fn create(self: &Arc<Self>, configuration: ConfigFile) -> Result<Repository<OpenStatus>> {
        let created =
            self.unopened()?
                .init_with_config(&self.credentials(), &KeyOptions::default(), configuration);

        self.explain("create the repository", created)
    }

    /// Opens the repository and reads its index. A prune may replace index files between listing and reading them.
    pub fn indexed<T>(self: &Arc<Self>, read: fn(Repository<OpenStatus>) -> RusticResult<T>) -> Result<T> {
        const ATTEMPTS_MAX: usize = 3;
        let attempt = || self.explain("read the index of the repository", read(self.open()?));
        (1..ATTEMPTS_MAX).fold(attempt(), |result, _| result.or_else(|_| attempt()))
    }

    /// All snapshots, the oldest first. A damaged one gets a warning, so that it does not make the others unusable.
    pub fn snapshots(self: &Arc<Self>, warnings: &mut Vec<String>) -> Result<Vec<SnapshotFile>> {
        let repository = self.open()?;
        let mut snapshots = Vec::new();

        for (id, _) in self.files(RepositoryFileKind::Snapshot)? {
            if self
                .fetch(RepositoryFileName {
                    kind: RepositoryFileKind::Snapshot,
                    id,
                })?
                .is_none()
            {
                continue;
            }

            let id = SnapshotId::from(id);

            match self.explain(
                &format!("read the snapshot {id}"),
                repository.get_file::<SnapshotFile>(&id),
            ) {
                Ok(snapshot) => snapshots.push(SnapshotFile { id, ..snapshot }),
                Err(reason) if warnings.is_empty() => warnings.push(reason.to_string()),
                Err(_) => {}
            }
        }

        snapshots.sort_by_key(|snapshot| (snapshot.time.timestamp(), snapshot.id));
        Ok(snapshots)
    }

    /// Returns a result of rustic, or the first error of the server since the last call.
    pub fn explain<T>(&self, operation: &str, result: RusticResult<T>) -> Result<T> {
        match (self.failure.lock().take(), result) {
            (Some(failure), _) => Err(failure),
            (None, result) => result
                .map_err(|error| one_line(&error.display_log()))
                .cannot(operation),
        }
    }

    pub fn files(&self, kind: RepositoryFileKind) -> Result<Vec<(Id, u32)>> {
        let operation = format!("list {} at the destination", kind.directory());

        let listed = self
            .link
            .request(&operation, self.number, StorageOperation::List(kind), &[])?;

        serde_json::from_slice(&listed.unwrap_or_default()).cannot(&operation)
    }

    pub fn ids(&self, kind: RepositoryFileKind) -> Result<BTreeSet<Id>> {
        Ok(self.files(kind)?.into_iter().map(|(id, _)| id).collect())
    }

    fn intact_files(&self, kind: RepositoryFileKind) -> Result<Vec<(Id, u32)>> {
        let mut intact = Vec::new();

        for (id, bytes) in self.files(kind)? {
            let name = RepositoryFileName { kind, id };

            if self.fetch(name)?.is_some_and(|content| name.fits(&content)) {
                intact.push((id, bytes));
            }
        }

        Ok(intact)
    }

    pub fn remove_file(&self, name: RepositoryFileName) -> Result<()> {
        let operation = format!("remove {} from the destination", name.path());
        self.cache.lock().remove(name);

        self.link
            .request(&operation, self.number, StorageOperation::Remove(name), &[])
            .map(drop)
    }

    /// Reads a file, and checks it against its name.
    pub fn whole(&self, name: RepositoryFileName) -> Result<Bytes> {
        if let Some(content) = self
            .cache
            .lock()
            .files
            .get(&name)
            .filter(|_| name.kind != RepositoryFileKind::Snapshot)
        {
            return Ok(content.clone());
        }

        let content = self.fetch(name)?.ok_or_else(|| damaged(name, "is missing"))?;

        if name.fits(&content) {
            Ok(content)
        } else {
            Err(damaged(name, "is damaged"))
        }
    }

    pub fn part(&self, name: RepositoryFileName, range: Range<u32>) -> Result<Bytes> {
        let action = StorageOperation::Read(name, Some(range.start.into()..range.end.into()));

        let part = self
            .link
            .request(&reading(name), self.number, action, &[])?
            .ok_or_else(|| damaged(name, "is missing"))?;

        if part.len() == range.len() {
            Ok(part)
        } else {
            Err(damaged(name, "is too short"))
        }
    }

    pub fn set_prefetched(&self, blobs: HashMap<(Id, u32), Bytes>) {
        *self.prefetched.lock() = blobs;
    }

    /// Writes a small file that this job will read again.
    pub fn add(&self, name: RepositoryFileName, content: Bytes) -> Result<()> {
        self.put(name, std::slice::from_ref(&content))
            .map(|()| self.cache.lock().insert(name, content))
    }

    /// Writes an index file or a snapshot, and returns its id.
    pub fn add_json(&self, kind: RepositoryFileKind, value: &impl Serialize) -> Result<Id> {
        /// The first byte of a compressed file.
        const COMPRESSED: u8 = 2;
        let json = serde_json::to_vec(value).cannot("encode a file of the repository")?;
        let compressed =
            zstd::bulk::compress(&json, COMPRESSION).cannot("compress a file of the repository")?;
        let sealed = self.cipher.seal(&[&[COMPRESSED], &compressed[..]].concat())?;

        let id = hash(&sealed);
        self.add(RepositoryFileName { kind, id }, sealed.into())?;
        Ok(id)
    }

    /// Reads a file without checking it. Only snapshots are cached if they are damaged, and these are checked at each use.
    pub fn fetch(&self, name: RepositoryFileName) -> Result<Option<Bytes>> {
        if let Some(content) = self.cache.lock().files.get(&name) {
            return Ok(Some(content.clone()));
        }

        let content = self.link.request(
            &reading(name),
            self.number,
            StorageOperation::Read(name, None),
            &[],
        )?;

        if let Some(content) = content
            .as_ref()
            .filter(|content| name.kind == RepositoryFileKind::Snapshot || name.fits(content))
        {
            self.cache.lock().insert(name, content.clone());
        }

        Ok(content)
    }

    pub fn put(&self, name: RepositoryFileName, content: &[Bytes]) -> Result<()> {
        if content.iter().map(Bytes::len).sum::<usize>() > FILE_BYTES_MAX {
            return Err(WorkerError::Limit(
                "a directory of the volume has too many entries for a backup; spread them over several"
                    .to_owned(),
            ));
        }

        self.link
            .request(
                &format!("write {} to the destination", name.path()),
                self.number,
                StorageOperation::Put(name),
                content,
            )
            .map(drop)
    }

    fn noted<T>(&self, result: Result<T>) -> RusticResult<T> {
        result.map_err(|reason| {
            self.failure.lock().get_or_insert_with(|| reason.clone());
            RusticError::new(ErrorKind::Backend, reason.to_string())
        })
    }
}

impl ReadBackend for RusticBackend {
    fn location(&self) -> String {
        "the destination".to_owned()
    }

    fn list_with_size(&self, file_type: FileType) -> RusticResult<Vec<(Id, u32)>> {
        self.noted(match kind(file_type) {
            RepositoryFileKind::Config => self.exists().map(|exists| {
                exists
                    .then_some((Id::default(), 0))
                    .into_iter()
                    .collect::<Vec<_>>()
            }),
            RepositoryFileKind::Index if self.hides_damaged_index.load(Ordering::Relaxed) => {
                self.intact_files(RepositoryFileKind::Index)
            }
            kind => self.files(kind),
        })
    }

    fn read_full(&self, file_type: FileType, id: &Id) -> RusticResult<Bytes> {
        self.noted(self.whole(name(file_type, id)))
    }

    /// rustic calls the packs of directories cacheable. It reads one directory at a time, so these are fetched as a whole.
    fn read_partial(
        &self,
        file_type: FileType,
        id: &Id,
        cacheable: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        if let Some(blob) = self
            .prefetched
            .lock()
            .get(&(*id, offset))
            .filter(|blob| blob.len() == length as usize)
        {
            return Ok(blob.clone());
        }

        let name = name(file_type, id);
        let range = offset..offset.saturating_add(length);

        if !cacheable {
            return self
                .noted(self.part(name, range))
                .inspect(|_| self.link.advance(length.into()));
        }

        let range = range.start as usize..range.end as usize;

        let slice = |pack: Bytes| {
            if range.end <= pack.len() {
                Ok(pack.slice(range))
            } else {
                Err(damaged(name, "is too short"))
            }
        };

        // Each blob has its own checksum, so the intact ones of a damaged pack can be used.
        self.noted(
            self.fetch(name)
                .and_then(|pack| pack.ok_or_else(|| damaged(name, "is missing")))
                .and_then(slice),
        )
    }

    fn warmup_path(&self, file_type: FileType, id: &Id) -> String {
        name(file_type, id).path()
    }
}

impl WriteBackend for RusticBackend {
    fn write_bytes(
        &self,
        file_type: FileType,
        id: &Id,
        cacheable: bool,
        content: BytesList,
    ) -> RusticResult<()> {
        let name = name(file_type, id);

        // Another server may have created the repository meanwhile.
        if name.kind == RepositoryFileKind::Config && self.noted(self.exists())? {
            return Ok(());
        }

        self.noted(self.put(name, content.slice()))?;

        if cacheable || name.kind == RepositoryFileKind::Index {
            self.cache.lock().insert(name, content.slice().concat().into());
        }

        Ok(())
    }

    fn remove(&self, file_type: FileType, id: &Id, _cacheable: bool) -> RusticResult<()> {
        self.noted(self.remove_file(name(file_type, id)))
    }
}

impl FileCache {
    fn remove(&mut self, name: RepositoryFileName) {
        self.bytes -= self.files.remove(&name).map_or(0, |content| content.len());
    }

    fn insert(&mut self, name: RepositoryFileName, content: Bytes) {
        if self.files.contains_key(&name) {
            return;
        }

        self.bytes += content.len();

        while let Some(oldest) = self.order.pop_front_if(|_| self.bytes > CACHE_BYTES_MAX) {
            self.bytes -= self.files.remove(&oldest).map_or(0, |content| content.len());
        }

        self.order.push_back(name);
        self.files.insert(name, content);
    }
}

pub(super) fn describe(snapshot: &SnapshotFile) -> ResticSnapshot {
    ResticSnapshot {
        id: ids::SnapshotId::new(snapshot.id.to_hex().as_str()),
        time: snapshot.time.timestamp(),
        bytes: snapshot
            .summary
            .as_ref()
            .map_or(0, |summary| summary.total_bytes_processed),
        tags: snapshot.tags.iter().cloned().collect(),
    }
}

/// The messages of rustic have several paragraphs.
pub(super) fn one_line(text: &str) -> String {
    const WORDS_MAX: usize = 60;

    text.trim_start_matches("Error: ")
        .split_whitespace()
        .take(WORDS_MAX)
        .collect::<Vec<_>>()
        .join(" ")
}

fn kind(file_type: FileType) -> RepositoryFileKind {
    match file_type {
        FileType::Config => RepositoryFileKind::Config,
        FileType::Key => RepositoryFileKind::Key,
        FileType::Snapshot => RepositoryFileKind::Snapshot,
        FileType::Index => RepositoryFileKind::Index,
        FileType::Pack => RepositoryFileKind::Pack,
    }
}

fn name(file_type: FileType, id: &Id) -> RepositoryFileName {
    RepositoryFileName {
        kind: kind(file_type),
        id: if file_type == FileType::Config {
            Id::default()
        } else {
            *id
        },
    }
}

fn reading(name: RepositoryFileName) -> String {
    format!("read {} from the destination", name.path())
}

fn damaged(name: RepositoryFileName, predicate: &str) -> WorkerError {
    WorkerError::Damaged(format!("the file {} of the repository {predicate}", name.path()))
}
