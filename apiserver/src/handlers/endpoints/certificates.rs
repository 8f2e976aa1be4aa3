//! `GET certificates` and `POST revocations`, which `kontiki kubeconfig list` and `revoke` call.

use crate::credentials::{self, CertificateRecord, CredentialRecord, Revocation};
use crate::handlers::credentials::{is_enabled, recording, revoking};
use crate::handlers::registry::propose::linearizable;
use crate::resources::status::{ApiError, ApiResult, GroupResource};
use crate::state::context::RequestContext;
use access::authn::ClientCertificate;
use access::users;
use json_tree::json;
use kinds::tree::{list_at, str_at};
use mvcc::View;
use schema::Tree;
use std::collections::HashMap;

/// Longer names fit into no certificate that a common tool makes.
const USER_BYTES_MAX: usize = 1024;

/// The bindings of the cluster, by the kind and the name of their subjects.
struct BindingIndex(HashMap<(String, String), Vec<Tree>>);

/// The certificates that have not expired, of all users or of one.
pub(super) async fn list(context: &RequestContext) -> ApiResult<Tree> {
    linearizable(context).await?;

    context
        .scan(|context| {
            let view = context.server.store.view();
            let bindings = BindingIndex::read(context, &view);
            let user = context.query.text("user");
            let mut records = unexpired(context, &view);
            records.retain(|record| user.is_empty() || record.certificate.user == user);

            let items: Vec<Tree> = records
                .iter()
                .map(|record| described(context, &view, &bindings, record))
                .collect();

            Ok(json!({"items": items}))
        })
        .await
}

/// Revokes the certificate `id`, or all certificates of `user`, and reports the access that remains.
pub(super) async fn revoke(context: &RequestContext) -> ApiResult<Tree> {
    context.check_administrator()?;
    let view = linearizable(context).await?;

    if !is_enabled(&context.server) {
        return Err(ApiError::BadRequest(
            "nothing was revoked, because servers of the previous release would ignore it; upgrade all hosts, and run \
             `kontiki upgrade commit`"
                .into(),
        ));
    }

    let known = unexpired(context, &view);
    let (name, revocation) = requested(context, &known)?;
    let user = revocation.user.clone();

    let was_valid: Vec<String> = known
        .into_iter()
        .filter(|record| {
            record.certificate.user == user && !credentials::is_revoked(&view, &record.certificate)
        })
        .map(|record| record.certificate.id)
        .collect();

    drop(view);
    let silent = revoking::revoke(context, &name, &revocation, revoking::SILENCE_MAX).await?;

    context
        .annotations
        .add(vec![("kontiki.local/revoked-user".to_owned(), user.clone())]);
    tracing::info!(
        user,
        by = context.user.name,
        certificate = context.query.text("id"),
        "revoked certificates"
    );

    let holds = silent.is_empty() || !credentials::is_served_when_cut_off(&user);
    let silent: Vec<String> = silent.into_iter().map(|member| member.address).collect();

    let mut report = context
        .scan(move |context| Ok(aftermath(context, &user, &was_valid)))
        .await?;
    report["silentServers"] = json!(silent);
    report["holds"] = json!(holds);
    Ok(report)
}

/// The name and the content of the revocation that a request asks for.
fn requested(context: &RequestContext, known: &[CertificateRecord]) -> ApiResult<(String, Revocation)> {
    let id = context.query.text("id");
    let user = context.query.text("user");

    if id.is_empty() == user.is_empty() || user.len() > USER_BYTES_MAX {
        return Err(ApiError::BadRequest(
            "a revocation needs either the parameter id of a certificate, or the name of a user".into(),
        ));
    }

    let (name, user, until) = if id.is_empty() {
        (credentials::user_revocation_name(user), user, None)
    } else {
        let found = known.iter().find(|record| record.certificate.id == id);
        let found = found.ok_or_else(|| ApiError::not_found(&GroupResource::new("", "certificates"), id))?;
        (
            id.to_owned(),
            &*found.certificate.user,
            Some(found.certificate.expires),
        )
    };

    if user == users::KUBELET_CLIENT {
        return Err(ApiError::BadRequest(
            "node agents accept this user of the servers without asking; to end its certificates, run `kontiki cert rotate-ca`".into(),
        ));
    }

    if user == users::ADMIN && context.server.revocations.administrator.borrow().is_none() {
        return Err(ApiError::BadRequest(
            "nothing was revoked, because this server could not replace the kubeconfig of its administrator: it is starting, or \
             is a server for tests"
                .into(),
        ));
    }

    let revocation = Revocation {
        user: user.to_owned(),
        time: context.now,
        until,
    };

    Ok((name, revocation))
}

