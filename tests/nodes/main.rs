//! Tests with worker nodes, which need root and containerd.
//!
//! The filter `NAME::` selects a module.

mod chaos;
mod cluster_nodes;
mod docs;
mod ha;
mod installed;
mod kill9;
mod local;
mod overload;
mod scenarios;
mod starting;
mod stories;
mod two_years;
