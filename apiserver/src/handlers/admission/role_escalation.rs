//! Users can only grant permissions that they have. The rules are in the access
//! crate.
//!
//! Upstream: `pkg/registry/rbac/role/policybased`, `pkg/registry/rbac/rolebinding/policybased`,
//! `pkg/registry/rbac/clusterrole/policybased`, `pkg/registry/rbac/clusterrolebinding/policybased`.

use super::{AdmissionOperation, PluginRequest};
use crate::resources::status::{ApiError, ApiResult, GroupResource};
use access::escalation::{self, EscalationError};
use access::rbac;
use schema::Tree;

pub(super) fn validate(request: &PluginRequest<'_>, object: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    if request.operation == AdmissionOperation::Delete || request.kind.resource.group != rbac::GROUP {
        return Ok(());
    }

    let context = request.context;
    let permissions = context.server.permissions();
    let authorizer = permissions.authorizer();

    let outcome = match request.kind.resource.plural.as_str() {
        "roles" | "clusterroles" => escalation::check_role(&authorizer, &context.user, object, old),
        _ => escalation::check_binding(&authorizer, &context.user, object, old),
    };

    outcome.map_err(|refusal| match refusal {
        EscalationError::Forbidden(forbidden) => ApiError::Denied(forbidden),
        EscalationError::RoleNotFound { resource, name } => {
            ApiError::not_found(&GroupResource::new(rbac::GROUP, resource), &name)
        }
    })
}
