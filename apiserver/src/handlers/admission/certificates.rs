//! CertificateSigningRequests: records the requester, and requires permission for
//! the signer to approve or sign. The signer of client certificates never issues
//! one for `system:masters`.
//!
//! Upstream: `plugin/pkg/admission/certificates/approval`, `plugin/pkg/admission/certificates/signing`,
//! `plugin/pkg/admission/certificates/subjectrestriction`.

use super::{AdmissionOperation, PluginRequest, joining};
use crate::resources::clock;
use crate::resources::status::{ApiError, ApiResult};
use crate::signing::TOKEN_GROUPS;
use crate::state::options::AdmissionPlugin;
use access::groups;
use access::rbac::RequestAttributes;
use json_tree::json;
use kinds::certificates::{request, signers};
use kinds::{Subresource, tree};
use schema::Tree;

pub(super) const GROUP: &str = "certificates.k8s.io";

/// Sets the requester and the times of conditions.
pub(super) fn complete(request: &PluginRequest<'_>, csr: &mut Tree, old: Option<&Tree>) {
    if !is_request(request) {
        return;
    }

    match (request.operation, request.sub, old) {
        (AdmissionOperation::Create, _, _) => name_requester(request, csr),
        (AdmissionOperation::Update, Subresource::Approval | Subresource::Status, Some(old)) => {
            stamp_conditions(request, csr, old);
        }
        _ => {}
    }
}

/// Fails unless the writer has the permission for the change.
pub(super) fn validate(request: &mut PluginRequest<'_>, csr: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    if !is_request(request) {
        return Ok(());
    }

    match (request.operation, request.sub, old) {
        (AdmissionOperation::Create, Subresource::None, _) => {
            request.run(AdmissionPlugin::CertificateSubjectRestriction, |request| {
                restrict_subject(request, csr)
            })?;

            restrict_token(request, csr)
        }
        (AdmissionOperation::Update, Subresource::Approval, Some(old)) => request
            .run(AdmissionPlugin::CertificateApproval, |request| {
                authorize(request, "approve", old)
            }),
        (AdmissionOperation::Update, Subresource::Status, Some(old)) if signs(csr, old) => request
            .run(AdmissionPlugin::CertificateSigning, |request| {
                authorize(request, "sign", old)
            }),
        _ => Ok(()),
    }
}

/// Whether an update of the status is an answer of the signer.
fn signs(csr: &Tree, old: &Tree) -> bool {
    ["status.certificate", "status.conditions"]
        .iter()
        .any(|path| !tree::same_at(csr, old, path))
}

fn is_request(request: &PluginRequest<'_>) -> bool {
    request.is_on(GROUP, "certificatesigningrequests", request.sub)
}

fn name_requester(request: &PluginRequest<'_>, csr: &mut Tree) {
    let user = &request.context.user;

    let parts = [
        ("username", json!(user.name)),
        ("uid", json!(user.uid)),
        ("groups", json!(user.groups)),
        ("extra", json!(user.extra)),
    ];

    for (name, value) in parts {
        let is_empty = match &value {
            Tree::String(text) => text.is_empty(),
            Tree::Array(list) => list.is_empty(),
            Tree::Object(map) => map.is_empty(),
            _ => true,
        };

        if !is_empty {
            tree::set(csr, &format!("spec.{name}"), value);
        }
    }
}

/// Sets the times of conditions. A condition keeps the transition time of its status.
fn stamp_conditions(request: &PluginRequest<'_>, csr: &mut Tree, old: &Tree) {
    let now = clock::seconds(request.context.now);

    let since = |condition: &Tree| {
        let same = |stored: &&Tree| {
            ["type", "status"]
                .iter()
                .all(|name| stored[*name] == condition[*name])
        };

        let stored = tree::list_at(old, "status.conditions").iter().find(same);
        let time = stored.map_or("", |stored| tree::str_at(stored, "lastTransitionTime"));

        if time.is_empty() {
            now.clone()
        } else {
            time.to_owned()
        }
    };

    for condition in tree::list_at_mut(csr, "status.conditions") {
        let transition = since(condition);
        tree::set_default(condition, "lastUpdateTime", now.as_str());
        tree::set_default(condition, "lastTransitionTime", transition);
    }
}

