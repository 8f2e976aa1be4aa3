//! Sets the overhead and scheduling constraints of a pod from its runtime class.
//! Refuses an overhead that does not match the class.
//!
//! Upstream: `plugin/pkg/admission/runtimeclass`.

use super::{AdmissionOperation, PluginRequest};
use crate::resources::status::{ApiError, ApiResult};
use kinds::core::pod::admission;
use kinds::tree;
use schema::Tree;

pub(super) fn mutate(request: &PluginRequest<'_>, object: &mut Tree) -> ApiResult<()> {
    if !is_new_pod(request) {
        return Ok(());
    }

    let class = class(request, object)?;
    admission::apply_runtime_class(object, class.as_ref()).map_err(|text| refused(request, object, text))
}

pub(super) fn validate(request: &PluginRequest<'_>, object: &Tree) -> ApiResult<()> {
    if !is_new_pod(request) || tree::at(object, "spec.overhead").is_none() {
        return Ok(());
    }

    let class = class(request, object)?;
    admission::check_overhead(object, class.as_ref()).map_err(|text| refused(request, object, text))
}

fn is_new_pod(request: &PluginRequest<'_>) -> bool {
    request.is_core("pods") && request.operation == AdmissionOperation::Create
}

fn refused(request: &PluginRequest<'_>, pod: &Tree, text: String) -> ApiError {
    ApiError::forbidden(
        &request.kind.group_resource,
        tree::str_at(pod, "metadata.name"),
        text,
    )
}

/// The runtime class of a pod.
fn class(request: &PluginRequest<'_>, pod: &Tree) -> ApiResult<Option<Tree>> {
    let Some(class) = tree::at(pod, "spec.runtimeClassName").and_then(Tree::as_str) else {
        return Ok(None);
    };

    if class.is_empty() {
        return Err(ApiError::Plain("resource name may not be empty".to_owned()));
    }

    let found = request.objects().get("node.k8s.io", "runtimeclasses", "", class);

    let missing = || {
        format!(
            "pod rejected: RuntimeClass {} not found",
            schema::go::quote(class)
        )
    };

    found.map(Some).ok_or_else(|| refused(request, pod, missing()))
}
