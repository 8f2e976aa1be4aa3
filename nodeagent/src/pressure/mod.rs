//! Keeps the node working when memory, disk space or process ids run short: removes unused images and ended containers, and
//! evicts pods. It also evicts pods that exceed their own limits for local storage, and ends pods before the host shuts down.
//!
//! Upstream: `pkg/kubelet/eviction`.

pub mod evict;
mod images;
pub mod plan;
pub mod shutdown;
mod storage;
mod volumes;
