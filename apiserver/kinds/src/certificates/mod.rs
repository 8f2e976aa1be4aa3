//! Kinds of the certificates.k8s.io group.
//!
//! [`request`] parses the X.509 certificate request. [`signers`] contains the signers that every cluster has
//! and the rules for the requests that they accept.
//!
//! Upstream: `pkg/registry/certificates`, `pkg/apis/certificates`.

mod pem;
pub mod request;
mod signer_name;
pub mod signers;
mod signing_request;

use crate::Strategy;

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![&signing_request::CertificateSigningRequests]
}

#[cfg(test)]
mod tests;
