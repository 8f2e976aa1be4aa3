//! Hardware that belongs to single containers: exclusive CPUs, memory of NUMA nodes, devices of device plugins, and devices
//! of ResourceClaims.
//!
//! `plan` chooses from the layout that `host::machine` has read. `grant` records the choice for each pod and applies it
//! to containers. The scheduler has chosen the devices of ResourceClaims; `claims` asks their drivers to prepare them.
//! `health` reports the state of both kinds of devices, and `pod_resources` tells other programs what each container has.
//!
//! Upstream: `pkg/kubelet/cm/cpumanager`, `pkg/kubelet/cm/memorymanager`, `pkg/kubelet/cm/devicemanager`, `pkg/kubelet/cm/topologymanager`.

pub mod claims;
pub mod cpusets;
pub mod grant;
pub mod health;
mod plan;
pub mod pod_resources;
