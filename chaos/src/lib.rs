//! A simulator that runs the store with faults, on one thread and from one seed, and checks its guarantees.
//!
//! A run is a pure function of its seed. Start with [`sim`], which goes through these steps:
//!
//! 1. The [`seed`] determines a [`plan`].
//! 2. Each [`computer`] of a [`cluster`] runs the real store on a faulty [`disk`], and reaches the others through a faulty
//!    [`network`]. Some runs with a [`witness`] lose a server before the other faults begin, and others begin with a [`rollback`].
//! 3. Each [`client`] and [`watcher`] uses the stores through [`api`], while the [`nemesis`] injects faults.
//! 4. All events go into the [`trace`], which is the only input of [`check`]. The [`tally`] counts them.
//!
//! [`bugs`] and [`forgery`] test the checks themselves. [`control_plane`] runs the whole control plane on the same computers.
//! [`commands`] has the commands for it and for the crate `suite`, which tests real clusters.
//!
//! Invariants: the checks share no code with the store. No simulation uses a clock, the randomness of the operating
//! system or a second thread.

#![allow(missing_docs, reason = "used by the program and the tests of this crate only")]

pub mod api;
pub mod bugs;
pub mod check;
pub mod client;
pub mod cluster;
pub mod commands;
pub mod computer;
pub mod control_plane;
pub mod disk;
pub mod forgery;
pub mod nemesis;
pub mod network;
pub mod plan;
pub mod rollback;
pub mod seed;
pub mod sim;
pub mod tally;
pub mod trace;
pub mod translate;
pub mod types;
pub mod watcher;
pub mod witness;
pub mod workload;
