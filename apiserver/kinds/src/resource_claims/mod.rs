//! Kinds of the resource.k8s.io group: devices, device classes, and claims for devices.
//!
//! Upstream: `pkg/registry/resource`, `pkg/apis/resource`.

pub mod access;
mod device_class;
mod device_request;
mod items;
mod names;
mod resource_claim;
mod resource_claim_template;
mod resource_slice;
mod slice_capacity;
mod slice_devices;
mod taint_rule;

use crate::Strategy;

pub use cel_k8s::device::CelDeviceSelector;
pub use slice_devices::stamp_taints;

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![
        &device_class::DeviceClassStrategy,
        &resource_claim::ResourceClaimStrategy,
        &resource_claim_template::ResourceClaimTemplateStrategy,
        &resource_slice::ResourceSliceStrategy,
        &taint_rule::TaintRuleStrategy,
    ]
}

#[cfg(test)]
mod tests;
