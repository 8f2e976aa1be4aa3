//! Admission policies: CEL expressions of ValidatingAdmissionPolicies and MutatingAdmissionPolicies. A policy is compiled once
//! after each change, and it is effective for the requests that one of its bindings selects.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/plugin/policy/generic`.

mod access;
mod constraints;
mod decision;
mod mutate;
mod params;
mod refusal;
mod source;
mod status;
mod types;
mod validate;

use super::self_repair;
use crate::config_files::AdmissionManifests;
use crate::resources::catalog::ConversionCache;
use crate::resources::status::ApiResult;
use crate::state::options::AdmissionPlugin;
use crate::state::reviewers::{
    AdmissionOperation, AdmissionPhase, AdmissionReviewer, ReinvocationContext, ReviewedWrite, WriteTarget,
};
use futures::future::BoxFuture;
use mvcc::View;
use params::ConvertedParams;
use schema::Tree;
use source::{BoundPolicy, PolicyIndex, PolicySource};
use std::sync::Arc;

pub(super) use access::validate as validate_params;
pub(crate) use status::follow as follow_types;

/// The API group of policies and bindings.
const GROUP: &str = "admissionregistration.k8s.io";

/// The policies of a cluster.
pub(crate) struct AdmissionPolicies {
    mutating: PolicySource,
    validating: PolicySource,
}

impl AdmissionPolicies {
    pub(crate) fn new(manifests: &AdmissionManifests) -> Self {
        Self {
            mutating: PolicySource::new(
                ["mutatingadmissionpolicies", "mutatingadmissionpolicybindings"],
                &[
                    "mutatingadmissionpolicybindings.admissionregistration.k8s.io",
                    "mutatingadmissionpolicies.admissionregistration.k8s.io",
                ],
                manifests.mutating_policies.clone(),
            ),
            validating: PolicySource::new(
                ["validatingadmissionpolicies", "validatingadmissionpolicybindings"],
                &[
                    "validatingadmissionpolicybindings.admissionregistration.k8s.io",
                    "validatingadmissionpolicies.admissionregistration.k8s.io",
                ],
                manifests.validating_policies.clone(),
            ),
        }
    }
}

/// The policies from files and the stored ones, in the order in which they run.
type EligiblePolicies = [Option<Arc<PolicyIndex>>; 2];

/// The policies that may see a write. None sees access reviews, which evaluate policies of their own, or leases of the system.
/// Only those from files see policies and bindings, so that a broken stored policy can always be deleted.
fn eligible(source: &PolicySource, target: &WriteTarget<'_>) -> EligiblePolicies {
    let resource = &target.kind.resource;

    if self_repair::is_review(target) || self_repair::is_system_lease(target) {
        return [None, None];
    }

    if resource.group == GROUP && !resource.plural.ends_with("webhookconfigurations") {
        return [source.of_files(), None];
    }

    [source.of_files(), source.current(&target.cluster)]
}

/// Whether a policy may be about a write.
fn concern(source: &PolicySource, target: &WriteTarget<'_>) -> bool {
    eligible(source, target).into_iter().flatten().any(|index| {
        index
            .candidates(target)
            .any(|bound| bound.policy.constraints.concern(target))
    })
}

/// Asks conversion webhooks for the parameters of the bindings that match a write, because the evaluation cannot wait.
async fn convert_params(
    index: &PolicyIndex,
    write: &ReviewedWrite<'_>,
    object: &Tree,
    old: Option<&Tree>,
) -> ApiResult<ConvertedParams> {
    let mut converted = ConvertedParams::new();
    let candidates: Vec<&BoundPolicy> = index.candidates(&write.target).collect();

    for BoundPolicy { policy, bindings } in candidates {
        let Some(param_kind) = &policy.param_kind else {
            continue;
        };

        let Some(kind) = param_kind.find(write.target.cluster.catalog) else {
            continue;
        };

        if kind.translation.is_none() || policy.constraints.kind(write, object, old)?.is_none() {
            continue;
        }

        for binding in bindings {
            let Some(reference) = &binding.params else {
                continue;
            };

            if let Some(constraints) = &binding.constraints
                && constraints.kind(write, object, old)?.is_none()
            {
                continue;
            }

            let params = param_kind.converted(kind, reference, &write.target).await;
            converted.insert(binding.name.clone(), params);
        }
    }

    Ok(converted)
}

impl AdmissionReviewer for AdmissionPolicies {
    fn is_configured(&self, view: &View, phase: AdmissionPhase) -> bool {
        match phase {
            AdmissionPhase::Mutating => self.mutating.exists(view),
            AdmissionPhase::Validating => self.validating.exists(view),
        }
    }

    fn mutates(&self, target: &WriteTarget<'_>) -> bool {
        target.operation != AdmissionOperation::Delete
            && target
                .cluster
                .server_options
                .has(AdmissionPlugin::MutatingAdmissionPolicy)
            && concern(&self.mutating, target)
    }

    fn validates(&self, target: &WriteTarget<'_>) -> bool {
        target
            .cluster
            .server_options
            .has(AdmissionPlugin::ValidatingAdmissionPolicy)
            && concern(&self.validating, target)
    }

    /// Only the conversion of a custom resource has to wait.
    fn is_immediate(&self) -> bool {
        true
    }

    fn mutate<'a>(
        &'a self,
        write: &'a ReviewedWrite<'a>,
        mut object: Tree,
        old: Option<&'a Tree>,
        rounds: &'a mut ReinvocationContext,
    ) -> BoxFuture<'a, ApiResult<Tree>> {
        Box::pin(async move {
            for index in eligible(&self.mutating, &write.target).into_iter().flatten() {
                let params = convert_params(&index, write, &object, old).await?;
                object = mutate::run(&index, write, object, old, &params, rounds).await?;
            }

            Ok(object)
        })
    }

    fn validate<'a>(
        &'a self,
        write: &'a ReviewedWrite<'a>,
        object: &'a Tree,
        old: Option<&'a Tree>,
    ) -> BoxFuture<'a, ApiResult<()>> {
        Box::pin(async move {
            let indexes = eligible(&self.validating, &write.target);
            let indexes: Vec<&PolicyIndex> = indexes.iter().flatten().map(Arc::as_ref).collect();
            let translated = ConversionCache::default();
            let mut params = ConvertedParams::new();

            for index in &indexes {
                if write.target.kind.translation.is_some() {
                    // A conversion webhook is asked first, because the evaluation cannot wait.
                    let convert = || validate::convert(index, write, object, old, &translated);
                    translated.complete(write.target.kind, convert).await?;
                }

                params.extend(convert_params(index, write, object, old).await?);
            }

            validate::run(&indexes, write, object, old, &params, &translated)
        })
    }
}

#[cfg(test)]
mod tests;
