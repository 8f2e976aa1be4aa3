//! HorizontalPodAutoscalers. They are stored as version 2. Version 1 has fewer fields, and its objects
//! contain the others in annotations.
//!
//! Upstream: `pkg/registry/autoscaling/horizontalpodautoscaler`, `pkg/apis/autoscaling`.

mod behavior;
mod cells;
mod legacy;
mod metrics;
mod ordered;
pub(super) mod v1;
pub(super) mod v2;

#[cfg(test)]
mod tests;
