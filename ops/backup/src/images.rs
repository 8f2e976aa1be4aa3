//! The blobs of pushed images in a destination of backups. Their records are ConfigMaps, and so in the backups of the objects.
//!
//! | Path below `images/KEY` | Content |
//! |---|---|
//! | `blobs/DIGEST/N` | the Nth part of a blob, encrypted |
//! | `manual/NAME` | the blobs that the manual backup NAME needs |
//! | `unused/DIGEST.SECOND` | since this time, no image has needed the blob |
//! | `owners/NAMESPACE/DIGEST` | the blob counts for this namespace |
//! | `damaged/DIGEST` | a verification has found the blob damaged, so it counts as missing |
//!
//! `KEY` identifies the first password, so clusters that share a destination never remove or mistake each other's files. Blobs are
//! compressed and immutable already, so the format of restic would add nothing, and would need a copy of each image on the disk of
//! a server. All functions block.

mod quota;
mod retention;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use access::seal::Keyring;
use api_objects::images::{self, ImageBlob, PUSHED, PushedImageRecord};
use api_objects::volume_backups::SECRET;
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::{digest, hmac};
use command::failure::{Failure, FailureCode, FailureContext as _};
use json_tree::Value;
use raft_store::{Key, StoredObject, View};
use serde::{Deserialize, Serialize};

pub use self::quota::{BlobOwners, ImageBackupQuota};
use crate::digits::hexadecimal;
use crate::folder::failed;
use crate::passwords::{self, DataPasswords};
use crate::tree::BackupFolder;

/// A server holds one part of each blob in memory that it transfers, and an object store charges for each request.
pub const PART_BYTES: u64 = 8 << 20;
/// What the encryption adds to a part: its nonce and its tag.
const SEAL_BYTES: u64 = NONCE_LEN as u64 + 16;
const SYSTEM: &str = "kube-system";
const BLOBS: &str = "blobs";
const MANUAL: &str = "manual";
const DAMAGED: &str = "damaged";
/// The file of [`ImageRestoreNote`] in the directory of the store.
const NOTE: &str = "restored-images.json";

/// Encrypts the blobs. It opens nothing else.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageKey {
    /// That of the first password, which also names the folder.
    #[serde(rename = "key")]
    first: [u8; 32],
    /// Those of the later passwords. The last one encrypts.
    #[serde(default, rename = "laterKeys")]
    later: Vec<[u8; 32]>,
}

/// The blobs of one cluster in one destination.
#[derive(Clone)]
pub struct ImageBackups {
    tree: BackupFolder,
    key: ImageKey,
}

/// The blobs in a destination, by the digits of their digests.
#[derive(Clone, Default)]
pub struct StoredBlobs {
    /// The size of each part, by its number.
    parts: BTreeMap<String, BTreeMap<u64, u64>>,
    damaged: BTreeSet<String>,
}

/// Writes one blob, part by part.
pub struct BlobWriter {
    backups: ImageBackups,
    blob: ImageBlob,
    written: u64,
    hash: digest::Context,
}

/// The note of `kontiki restore --cluster` for the first server. The destination may be a copy of the one that the records name,
/// and a copy of a cluster lacks the password of its original.
#[derive(Serialize, Deserialize)]
pub struct ImageRestoreNote {
    /// The directory or URL from which the cluster was restored.
    pub destination: PathBuf,
    /// The key that decrypts the blobs.
    #[serde(flatten)]
    pub key: ImageKey,
    /// The names of the records whose images are there.
    pub records: BTreeSet<String>,
}

/// The records of the pushed images of a namespace.
pub fn records(
    view: &View,
    namespace: &str,
    open: &dyn Fn(&StoredObject) -> Option<Value>,
) -> Vec<(Key, PushedImageRecord)> {
    with_prefix(view, &images::prefix(namespace), open)
}

/// The records of all pushed images whose namespaces exist.
pub fn all_records(view: &View, open: &dyn Fn(&StoredObject) -> Option<Value>) -> Vec<PushedImageRecord> {
    all_with_keys(view, open)
        .into_iter()
        .map(|(_, record)| record)
        .collect()
}

