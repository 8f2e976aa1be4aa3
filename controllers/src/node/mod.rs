//! Controllers for nodes and for pods that are affected by the state of their node.
//!
//! Upstream: `pkg/controller/nodelifecycle`, `pkg/controller/tainteviction`, `pkg/controller/nodeipam`,
//! `pkg/controller/podgc`.

mod enrollment;
mod eviction;
mod gc;
mod health;
mod ipam;
mod lifecycle;
mod metrics;
mod zones;

pub(crate) use self::gc::start as start_pod_gc;
pub(crate) use self::ipam::start as start_ipam;
pub(crate) use self::lifecycle::start as start_lifecycle;
