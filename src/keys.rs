//! The keys that encrypt objects at rest. `file` keeps them on a server, in plain text or wrapped by the provider of `kms`, and
//! `rotation` gives all servers a new one.

pub mod file;
pub mod kms;
pub mod rotation;
