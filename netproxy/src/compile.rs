//! Compiles the frontends of the model to rules and objects of the kernel, for one of two modes:
//!
//! - [`ipvs`] makes a virtual server of each address and port, and adds the few nftables rules that IPVS needs.
//! - [`nftables`] uses only rules, sets and maps.
//!
//! This module never communicates with the kernel. A proxier sends what it returns.

pub mod ipvs;
pub mod nftables;
