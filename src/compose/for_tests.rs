//! A server for the tests of an operator.

use std::net::IpAddr;

use access::pki::{IssuedCertificate, RenewableCertificate};
use access::tokens::ServiceAccountSigner;
use apiserver::{AdmissionFile, ApiServerConfig, ServerOptions, WebhookCredentials};
use command::failure::{Failure, FailureContext};
use rustls::pki_types::CertificateDer;

/// An API server for the tests of an operator, which make its certificates and write the status of workloads themselves.
pub struct TestServer {
    /// The certificate to serve with.
    pub serving: IssuedCertificate,
    /// Authorities whose client certificates are accepted in addition to the server's own.
    pub client_authorities: Vec<CertificateDer<'static>>,
    pub options: ServerOptions,
    /// Replaces the key of the data directory.
    pub signer: Option<ServiceAccountSigner>,
    /// Replace the ranges of the cluster's settings, which must fit a network of pods.
    pub service_ranges: Option<Vec<(IpAddr, u8)>>,
    /// What the server presents to admission webhooks.
    pub webhook_credentials: Option<WebhookCredentials>,
    /// The file that names folders with webhooks and admission policies.
    pub admission: Option<AdmissionFile>,
}

impl TestServer {
    /// Whether no controller runs.
    pub(super) fn is_standalone(&self) -> bool {
        self.options.standalone.is_some()
    }

    /// Changes the configuration of an ordinary server.
    pub(super) fn configure(&mut self, api: &mut ApiServerConfig) -> Result<(), Failure> {
        if let Some(tls) = &mut api.tls {
            tls.certificate =
                RenewableCertificate::of(&self.serving).step("cannot use the serving certificate")?;

            tls.client_roots.extend(self.client_authorities.iter().cloned());
        }

        api.server_options = self.options.clone();

        if let Some(signer) = &self.signer {
            api.signer = signer.clone();
        }

        if let Some(credentials) = self.webhook_credentials.take() {
            api.webhook_credentials = credentials;
        }

        if let Some(admission) = self.admission.take() {
            api.admission_manifests = admission.manifests;
        }

        if let Some(ranges) = &self.service_ranges {
            api.service_cidrs.clone_from(ranges);
        }

        Ok(())
    }
}
