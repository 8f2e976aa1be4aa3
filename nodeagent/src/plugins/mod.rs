//! Programs that extend the node through Unix sockets: storage drivers (CSI), drivers for ResourceClaims, and device
//! plugins.
//!
//! This module keeps their connections. `registration` finds them, and `volumes::csi` and `hardware` use them for pods.
//!
//! Upstream: `pkg/kubelet/pluginmanager`.

pub mod devices;
pub mod health;
pub mod registry;