/// What has ended for a user, what the user still has, and what the user has given to others.
fn aftermath(context: &RequestContext, user: &str, was_valid: &[String]) -> Tree {
    let view = context.server.store.view();
    let bindings = BindingIndex::read(context, &view);
    let mut revoked = Vec::new();
    let mut remaining = Vec::new();
    let mut requested = Vec::new();
    let mut groups = Vec::new();

    for record in unexpired(context, &view) {
        let certificate = &record.certificate;
        let is_valid = state(context, &view, certificate) == "valid";
        let requester = record
            .issuance
            .as_ref()
            .and_then(|issuance| issuance.requester.as_deref());

        let list = if certificate.user != user {
            (is_valid && requester == Some(user)).then_some(&mut requested)
        } else if is_valid {
            Some(&mut remaining)
        } else {
            was_valid.contains(&certificate.id).then_some(&mut revoked)
        };

        if let Some(list) = list {
            list.push(described(context, &view, &bindings, &record));
        }

        if certificate.user == user {
            groups.extend(certificate.groups.iter().cloned());
        }
    }

    groups.sort();
    groups.dedup();

    let grants: Vec<Tree> = recording::all(&context.server, &view)
        .into_iter()
        .filter_map(|record| match record {
            CredentialRecord::Grant(grant) => Some(grant),
            CredentialRecord::Certificate(_) | CredentialRecord::Confirmation { .. } => None,
        })
        .filter(|grant| grant.author == user && grant.is_in_force(&view, context.now))
        .map(|grant| json!({"resource": grant.resource, "namespace": grant.namespace, "name": grant.name, "expires": grant.expires}))
        .collect();

    json!({
        "user": user, "revoked": revoked, "remaining": remaining, "bindings": bindings.of(user, &groups),
        "requested": requested, "grants": grants,
    })
}

/// Sorted by user, and then by expiry.
fn unexpired(context: &RequestContext, view: &View) -> Vec<CertificateRecord> {
    let mut records = Vec::new();

    for record in recording::all(&context.server, view) {
        if let CredentialRecord::Certificate(record) = record
            && context.now < record.certificate.expires
        {
            records.push(record);
        }
    }

    records.sort_by_cached_key(|record| (record.certificate.user.clone(), record.certificate.expires));
    records
}

fn described(
    context: &RequestContext,
    view: &View,
    bindings: &BindingIndex,
    record: &CertificateRecord,
) -> Tree {
    let certificate = &record.certificate;
    let requester = record
        .issuance
        .as_ref()
        .and_then(|issuance| issuance.requester.as_deref());

    json!({
        "id": certificate.id, "user": certificate.user, "groups": certificate.groups, "authority": certificate.authority,
        "expires": certificate.expires, "lastUse": record.last_use, "requester": requester,
        "state": state(context, view, certificate), "bindings": bindings.of(&certificate.user, &certificate.groups),
    })
}

fn state(context: &RequestContext, view: &View, certificate: &ClientCertificate) -> &'static str {
    let trusted = context.server.trusted.borrow().clone();

    if credentials::is_revoked(view, certificate) {
        "revoked"
    } else if trusted.is_some_and(|trusted| trusted.retired.contains(&certificate.authority)) {
        "retired"
    } else {
        "valid"
    }
}

impl BindingIndex {
    fn read(context: &RequestContext, view: &View) -> Self {
        let mut index = HashMap::<_, Vec<Tree>>::new();

        for resource in ["clusterrolebindings", "rolebindings"] {
            for binding in context.objects(view).all("rbac.authorization.k8s.io", resource) {
                for subject in list_at(&binding, "subjects") {
                    let kind = str_at(subject, "kind");
                    let name = str_at(subject, "name");

                    index.entry((kind.to_owned(), name.to_owned())).or_default().push(json!({
                        "resource": resource, "namespace": str_at(&binding, "metadata.namespace"),
                        "name": str_at(&binding, "metadata.name"), "role": str_at(&binding, "roleRef.name"),
                        "group": (kind == "Group").then_some(name), "subjects": list_at(&binding, "subjects").len(),
                    }));
                }
            }
        }

        Self(index)
    }

    fn of(&self, user: &str, groups: &[String]) -> Vec<Tree> {
        let of_groups = groups.iter().map(|group| ("Group".to_owned(), group.clone()));

        std::iter::once(("User".to_owned(), user.to_owned()))
            .chain(of_groups)
            .filter_map(|subject| self.0.get(&subject))
            .flatten()
            .cloned()
            .collect()
    }
}
