//! The keys of a cluster and their rotation.
//!
//! A cluster has two kinds of keys. Encryption keys protect objects at rest; start with [`rotation`] for them. The certificate
//! authorities and the token key sign credentials; start with [`signing`] for those.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `file` | stores the encryption keys, in plain text or wrapped by a KMS provider |
//! | `kms` | the client of that provider |
//! | `sealing` | reads the encryption keys when a server starts |
//! | `rotation` | gives all servers a new encryption key, and removes old ones |
//! | `signing` | replaces the certificate authorities and the token key |
//! | `join_token` | stores a replaced join token in a Secret that only servers can decrypt |

pub mod file;
pub(crate) mod join_token;
pub(crate) mod kms;
pub mod rotation;
pub mod sealing;
pub mod signing;
