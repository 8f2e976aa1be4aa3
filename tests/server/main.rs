//! Tests that start `kontiki dev` or `kontiki server`, and no container runtime.
//!
//! Those with several hosts or a disk need root. The filter `NAME::` selects a module.

mod backups;
mod clients;
mod cluster;
mod cluster_network;
mod command_line;
mod copies;
mod deletions;
mod dev;
mod formats;
mod health;
mod histories;
mod imports;
mod joining;
mod memory_limit;
mod namespace_status;
mod notifications;
mod packages;
mod powercut;
mod returning;
mod revocations;
mod rules;
mod upgrade;
