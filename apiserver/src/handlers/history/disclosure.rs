//! Decides which changes a reader of the status sees.
//!
//! One evaluation serves all readers, and the permission for the status includes none for objects. So its findings have all
//! that comes from the history in the list `changes`, and each response keeps what its reader could get from the history.

use super::periods::held_since;
use super::reach::granted;
use crate::state::context::RequestContext;
use access::GrantScope;
use access::rbac::RequestAttributes;
use api_objects::images;
use api_objects::tree::{list_at_mut, remove, str_at};
use mvcc::Revision;
use schema::Tree;

/// Removes the changes that a reader may not read from a status. The command that repairs a remaining change becomes the `fix`
/// of its finding.
pub(crate) fn disclose_changes(status: &mut Tree, may_read: impl Fn(&Tree) -> bool) {
    for finding in list_at_mut(status, "findings") {
        let Some(Tree::Array(mut changes)) = remove(finding, "changes") else {
            continue;
        };

        changes.retain(&may_read);

        for change in &mut changes {
            if let Some(repair) = remove(change, "repair") {
                finding["fix"] = repair;
            }
        }

        if !changes.is_empty() {
            finding["changes"] = Tree::Array(changes);
        }
    }
}

/// Whether the user may read the object of a change, as it was before.
pub(crate) fn may_read(context: &RequestContext, change: &Tree) -> bool {
    let resource = str_at(change, "resource");
    let namespace = str_at(change, "namespace");
    let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));

    // Pushed images can only be listed.
    let attributes = if group == images::GROUP {
        RequestAttributes::resource("list", group, plural)
    } else {
        RequestAttributes::resource("get", group, plural).named(str_at(change, "name"))
    };

    let attributes = attributes.in_namespace(namespace);
    let before = Revision(change["before"].as_u64().unwrap_or(0));

    let is_granted = match granted(context, &attributes) {
        Some(GrantScope::Cluster) => true,
        Some(GrantScope::Namespace) => {
            let view = context.server.store.view();

            view.find("namespaces", "", namespace)
                .is_some_and(|entry| entry.created <= before)
        }
        Some(GrantScope::Node | GrantScope::Relation) | None => false,
    };

    is_granted && held_since(context, &attributes, before) == before
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    #[test]
    fn a_hidden_change_takes_its_repair_with_it() {
        let changes = json!([{"name": "a", "repair": "undo a"}, {"name": "b"}]);

        for (readable, expected) in [
            (
                "ab",
                json!({"fix": "undo a", "changes": [{"name": "a"}, {"name": "b"}]}),
            ),
            ("b", json!({"fix": "look", "changes": [{"name": "b"}]})),
            ("", json!({"fix": "look"})),
        ] {
            let mut status = json!({"findings": [{"fix": "look", "changes": changes}]});
            disclose_changes(&mut status, |change| readable.contains(str_at(change, "name")));
            assert_eq!(status["findings"][0], expected);
        }
    }
}
