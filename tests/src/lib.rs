//! The library of the black-box tests, which start Kontiki as users do and use only its API and its command line.
//!
//! Most tests start a [`cluster::DevServer`] or a [`server::ServerProcess`], send requests with [`api`], and [`wait`] for the result.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | [`cluster`], [`server`], [`local`], [`upstream`] | start a control plane, a cluster with nodes, or upstream's for comparison |
//! | [`hosts`], [`disk`] | networks that can be partitioned, and disks that can lose power or become full |
//! | [`api`], [`recorded`] | send requests, and provide objects of every kind |
//! | [`transcript`], [`mask`] | run the commands of a story, and mask the output that differs between runs |
//! | [`ledger`], [`audit`], [`meter`] | find lost writes and refused writes, and measure CPU time and memory |
//! | [`process`], [`python`], [`random`], [`wait`] | background programs, tests in Python, seeds, and polling |

#![allow(
    missing_docs,
    reason = "used by the tests and benchmarks of this repository only"
)]

pub mod api;
pub mod audit;
pub mod cluster;
pub mod disk;
pub mod hosts;
pub mod ledger;
pub mod local;
pub mod mask;
pub mod meter;
pub mod process;
pub mod python;
pub mod random;
pub mod recorded;
pub mod server;
pub mod transcript;
pub mod upstream;
pub mod wait;
