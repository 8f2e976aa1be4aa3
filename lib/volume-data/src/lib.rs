//! Copies the files of volumes: to and from backups, and between nodes.

pub mod frames;
pub mod orders;
