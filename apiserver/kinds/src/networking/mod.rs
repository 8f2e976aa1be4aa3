//! Kinds of the networking.k8s.io group, one per file.
//!
//! Upstream: `pkg/registry/networking`, `pkg/apis/networking`.

mod ingress;
mod ingress_class;
mod ip_address;
mod network_policy;
pub mod service_cidr;

use crate::Strategy;

pub use ingress::class_annotation;
pub use ingress_class::is_default as is_default_class;

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![
        &ingress::IngressStrategy,
        &ingress_class::IngressClassStrategy,
        &ip_address::IpAddressStrategy,
        &network_policy::NetworkPolicyStrategy,
        &service_cidr::ServiceCidrStrategy,
    ]
}

#[cfg(test)]
mod tests;
