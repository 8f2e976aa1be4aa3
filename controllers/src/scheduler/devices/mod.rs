//! Dynamic resource allocation: chooses devices for the ResourceClaims of a pod together with its node.
//!
//! `inventory` has the devices of the cluster and their use, `request` compiles what a claim asks for, `search` finds
//! devices on one node, and `result` describes them in the form of the API. `claims` combines these for a pod. All are pure;
//! `scheduler::reserve` writes the result.
//!
//! Upstream: `pkg/scheduler/framework/plugins/dynamicresources`, `k8s.io/dynamic-resource-allocation/structured`.

mod capacity;
pub(super) mod claims;
mod extended;
pub(super) mod inventory;
mod request;
mod result;
pub(crate) mod rules;
mod search;
pub(super) mod slice;

#[cfg(test)]
mod tests;
