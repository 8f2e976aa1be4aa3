//! Keeps a copy of a cluster away from what belongs to the original, when a chart or a GitOps controller writes the original's
//! objects again. `api_objects::rehearsal` has the rules. This plugin also protects the setting that marks the copy.

use super::{AdmissionOperation, PluginRequest};
use crate::remote::EgressScope;
use crate::resources::settings::NAME;
use crate::resources::status::{ApiError, ApiResult};
use access::rbac::RequestAttributes;
use api_objects::rehearsal::{self, ALLOW, SETTING};
use kinds::{Subresource, tree};
use schema::Tree;

/// The resources in which a changed field is immutable. An object that was stored without the change stays as it is.
const IMMUTABLE: [&str; 2] = ["services", "storageclasses.storage.k8s.io"];

pub(super) fn mutate(request: &PluginRequest<'_>, object: &mut Tree, old: Option<&Tree>) {
    if request.context.server.reach() == EgressScope::Anywhere
        || request.sub != Subresource::None
        || request.operation == AdmissionOperation::Delete
    {
        return;
    }

    let resource = &*request.kind.stored_as;
    let is_unconfined = |old: &Tree| !rehearsal::confine(resource, &mut old.clone()).is_empty();

    if is_allowed(request, object) || (IMMUTABLE.contains(&resource) && old.is_some_and(is_unconfined)) {
        return;
    }

    for change in rehearsal::confine(resource, object) {
        let name = tree::str_at(object, "metadata.name");

        request
            .context
            .warnings
            .add(format!("this cluster is a copy: {resource}/{name} {change}"));
    }
}

pub(super) fn validate(request: &PluginRequest<'_>, object: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    let name = || tree::str_at(old.unwrap_or(object), "metadata.name");
    let forbidden = |why: String| ApiError::forbidden(&request.kind.group_resource, name(), why);

    if request.is_core("configmaps") && request.context.namespace() == "kube-system" && name() == NAME {
        if let Some(why) = refusal_of_mark(request, object, old) {
            return Err(forbidden(why));
        }

        return Ok(());
    }

    let reach = request.context.server.reach();
    let resource = &*request.kind.stored_as;

    if reach == EgressScope::Anywhere
        || request.operation != AdmissionOperation::Create
        || request.sub != Subresource::None
        // No container runs on a simulated node.
        || (reach == EgressScope::Nothing && resource == "pods")
    {
        return Ok(());
    }

    let Some(why) = rehearsal::refusal(resource, object) else {
        return Ok(());
    };

    let fix = match resource {
        "configmaps" => "only a cluster that is no copy can have it".to_owned(),
        _ if is_allowed(request, object) => return Ok(()),
        _ if request.kind.resource.namespaced => {
            format!("to allow it, annotate it or its namespace with {ALLOW}=true")
        }
        _ => format!("to allow it, annotate it with {ALLOW}=true"),
    };

    Err(forbidden(format!(
        "this cluster is a copy, and the object {why}, which may affect the original; {fix}"
    )))
}

fn is_allowed(request: &PluginRequest<'_>, object: &Tree) -> bool {
    let namespace = || {
        request
            .objects()
            .core("namespaces", "", request.context.namespace())
    };

    rehearsal::is_allowed(object)
        || (request.kind.resource.namespaced
            && namespace().is_some_and(|found| rehearsal::is_allowed(&found)))
}

/// A write that merely lacks the mark, such as that of the original's settings, does not remove it. The mark switches backups and
/// webhooks off, so a change needs every permission.
fn refusal_of_mark(request: &PluginRequest<'_>, object: &Tree, old: Option<&Tree>) -> Option<String> {
    let before = old
        .and_then(|old| old["data"][SETTING].as_str())
        .unwrap_or_default()
        .trim();

    let after = if request.operation == AdmissionOperation::Delete {
        None
    } else {
        object["data"][SETTING].as_str()
    };

    if after.unwrap_or_default().trim() == before {
        return None;
    }

    let server = &request.context.server;
    let everything = RequestAttributes::resource("*", "*", "*");

    if after.is_none() {
        Some(format!(
            "the setting {SETTING} marks this cluster as a copy; to let it act outside itself, run: kontiki config set {SETTING}="
        ))
    } else if !server
        .permissions()
        .authorizer()
        .authorize(&request.context.user, &everything)
        .is_allowed()
    {
        Some(format!(
            "a change of the setting {SETTING} needs all permissions in the cluster"
        ))
    } else {
        None
    }
}
