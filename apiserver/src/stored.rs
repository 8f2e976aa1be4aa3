//! Reads the content of stored objects. Any resource can be encrypted, so the bytes of an object are JSON only after [`plain`].
//!
//! Every reader of the store, of the history or of a backup goes through this module. A rule in `tests/tidy` refuses other
//! access to the bytes.

use std::borrow::Cow;

use access::seal::{AssociatedData, Keyring, SealError};
use json_tree::Value;
use mvcc::{Key, Revision, StoredObject, View};

/// Why the content of a stored object cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum StoredReadError {
    /// The object is encrypted, and the reader has no keys.
    #[error("there is no key to decrypt it")]
    NoKeyring,
    /// The keys of the reader do not open the object.
    #[error(transparent)]
    Undecryptable(#[from] SealError),
    /// The content is no JSON, or has too many levels.
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
}

/// The JSON of an object, without its resource version.
///
/// # Errors
/// The object is encrypted, and these keys do not open it.
pub fn plain<'a>(
    object: &'a StoredObject,
    keyring: Option<&Keyring>,
) -> Result<Cow<'a, [u8]>, StoredReadError> {
    let bytes = object.bytes.read();

    if object.sealing.is_none() {
        return Ok(bytes);
    }

    let keyring = keyring.ok_or(StoredReadError::NoKeyring)?;
    Ok(Cow::Owned(keyring.open(identity(object), &bytes)?))
}

/// The object in the version in which it is stored, without its resource version.
///
/// # Errors
/// These keys do not open the object, or it is malformed.
pub fn decode(object: &StoredObject, keyring: Option<&Keyring>) -> Result<Value, StoredReadError> {
    Ok(json_tree::parse(&plain(object, keyring)?)?)
}

/// One of Kontiki's own ConfigMaps, with its revision. These are never encrypted, so that a server can read them before it has
/// its keys. The object is null if it is malformed.
///
/// # Panics
/// The name is not that of such a ConfigMap.
pub fn own_config_map(view: &View, name: &str) -> Option<(Value, Revision)> {
    let key = Key::new("configmaps", "kube-system", name);
    assert!(is_own(&key), "the ConfigMap {name} can be encrypted");

    let entry = view.entry(&key)?;
    Some((decode(&entry.object, None).unwrap_or_default(), entry.revision))
}

/// Whether an object is one of the ConfigMaps that the servers read before they have any key or setting.
pub(crate) fn is_own(key: &Key) -> bool {
    &*key.resource == "configmaps" && &*key.namespace == "kube-system" && key.name.starts_with("kontiki-")
}

/// What the ciphertext of an object is bound to.
pub fn identity(object: &StoredObject) -> AssociatedData<'_> {
    AssociatedData {
        resource: &object.key.resource,
        namespace: &object.key.namespace,
        name: &object.key.name,
        uid: &object.uid,
    }
}
