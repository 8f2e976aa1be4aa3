//! What the agent knows about a pod, as plain values: its specification, its resources, its state in the runtime, and the
//! reasons why it waits or fails.
//!
//! Everything here is pure and imports no other module of the agent, so that all of them can use it.
//!
//! Upstream: `pkg/kubelet/container`, `pkg/kubelet/types`.

pub mod backoff;
pub mod failure;
pub mod gates;
pub mod limits;
pub mod memory;
pub mod observed;
pub mod pressure;
pub mod probe;
pub mod resources;
pub mod sandbox_failures;
pub mod spec;
pub mod termination;
pub mod waiting;

#[cfg(test)]
mod resources_tests;