fn restrict_subject(request: &PluginRequest<'_>, csr: &Tree) -> ApiResult<()> {
    if tree::str_at(csr, "spec.signerName") != signers::CLIENT {
        return Ok(());
    }

    let verified =
        request::parse(csr).map_err(|text| refuse(request, csr, format!("failed to parse CSR: {text}")))?;

    if verified
        .organizations
        .iter()
        .any(|group| group == groups::MASTERS)
    {
        let text = format!(
            "use of {} signer with {} group is not allowed",
            signers::CLIENT,
            groups::MASTERS
        );

        return Err(refuse(request, csr, text));
    }

    // Node agents accept this user without asking, so its certificate could not be revoked.
    if verified.common_name == access::users::KUBELET_CLIENT
        && request.context.server.store.identity().is_some()
    {
        let text = format!(
            "only the servers may have a certificate for {}",
            verified.common_name
        );
        return Err(refuse(request, csr, text));
    }

    Ok(())
}

/// Restricts the names of the nodes that join with a token.
fn restrict_token(request: &mut PluginRequest<'_>, csr: &Tree) -> ApiResult<()> {
    let has_token = TOKEN_GROUPS
        .iter()
        .any(|group| request.context.user.in_group(group));

    if !has_token || tree::str_at(csr, "spec.signerName") != signers::KUBELET_CLIENT {
        return Ok(());
    }

    let verified =
        request::parse(csr).map_err(|text| refuse(request, csr, format!("failed to parse CSR: {text}")))?;

    if let Some(text) = joining::refusal(request, &verified) {
        return Err(refuse(request, csr, text));
    }

    Ok(())
}

/// A part of NodeRestriction: a node requests the certificates of nodes for its own name only.
pub(super) fn restrict_node(request: &PluginRequest<'_>, csr: &Tree, node: &str) -> ApiResult<()> {
    if !is_request(request)
        || request.operation != AdmissionOperation::Create
        || ![signers::KUBELET_CLIENT, signers::KUBELET_SERVING]
            .contains(&tree::str_at(csr, "spec.signerName"))
    {
        return Ok(());
    }

    let verified =
        request::parse(csr).map_err(|text| refuse(request, csr, format!("unable to parse csr: {text}")))?;

    if verified.common_name.strip_prefix("system:node:") == Some(node) {
        return Ok(());
    }

    Err(refuse(
        request,
        csr,
        format!("can only create a node CSR with CN=system:node:{node}"),
    ))
}

pub(super) fn refuse(request: &PluginRequest<'_>, csr: &Tree, text: String) -> ApiError {
    ApiError::forbidden(
        &request.kind.group_resource,
        tree::str_at(csr, "metadata.name"),
        text,
    )
}

fn authorize(request: &PluginRequest<'_>, verb: &str, csr: &Tree) -> ApiResult<()> {
    let signer = tree::str_at(csr, "spec.signerName");

    if may_use(request, verb, signer) {
        return Ok(());
    }

    let text = format!("user not permitted to {verb} requests with signerName \"{signer}\"");
    Err(refuse(request, csr, text))
}

/// Whether the writer has the permission for the signer or for all signers of its domain.
pub(super) fn may_use(request: &PluginRequest<'_>, verb: &str, signer: &str) -> bool {
    let context = request.context;
    let domain = signer.split('/').next().unwrap_or_default();
    let permissions = context.server.permissions();

    let may = |name: &str| {
        let attributes = RequestAttributes::resource(verb, GROUP, "signers").named(name);

        permissions
            .authorizer()
            .authorize(&context.user, &attributes)
            .is_allowed()
    };

    may(signer) || may(&format!("{domain}/*"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_certificate_or_a_condition_needs_the_permission_to_sign() {
        let old = json!({"status": {"conditions": [{"type": "Approved"}]}});

        for (path, value, expected) in [
            ("metadata.labels", json!({"a": "b"}), false),
            ("status.certificate", json!("eA=="), true),
            ("status.conditions", json!([{"type": "Failed"}]), true),
        ] {
            let mut new = old.clone();
            tree::set(&mut new, path, value);
            assert_eq!(signs(&new, &old), expected, "{path}");
        }
    }
}
