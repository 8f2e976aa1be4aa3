//! Backups and restores. `folder` has their files, which `files` keeps in a directory or, through `bucket`, in an object store.
//! `moment` names a state in them. In a server, `schedule` writes backups and
//! their archives, and `request` carries out commands, for which `selection` computes the transaction of a restore.

mod bucket;
pub mod files;
pub mod folder;
pub mod moment;
pub mod request;
pub mod schedule;
pub mod selection;
