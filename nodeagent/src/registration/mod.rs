//! Registers plugins: [`discovery`] finds their sockets and adds them to the registry in `plugins`, and [`csi_node`] tells
//! the cluster about the storage drivers among them. [`slices`] withdraws the devices of absent drivers.
//!
//! Upstream: `pkg/kubelet/pluginmanager`.

pub mod csi_node;
pub mod discovery;
pub mod slices;
