//! Kinds of the discovery.k8s.io group, one per file.
//!
//! Upstream: `pkg/registry/discovery`, `pkg/apis/discovery`.

mod endpointslice;

use crate::Strategy;

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![&endpointslice::EndpointSliceStrategy]
}
