//! Kinds of the node.k8s.io group.
//!
//! Upstream: `pkg/registry/node`, `pkg/apis/node`.

mod runtimeclass;

use crate::Strategy;

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![&runtimeclass::RuntimeClassStrategy]
}
