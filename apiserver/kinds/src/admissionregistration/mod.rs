//! Kinds of the admissionregistration.k8s.io group: admission webhooks, admission policies and their bindings.
//!
//! Upstream: `pkg/registry/admissionregistration`, `pkg/apis/admissionregistration`.

mod binding;
pub mod client_config;
mod expression;
mod match_conditions;
mod match_resources;
mod mutating_policy;
mod params;
mod policy;
mod rule;
mod validating_policy;
mod webhook;

use crate::Strategy;

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![
        &mutating_policy::MutatingPolicies,
        &binding::MutatingBindings,
        &webhook::MutatingConfigurations,
        &validating_policy::ValidatingPolicies,
        &binding::ValidatingBindings,
        &webhook::ValidatingConfigurations,
    ]
}

#[cfg(test)]
mod policy_tests;
#[cfg(test)]
mod tests;
