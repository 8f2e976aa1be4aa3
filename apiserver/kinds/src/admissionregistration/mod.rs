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

pub use policy::RESERVED_SUFFIX;
pub(crate) use policy::reserved_name_error;

use crate::Strategy;

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![
        &mutating_policy::MutatingPolicyStrategy,
        &binding::MutatingBindingStrategy,
        &webhook::MutatingWebhookStrategy,
        &validating_policy::ValidatingPolicyStrategy,
        &binding::ValidatingBindingStrategy,
        &webhook::ValidatingWebhookStrategy,
    ]
}

#[cfg(test)]
mod policy_tests;
#[cfg(test)]
mod tests;
