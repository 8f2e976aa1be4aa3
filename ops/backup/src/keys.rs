//! The key that encrypts backups, and the encryption keys that backups carry.
//!
//! A *backup key* is a line of `encryption.key` whose id begins with `backup`. So servers share it, a KMS wraps it, and an export
//! contains it. No rotation replaces it unless the user asks for that. The one with the highest generation encrypts.
//!
//! A cluster from before this format has no such line. Its backup key, of generation 0, is derived from its current encryption
//! key, so that a file that was exported then opens it. The next rotation stores that line.
//!
//! An old export lacks the later encryption keys, and a server lacks the pruned ones. So a snapshot carries the keys of its time,
//! and each rotation leaves its new key in the store, encrypted with the backup key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use access::seal::{Keyring, OsRandom, SecureRandom as _};
use apiserver::stored;
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use raft_store::{Entry, Revision, StoredObject, View};

use crate::cipher;
use crate::digits::hexadecimal;

/// The ConfigMap in kube-system through which the servers rotate the encryption key.
pub const CONFIG_MAP: &str = "kontiki-encryption";
/// Its entry with the result of [`BackupKey::wrap`] for the keys of the last rotation.
pub const WRAPPED_ENTRY: &str = "for-backups";
/// Its entry with the id of the backup key that was exported last.
pub const EXPORTED_ENTRY: &str = "exported";

const ID_PREFIX: &str = "backup";
const WRAPPED_ASSOCIATED: &str = "encryption keys";

/// A key that encrypts and authenticates backups.
#[derive(Clone)]
pub struct BackupKey {
    generation: u32,
    id: String,
    pub(crate) secret: Vec<u8>,
}

/// The keys with which a command reads backups. It collects the encryption keys that these carry.
pub struct BackupKeyring {
    given: Keyring,
    /// The given keys, and then the collected ones.
    all: Keyring,
}

/// Whether a line of the key file has a backup key.
pub fn is_backup_key(id: &str) -> bool {
    generation_of(id).is_some()
}

/// The keys of a new cluster.
pub fn generate_keyring() -> Keyring {
    let text = Keyring::generate(&mut OsRandom).to_text() + &BackupKey::generate(1).line();
    parsed(&text)
}

/// The keys that a rotation gives to all servers: a new encryption key, and the backup keys.
pub fn rotated(present: &Keyring) -> Keyring {
    let mut text = Keyring::generate(&mut OsRandom).to_text() + &BackupKey::of(present).line();
    text.extend(stored_keys(present).iter().map(BackupKey::line));
    parsed(&text)
}

/// The same keys, and a backup key that takes the place of the present one.
pub fn with_new_backup_key(keyring: &Keyring) -> Keyring {
    let next = BackupKey::generate(BackupKey::of(keyring).generation + 1);
    parsed(&(keyring.to_text() + &next.line()))
}

/// The keys of both keyrings. The current key is that of the first one.
pub fn merged(first: &Keyring, second: &Keyring) -> Keyring {
    parsed(&(first.to_text() + &second.to_text()))
}

/// Whether a version without encrypted backups may have run the cluster that has these keys.
pub fn may_have_plain_backups(keyring: &Keyring) -> bool {
    let first = stored_keys(keyring).iter().map(|key| key.generation).min();
    first.unwrap_or(0) == 0
}

/// The backup keys that have replaced the first one, in the order in which they encrypt.
pub(crate) fn replacements(keyring: &Keyring) -> Vec<BackupKey> {
    let mut keys = stored_keys(keyring);
    let first = keys.iter().map(|key| key.generation).min();

    keys.retain(|key| Some(key.generation) != first);
    keys.sort_by_key(|key| (key.generation, key.id.clone()));
    keys
}

impl BackupKey {
    /// The key that encrypts new backups.
    pub fn of(keyring: &Keyring) -> Self {
        let mut keys = stored_keys(keyring);
        keys.sort_by_key(|key| (key.generation, key.id.clone()));
        keys.pop()
            .unwrap_or_else(|| Self::derived(&secrets(keyring)[0].1))
    }

