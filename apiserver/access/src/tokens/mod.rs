//! Tokens of service accounts: JSON web tokens signed with RS256, or with ES256 where [`TokenClaims::is_internal`] allows it.
//!
//! [`ServiceAccountSigner`] has the signing key. [`TokenVerifier`] verifies tokens and checks that the objects they are bound to exist.
//! [`request`] answers TokenRequests, [`discovery`] publishes the public key, and [`legacy`] handles tokens stored in
//! Secrets. The current time is always an argument.
//!
//! Upstream: `pkg/serviceaccount`.

mod claims;
pub mod discovery;
mod jws;
pub mod legacy;
pub mod request;
mod signer;
mod verifier;

pub use crate::pki::token_key::{SignerError, TokenAlgorithm, TokenSigningKey};
pub(crate) use claims::peek_issuer;
pub use claims::{BoundObjectRef, BoundTo, TokenClaims};
pub(crate) use jws::CompactJws;
pub use signer::ServiceAccountSigner;
pub use verifier::{BoundObject, BoundObjects, TokenVerifier, TokenVerifyError, VerifiedToken};
pub(crate) use verifier::{SignedClaims, check_legacy};

/// The setting of the cluster that allows ES256.
pub const ECDSA_SETTING: &str = "ecdsa-tokens";

/// The default issuer, which is also the default audience.
pub const DEFAULT_ISSUER: &str = "https://kubernetes.default.svc.cluster.local";

#[cfg(test)]
mod tests;
