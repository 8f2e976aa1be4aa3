//! Writes packs and their index files, and reads packs without an index, for which rustic has no public functions. The formats
//! are in the section "Design" of restic's manual.

use std::collections::HashSet;
use std::sync::Arc;
use std::thread::JoinHandle;

use jiff::Timestamp;
use rayon::iter::{IntoParallelRefIterator as _, ParallelIterator as _};
use rustic_core::Id;
use rustic_core::repofile::{BlobType, IndexBlob};
use serde::Serialize;
use serde_json::{Value, json};

use super::COMPRESSION;
use super::backend::RusticBackend;
use super::cipher::RepositoryCipher;
use crate::failure::{ErrorContext as _, Result, WorkerError};
use crate::requests::{RepositoryFileKind, RepositoryFileName, hash};

/// A prune holds up to eight packs in memory, and a server one for each stream.
pub(super) const DATA_PACK_BYTES: u32 = 8 << 20;
/// Packs of trees are read as a whole.
pub(super) const TREE_PACK_BYTES: u32 = 2 << 20;
/// As many as rustic puts into one pack, and into one index file.
const PACK_BLOBS_MAX: usize = 10_000;
pub(super) const INDEX_BLOBS_MAX: usize = 50_000;
/// Blobs of this size together are compressed and encrypted at once, on all processors of the worker.
const BATCH_BYTES: usize = 4 << 20;

/// Blobs that no snapshot may use before [`Packer::finish`].
pub(super) struct Packer {
    backend: Arc<RusticBackend>,
    /// Its threads have the priority of the caller, unlike those of rayon's global pool.
    pool: rayon::ThreadPool,
    added: HashSet<(BlobType, Id)>,
    batch: Vec<PlainBlob>,
    batch_bytes: usize,
    /// A pack has blobs of one type.
    data: Pack,
    trees: Pack,
    /// One pack is on its way while the next one is filled.
    upload: Option<JoinHandle<Result<PackEntry>>>,
    /// The packs that were sent, and that no index file names yet.
    index: NewIndexFile,
}

struct PlainBlob {
    kind: BlobType,
    id: Id,
    content: Vec<u8>,
}

#[derive(Default)]
struct Pack {
    content: Vec<u8>,
    blobs: Vec<BlobEntry>,
}

#[derive(Default, Serialize)]
struct NewIndexFile {
    packs: Vec<PackEntry>,
}

#[derive(Serialize)]
struct PackEntry {
    id: Id,
    blobs: Vec<BlobEntry>,
    time: Timestamp,
}

/// rustic does not export all parts of its own type.
#[derive(Serialize)]
struct BlobEntry {
    id: Id,
    #[serde(rename = "type")]
    kind: BlobType,
    offset: usize,
    length: usize,
    uncompressed_length: usize,
}

impl Packer {
    pub fn new(backend: &Arc<RusticBackend>) -> Result<Self> {
        Ok(Self {
            backend: backend.clone(),
            pool: rayon::ThreadPoolBuilder::new().build().cannot("start threads")?,
            added: HashSet::new(),
            batch: Vec::new(),
            batch_bytes: 0,
            data: Pack::default(),
            trees: Pack::default(),
            upload: None,
            index: NewIndexFile::default(),
        })
    }

    /// Adds a blob, unless this packer has it. The repository may have it already; a prune then keeps one of the two.
    pub fn add(&mut self, kind: BlobType, id: Id, content: impl FnOnce() -> Vec<u8>) -> Result<()> {
        if !self.added.insert((kind, id)) {
            return Ok(());
        }

        let content = content();
        self.batch_bytes += content.len();
        self.batch.push(PlainBlob { kind, id, content });

        if self.batch_bytes >= BATCH_BYTES {
            self.pack_batch()?;
        }

        Ok(())
    }

    /// Adds those blobs of a damaged pack that are intact.
    pub fn salvage(&mut self, content: &[u8], blobs: &[IndexBlob]) -> Result<()> {
        for blob in blobs {
            if let Some(plain) = read_blob(&self.backend.cipher, content, blob) {
                self.add(blob.tpe, *blob.id, || plain)?;
            }
        }

        Ok(())
    }

    /// Sends the last packs, and then their index.
    pub fn finish(mut self) -> Result<()> {
        self.pack_batch()?;
        self.send(BlobType::Data)?;
        self.send(BlobType::Tree)?;
        self.end_upload()?;
        self.send_index()
    }

    fn pack_batch(&mut self) -> Result<()> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let cipher = &self.backend.cipher;

        // A new compressor for each small blob would cost more than the compression.
        let new_compressor = || zstd::bulk::Compressor::new(COMPRESSION).expect("zstd has this level");

        let sealing = batch.par_iter().map_init(new_compressor, |compressor, blob| {
            cipher.seal(&compressor.compress(&blob.content).cannot("compress a blob")?)
        });

        let sealed: Vec<Vec<u8>> = self.pool.install(|| sealing.collect::<Result<_>>())?;

