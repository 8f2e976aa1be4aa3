//! Backups and restores.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `folder`, `files`, `bucket`, `parts` | read and write the files of backups, in a directory or an object store |
//! | `tree` | the same for the folders with the data of volumes |
//! | `destination` | notices a directory whose disk is missing, and keeps backups from filling a disk |
//! | `images` | the blobs of pushed images in a destination |
//! | `moment`, `history` | parse `--at`, and find the backup that contains this state |
//! | `schedule`, `writer`, `pruning` | write the scheduled backups of a server with their archives, and remove old ones |
//! | `request` | executes the commands that a running server receives |
//! | `selection`, `batches` | compute the transaction of a restore, and write it |
//! | `earlier`, `past` | find the state of a restore in the backups and the history |
//! | `boot` | verifies a backup by starting an API server from it |

mod batches;
pub mod boot;
mod bucket;
pub mod destination;
mod download;
mod earlier;
pub mod files;
pub mod folder;
pub mod free_space;
pub mod history;
pub mod images;
pub mod moment;
mod parts;
mod pruning;
pub mod request;
pub mod schedule;
pub mod selection;
mod server_history;
pub mod tree;
mod writer;
