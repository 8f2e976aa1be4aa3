//! The basis of the black-box tests: clusters that are started as users start them, kubectl in several versions, and
//! output in which variable parts are masked.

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
