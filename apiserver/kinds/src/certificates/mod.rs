//! Kinds of the certificates.k8s.io group.
//!
//! [`request`] parses the X.509 certificate request. [`signers`] contains the signers that every cluster has
//! and the rules for the requests that they accept.
//!
//! Upstream: `pkg/registry/certificates`, `pkg/apis/certificates`.

pub(crate) mod pod_request;
pub mod request;
pub(crate) mod signer_name;
pub mod signers;
mod signing_request;
mod trust_bundle;

use api_objects::pem;
use x509_parser::certificate::X509Certificate;

use crate::Strategy;

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![
        &signing_request::CsrStrategy,
        &trust_bundle::TrustBundleStrategy,
        &pod_request::PodCertificateRequestStrategy,
    ]
}

/// The content of a block, if it is exactly one certificate.
fn certificate(block: &pem::PemBlock) -> Option<X509Certificate<'_>> {
    let (rest, certificate) = x509_parser::parse_x509_certificate(&block.bytes).ok()?;
    rest.is_empty().then_some(certificate)
}

#[cfg(test)]
mod tests;
