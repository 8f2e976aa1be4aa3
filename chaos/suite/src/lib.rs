//! Runs clients against a cluster with faults, records what they see, and checks the whole history.
//!
//! Start at [`run`]. A run has these steps, whose phases [`play`] executes:
//!
//! 1. A [`plan`] lists the faults.
//! 2. The [`workload`]s send requests to a [`cluster`] through a [`client`], and record them in a [`history`].
//! 3. Meanwhile, the [`nemesis`] installs the faults.
//! 4. [`check`] and the [`report`] read the history, which is their only input.
//!
//! The cluster is a [`testbed`] of real processes, or the simulated control plane of the crate `chaos`.
//!
//! This crate depends on no part of Kontiki. It knows only the Kubernetes API and the command line.

#![allow(missing_docs, reason = "used by the program chaos and its tests only")]

pub mod bugs;
pub mod check;
pub mod client;
pub mod cluster;
pub mod disaster;
pub mod fake_nodes;
pub mod history;
pub mod nemesis;
pub mod plan;
pub mod play;
pub mod report;
pub mod run;
pub mod shrink;
pub mod testbed;
pub mod workload;
