//! A writer who changes the owners of an object must be allowed to delete it, and one who blocks the deletion of an owner
//! must be allowed to change its finalizers. The plugin is off by default, and only a server for tests enables it.
//!
//! Upstream: `plugin/pkg/admission/gc`.

use super::{AdmissionOperation, PluginRequest};
use crate::resources::status::{ApiError, ApiResult};
use access::rbac::RequestAttributes;
use kinds::{Subresource, tree};
use schema::Tree;

const OWNERS: &str = "metadata.ownerReferences";

pub(super) fn validate(request: &PluginRequest<'_>, object: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    let before = old.map_or(&[][..], |old| tree::list_at(old, OWNERS));
    let owners = tree::list_at(object, OWNERS);

    // The status of a pod cannot change its owners.
    if request.operation == AdmissionOperation::Delete
        || request.is_on("", "pods", Subresource::Status)
        || owners == before
    {
        return Ok(());
    }

    let context = request.context;
    let name = tree::str_at(object, "metadata.name");
    let refuse = |text: String| ApiError::forbidden(&request.kind.group_resource, name, text);
    let permissions = context.server.permissions();

    let demand = |attributes: RequestAttributes, text: &str| {
        let decision = permissions.authorizer().authorize(&context.user, &attributes);

        if decision.is_allowed() {
            return Ok(());
        }

        Err(refuse(format!(
            "{text}: {}, {}",
            decision.reason(),
            decision.error().unwrap_or("<nil>")
        )))
    };

    let resource = &request.kind.resource;

    if request.operation != AdmissionOperation::Create {
        let deletion = RequestAttributes::resource("delete", &resource.group, &resource.plural)
            .subresource(request.sub.as_str())
            .in_namespace(if resource.namespaced {
                context.namespace()
            } else {
                ""
            });

        demand(
            deletion.named(name),
            "cannot set an ownerRef on a resource you can't delete",
        )?;
    }

    let finalizing = |group: &str, plural: &str, name: &str| {
        RequestAttributes::resource("update", group, plural)
            .subresource("finalizers")
            .named(name)
    };

    // Such a writer may also name an owner of an unknown kind.
    if demand(finalizing("*", "*", "*"), "").is_ok() {
        return Ok(());
    }

    let blocks = |owner: &&Tree| owner["blockOwnerDeletion"] == true;

    let is_new = |owner: &&Tree| {
        !before
            .iter()
            .filter(blocks)
            .any(|earlier| earlier["uid"] == owner["uid"])
    };

    for owner in owners.iter().filter(blocks).filter(is_new) {
        let api_version = tree::str_at(owner, "apiVersion");
        let word = tree::str_at(owner, "kind");
        let mut kinds = context.catalog.kinds().iter();

        let Some(kind) = kinds.find(|kind| &*kind.api_version == api_version && kind.resource.kind == word)
        else {
            return Err(refuse(format!(
                "cannot set blockOwnerDeletion in this case because cannot find RESTMapping for APIVersion {api_version} \
                 Kind {word}: no matches for kind \"{word}\" in version \"{api_version}\""
            )));
        };

        let namespace = if kind.resource.namespaced {
            context.namespace()
        } else {
            ""
        };

        demand(
            finalizing(
                &kind.resource.group,
                &kind.resource.plural,
                tree::str_at(owner, "name"),
            )
            .in_namespace(namespace),
            "cannot set blockOwnerDeletion if an ownerReference refers to a resource you can't set finalizers on",
        )?;
    }

    Ok(())
}
