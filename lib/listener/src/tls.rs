//! The name and the lifetime of client certificates. TLS checks the lifetime only in a full handshake.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use rustls::server::NoServerSessionStorage;
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// Makes each handshake verify a certificate. A resumed session keeps the certificate of the first one, also after it has
/// expired or the client has renewed it.
pub fn forbid_resumption(config: &mut ServerConfig) {
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
}

/// The common name of the subject of a certificate.
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;

    Some(
        parsed
            .subject()
            .iter_common_name()
            .next()?
            .as_str()
            .ok()?
            .to_owned(),
    )
}

/// When a chain that was verified just now stops being valid. An issuer that has already expired was not needed for that.
pub fn expiry(chain: &[CertificateDer<'_>]) -> Option<SystemTime> {
    let end = |der: &CertificateDer<'_>| {
        let seconds = X509Certificate::from_der(der)
            .ok()?
            .1
            .validity()
            .not_after
            .timestamp();

        // The last second is a part of the lifetime.
        SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(u64::try_from(seconds).ok()? + 1))
    };

    let (leaf, issuers) = chain.split_first()?;
    let now = SystemTime::now();

    issuers
        .iter()
        .filter_map(end)
        .filter(|end| *end > now)
        .chain(end(leaf))
        .min()
}
