//! Applies the rules of the crate `restoration` to the objects of an undelete or a revert, as far as their user may see.

use crate::handlers::history::reach;
use crate::resources::catalog::ServedKind;
use crate::resources::clock;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use access::GrantScope;
use access::rbac::RequestAttributes;
use mvcc::{Key, StoredObject, View};
use restoration::{RestorationPlan, RestorationRefusal, RestorationRequest, RestoreMode, StateAtRevision};
use std::collections::BTreeSet;

/// The objects that come back.
pub(super) struct RestorationScope<'a> {
    pub(super) mode: RestoreMode,
    /// The object that the user has named, and its kind.
    pub(super) named: (&'a ServedKind, &'a Key),
    pub(super) keys: &'a BTreeSet<Key>,
    /// A view in which the objects of `keys` are as they were.
    pub(super) then: &'a View,
    /// Whether this is a namespace as it was right before its deletion.
    pub(super) is_last_state: bool,
}

impl RestorationScope<'_> {
    pub(super) fn plan(&self, context: &RequestContext, now: &View) -> ApiResult<RestorationPlan> {
        let open = |object: &StoredObject| {
            context
                .spend(0)
                .and_then(|()| context.server.codec.stored_tree(object))
                .ok()
        };

        let (kind, key) = self.named;

        let plan = restoration::plan(RestorationRequest {
            mode: self.mode,
            now: StateAtRevision {
                view: now,
                open: &open,
            },
            then: StateAtRevision {
                view: self.then,
                open: &open,
            },
            keys: self.keys,
            named: Some(key),
            is_last_state: self.is_last_state,
            time: context.now,
            node_ports: context.server.settings.load().node_ports,
            new_uid: &|| clock::uid(&context.server.env),
            may_list: &|resource, namespace| may_list(context, resource, namespace).is_some(),
        });

        // The rules cannot tell a request that has ended from an object that cannot be decoded.
        context.spend(0)?;

        plan.map_err(|RestorationRefusal { what, fix }| {
            ApiError::conflict(&kind.group_resource, &key.name, format!("{what}; {fix}"))
        })
    }
}

/// Why the user may list a resource, which need not be served.
pub(super) fn may_list(context: &RequestContext, resource: &str, namespace: &str) -> Option<GrantScope> {
    let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));

    reach::granted(
        context,
        &RequestAttributes::resource("list", group, plural).in_namespace(namespace),
    )
}
