//! Kinds of the policy group: evictions, and the budgets that limit them.
//!
//! Upstream: `pkg/registry/policy`, `pkg/apis/policy`.

mod budget;
pub mod eviction;

use crate::Strategy;

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![&budget::PdbStrategy]
}
