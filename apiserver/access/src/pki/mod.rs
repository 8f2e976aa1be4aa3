//! The certificate authority of the cluster and the certificates that it issues.
//!
//! New keys are ECDSA P-256. All certificates contain key usages and the identifiers of subject and authority keys,
//! which strict verifiers require. An authority is valid for ten years and its certificates for one year. As with
//! kubeadm, both are valid from five minutes before they are issued, to allow for clocks that are behind. The time is
//! an argument; only the keys depend on the system's random generator.

mod authority;
mod dates;
mod ecdsa_token_key;
mod handshake;
mod join;
mod kubeconfig;
mod lineage;
mod link;
mod material;
mod peer;
mod renewable;
mod request;
mod roots;
mod sign;
mod succession;
mod summary;
mod tls;
pub(crate) mod token_key;
mod trust;
mod unverified;
mod witness;

pub use authority::{CertificateAuthority, CertificateUsage, IssuedCertificate};
pub(crate) use authority::{hex, pem};
pub use dates::is_plausible;
pub use join::{AgentToken, JoinToken};
pub use kubeconfig::{Kubeconfig, kubeconfig, kubeconfig_cluster_name};
pub use lineage::{
    KeyGeneration, KeyLineage, RotationPhase, certificates, is_endorsed, is_signed_by, issuer_name, key_id,
    subject_name,
};
pub use material::{
    CertificateNames, ROTATE, ServerCertificates, any_rotated, is_rotated, renewal, serving_names,
};
pub use peer::{PeerCertificates, cluster_id};
pub use renewable::RenewableCertificate;
pub use request::{CertificateRequest, RequestKey};
pub use roots::TrustedRoots;
pub use succession::SigningLineages;
pub use summary::CertificateSummary;
pub use tls::{client_config, server_config};
pub use trust::{ClientIdentity, connect_error, trusting};
pub use unverified::unverified;
pub use witness::WitnessCertificate;
pub use x509::{ClientCertificateVerifier, version_1_identity};

use std::path::PathBuf;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// Returns the cryptography provider of all TLS connections.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// The reason why a key or certificate could not be created, read or used.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// A file cannot be read or written.
    #[error("cannot access {}", path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// Error of the operating system.
        #[source]
        source: std::io::Error,
    },
    /// A file has unexpected content.
    #[error("{} does not contain a {expected} in PEM format", path.display())]
    Malformed {
        /// Path of the file.
        path: PathBuf,
        /// The expected content.
        expected: &'static str,
    },
    /// The key of a stored certificate is missing.
    #[error("the key of the certificate {} is missing", path.display())]
    Unpaired {
        /// Path of the certificate.
        path: PathBuf,
    },
    /// The certificate of a stored key is missing.
    #[error("the certificate {} is missing, and its key exists", path.display())]
    KeyAlone {
        /// Path of the certificate.
        path: PathBuf,
    },
    /// A file has a key that no rotation of this cluster knows.
    #[error("{} contains none of the keys that this cluster has had", path.display())]
    Foreign {
        /// Path of the file.
        path: PathBuf,
    },
    /// The file with the generations of the authorities cannot be parsed.
    #[error("{} is damaged", path.display())]
    Generations {
        /// Path of the file.
        path: PathBuf,
    },
    /// A certificate request is malformed, or the authority has expired.
    #[error("cannot sign the certificate request")]
    Request,
    /// The certificate cannot be created.
    #[error("cannot issue a certificate")]
    Issue(#[from] rcgen::Error),
    /// TLS does not accept the key or the certificate.
    #[error("cannot configure TLS")]
    Tls(#[from] rustls::Error),
    /// TLS does not accept the authority for the verification of clients.
    #[error("cannot verify client certificates")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
}

#[cfg(test)]
mod tests;
