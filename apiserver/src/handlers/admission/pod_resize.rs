//! A resized pod must fit the node that it runs on.
//!
//! Upstream: `plugin/pkg/admission/podresize`.

use super::{AdmissionOperation, PluginRequest};
use crate::resources::status::{ApiError, ApiResult, StatusCause};
use kinds::core::pod::node_fit;
use kinds::{Subresource, tree};
use schema::Tree;

pub(super) fn validate(request: &PluginRequest<'_>, pod: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    if request.sub != Subresource::Resize || request.operation != AdmissionOperation::Update {
        return Ok(());
    }

    let node_name = tree::str_at(pod, "spec.nodeName");

    let changes = old.is_some_and(|old| {
        tree::int_at(old, "metadata.generation") != tree::int_at(pod, "metadata.generation")
    });

    if node_name.is_empty() || !changes {
        return Ok(());
    }

    let resource = &request.kind.group_resource;
    let name = tree::str_at(pod, "metadata.name");
    let node = request.objects().core("nodes", "", node_name);

    let node =
        node.ok_or_else(|| ApiError::forbidden(resource, name, format!("node {node_name:?} not found")))?;

    node_fit::check(pod, &node).map_err(|misfit| ApiError::Forbidden {
        resource: resource.clone(),
        name: name.to_owned(),
        text: misfit.text,
        causes: vec![StatusCause {
            reason: misfit.reason.to_owned(),
            message: String::new(),
            field: String::new(),
        }],
    })
}
