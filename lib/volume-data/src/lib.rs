//! Copies the files of volumes: to and from backups, and between nodes.
//!
//! A backup takes these steps, and a restore and a move use the same parts:
//!
//! 1. A server opens a stream of [`frames`] to a node, and sends one of the [`volume_commands`].
//! 2. The node starts a [`worker`] process for one of the [`jobs`], and relays its frames.
//! 3. The worker has no access to the destination of backups. It sends requests for the files of a repository, and the
//!    [`server`] answers them from a [`storage`].
//!
//! Start with [`volume_commands`], which is the protocol, and then read [`jobs`].
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `tree` | walks and writes the files of a volume |
//! | `instant` | copies files as they were at one instant, with only a short pause of the pods |
//! | `repository`, [`locks`] | read and write backups and their locks in the format of restic |
//! | `transfer` | sends the files of a volume to another node |
//! | `link`, `requests` | the worker's end of the stream, and its requests to the server |

pub mod cache;
pub mod frames;
pub mod jobs;
pub mod locks;
pub mod server;
pub mod storage;
pub mod volume_commands;
pub mod worker;

mod failure;
mod instant;
mod link;
mod priority;
mod repository;
mod requests;
mod transfer;
mod tree;

#[cfg(test)]
mod tests;
