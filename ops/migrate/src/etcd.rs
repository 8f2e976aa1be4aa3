//! Upstream's storage, for `kontiki import` and `kontiki export`.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `bolt` | the pages of a database file |
//! | `snapshot` | the keys and revisions of etcd in such a file |
//! | `client` | copies a snapshot into a running etcd |
//! | `encryption` | the providers of an EncryptionConfiguration |

mod bolt;
pub mod client;
pub mod encryption;
pub(crate) mod snapshot;

/// The newest version of a key.
pub(crate) struct EtcdRecord {
    pub key: String,
    /// The revision that has written it, which is the resourceVersion of the object.
    pub revision: u64,
    /// The revision that has created the key.
    pub created: u64,
    pub value: Vec<u8>,
}
