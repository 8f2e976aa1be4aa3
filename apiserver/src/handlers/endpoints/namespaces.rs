//! Names the namespaces in which the user may list a resource, so that the web page can open on them. A user with a role in
//! one namespace can neither list namespaces nor read the bindings that would tell which one it is.

use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use access::rbac::RequestAttributes;
use json_tree::json;
use schema::Tree;

/// As many as the page suggests to a user who may list all namespaces.
const NAMES_MAX: usize = 500;

pub(super) fn report(context: &RequestContext) -> ApiResult<Tree> {
    let resource = context.query.text("resource");

    if !context
        .catalog
        .stored_as(resource)
        .is_some_and(|kind| kind.resource.namespaced)
    {
        return Err(ApiError::BadRequest(
            "the parameter resource must name a namespaced resource, such as pods".into(),
        ));
    }

    let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));

    // A permission for the whole cluster is none to learn the names of all namespaces.
    if context
        .check(&RequestAttributes::resource("list", group, plural))
        .is_ok()
    {
        return Ok(json!({"names": [], "isCut": false}));
    }

    let view = context.server.store.view();
    let mut names = Vec::new();

    for entry in view.list("namespaces", None, None) {
        context.spend(0)?;
        let name: &str = &entry.object.key.name;

        if context
            .check(&RequestAttributes::resource("list", group, plural).in_namespace(name))
            .is_err()
        {
            continue;
        }

        if names.len() == NAMES_MAX {
            return Ok(json!({"names": names, "isCut": true}));
        }

        names.push(name.to_owned());
    }

    Ok(json!({"names": names, "isCut": false}))
}
