//! Programs that extend the node through Unix sockets: storage drivers (CSI), drivers for ResourceClaims, and device
//! plugins.
//!
//! This module finds them and keeps their connections. `volumes::csi` and `hardware` use them for pods.
//!
//! Upstream: `pkg/kubelet/pluginmanager`.

pub mod csi_node;
pub mod devices;
pub mod discovery;
pub mod health;
mod kubelet_socket;
pub mod registry;
