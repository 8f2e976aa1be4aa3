//! The keys of a cluster and their rotation.
//!
//! `file` stores the keys that encrypt objects at rest, in plain text or wrapped by a provider of `kms`. `rotation` gives all
//! servers a new encryption key and removes old ones. `signing` replaces the certificate authorities and the key that signs tokens.

pub mod file;
pub mod kms;
pub mod rotation;
pub mod signing;
