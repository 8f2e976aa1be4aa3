//! The records that are committed together with a write of the API, so that no certificate is issued without its record, and no
//! Node is deleted without the revocation of its certificates.

use super::{is_enabled, unchanged};
use crate::credentials::{self, CertificateIssuance, CertificateRecord, CredentialRecord, Revocation};
use crate::resources::clock;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use access::authn::ClientCertificate;
use api_objects::credentials::{CREDENTIALS, REVOCATIONS};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::SignedDuration;
use kinds::certificates::signers;
use kinds::tree::str_at;
use mvcc::{Entry, Key, Precondition, StoredObject, View, WriteOperation};

const REQUESTS: &str = "certificatesigningrequests.certificates.k8s.io";
const NODES: &str = "nodes";
/// Number of valid certificates of one user. A node can request certificates without an administrator.
const CERTIFICATES_OF_USER_MAX: usize = 10_000;
/// The longest life of a certificate that the cluster signs.
const SIGNED_LIFE_MAX: SignedDuration = SignedDuration::from_hours(365 * 24);

/// What is added to a transaction.
#[derive(Default)]
pub(crate) struct AddedRecords {
    pub(crate) preconditions: Vec<Precondition>,
    pub(crate) operations: Vec<WriteOperation>,
}

/// The records that follow from the operations of a request.
pub(crate) fn of(context: &RequestContext, operations: &[WriteOperation]) -> ApiResult<AddedRecords> {
    let mut added = AddedRecords::default();

    for operation in operations {
        match operation {
            WriteOperation::Put(object)
                if &*object.key.resource == REQUESTS && is_enabled(&context.server) =>
            {
                let view = context.server.store.view();

                match view.entry(&object.key) {
                    Some(before) => added.record_signed(context, &view, before, object)?,
                    None => added.require_valid_sender(context, &view)?,
                }
            }
            WriteOperation::Delete(key) if &*key.resource == NODES && is_enabled(&context.server) => {
                added.revoke_node(context, &key.name);
            }
            WriteOperation::Put(_) | WriteOperation::Delete(_) => {}
        }
    }

    Ok(added)
}

impl AddedRecords {
    /// A certificate that is requested after a revocation is valid. So a request that was authenticated before the revocation of
    /// its sender must not be stored after it.
    fn require_valid_sender(&mut self, context: &RequestContext, view: &View) -> ApiResult<()> {
        let credential = context.sender.credential.as_ref();

        let Some(certificate) = credential.and_then(|credential| credential.certificate.as_ref()) else {
            return Ok(());
        };

        if credentials::is_revoked(view, certificate) {
            return Err(ApiError::Unauthorized);
        }

        for name in [
            certificate.id.clone(),
            credentials::user_revocation_name(&certificate.user),
        ] {
            self.preconditions
                .push(unchanged(view, Key::new(REVOCATIONS, "", name)));
        }

        Ok(())
    }

    fn record_signed(
        &mut self,
        context: &RequestContext,
        view: &View,
        before: &Entry,
        after: &StoredObject,
    ) -> ApiResult<()> {
        let codec = &context.server.codec;
        let request = codec.stored_tree(after)?;

        // The holder of another signer could present a revoked certificate as a new one.
        let is_own_signer =
            [signers::CLIENT, signers::KUBELET_CLIENT].contains(&str_at(&request, "spec.signerName"));

        if !is_own_signer || !str_at(&codec.stored_tree(&before.object)?, "status.certificate").is_empty() {
            return Ok(());
        }

        let Some(certificate) = first_certificate(str_at(&request, "status.certificate")) else {
            return Ok(());
        };

        if credentials::find_certificate(view, &certificate.id).is_some() {
            return Ok(());
        }

        check_room(context, view, &certificate.user)?;

        let issuance = CertificateIssuance {
            requester: Some(str_at(&request, "spec.username").to_owned()),
            follows: credentials::revocation_in_force(view, &certificate.user, before.created),
        };

        let record = CredentialRecord::Certificate(CertificateRecord {
            certificate,
            issuance: Some(issuance),
            last_use: None,
        });

        self.operations.push(WriteOperation::Put(record.to_object()));
        Ok(())
    }

    fn revoke_node(&mut self, context: &RequestContext, node: &str) {
        let server = &context.server;
        let user = format!("system:node:{node}");
        let known = credentials::certificates_of(&server.store.view(), &user);

        // The nodes of a server for tests come and go without hosts.
        if known.is_empty() && server.store.identity().is_none() {
            return;
        }

        // Names of nodes are rarely used again, so this revocation must not stay for ever.
        let until = known
            .iter()
            .map(|record| record.certificate.expires)
            .fold(context.now + SIGNED_LIFE_MAX, Ord::max);

        let name = credentials::user_revocation_name(&user);

        let revocation = Revocation {
            user,
            time: context.now,
            until: Some(until),
        };

        let object = revocation.to_object(&name, &clock::uid(&server.env));
        self.operations.push(WriteOperation::Put(object));
    }
}

fn first_certificate(encoded: &str) -> Option<ClientCertificate> {
    let pem = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
    ClientCertificate::parse(access::pki::certificates(&pem).first()?)
}

fn check_room(context: &RequestContext, view: &View, user: &str) -> ApiResult<()> {
    if view.by_attribute(CREDENTIALS, credentials::USER, user).count() < CERTIFICATES_OF_USER_MAX {
        return Ok(());
    }

    let valid = credentials::certificates_of(view, user)
        .into_iter()
        .filter(|record| context.now < record.certificate.expires)
        .filter(|record| !credentials::is_revoked(view, &record.certificate))
        .count();

    if valid < CERTIFICATES_OF_USER_MAX {
        return Ok(());
    }

    Err(ApiError::NoRoom(format!(
        "the user {user} has {valid} valid certificates; end them with `kontiki kubeconfig revoke`"
    )))
}
