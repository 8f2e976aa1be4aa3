//! Refuses a resize that needs a feature which the node of the pod does not declare.
//!
//! Upstream: `plugin/pkg/admission/nodedeclaredfeatures`.

use super::{AdmissionOperation, PluginRequest};
use crate::resources::status::{ApiError, ApiResult};
use kinds::core::pod::node_fit;
use kinds::{Subresource, tree};
use schema::Tree;

pub(super) fn validate(request: &PluginRequest<'_>, pod: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    let resizes =
        request.is_on("", "pods", Subresource::Resize) && request.operation == AdmissionOperation::Update;

    let Some(old) = old.filter(|_| resizes) else {
        return Ok(());
    };

    let name = tree::str_at(pod, "spec.nodeName");

    // The plugin for resizes refuses a pod whose node is missing.
    let Some(node) = request.objects().core("nodes", "", name) else {
        return Ok(());
    };

    let missing = node_fit::missing_features(pod, old, &node).join(", ");

    if missing.is_empty() {
        return Ok(());
    }

    let text = format!("pod update requires features {missing} which are not available on node {name:?}");

    Err(ApiError::forbidden(
        &request.kind.group_resource,
        tree::str_at(pod, "metadata.name"),
        text,
    ))
}
