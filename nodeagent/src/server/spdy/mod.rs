//! The part of SPDY/3.1 that a client which opens streams needs.
//!
//! The streaming servers of container runtimes support no newer protocol with half-closed streams. They use neither flow
//! control nor priorities, and their headers hold nothing that a client must read. The agent therefore writes header blocks
//! without compression (stored blocks need no dictionary) and skips received ones.
//!
//! Upstream: `k8s.io/streaming/pkg/httpstream/spdy`.

pub mod frame;
pub(super) mod link;
mod peer;
pub mod session;
