//! ResourceClaims: administrator access needs a label on the namespace, and
//! writing the parts of the status needs separate permissions.
//!
//! Upstream: `pkg/registry/resource`, `pkg/registry/resource/resourceclaim`.

use super::{AdmissionOperation, PluginRequest};
use crate::resources::clock;
use crate::resources::status::{ApiError, ApiResult};
use access::rbac::RequestAttributes;
use kinds::field::{self, FieldPath};
use kinds::resource_claims::{access as claims, stamp_taints};
use kinds::{Subresource, tree};
use schema::Tree;

const GROUP: &str = "resource.k8s.io";
/// Label of namespaces whose claims may have administrator access.
const ADMIN_LABEL: &str = "resource.kubernetes.io/admin-access";
/// Extra attribute of a user with the node that its service account token is bound to.
const NODE_NAME: &str = "authentication.kubernetes.io/node-name";

/// Sets the time of new taints.
pub(super) fn complete(request: &PluginRequest<'_>, object: &mut Tree) {
    if request.is_on(GROUP, "resourceslices", Subresource::None) {
        stamp_taints(object, &clock::seconds(request.context.now));
    }
}

/// Fails unless the writer has the permissions for the change.
pub(super) fn check(request: &PluginRequest<'_>, object: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    if request.kind.resource.group != GROUP {
        return Ok(());
    }

    let mut errors = Vec::new();

    match (request.operation, request.sub, old) {
        (AdmissionOperation::Create, Subresource::None, _) => {
            errors.extend(admin_error(request, object, claims::admin_request(object)));
        }
        (AdmissionOperation::Update, Subresource::Status, Some(old)) => {
            if claims::admin_result(old).is_none() {
                errors.extend(admin_error(request, object, claims::admin_result(object)));
            }

            errors.extend(binding_error(request, object, old));
            errors.extend(driver_errors(request, object, old));
        }
        _ => {}
    }

    if errors.is_empty() {
        return Ok(());
    }

    let (word, group) = request.kind.strategy.error_kind();

    Err(ApiError::invalid(
        group,
        word,
        tree::str_at(object, "metadata.name"),
        &errors,
    ))
}

fn admin_error(
    request: &PluginRequest<'_>,
    object: &Tree,
    requested: Option<String>,
) -> Option<field::FieldError> {
    let path = requested?;

    let namespace = request
        .objects()
        .core("namespaces", "", tree::str_at(object, "metadata.namespace"));

    let labels = namespace
        .as_ref()
        .and_then(|namespace| tree::map_at(namespace, "metadata.labels"));

    let allowed = labels
        .and_then(|labels| labels.get(ADMIN_LABEL))
        .and_then(Tree::as_str)
        == Some("true");

    (!allowed).then(|| {
        let text = format!(
            "admin access to devices requires the `{ADMIN_LABEL}: true` label on the containing namespace"
        );

        field::forbidden(&FieldPath::new(&path), text)
    })
}

fn forbidden_text(request: &PluginRequest<'_>, attributes: &RequestAttributes) -> Option<String> {
    let context = request.context;
    let permissions = context.server.permissions();

    permissions
        .authorizer()
        .check(&context.user, attributes)
        .err()
        .map(|refusal| refusal.to_string())
}

fn binding_error(request: &PluginRequest<'_>, object: &Tree, old: &Tree) -> Option<field::FieldError> {
    let parts = ["status.allocation", "status.reservedFor"];

    if parts.iter().all(|path| tree::same_at(object, old, path)) {
        return None;
    }

    let verb = request.context.info.verb.as_str();
    let attributes = RequestAttributes::resource(verb, GROUP, "resourceclaims").subresource("binding");

    forbidden_text(request, &attributes).map(|text| {
        let intro =
            "changing status.allocation or status.reservedFor requires resource=\"resourceclaims/binding\"";

        field::forbidden(
            &FieldPath::new("status.allocation"),
            format!("{intro}, verb=\"{verb}\" permission: {text}"),
        )
    })
}

/// A driver on the node of the claim needs a narrower permission than one that writes for any node.
fn driver_errors(request: &PluginRequest<'_>, object: &Tree, old: &Tree) -> Vec<field::FieldError> {
    if tree::at(object, "status.allocation").is_none() {
        return Vec::new();
    }

    let context = request.context;
    let verb = request.context.info.verb.as_str();
    let node = claims::allocated_node(object);
    let own = context.user.extra.get(NODE_NAME).map_or(&[][..], Vec::as_slice);

    let is_local = context.user.as_service_account().is_some()
        && matches!((own, node), ([own], Some(node)) if own == node);

    let prefixes: &[&str] = if is_local {
        &["associated-node:", "arbitrary-node:"]
    } else {
        &["arbitrary-node:"]
    };

    let verbs: Vec<String> = prefixes.iter().map(|prefix| format!("{prefix}{verb}")).collect();
    let mut errors = Vec::new();

    for driver in claims::changed_drivers(object, old) {
        let refusals: Vec<Option<String>> = verbs
            .iter()
            .map(|verb| {
                let attributes = RequestAttributes::resource(verb, GROUP, "resourceclaims")
                    .subresource("driver")
                    .in_namespace(&context.info.namespace)
                    .named(driver);

                forbidden_text(request, &attributes)
            })
            .collect();

        if let (true, Some(Some(text))) = (refusals.iter().all(Option::is_some), refusals.first()) {
            let verbs = verbs.join(" ");
            let intro = "changing status.devices requires resource=\"resourceclaims/driver\"";
            let text = format!("{intro}, verb=\"[{verbs}]\" permission: {text}");
            errors.push(field::forbidden(&FieldPath::new("status.devices"), text));
        }
    }

    errors
}
