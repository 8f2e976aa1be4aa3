//! A PodGroup that refers to a template can only be created if the template exists.
//!
//! Upstream: `plugin/pkg/admission/podgroup`.

use super::{AdmissionOperation, PluginRequest};
use crate::resources::status::{ApiError, ApiResult};
use kinds::{Subresource, tree};
use schema::Tree;

const GROUP: &str = "scheduling.k8s.io";

pub(super) fn validate(request: &PluginRequest<'_>, object: &Tree) -> ApiResult<()> {
    if request.operation != AdmissionOperation::Create
        || !request.is_on(GROUP, "podgroups", Subresource::None)
    {
        return Ok(());
    }

    let Some(reference) = tree::at(object, "spec.podGroupTemplateRef.workload") else {
        return Ok(());
    };

    let [name, template] = ["workloadName", "podGroupTemplateName"].map(|path| tree::str_at(reference, path));

    let kind = request
        .context
        .catalog
        .find(GROUP, &request.kind.resource.version, "workloads");

    let workload = kind.and_then(|kind| request.objects().of_kind(kind, request.context.namespace(), name));

    let has_template = |workload| {
        tree::list_at(workload, "spec.podGroupTemplates")
            .iter()
            .any(|known| known["name"] == template)
    };

    let why = match &workload {
        None => format!("Workload {name:?} not found"),
        Some(workload) if tree::at(workload, "metadata.deletionTimestamp").is_some() => {
            format!("Workload {name:?} is being deleted")
        }
        Some(workload) if has_template(workload) => return Ok(()),
        Some(_) => format!("PodGroupTemplate {template:?} not found in Workload {name:?}"),
    };

    let name = tree::str_at(object, "metadata.name");

    Err(ApiError::forbidden(
        &request.kind.group_resource,
        name,
        format!("PodGroup rejected: {why}"),
    ))
}
