//! What the agent reads about its host at the start: the capacity, the system, and the layout of CPUs and memory.
//!
//! Upstream: `pkg/kubelet/cadvisor`.

pub mod capacity;
pub mod facts;
pub mod machine;
