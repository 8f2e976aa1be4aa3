//! Backups and restores. `folder` has the files, and `moment` names a state in them. In a server, `schedule` writes backups and
//! their archives, and `request` carries out commands, for which `selection` computes the transaction of a restore.

pub mod folder;
pub mod moment;
pub mod request;
pub mod schedule;
pub mod selection;
