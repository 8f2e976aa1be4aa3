//! Runs clients against a cluster with faults, records what they see, and checks the whole history.
//!
//! The [`workload`]s reach a [`cluster`] through a [`client`] and write a [`history`], which is the only input of
//! [`check`] and of the [`report`]. [`play`] runs the phases of a run. The cluster is a [`testbed`] of real processes, on which
//! the [`nemesis`] installs the faults of a [`plan`], or the simulated control plane of the crate `chaos`.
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
