//! Enforces the LimitRanges of a namespace on pods and claims, and sets the
//! defaults that they define for pods.
//!
//! Upstream: `plugin/pkg/admission/limitranger`.

use super::{AdmissionOperation, PluginRequest};
use crate::resources::status::{ApiError, ApiResult};
use kinds::core::limits;
use kinds::{Subresource, tree};
use schema::Tree;

const RANGES: &str = "limitranges";

pub(super) fn mutate(review: &PluginRequest<'_>, object: &mut Tree, old: Option<&Tree>) -> ApiResult<()> {
    if review.kind.resource.plural == "pods" && applies(review, old) {
        limits::default_pod(object, &ranges(review));
    }

    Ok(())
}

pub(super) fn validate(review: &PluginRequest<'_>, object: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    if !applies(review, old) {
        return Ok(());
    }

    let check = if review.kind.resource.plural == "pods" {
        limits::check_pod
    } else {
        limits::check_claim
    };

    let name = tree::str_at(object, "metadata.name");

    check(object, &ranges(review))
        .map_err(|text| ApiError::forbidden(&review.kind.group_resource, name, text))
}

/// Applies to new pods, resizes of pods, and new or changed claims, but not to objects that are being deleted.
fn applies(review: &PluginRequest<'_>, old: Option<&Tree>) -> bool {
    let is_limited = review.kind.resource.group.is_empty()
        && matches!(
            (review.kind.resource.plural.as_str(), review.sub, review.operation),
            (
                "pods" | "persistentvolumeclaims",
                Subresource::None,
                AdmissionOperation::Create
            ) | (
                "persistentvolumeclaims",
                Subresource::None,
                AdmissionOperation::Update
            ) | ("pods", Subresource::Resize, AdmissionOperation::Update)
        );

    is_limited && old.is_none_or(|old| tree::at(old, "metadata.deletionTimestamp").is_none())
}

fn ranges(review: &PluginRequest<'_>) -> Vec<Tree> {
    let namespace = review.context.info.namespace.as_str();

    if review.view.count(RANGES, Some(namespace)) == 0 {
        return Vec::new();
    }

    review.objects().in_namespace("", RANGES, namespace)
}
