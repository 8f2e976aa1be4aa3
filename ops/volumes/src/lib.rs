//! Backs up, restores and moves the data in built-in volumes.
//!
//! This crate runs on the servers, which make all decisions. A node only executes the volume commands that a server sends it;
//! the crate `volume-data` defines them. Start with [`operations`] for what a user requests, and with [`backups`] for what runs
//! on a schedule.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`operations`] | executes moves, restores, recoveries, clones and manual backups |
//! | [`backups`] | writes, lists, restores and removes the backups of volumes |
//! | [`restore_points`] | lists the states to which a volume can be restored |
//! | [`inventory`] | reads volumes, their nodes and their pods from the store |
//! | [`nodes`] | sends volume commands to nodes |
//! | `context` | what these tasks need from the server that runs them |
//! | `locks` | lets only one task of a server work on a volume at a time |

pub mod backups;
mod context;
pub mod inventory;
mod locks;
pub mod nodes;
pub mod operations;
pub mod restore_points;

pub use context::{MemberServer, SchedulerFilters, ServerLiveness, VolumeOpsContext};
