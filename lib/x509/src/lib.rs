//! What rustls and rcgen lack for the certificates that people make with openssl.

pub mod der;
mod version_1;

pub use version_1::{ClientCertificateVerifier, version_1_identity};
