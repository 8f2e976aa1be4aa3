//! Copies the files of volumes: to and from backups, and between nodes.
//!
//! A server sends [`orders`] to a node in [`frames`]. The node starts a [`worker`] process for one of the [`jobs`], and relays
//! its frames. That process has no access to the destination of backups: the [`server`] answers its requests from a [`storage`].

pub mod cache;
pub mod frames;
pub mod jobs;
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
