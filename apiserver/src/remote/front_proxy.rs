//! The client certificate with which this server proves to aggregated API servers that it may name the user of a request.

use access::pki::{ClientIdentity, IssuedCertificate, KeyLineage};
use jiff::Timestamp;
use rustls::pki_types::CertificateDer;

/// The user name in the certificate. Aggregated API servers accept no other.
pub(crate) const NAME: &str = "front-proxy-client";

/// The certificate and its authority.
pub(crate) struct FrontProxyCertificate {
    /// The certificates of the trusted authorities (PEM).
    pub(crate) authority_pem: String,
    client: IssuedCertificate,
    issuers: Vec<CertificateDer<'static>>,
}

impl FrontProxyCertificate {
    /// Issues a certificate. `None` if the authority cannot be used.
    pub(crate) fn new(lineage: &KeyLineage, now: Timestamp) -> Option<Self> {
        let client = lineage.signing.authority().ok()?.client(NAME, None, now).ok()?;

        Some(Self {
            authority_pem: lineage.bundle(),
            client,
            issuers: lineage.client_issuers(),
        })
    }

    /// A certificate of an authority that this server does not know.
    pub(crate) fn given(client: IssuedCertificate) -> Self {
        Self {
            authority_pem: String::new(),
            client,
            issuers: Vec::new(),
        }
    }

    /// The certificate with its key.
    pub(crate) fn identity(&self) -> ClientIdentity {
        (
            [&self.client.certificate]
                .into_iter()
                .chain(&self.issuers)
                .cloned()
                .collect(),
            self.client.key(),
        )
    }
}
