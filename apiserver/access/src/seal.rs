//! Encryption of Secrets before they are written to the log ("sealing").
//!
//! The cipher is AES-256-GCM with a new random nonce for each object. The object's name and uid are associated data, so
//! that a ciphertext copied to another object cannot be decrypted. The envelope contains the id of the encryption key,
//! so that keys can be replaced one by one:
//!
//! ```text
//! kseal1:ID:   nonce (12)   ciphertext   tag (16)
//! ```
//!
//! Random nonces are safe for 2^32 encryptions with one key. The key file has one line per key, `ID BASE64`. The first
//! key encrypts; all keys decrypt.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::{RwLock, RwLockReadGuard};

use crate::pki::hex;

const MAGIC: &[u8] = b"kseal1:";
const KEY_LEN: usize = 32;

/// A source of random bytes.
pub trait SecureRandom {
    /// Fills the whole buffer.
    fn fill(&mut self, buffer: &mut [u8]);
}

impl<F: FnMut(&mut [u8])> SecureRandom for F {
    fn fill(&mut self, buffer: &mut [u8]) {
        self(buffer);
    }
}

/// The random generator of the operating system.
pub struct OsRandom;

impl SecureRandom for OsRandom {
    fn fill(&mut self, buffer: &mut [u8]) {
        aws_lc_rs::rand::fill(buffer).expect("the system's random generator does not fail");
    }
}

/// The reason why an object was not encrypted or decrypted.
#[derive(Debug, thiserror::Error)]
pub enum SealError {
    /// The bytes are not an encrypted object.
    #[error("not a sealed object")]
    NotSealed,
    /// The keyring does not contain the key that encrypted the object.
    #[error("encryption key {id} not found")]
    UnknownKey {
        /// Id of the key in the envelope.
        id: String,
    },
    /// The data was modified, belongs to another object, or was encrypted with another key of the same id.
    #[error("cannot decrypt the object: its data, name or key does not match")]
    Forged,
}

/// Identifies the object that sealed data belongs to. It is the associated data of the cipher.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the fields are the parts of an object's identity")]
pub struct AssociatedData<'a> {
    pub resource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
    pub uid: &'a str,
}

impl AssociatedData<'_> {
    /// Encodes the parts with their lengths, so that two different objects never have the same bytes.
    fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();

        for part in [self.resource, self.namespace, self.name, self.uid] {
            bytes.extend_from_slice(&(part.len() as u64).to_be_bytes());
            bytes.extend_from_slice(part.as_bytes());
        }

        bytes
    }
}

struct EncryptionKey {
    id: String,
    secret: [u8; KEY_LEN],
    cipher: LessSafeKey,
}

impl EncryptionKey {
    fn new(id: String, secret: [u8; KEY_LEN]) -> EncryptionKey {
        let unbound = UnboundKey::new(&AES_256_GCM, &secret).expect("the key has the cipher's length");

        EncryptionKey {
            id,
            secret,
            cipher: LessSafeKey::new(unbound),
        }
    }
}

/// The encryption keys. They can be replaced while they are in use.
pub struct Keyring {
    /// Never empty. The first key encrypts.
    keys: RwLock<Vec<EncryptionKey>>,
}

impl Keyring {
    /// Returns a keyring with one new key.
    pub fn generate(random: &mut dyn SecureRandom) -> Keyring {
        Keyring {
            keys: vec![new_key(random)].into(),
        }
    }

    /// Reads a keyring from the text that [`Keyring::to_text`] returns. Joining servers receive it in this form.
    pub fn parse(content: &[u8]) -> Option<Keyring> {
        let text = std::str::from_utf8(content).ok()?;

        let keys: Option<Vec<EncryptionKey>> = text
            .lines()
            .filter(|line| !line.trim().is_empty())
            .map(parse_key)
            .collect();

        keys.filter(|keys| !keys.is_empty())
            .map(|keys| Keyring { keys: keys.into() })
    }

