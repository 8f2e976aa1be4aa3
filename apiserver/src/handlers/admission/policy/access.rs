//! A policy or binding can only use parameters that its author can read.
//!
//! Upstream: `pkg/registry/admissionregistration/validatingadmissionpolicy`,
//! `pkg/registry/admissionregistration/validatingadmissionpolicybinding`.

use super::GROUP;
use super::params::ParamKind;
use crate::handlers::admission::{AdmissionOperation, PluginRequest};
use crate::resources::status::{ApiError, ApiResult};
use access::rbac::RequestAttributes;
use access::{UserInfo, groups};
use kinds::Subresource;
use kinds::field::{self, FieldPath};
use kinds::tree;
use schema::Tree;

/// Checks the permissions for the parameters of a new or changed policy or binding.
pub(in crate::handlers::admission) fn validate(
    request: &PluginRequest<'_>,
    object: &Tree,
    old: Option<&Tree>,
) -> ApiResult<()> {
    let resource = &request.kind.resource;

    let is_checked = resource.group == GROUP
        && request.sub == Subresource::None
        && request.operation != AdmissionOperation::Delete
        && !request
            .context
            .user
            .groups
            .iter()
            .any(|group| group == groups::MASTERS);

    if !is_checked {
        return Ok(());
    }

    let (place, checked) = match resource.plural.as_str() {
        "validatingadmissionpolicies" | "mutatingadmissionpolicies" => {
            ("paramKind", check_policy(request, object, old))
        }
        "validatingadmissionpolicybindings" => (
            "paramRef",
            check_binding(request, object, "validatingadmissionpolicies"),
        ),
        "mutatingadmissionpolicybindings" => (
            "paramRef",
            check_binding(request, object, "mutatingadmissionpolicies"),
        ),
        _ => return Ok(()),
    };

    checked.map_err(|why| {
        let errors = [field::forbidden(&FieldPath::new("spec").child(place), why)];
        let (word, group) = request.kind.strategy.error_kind();
        ApiError::invalid(group, word, tree::str_at(object, "metadata.name"), &errors)
    })
}

/// Group, version and resource of a kind. What is not known must be permitted for all.
fn place(request: &PluginRequest<'_>, kind: &ParamKind) -> (String, String, String) {
    let (group, version) = kind.version();
    let found = kind.find(&request.context.catalog);
    let plural = found.map_or("*", |found| found.resource.plural.as_str());
    (group.to_owned(), version.to_owned(), plural.to_owned())
}

fn is_allowed(request: &PluginRequest<'_>, attributes: &RequestAttributes) -> bool {
    let permissions = request.context.server.permissions();

    permissions
        .authorizer()
        .authorize(&request.context.user, attributes)
        .is_allowed()
}

fn check_policy(request: &PluginRequest<'_>, object: &Tree, old: Option<&Tree>) -> Result<(), String> {
    let Some(kind) = tree::at(object, "spec.paramKind") else {
        return Ok(());
    };

    if old.is_some_and(|old| tree::same_at(object, old, "spec.paramKind")) {
        return Ok(());
    }

    let kind = ParamKind::read(kind);
    let (group, version, plural) = place(request, &kind);

    let attributes = RequestAttributes {
        version,
        ..RequestAttributes::resource("get", &group, &plural)
    };

    if is_allowed(request, &attributes.in_namespace("*").named("*")) {
        return Ok(());
    }

    Err(format!(
        "user {} must have \"get\" permission on all objects of the referenced paramKind (kind={}, apiVersion={})",
        print(&request.context.user),
        kind.kind,
        kind.api_version
    ))
}

fn check_binding(request: &PluginRequest<'_>, object: &Tree, policies: &str) -> Result<(), String> {
    let Some(reference) = tree::at(object, "spec.paramRef") else {
        return Ok(());
    };

    let name = tree::str_at(reference, "name");
    let policy_name = tree::str_at(object, "spec.policyName");
    let policy = request.objects().get(GROUP, policies, "", policy_name);

    let kind = policy
        .as_ref()
        .and_then(|policy| tree::at(policy, "spec.paramKind"))
        .map(ParamKind::read);

    let all = || ("*".to_owned(), "*".to_owned(), "*".to_owned());
    let (group, version, plural) = kind.as_ref().map_or_else(all, |kind| place(request, kind));
    let verb = if name.is_empty() { "list" } else { "get" };

    let attributes = RequestAttributes {
        version,
        ..RequestAttributes::resource(verb, &group, &plural)
    };

    let attributes = attributes
        .in_namespace(tree::str_at(reference, "namespace"))
        .named(name);

    if is_allowed(request, &attributes) {
        return Ok(());
    }

    let user = print(&request.context.user);

    let rest =
        format!("and user {user} does not have \"{verb}\" permission for all groups, versions and resources");

    Err(match &kind {
        _ if policy.is_none() => {
            format!("unable to get policy {policy_name} to determine minimum required permissions {rest}")
        }
        Some(kind) if plural == "*" => format!(
            "unable to resolve paramKind &ParamKind{{APIVersion:{},Kind:{},}} to determine minimum required permissions {rest}",
            kind.api_version, kind.kind
        ),
        _ => format!("user {user} does not have \"{verb}\" permission on the object referenced by paramRef"),
    })
}

/// Prints a user as Go prints the structure.
fn print(user: &UserInfo) -> String {
    let extra = user
        .extra
        .iter()
        .map(|(key, values)| format!("{key}:[{}]", values.join(" ")));

    let extra: Vec<String> = extra.collect();

    format!(
        "&{{{} {} [{}] map[{}]}}",
        user.name,
        user.uid,
        user.groups.join(" "),
        extra.join(" ")
    )
}
