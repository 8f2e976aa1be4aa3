//! Finds objects of all resources by a part of their names, among those that the user may list. It reads only the keys.

use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use access::rbac::RequestAttributes;
use json_tree::json;
use mvcc::Key;
use raft_store::history::FLEETING;
use schema::Tree;

/// Number of results of one resource, so that thousands of pods do not displace their Deployment.
const OF_RESOURCE_MAX: usize = 20;
/// Number of names of one resource that a search compares.
const EXAMINED_MAX: usize = 200_000;

pub(super) fn report(context: &RequestContext) -> ApiResult<Tree> {
    let text = context.query.text("text").trim().as_bytes();

    if text.is_empty() {
        return Err(ApiError::BadRequest(
            "a search needs the parameter text, a part of a name".into(),
        ));
    }

    let within = Some(context.query.text("namespace")).filter(|name| !name.is_empty());
    let view = context.server.store.view();
    let mut items = Vec::new();
    let mut incomplete = Vec::new();

    for resource in view
        .resources()
        .filter(|resource| !FLEETING.contains(&&***resource))
    {
        let Some(kind) = context.catalog.stored_as(resource) else {
            continue;
        };

        context.spend(0)?;

        let may_list = |namespace: &str| {
            let list = RequestAttributes::resource("list", &kind.resource.group, &kind.resource.plural);
            context.check(&list.in_namespace(namespace)).is_ok()
        };

        let mut entries = view.list(resource, within, None);
        let mut found = 0;

        // The keys are sorted by namespace.
        let mut decided: Option<(&str, bool)> = None;

        for entry in entries.by_ref().take(EXAMINED_MAX) {
            let Key { namespace, name, .. } = &entry.object.key;

            if !name
                .as_bytes()
                .windows(text.len())
                .any(|part| part.eq_ignore_ascii_case(text))
            {
                continue;
            }

            decided = decided.filter(|(known, _)| *known == &**namespace);

            if !decided
                .get_or_insert_with(|| (&**namespace, may_list(namespace)))
                .1
            {
                continue;
            }

            found += 1;

            if found > OF_RESOURCE_MAX {
                break;
            }

            items.push(json!({"resource": resource, "kind": kind.resource.kind, "namespace": namespace, "name": name}));
        }

        if found > OF_RESOURCE_MAX || entries.next().is_some() {
            incomplete.push(json!(resource));
        }
    }

    Ok(json!({"items": items, "incomplete": incomplete}))
}
