//! Lets the program that embeds the server replace the certificate of its administrator when that is revoked.

use super::ApiServer;
use crate::credentials::{self, CertificateIssuance, CertificateRecord, CredentialRecord};
use crate::handlers::credentials::write;
use access::authn::ClientCertificate;
use api_objects::credentials::REVOCATIONS;
use futures::future::BoxFuture;
use mvcc::{Interest, WriteOperation};

/// Why the certificate of an administrator is not recorded.
#[derive(Debug, thiserror::Error)]
#[error("cannot record the certificate: {reason}")]
pub struct RecordCertificateError {
    reason: String,
}

impl ApiServer {
    /// Tells the server which certificate its kubeconfig has now, and returns when that is revoked.
    pub fn until_revoked(&self, administrator: ClientCertificate) -> BoxFuture<'_, ()> {
        let server = &self.inner;

        Box::pin(async move {
            // It is listed before its first use. The server may have issued it before a revocation, so it has no issuance.
            if credentials::find_certificate(&server.store.view(), &administrator.id).is_none() {
                server
                    .revocations
                    .note(CredentialRecord::Certificate(CertificateRecord {
                        certificate: administrator.clone(),
                        issuance: None,
                        last_use: None,
                    }));
            }

            server
                .revocations
                .administrator
                .send_replace(Some(administrator.clone()));

            loop {
                let watcher = server
                    .store
                    .watch(Interest::Resource(REVOCATIONS.into()), server.store.revision());

                if credentials::is_revoked(&server.store.view(), &administrator) {
                    return;
                }

                if let Ok(mut watcher) = watcher
                    && matches!(watcher.next().await, Err(raft_store::WatchEnd::Stopped))
                {
                    return std::future::pending().await;
                }
            }
        })
    }

    /// Records a certificate for a key that no file contains yet, so that no earlier revocation of its user applies to it.
    ///
    /// # Errors
    /// The store does not accept the write.
    pub fn record_issued(
        &self,
        certificate: ClientCertificate,
    ) -> BoxFuture<'_, Result<(), RecordCertificateError>> {
        let server = &self.inner;

        Box::pin(async move {
            let view = server.store.view();

            let issuance = CertificateIssuance {
                requester: None,
                follows: credentials::revocation_in_force(&view, &certificate.user, view.revision()),
            };

            let record = CredentialRecord::Certificate(CertificateRecord {
                certificate,
                issuance: Some(issuance),
                last_use: None,
            });

            match write(server, Vec::new(), vec![WriteOperation::Put(record.to_object())]).await {
                Ok(_) => Ok(()),
                Err(error) => Err(RecordCertificateError {
                    reason: error.to_string(),
                }),
            }
        })
    }
}