    /// The name of the key, which is no secret.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Encrypts the key that a rotation replaces, and the keys that it offers. Objects have one or the other until it ends.
    pub fn wrap(&self, present: &Keyring, offered: &Keyring) -> String {
        let current = parsed(&present.to_text());
        current.remove(&current.ids());

        let text = merged(offered, &current).to_text();
        let encrypted = cipher::encrypt(&self.secret, WRAPPED_ASSOCIATED, text.as_bytes());
        format!("{} {}", self.id, STANDARD.encode(encrypted))
    }

    /// Whether `kontiki backup export-keys` has written a file with this key.
    pub fn is_exported(&self, view: &View) -> bool {
        entry(view, EXPORTED_ENTRY).is_some_and(|id| id == self.id)
    }

    /// The password of the volumes and images that are saved with this key. These backups can be read only while this function
    /// stays as it is.
    pub(crate) fn data_password(&self) -> String {
        hexadecimal(&derive(&self.secret, "kontiki volume password"))
    }

    fn generate(generation: u32) -> Self {
        let mut secret = vec![0; 32];
        OsRandom.fill(&mut secret);
        Self::new(generation, secret)
    }

    fn derived(encryption_key: &[u8]) -> Self {
        Self::new(0, derive(encryption_key, "kontiki backup key"))
    }

    fn new(generation: u32, secret: Vec<u8>) -> Self {
        let fingerprint = hexadecimal(&derive(&secret, "kontiki backup key id")[..8]);

        Self {
            generation,
            id: format!("{ID_PREFIX}{generation}x{fingerprint}"),
            secret,
        }
    }

    fn line(&self) -> String {
        format!("{} {}\n", self.id, STANDARD.encode(&self.secret))
    }
}

impl BackupKeyring {
    /// Begins with the keys of a server or of an export.
    pub fn new(given: &Keyring) -> Self {
        let text = given.to_text();

        Self {
            given: parsed(&text),
            all: parsed(&text),
        }
    }

    /// The given keys, and those of the backups that were read so far. The current key is the given one.
    pub fn all(&self) -> Keyring {
        parsed(&self.all.to_text())
    }

    /// Adds the keys of the last rotation in a state, if a known backup key opens them.
    pub fn collect_from(&self, view: &View) {
        let unwrapped = || {
            let wrapped = entry(view, WRAPPED_ENTRY)?;
            let (id, encrypted) = wrapped.split_once(' ')?;
            let encrypted = STANDARD.decode(encrypted).ok()?;
            Keyring::parse(&cipher::decrypt(&self.find(id)?.secret, WRAPPED_ASSOCIATED, &encrypted).ok()?)
        };

        if let Some(keyring) = unwrapped() {
            self.collect(&keyring);
        }
    }

    /// As [`Self::collect_from`], if a rotation has taken a step after a revision.
    pub(crate) fn collect_after(&self, view: &View, revision: Revision) {
        let record = view.find("configmaps", "kube-system", CONFIG_MAP);

        if record.is_some_and(|record| record.revision > revision) {
            self.collect_from(view);
        }
    }

    pub(crate) fn collect(&self, carried: &Keyring) {
        self.all.replace(merged(&self.all, carried));
    }

    pub(crate) fn find(&self, id: &str) -> Option<BackupKey> {
        let mut keys = stored_keys(&self.all);
        keys.extend(
            secrets(&self.all)
                .iter()
                .map(|(_, secret)| BackupKey::derived(secret)),
        );
        keys.into_iter().find(|key| key.id == id)
    }

    /// Whether the cluster of the given keys can have written a backup that is not encrypted.
    pub(crate) fn accepts_plain(&self) -> bool {
        may_have_plain_backups(&self.given)
    }