        for (blob, sealed) in batch.iter().zip(sealed) {
            let (pack, bytes_max) = self.pack(blob.kind);

            pack.blobs.push(BlobEntry {
                id: blob.id,
                kind: blob.kind,
                offset: pack.content.len(),
                length: sealed.len(),
                uncompressed_length: blob.content.len(),
            });

            pack.content.extend(sealed);

            if pack.content.len() >= bytes_max as usize || pack.blobs.len() >= PACK_BLOBS_MAX {
                self.send(blob.kind)?;
            }
        }

        Ok(())
    }

    /// The pack that is being filled, and the size at which it is full.
    fn pack(&mut self, kind: BlobType) -> (&mut Pack, u32) {
        match kind {
            BlobType::Data => (&mut self.data, DATA_PACK_BYTES),
            BlobType::Tree => (&mut self.trees, TREE_PACK_BYTES),
        }
    }

    fn send(&mut self, kind: BlobType) -> Result<()> {
        let pack = std::mem::take(self.pack(kind).0);

        if pack.blobs.is_empty() {
            return Ok(());
        }

        self.end_upload()?;
        let backend = self.backend.clone();
        let upload = std::thread::Builder::new().spawn(move || pack.upload(&backend, kind));
        self.upload = Some(upload.cannot("start a thread")?);
        Ok(())
    }

    fn end_upload(&mut self) -> Result<()> {
        if let Some(upload) = self.upload.take() {
            self.index
                .packs
                .push(upload.join().map_err(|_| WorkerError::Crashed)??);
        }

        let blobs: usize = self.index.packs.iter().map(|pack| pack.blobs.len()).sum();

        if blobs >= INDEX_BLOBS_MAX {
            self.send_index()?;
        }

        Ok(())
    }

    fn send_index(&mut self) -> Result<()> {
        let index = std::mem::take(&mut self.index);

        if !index.packs.is_empty() {
            self.backend.add_json(RepositoryFileKind::Index, &index)?;
        }

        Ok(())
    }
}

impl Drop for Packer {
    /// After a failure, no pack may arrive later than the end of the job, which releases its lock.
    fn drop(&mut self) {
        drop(self.upload.take().map(JoinHandle::join));
    }
}

impl Pack {
    fn upload(self, backend: &RusticBackend, kind: BlobType) -> Result<PackEntry> {
        let Self { mut content, blobs } = self;
        let mut header = Vec::new();

        for blob in &blobs {
            // The types of compressed blobs.
            header.push(if kind == BlobType::Data { 2 } else { 3 });
            header.extend(number(blob.length)?);
            header.extend(number(blob.uncompressed_length)?);

            // rustic exports the bytes of an id only as text.
            header.extend(hex::decode(blob.id.to_hex().as_str()).expect("hexadecimal digits"));
        }

        let header = backend.cipher.seal(&header)?;
        content.extend_from_slice(&header);
        content.extend(number(header.len())?);

        let id = hash(&content);
        let name = RepositoryFileName {
            kind: RepositoryFileKind::Pack,
            id,
        };

        // The next pass reads the trees again.
        match kind {
            BlobType::Data => backend.put(name, &[content.into()])?,
            BlobType::Tree => backend.add(name, content.into())?,
        }

        Ok(PackEntry {
            id,
            blobs,
            time: Timestamp::now(),
        })
    }
}

/// The entries of the index for the blobs in the header of a pack; `None` if that cannot be read.
pub(super) fn blobs_in(cipher: &RepositoryCipher, content: &[u8]) -> Option<Vec<Value>> {
    let (rest, header_length) = content.split_last_chunk::<4>()?;
    let start = rest
        .len()
        .checked_sub(u32::from_le_bytes(*header_length) as usize)?;
    let header = cipher.open(&rest[start..])?;

    let mut header = &header[..];
    let mut blobs = Vec::new();
    let mut offset = 0;

    while let Some([code]) = take(&mut header) {
        let (kind, is_compressed) = match code {
            0 => (BlobType::Data, false),
            1 => (BlobType::Tree, false),
            2 => (BlobType::Data, true),
            3 => (BlobType::Tree, true),
            _ => return None,
        };

        let length = u32::from_le_bytes(take(&mut header)?);
        let mut blob = json!({ "type": kind, "offset": offset, "length": length });

        if is_compressed {
            blob["uncompressed_length"] = u32::from_le_bytes(take(&mut header)?).into();
        }

        blob["id"] = json!(Id::new(take(&mut header)?));
        blobs.push(blob);
        offset += u64::from(length);
    }

    (offset == start as u64).then_some(blobs)
}

fn read_blob(cipher: &RepositoryCipher, content: &[u8], blob: &IndexBlob) -> Option<Vec<u8>> {
    let rest = content.get(blob.location.offset as usize..)?;
    let stored = cipher.open(rest.get(..blob.location.length as usize)?)?;

    let plain = match blob.location.uncompressed_length {
        Some(length) => zstd::bulk::decompress(&stored, length.get() as usize).ok()?,
        None => stored,
    };

    (hash(&plain) == *blob.id).then_some(plain)
}

/// Removes the first bytes of a slice, and returns them.
fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

fn number(length: usize) -> Result<[u8; 4]> {
    u32::try_from(length)
        .map(u32::to_le_bytes)
        .cannot("store a directory of more than 4 GiB")
}
