//! The autoscaling group: the Scale of all kinds that have replicas, and HorizontalPodAutoscalers in two
//! versions.
//!
//! Upstream: `pkg/registry/autoscaling`, `pkg/apis/autoscaling`.

pub(crate) mod generation;
mod hpa;
pub mod scale;

use crate::Strategy;

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![&hpa::v1::HpaV1Strategy, &hpa::v2::HpaV2Strategy]
}
