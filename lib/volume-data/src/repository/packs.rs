//! Writes packs and index files, and reads packs without an index, for which rustic has no public functions. The formats are in
//! the section "Design" of restic's manual.

use std::collections::BTreeSet;
use std::io::Read;

use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use aes256ctr_poly1305aes::aead::{Aead as _, Nonce};
use bytes::Bytes;
use rustic_core::Id;
use rustic_core::repofile::{BlobType, IndexBlob, MasterKey};
use serde_json::{Value, json};

use super::backend::RusticBackend;
use crate::failure::{ErrorContext as _, Result};
use crate::requests::{RepositoryFileKind, RepositoryFileName, hash};

/// Packs of trees are read as a whole.
pub(super) const TREE_PACK_BYTES: u32 = 2 << 20;
/// The level of zstd. Higher ones have larger tables, which are cleared for each small file.
pub(super) const COMPRESSION: i32 = 1;

/// Blobs that no snapshot may use before [`Packer::finish`].
pub(super) struct Packer<'a> {
    backend: &'a RusticBackend,
    cipher: Aes256CtrPoly1305Aes,
    /// A pack has blobs of one type.
    data: Pack,
    trees: Pack,
    /// The entries of the index for the packs that were sent.
    sent: Vec<Value>,
}

#[derive(Default)]
struct Pack {
    content: Vec<u8>,
    header: Vec<u8>,
    /// The entries of the index for its blobs.
    blobs: Vec<Value>,
    ids: BTreeSet<Id>,
}

impl<'a> Packer<'a> {
    pub fn new(backend: &'a RusticBackend, key: &MasterKey) -> Self {
        let key = [&key.encrypt[..], &key.mac.k, &key.mac.r].concat();
        let cipher = Aes256CtrPoly1305Aes::new(key.as_slice().into());

        Self {
            backend,
            cipher,
            data: Pack::default(),
            trees: Pack::default(),
            sent: Vec::new(),
        }
    }

    /// Adds a blob whose content has this id and length. The repository may have it already; a prune then keeps one of the two.
    pub fn add(&mut self, kind: BlobType, (id, length): (Id, usize), content: impl Read) -> Result<()> {
        if !self.pack(kind).ids.insert(id) {
            return Ok(());
        }

        let sealed = self.seal(&zstd::encode_all(content, COMPRESSION).cannot("compress a blob")?)?;
        let pack = self.pack(kind);

        // The types of compressed blobs.
        pack.header.push(if kind == BlobType::Data { 2 } else { 3 });

        pack.header
            .extend(number(sealed.len())?.into_iter().chain(number(length)?));

        pack.header.extend(bytes_of(id));

        pack.blobs.push(json!({
            "id": id, "type": kind, "offset": pack.content.len(), "length": sealed.len(), "uncompressed_length": length,
        }));

        pack.content.extend(sealed);

        if pack.content.len() >= TREE_PACK_BYTES as usize {
            self.send(kind)
        } else {
            Ok(())
        }
    }

    /// Sends the last packs, and then their index.
    pub fn finish(mut self) -> Result<()> {
        self.send(BlobType::Data)
            .and_then(|()| self.send(BlobType::Tree))?;

        self.add_index_file(&json!({ "packs": self.sent }))
    }

    /// Whether no blob was added.
    pub fn is_empty(&self) -> bool {
        self.sent.is_empty() && self.data.blobs.is_empty() && self.trees.blobs.is_empty()
    }

    /// Adds those blobs of a damaged pack that are intact.
    pub fn salvage(&mut self, content: &[u8], blobs: &[IndexBlob]) -> Result<()> {
        for blob in blobs {
            if let Some(plain) = self.read_blob(content, blob) {
                self.add(blob.tpe, (*blob.id, plain.len()), &plain[..])?;
            }
        }

        Ok(())
    }

    fn read_blob(&self, content: &[u8], blob: &IndexBlob) -> Option<Vec<u8>> {
        let rest = content.get(blob.location.offset as usize..)?;
        let stored = self.open(rest.get(..blob.location.length as usize)?)?;

        let plain = match blob.location.uncompressed_length {
            Some(length) => zstd::bulk::decompress(&stored, length.get() as usize).ok()?,
            None => stored,
        };

        (hash(&plain) == *blob.id).then_some(plain)
    }

    /// The entries of the index for the blobs in the header of a pack; `None` if that cannot be read.
    pub fn blobs_in(&self, content: &[u8]) -> Option<Vec<Value>> {
        let (rest, header_length) = content.split_last_chunk::<4>()?;
        let start = rest
            .len()
            .checked_sub(u32::from_le_bytes(*header_length) as usize)?;
        let header = self.open(&rest[start..])?;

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

    /// Decrypts a file or a blob; `None` if it is damaged, or was written with another key.
    pub fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let mut nonce = Nonce::<Aes256CtrPoly1305Aes>::default();
        let (head, rest) = sealed.split_at_checked(nonce.len())?;
        nonce.copy_from_slice(head);
        self.cipher.decrypt(&nonce, rest).ok()
    }

    pub fn add_index_file(&self, index: &Value) -> Result<()> {
        let index = self.seal(index.to_string().as_bytes())?;

        self.backend.add(
            RepositoryFileName {
                kind: RepositoryFileKind::Index,
                id: hash(&index),
            },
            index.into(),
        )
    }

    fn pack(&mut self, kind: BlobType) -> &mut Pack {
        if kind == BlobType::Data {
            &mut self.data
        } else {
            &mut self.trees
        }
    }

    fn send(&mut self, kind: BlobType) -> Result<()> {
        let Pack {
            mut content,
            header,
            blobs,
            ..
        } = std::mem::take(self.pack(kind));

        if blobs.is_empty() {
            return Ok(());
        }

        let header = self.seal(&header)?;
        content.extend(header.iter().chain(&number(header.len())?));
        let id = hash(&content);

        self.sent
            .push(json!({ "id": id, "blobs": blobs, "time": jiff::Timestamp::now() }));

        self.backend.add(
            RepositoryFileName {
                kind: RepositoryFileKind::Pack,
                id,
            },
            Bytes::from(content),
        )
    }

    fn seal(&self, plain: &[u8]) -> Result<Vec<u8>> {
        let mut nonce = Nonce::<Aes256CtrPoly1305Aes>::default();
        aws_lc_rs::rand::fill(&mut nonce).cannot("choose a nonce")?;

        Ok([
            &nonce[..],
            &self.cipher.encrypt(&nonce, plain).cannot("encrypt a blob")?,
        ]
        .concat())
    }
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

/// rustic does not export them.
fn bytes_of(id: Id) -> [u8; 32] {
    let hex = id.to_hex();
    std::array::from_fn(|at| u8::from_str_radix(&hex[2 * at..2 * at + 2], 16).expect("hexadecimal digits"))
}
