//! The lock files of a repository, in the format of restic. Its manual describes them in the section "Design".
//!
//! A backup has a shared lock, and whatever removes data has an exclusive one. The servers and the program restic all see them.

use std::io;

use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use aes256ctr_poly1305aes::aead::{Aead as _, Nonce};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::requests::{hash, id_of};
use crate::storage::RepositoryStorage;
use crate::volume_commands::RepositoryKey;

const FOLDER: &str = "locks";
/// The first byte of a file whose JSON is compressed.
const COMPRESSED: u8 = 2;
/// A lock has about 200 bytes.
const PLAIN_BYTES_MAX: usize = 64 << 10;

/// The content of a lock file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RepositoryLock {
    /// When it was written. `restic unlock` removes a lock after half an hour.
    pub time: Timestamp,
    /// Whether no other lock may exist beside it.
    pub exclusive: bool,
    /// The host of its holder.
    pub hostname: String,
    /// The user of its holder.
    pub username: String,
}

impl RepositoryLock {
    /// Writes the lock, and returns the path of its file. It blocks.
    ///
    /// # Errors
    /// The file may be missing.
    pub fn write(&self, storage: &dyn RepositoryStorage, key: &RepositoryKey) -> io::Result<String> {
        let failed = || io::Error::other("cannot encrypt the lock");
        let mut nonce = Nonce::<Aes256CtrPoly1305Aes>::default();
        aws_lc_rs::rand::fill(&mut nonce).map_err(|_| failed())?;

        let plain = serde_json::to_vec(self)?;
        let encrypted = cipher(key)?.encrypt(&nonce, &plain[..]).map_err(|_| failed())?;
        let content = [&nonce[..], &encrypted].concat();

        let path = format!("{FOLDER}/{}", hash(&content).to_hex().as_str());
        storage.put(&path, content.into())?;
        Ok(path)
    }

    /// The paths of all lock files. It blocks.
    ///
    /// # Errors
    /// The list may be incomplete.
    pub fn paths(storage: &dyn RepositoryStorage) -> io::Result<Vec<String>> {
        let listed = storage.list(FOLDER)?;
        let ids = listed.iter().filter_map(|(path, _)| id_of(path));
        Ok(ids
            .map(|id| format!("{FOLDER}/{}", id.to_hex().as_str()))
            .collect())
    }

    /// Reads a lock; `None` if it is gone. One that cannot be understood counts as exclusive. It blocks.
    ///
    /// # Errors
    /// The destination has not answered.
    pub fn read(
        storage: &dyn RepositoryStorage,
        key: &RepositoryKey,
        path: &str,
    ) -> io::Result<Option<Self>> {
        let content = match storage.read(path, None) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read?,
        };

        let unknown = Self {
            exclusive: true,
            ..Self::default()
        };

        Ok(Some(Self::decode(&cipher(key)?, &content).unwrap_or(unknown)))
    }

    fn decode(cipher: &Aes256CtrPoly1305Aes, content: &[u8]) -> Option<Self> {
        let mut nonce = Nonce::<Aes256CtrPoly1305Aes>::default();
        let (head, encrypted) = content.split_at_checked(nonce.len())?;
        nonce.copy_from_slice(head);
        let mut plain = cipher.decrypt(&nonce, encrypted).ok()?;

        if let [COMPRESSED, compressed @ ..] = &plain[..] {
            plain = zstd::bulk::decompress(compressed, PLAIN_BYTES_MAX).ok()?;
        }

        serde_json::from_slice(&plain).ok()
    }
}

fn cipher(key: &RepositoryKey) -> io::Result<Aes256CtrPoly1305Aes> {
    let invalid = || io::Error::other("the key of the repository is invalid");
    let bytes = key.bytes().ok_or_else(invalid)?;
    Ok(Aes256CtrPoly1305Aes::new(bytes.as_slice().into()))
}
