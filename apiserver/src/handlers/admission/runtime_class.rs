//! Sets the overhead and scheduling constraints of a pod from its runtime class.
//! Refuses an overhead that does not match the class.
//!
//! Upstream: `plugin/pkg/admission/runtimeclass`.

use super::{AdmissionOperation, PluginRequest};
use crate::resources::status::{ApiError, ApiResult};
use kinds::core::pod::admission;
use kinds::tree;
use schema::Tree;

pub(super) fn mutate(review: &PluginRequest<'_>, object: &mut Tree) -> ApiResult<()> {
    if !is_new_pod(review) {
        return Ok(());
    }

    let class = class(review, object)?;
    admission::apply_runtime_class(object, class.as_ref()).map_err(|text| refused(review, object, text))
}

pub(super) fn validate(review: &PluginRequest<'_>, object: &Tree) -> ApiResult<()> {
    if !is_new_pod(review) || tree::at(object, "spec.overhead").is_none() {
        return Ok(());
    }

    let class = class(review, object)?;
    admission::check_overhead(object, class.as_ref()).map_err(|text| refused(review, object, text))
}

fn is_new_pod(review: &PluginRequest<'_>) -> bool {
    review.is_core("pods") && review.operation == AdmissionOperation::Create
}

fn refused(review: &PluginRequest<'_>, pod: &Tree, text: String) -> ApiError {
    ApiError::forbidden(
        &review.kind.group_resource,
        tree::str_at(pod, "metadata.name"),
        text,
    )
}

/// The runtime class of a pod.
fn class(review: &PluginRequest<'_>, pod: &Tree) -> ApiResult<Option<Tree>> {
    let Some(class) = tree::at(pod, "spec.runtimeClassName").and_then(Tree::as_str) else {
        return Ok(None);
    };

    if class.is_empty() {
        return Err(ApiError::Plain("resource name may not be empty".to_owned()));
    }

    let found = review.objects().get("node.k8s.io", "runtimeclasses", "", class);

    let missing = || {
        format!(
            "pod rejected: RuntimeClass {} not found",
            schema::go::quote(class)
        )
    };

    found.map(Some).ok_or_else(|| refused(review, pod, missing()))
}