    /// The same state for the holder of the given keys: its current key encrypts what only a collected key opens.
    pub(crate) fn resealed(&self, view: &View) -> View {
        if view.sealings().all(|(id, _)| self.given.contains(id)) {
            return view.clone();
        }

        let mut versions = BTreeMap::new();

        for entry in view.entries() {
            let object = &entry.object;

            if object.sealing.as_ref().is_some_and(|id| !self.given.contains(id))
                && let Some(resealed) = resealed(object, &self.all, &self.given)
            {
                let version = Entry::new(resealed, entry.revision, entry.created);
                versions.insert(object.key.clone(), Some(Arc::new(version)));
            }
        }

        view.rewritten(view.revision(), &versions)
    }
}

/// An encrypted object with the current key of `to`; `None` if `from` does not open it.
pub(crate) fn resealed(object: &StoredObject, from: &Keyring, to: &Keyring) -> Option<StoredObject> {
    let plain = stored::plain(object, Some(from)).ok()?;
    let sealed = to.seal(stored::identity(object), &plain, &mut OsRandom);

    Some(StoredObject {
        sealing: Keyring::id_of(&sealed).map(Arc::from),
        bytes: sealed.into(),
        ..object.clone()
    })
}

fn entry(view: &View, name: &str) -> Option<String> {
    let (record, _) = stored::own_config_map(view, CONFIG_MAP)?;
    record["data"][name].as_str().map(str::to_owned)
}

fn stored_keys(keyring: &Keyring) -> Vec<BackupKey> {
    secrets(keyring)
        .into_iter()
        .filter_map(|(id, secret)| Some(BackupKey::new(generation_of(&id)?, secret)))
        .collect()
}

fn generation_of(id: &str) -> Option<u32> {
    let (generation, _) = id.strip_prefix(ID_PREFIX)?.split_once('x')?;
    generation.parse().ok()
}

/// The id and the bytes of each key, beginning with the current one.
fn secrets(keyring: &Keyring) -> Vec<(String, Vec<u8>)> {
    let parse = |line: &str| {
        let (id, secret) = line.split_once(' ')?;
        Some((id.to_owned(), STANDARD.decode(secret).ok()?))
    };

    keyring.to_text().lines().filter_map(parse).collect()
}

/// Of two lines with one id, the first one counts.
fn parsed(text: &str) -> Keyring {
    let mut seen = BTreeSet::new();

    let lines: Vec<_> = text
        .lines()
        .filter(|line| seen.insert(line.split(' ').next()))
        .collect();

    Keyring::parse(lines.join("\n").as_bytes()).expect("the lines are those of keyrings")
}

fn derive(secret: &[u8], purpose: &str) -> Vec<u8> {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), purpose.as_bytes());
    tag.as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The keys of a server after a rotation and the removal of the old encryption key.
    fn after_rotation(present: &Keyring) -> Keyring {
        let keyring = merged(&rotated(present), present);
        keyring.remove(&[present.current()]);
        keyring
    }

    #[test]
    fn the_first_export_has_the_backup_key_after_any_rotations() {
        let of_earlier_version = Keyring::generate(&mut OsRandom);

        for (exported, accepts_plain) in [(of_earlier_version, true), (generate_keyring(), false)] {
            let later = after_rotation(&after_rotation(&exported));
            let key = BackupKey::of(&later);

            assert_eq!(later.ids(), [later.current(), key.id.clone()]);
            assert_eq!(
                BackupKeyring::new(&exported).find(key.id()).unwrap().secret,
                key.secret
            );
            assert_eq!(may_have_plain_backups(&exported), accepts_plain);
            assert_eq!(may_have_plain_backups(&later), accepts_plain);
        }
    }

    #[test]
    fn a_replaced_key_opens_only_earlier_backups_and_never_encrypts_again() {
        let leaked = Keyring::generate(&mut OsRandom);
        let replaced = after_rotation(&with_new_backup_key(&rotated(&leaked)));
        let old = BackupKey::of(&leaked);
        let new = BackupKey::of(&replaced);

        assert!(BackupKeyring::new(&leaked).find(new.id()).is_none());
        assert!(BackupKeyring::new(&replaced).find(old.id()).is_some());
        assert_eq!(BackupKey::of(&merged(&rotated(&leaked), &replaced)).id, new.id);
    }
}
