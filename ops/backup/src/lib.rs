//! Writes backups of the store, and restores objects from them.
//!
//! A backup has three files: a snapshot of the store, an archive with the changes since, and a description. The archive lets a
//! restore reach moments between two snapshots. The files are in a directory or in an object store.
//!
//! To follow a backup, start at [`schedule`], which drives the `writer` of each server. To follow a restore, start at
//! [`restore`], which finds the earlier state and has [`selection`] compute the transaction.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | [`schedule`], `writer`, `pruning`, `budget` | write the scheduled backups of a server with their archives, and remove old ones |
//! | [`keys`], `format`, `cipher` | compress, encrypt and authenticate snapshots and archives |
//! | [`request`], [`restore`], `default_directory` | execute the commands that a running server receives |
//! | [`moment`], [`history`] | parse `--at`, and find the backup that contains this state |
//! | [`reader`], `archive`, [`progress`] | download what this state needs, once |
//! | `earlier`, `server_history` | find the state of a restore in the backups and in the history of the server |
//! | [`selection`] | computes the transaction of a restore |
//! | [`boot`] | verifies a backup by starting an API server from it |
//! | [`folder`], [`files`], `bucket`, `download`, `parts` | read and write the files of backups |
//! | [`tree`], [`images`] | the same for the data of volumes, and for the blobs of pushed images |
//! | [`destination`], [`free_space`] | notice a directory whose disk is missing, and keep backups from filling a disk |

mod archive;
pub mod boot;
mod bucket;
mod budget;
mod cipher;
mod default_directory;
pub mod destination;
pub mod digits;
mod download;
mod earlier;
pub mod files;
pub mod folder;
mod format;
pub mod free_space;
pub mod history;
pub mod images;
pub mod keys;
pub mod moment;
mod parts;
pub mod passwords;
pub mod progress;
mod pruning;
pub mod reader;
pub mod request;
pub mod restore;
pub mod schedule;
pub mod selection;
mod server_history;
pub mod tree;
mod writer;
