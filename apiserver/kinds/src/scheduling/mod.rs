//! Kinds of the scheduling.k8s.io group.
//!
//! Upstream: `pkg/registry/scheduling`, `pkg/apis/scheduling`.

mod group_fields;
pub mod pod_group;
pub mod priorityclass;
mod workload;

use crate::Strategy;

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![
        &priorityclass::PriorityClassStrategy,
        &pod_group::PodGroupStrategy,
        &workload::WorkloadStrategy,
    ]
}