    /// Returns the content of the key file.
    pub fn to_text(&self) -> String {
        self.keys()
            .iter()
            .map(|key| format!("{} {}\n", key.id, STANDARD.encode(key.secret)))
            .collect()
    }

    /// Uses the keys of another keyring from now on.
    pub fn replace(&self, other: Keyring) {
        let keys = other.keys.into_inner();
        *self.keys.write() = keys;
    }

    /// Returns the id of the key that encrypts.
    pub fn current(&self) -> String {
        self.keys()[0].id.clone()
    }

    /// Returns the id of the key that has encrypted an object. It is stored with the object.
    pub fn id_of(envelope: &[u8]) -> Option<&str> {
        let id = envelope.strip_prefix(MAGIC)?.split(|byte| *byte == b':').next()?;
        std::str::from_utf8(id).ok()
    }

    /// Returns the text with which everything begins that the key with this id has encrypted.
    pub fn mark(id: &str) -> String {
        format!("{}{id}:", String::from_utf8_lossy(MAGIC))
    }

    /// Returns a keyring whose only key is derived from another secret.
    pub fn derived(secret: &[u8], purpose: &str) -> Keyring {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), purpose.as_bytes());
        let secret = tag.as_ref().try_into().expect("SHA-256 has the length of a key");

        Keyring {
            keys: vec![EncryptionKey::new("derived".to_owned(), secret)].into(),
        }
    }

    fn keys(&self) -> RwLockReadGuard<'_, Vec<EncryptionKey>> {
        self.keys.read()
    }

    /// Returns the ids of all keys. The first one encrypts.
    pub fn ids(&self) -> Vec<String> {
        self.keys().iter().map(|key| key.id.clone()).collect()
    }

    /// Removes the keys with these ids, except the one that encrypts.
    pub fn remove(&self, ids: &[String]) {
        let mut keys = self.keys.write();
        let current = keys[0].id.clone();
        keys.retain(|key| key.id == current || !ids.contains(&key.id));
    }

    /// Returns whether the keyring contains a key.
    pub fn contains(&self, id: &str) -> bool {
        self.keys().iter().any(|key| key.id == id)
    }

    /// Encrypts an object.
    pub fn seal(&self, bond: AssociatedData<'_>, plain: &[u8], random: &mut dyn SecureRandom) -> Vec<u8> {
        let keys = self.keys();
        let key = &keys[0];
        let mut nonce = [0; NONCE_LEN];
        random.fill(&mut nonce);
        let mut sealed = plain.to_vec();

        key.cipher
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from(bond.bytes()),
                &mut sealed,
            )
            .expect("an object is far below the cipher's 64 GiB");

        [MAGIC, key.id.as_bytes(), b":", &nonce, &sealed].concat()
    }

    /// Decrypts an object that was encrypted with the same `bond`.
    pub fn open(&self, bond: AssociatedData<'_>, envelope: &[u8]) -> Result<Vec<u8>, SealError> {
        let rest = envelope.strip_prefix(MAGIC).ok_or(SealError::NotSealed)?;

        let colon = rest
            .iter()
            .position(|byte| *byte == b':')
            .ok_or(SealError::NotSealed)?;

        let id = &rest[..colon];
        let rest = &rest[colon + 1..];
        let id = std::str::from_utf8(id).map_err(|_| SealError::NotSealed)?;

        let (nonce, sealed) = rest
            .split_first_chunk::<NONCE_LEN>()
            .ok_or(SealError::NotSealed)?;

        let keys = self.keys();
        let key = keys.iter().find(|key| key.id == id);
        let key = key.ok_or_else(|| SealError::UnknownKey { id: id.to_owned() })?;
        let mut plain = sealed.to_vec();

        let opened = key
            .cipher
            .open_in_place(
                Nonce::assume_unique_for_key(*nonce),
                Aad::from(bond.bytes()),
                &mut plain,
            )
            .map_err(|_| SealError::Forged)?
            .len();

        plain.truncate(opened);
        Ok(plain)
    }
}

