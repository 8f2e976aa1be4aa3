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

pub(super) fn mutate(request: &PluginRequest<'_>, object: &mut Tree, old: Option<&Tree>) -> ApiResult<()> {
    if request.kind.resource.plural == "pods" && applies(request, old) {
        limits::default_pod(object, &ranges(request));
    }

    Ok(())
}

pub(super) fn validate(request: &PluginRequest<'_>, object: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    if !applies(request, old) {
        return Ok(());
    }

    let check = if request.kind.resource.plural == "pods" {
        limits::check_pod
    } else {
        limits::check_claim
    };

    let name = tree::str_at(object, "metadata.name");

    check(object, &ranges(request))
        .map_err(|text| ApiError::forbidden(&request.kind.group_resource, name, text))
}

/// Applies to new pods, resizes of pods, and new or changed claims, but not to objects that are being deleted.
fn applies(request: &PluginRequest<'_>, old: Option<&Tree>) -> bool {
    let is_limited = request.kind.resource.group.is_empty()
        && matches!(
            (
                request.kind.resource.plural.as_str(),
                request.sub,
                request.operation
            ),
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

fn ranges(request: &PluginRequest<'_>) -> Vec<Tree> {
    let namespace = request.context.info.namespace.as_str();

    if request.view.count(RANGES, Some(namespace)) == 0 {
        return Vec::new();
    }

    request.objects().in_namespace("", RANGES, namespace)
}
