//! Checks of the signatures in TLS handshakes. They prove that the peer has the key of its certificate, so they are the same
//! for all verifiers, whichever certificates these trust.

use std::sync::LazyLock;

use rustls::crypto::WebPkiSupportedAlgorithms;

/// The signature algorithms of [`super::provider`].
pub(super) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| super::provider().signature_verification_algorithms);

/// Implements the three methods about signatures that `ServerCertVerifier` and `ClientCertVerifier` both require.
macro_rules! signature_checks {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &rustls_pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            let algorithms = &$crate::pki::handshake::ALGORITHMS;
            rustls::crypto::verify_tls12_signature(message, certificate, signature, algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &rustls_pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            let algorithms = &$crate::pki::handshake::ALGORITHMS;
            rustls::crypto::verify_tls13_signature(message, certificate, signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            $crate::pki::handshake::ALGORITHMS.supported_schemes()
        }
    };
}

pub(super) use signature_checks;
