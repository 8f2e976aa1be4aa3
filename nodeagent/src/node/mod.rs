//! The Node object: its registration, status and lease.
//!
//! Upstream: `pkg/kubelet`, `pkg/kubelet/nodestatus`.

pub mod cni;
mod extended;
mod handlers;
pub mod labels;
pub mod lease;
pub mod object;
pub mod resolver;
pub mod sync;