/// The same with their keys.
pub fn all_with_keys(
    view: &View,
    open: &dyn Fn(&StoredObject) -> Option<Value>,
) -> Vec<(Key, PushedImageRecord)> {
    let is_live = |record: &PushedImageRecord| match record.image.namespace.as_str() {
        "" => true,
        name => view
            .find("namespaces", "", name)
            .is_some_and(|entry| record.belongs_to(&entry.object.uid)),
    };

    with_prefix(view, PUSHED, open)
        .into_iter()
        .filter(|(_, record)| is_live(record))
        .collect()
}

fn with_prefix(
    view: &View,
    prefix: &str,
    open: &dyn Fn(&StoredObject) -> Option<Value>,
) -> Vec<(Key, PushedImageRecord)> {
    let maps = view
        .list("configmaps", Some(SYSTEM), Some((SYSTEM, prefix)))
        .map(|entry| &entry.object);

    let maps = maps.take_while(|map| map.key.name.starts_with(prefix));

    maps.filter_map(|map| Some((map.key.clone(), PushedImageRecord::of(&open(map)?)?)))
        .collect()
}

impl ImageKey {
    /// The passwords are random and long, so they need no slow hash function. Existing backups can be read only while this
    /// function stays as it is.
    pub fn derive(passwords: &DataPasswords) -> Self {
        let derive = |password: &str| -> [u8; 32] {
            let tag = hmac::sign(
                &hmac::Key::new(hmac::HMAC_SHA256, password.as_bytes()),
                b"kontiki pushed images",
            );
            tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
        };

        Self {
            first: derive(&passwords.first),
            later: passwords
                .later
                .iter()
                .map(|password| derive(&password.text))
                .collect(),
        }
    }

    /// The key of the cluster with this state and these keys, if it has a password.
    pub fn in_state(view: &View, keyring: &Keyring) -> Option<Self> {
        let entry = view.find("secrets", SYSTEM, SECRET)?;
        let secret = apiserver::stored::decode(&entry.object, Some(keyring)).ok()?;
        let first = passwords::in_secret(&secret)?;

        Some(Self::derive(&DataPasswords::new(first, Some(keyring))))
    }

    /// The cipher for new parts.
    fn current(&self) -> LessSafeKey {
        cipher(self.later.last().unwrap_or(&self.first))
    }

    /// Decrypts a part with the key of its time.
    fn open(&self, path: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_first_chunk::<NONCE_LEN>()?;

        self.later.iter().rev().chain([&self.first]).find_map(|key| {
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let mut part = rest.to_vec();
            let length = cipher(key)
                .open_in_place(nonce, Aad::from(path), &mut part)
                .ok()?
                .len();

            part.truncate(length);
            Some(part)
        })
    }
}

fn cipher(key: &[u8; 32]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("the key has 256 bits"))
}

impl ImageBackups {
    /// Derives the folder from a hash of the key, without accessing the destination.
    pub fn new(destination: &Path, key: ImageKey) -> Self {
        let id = hexadecimal(&digest::digest(&digest::SHA256, &key.first).as_ref()[..8]);

        Self {
            tree: BackupFolder(destination.join("images").join(id)),
            key,
        }
    }

    /// The path or URL `images/ID` in the destination. Each key has its own ID.
    pub fn folder(&self) -> &Path {
        &self.tree.0
    }

    /// Whether these backups are read and written with this key.
    pub fn has_key(&self, key: &ImageKey) -> bool {
        self.key == *key
    }

    /// Lists the files of all blobs with their sizes, without reading their content.
    pub fn stored(&self) -> Result<StoredBlobs, Failure> {
        let mut stored = StoredBlobs::default();

        for file in self.explained(self.tree.list(BLOBS))? {
            if let [_, digits, number] = file.path.split('/').collect::<Vec<_>>()[..]
                && let Ok(number) = number.parse()
            {
                stored
                    .parts
                    .entry(digits.to_owned())
                    .or_default()
                    .insert(number, file.bytes);
            }
        }

        for file in self.explained(self.tree.list(DAMAGED))? {
            stored
                .damaged
                .extend(file.path.rsplit('/').next().map(str::to_owned));
        }

        Ok(stored)
    }

