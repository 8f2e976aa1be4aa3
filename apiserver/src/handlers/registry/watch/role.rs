//! Ends a watch whose user has lost the role that allowed it. Upstream checks only at the start, so there a watch with a long
//! timeout shows every later Secret to a user who was removed.

use crate::state::context::RequestContext;
use access::{groups, rbac};

/// Whether a watch has to end with its role. The client then watches again, and all authorizers decide.
pub(super) fn is_needed(context: &RequestContext) -> bool {
    // The access of a node follows from its pods, and ends with its Node.
    if context.user.is_privileged() || context.user.in_group(groups::NODES) {
        return false;
    }

    // `kubectl delete namespace` watches for the end of the namespace, which takes the user's RoleBinding with it.
    if context.info.group.is_empty() && context.info.resource == "namespaces" {
        return false;
    }

    is_held(context)
}

/// Whether a role allows the watch now. Webhooks are not asked, so that their failure ends no watch.
pub(super) fn is_held(context: &RequestContext) -> bool {
    let permissions = context.server.permissions();
    rbac::authorize(permissions.roles(), &context.user, &context.info.attributes).is_allowed()
}