fn new_key(random: &mut dyn SecureRandom) -> EncryptionKey {
    let mut id = [0; 8];
    let mut secret = [0; KEY_LEN];
    random.fill(&mut id);
    random.fill(&mut secret);
    EncryptionKey::new(hex(&id), secret)
}

fn parse_key(line: &str) -> Option<EncryptionKey> {
    let (id, secret) = line.trim().split_once(' ')?;
    let is_id = !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let secret = STANDARD.decode(secret).ok()?.try_into().ok()?;
    is_id.then(|| EncryptionKey::new(id.to_owned(), secret))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOND: AssociatedData<'_> = AssociatedData {
        resource: "secrets",
        namespace: "default",
        name: "a",
        uid: "1",
    };

    /// Fills buffers with increasing numbers, so that a test can see that the nonce comes from this generator.
    fn counter() -> impl FnMut(&mut [u8]) {
        let mut next = 0_u8;

        move |buffer| {
            for byte in buffer {
                *byte = next;
                next = next.wrapping_add(1);
            }
        }
    }

    #[test]
    fn data_is_decrypted_only_for_the_same_object() {
        let mut random = counter();
        let keyring = Keyring::generate(&mut random);
        let sealed = keyring.seal(BOND, b"canary", &mut random);
        assert!(!sealed.windows(6).any(|window| window == b"canary"));
        assert_eq!(keyring.open(BOND, &sealed).expect("opens"), b"canary");

        assert_ne!(
            keyring.seal(BOND, b"canary", &mut random),
            sealed,
            "another nonce"
        );

        for other in [
            AssociatedData { uid: "2", ..BOND },
            AssociatedData { name: "b", ..BOND },
            AssociatedData {
                namespace: "defaul",
                name: "ta",
                ..BOND
            },
            AssociatedData {
                resource: "configmaps",
                ..BOND
            },
        ] {
            assert!(
                matches!(keyring.open(other, &sealed), Err(SealError::Forged)),
                "{other:?}"
            );
        }

        let mut changed = sealed.clone();
        *changed.last_mut().expect("not empty") ^= 1;
        assert!(matches!(keyring.open(BOND, &changed), Err(SealError::Forged)));

        assert!(matches!(
            keyring.open(BOND, b"{\"kind\":\"Secret\"}"),
            Err(SealError::NotSealed)
        ));

        assert!(matches!(
            keyring.open(BOND, &sealed[..30]),
            Err(SealError::NotSealed | SealError::Forged)
        ));
    }

    #[test]
    fn old_keys_remain_after_a_restart_and_after_a_rotation() {
        let mut random = counter();
        let first = Keyring::generate(&mut random);
        let sealed = first.seal(BOND, b"x", &mut random);
        let again = Keyring::parse(first.to_text().as_bytes()).expect("read");
        assert_eq!(again.current(), first.current());
        let rotated = Keyring::generate(&mut random).to_text() + &first.to_text();
        again.replace(Keyring::parse(rotated.as_bytes()).expect("two keys"));
        assert_ne!(again.current(), first.current());
        assert!(again.contains(&first.current()));
        assert!(!first.contains(&again.current()));
        assert_eq!(again.open(BOND, &sealed).expect("opens"), b"x");
        let other = Keyring::generate(&mut random);

        assert!(matches!(
            other.open(BOND, &sealed),
            Err(SealError::UnknownKey { .. })
        ));

        assert_eq!(Keyring::id_of(&sealed), Some(&*first.current()));
        assert!(sealed.starts_with(Keyring::mark(&first.current()).as_bytes()));
        again.remove(&again.ids());
        assert_eq!(again.ids(), [again.current()], "the key that encrypts stays");

        assert!(matches!(
            again.open(BOND, &sealed),
            Err(SealError::UnknownKey { .. })
        ));

        assert!(Keyring::parse(b"nonsense").is_none());
    }
}