    /// Begins a blob. What an interrupted attempt has left is overwritten.
    pub fn writer(&self, blob: &ImageBlob) -> BlobWriter {
        BlobWriter {
            backups: self.clone(),
            blob: blob.clone(),
            written: 0,
            hash: digest::Context::new(&digest::SHA256),
        }
    }

    /// Reads and decrypts one of the [`parts`] of a blob.
    pub fn read(&self, blob: &ImageBlob, number: u64) -> Result<Vec<u8>, Failure> {
        let path = path(blob, number);

        let opened = self.tree.read(&path, None).and_then(|sealed| {
            self.key.open(&path, &sealed).ok_or_else(|| {
                io::Error::new(
                    ErrorKind::InvalidData,
                    format!("{path} has other content than was written"),
                )
            })
        });

        self.explained(opened)
    }

    /// Reads a whole blob, and compares it with its digest.
    pub fn verify(&self, blob: &ImageBlob) -> Result<(), Failure> {
        let mut hash = digest::Context::new(&digest::SHA256);
        (0..parts(blob)).try_for_each(|number| self.read(blob, number).map(|part| hash.update(&part)))?;
        self.explained(check_digest(blob, hash))
    }

    /// As [`Self::verify`], and notes damage in the destination, so that the next backup saves the blob again.
    pub fn verify_and_note(&self, blob: &ImageBlob, stored: &mut StoredBlobs) -> Result<(), Failure> {
        let verified = self.verify(blob);

        let noted = match &verified {
            Ok(()) if stored.is_damaged(blob) => {
                stored.add(blob);
                self.withdraw_damage(blob)
            }
            Err(failure) if failure.code() == FailureCode::Damaged as u8 => {
                stored.damaged.insert(digits(blob).to_owned());
                self.explained(self.tree.put(&format!("{DAMAGED}/{}", digits(blob)), b""))
            }
            Ok(()) | Err(_) => Ok(()),
        };

        // The destination may be read-only.
        if let Err(failure) = noted {
            tracing::warn!(
                failure = failure.summary(),
                "cannot record the result of the verification"
            );
        }

        verified
    }

    /// Removes the note about a damaged blob, which is whole again.
    pub fn withdraw_damage(&self, blob: &ImageBlob) -> Result<(), Failure> {
        self.explained(self.tree.remove(&format!("{DAMAGED}/{}", digits(blob))))
    }

    /// Keeps blobs for as long as the manual backup with this name exists.
    pub fn pin(&self, backup: &str, blobs: &BTreeSet<ImageBlob>) -> Result<(), Failure> {
        let text = serde_json::to_vec(blobs).expect("texts and numbers");
        self.explained(self.tree.put(&format!("{MANUAL}/{backup}"), &text))
    }

    fn remove_blob(&self, name: &str, stored: &mut StoredBlobs) -> io::Result<()> {
        let parts = stored.parts.remove(name).unwrap_or_default();

        for number in parts.into_keys().rev() {
            self.tree.remove(&format!("{BLOBS}/{name}/{number}"))?;
        }

        if stored.damaged.remove(name) {
            self.tree.remove(&format!("{DAMAGED}/{name}"))?;
        }

        BackupFolder(self.tree.0.join(BLOBS).join(name)).remove_empty()
    }

    fn pinned(&self, backup: &str) -> io::Result<BTreeSet<ImageBlob>> {
        Ok(serde_json::from_slice(
            &self.tree.read(&format!("{MANUAL}/{backup}"), None)?,
        )?)
    }

    fn explained<T>(&self, result: io::Result<T>) -> Result<T, Failure> {
        result.map_err(|error| failed(&self.tree.0, &error))
    }
}

impl ImageRestoreNote {
    /// Writes the note into the directory of a new store.
    pub fn leave(&self, server_dir: &Path) -> Result<(), Failure> {
        let text = serde_json::to_string(self).step("cannot encode the request for the first start")?;
        command::private_file::write_private(&server_dir.join(NOTE), &text)
    }

