//! The certificate authorities that the operating system of this host trusts.

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// Files with the authorities that the host trusts, by distribution.
const HOST_ROOTS: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Returns the certificates in the first of these files that can be read.
pub(super) fn read() -> Vec<CertificateDer<'static>> {
    let pem = HOST_ROOTS.iter().find_map(|path| std::fs::read(path).ok()).unwrap_or_default();
    CertificateDer::pem_slice_iter(&pem).flatten().collect()
}
