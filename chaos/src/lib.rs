//! A simulator that runs the store with faults, on one thread and from one seed, and checks its guarantees.
//!
//! A run is a pure function of its seed. The seed determines a [`plan`]. Each [`computer`] of a [`cluster`] runs the
//! real store on a faulty [`disk`] and reaches the others through a faulty [`network`]. Clients and watchers use the
//! stores through [`api`] while the [`nemesis`] injects faults. Before that, some runs with a [`witness`] lose a server. All events go into the [`trace`], which is the only
//! input of [`check`]. The [`tally`] counts the events.
//!
//! `plane` runs the whole control plane on these computers. `commands` has the commands for it and for the crate `suite`,
//! which tests real clusters.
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
pub mod seed;
pub mod sim;
pub mod tally;
pub mod trace;
pub mod translate;
pub mod types;
pub mod watcher;
pub mod witness;
pub mod workload;