    /// `None` if this server has no images to restore.
    pub fn read(server_dir: &Path) -> Result<Option<Self>, Failure> {
        let what = format!("cannot read {}", server_dir.join(NOTE).display());

        match std::fs::read(server_dir.join(NOTE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => serde_json::from_slice(&read.step(&what)?).step(&what),
        }
    }

    /// Removes the note with its key, once the images are restored.
    pub fn remove(server_dir: &Path) {
        if let Err(error) = std::fs::remove_file(server_dir.join(NOTE)) {
            tracing::warn!(%error, "cannot remove {NOTE}");
        }
    }
}

impl StoredBlobs {
    /// Whether the destination has no blob.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Whether each part of a blob exists with its length, and no verification has found it damaged.
    pub fn has(&self, blob: &ImageBlob) -> bool {
        let is_whole = |found: &BTreeMap<u64, u64>| {
            (0..parts(blob))
                .all(|number| found.get(&number) == Some(&(part_bytes(blob, number) + SEAL_BYTES)))
        };

        self.parts.get(digits(blob)).is_some_and(is_whole) && !self.is_damaged(blob)
    }

    /// Notes a blob that was written after the list.
    pub fn add(&mut self, blob: &ImageBlob) {
        let all = (0..parts(blob)).map(|number| (number, part_bytes(blob, number) + SEAL_BYTES));
        self.parts.insert(digits(blob).to_owned(), all.collect());
        self.damaged.remove(digits(blob));
    }

    /// Whether a verification has found a blob damaged.
    pub fn is_damaged(&self, blob: &ImageBlob) -> bool {
        self.damaged.contains(digits(blob))
    }

    /// Whether all blobs of an image exist.
    pub fn has_image(&self, record: &PushedImageRecord) -> bool {
        record.blobs.iter().all(|blob| self.has(blob))
    }
}

impl BlobWriter {
    /// The length of the next part; `None` once the blob is complete.
    pub fn wanted(&self) -> Option<usize> {
        (self.written < parts(&self.blob)).then(|| part_bytes(&self.blob, self.written) as usize)
    }

    /// Writes the next part. The last one is refused unless all match the digest, so a node cannot put other bytes into a backup.
    pub fn write(&mut self, mut part: Vec<u8>) -> Result<(), Failure> {
        assert_eq!(Some(part.len()), self.wanted());

        let Self {
            backups,
            blob,
            written,
            hash,
        } = self;

        let mut nonce = [0; NONCE_LEN];
        let path = path(blob, *written);
        hash.update(&part);
        *written += 1;

        let mut writing = || {
            if *written == parts(blob)
                && let Err(error) = check_digest(blob, hash.clone())
            {
                // Another server may have written the blob meanwhile, of which this one has replaced parts.
                (0..*written).try_for_each(|number| backups.tree.remove(&self::path(blob, number)))?;
                return Err(error);
            }

            aws_lc_rs::rand::fill(&mut nonce).map_err(io::Error::other)?;
            let cipher = backups.key.current();
            let once = Nonce::assume_unique_for_key(nonce);

            cipher
                .seal_in_place_append_tag(once, Aad::from(&path), &mut part)
                .map_err(io::Error::other)?;

            backups
                .tree
                .put_leaving_room(&path, &[&nonce[..], &part].concat())
        };

        let written = writing();
        backups.explained(written)
    }
}

/// The number of parts of a blob. An empty one has one too.
pub fn parts(blob: &ImageBlob) -> u64 {
    blob.size.div_ceil(PART_BYTES).max(1)
}

fn part_bytes(blob: &ImageBlob, number: u64) -> u64 {
    blob.size.saturating_sub(number * PART_BYTES).min(PART_BYTES)
}

fn digits(blob: &ImageBlob) -> &str {
    blob.digest.trim_start_matches("sha256:")
}

fn path(blob: &ImageBlob, number: u64) -> String {
    format!("{BLOBS}/{}/{number}", digits(blob))
}

fn check_digest(blob: &ImageBlob, hash: digest::Context) -> io::Result<()> {
    if hexadecimal(hash.finish().as_ref()) == digits(blob) {
        return Ok(());
    }

    Err(io::Error::new(
        ErrorKind::InvalidData,
        format!("the bytes of {} do not match that digest", blob.digest),
    ))
}
