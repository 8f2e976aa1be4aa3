//! TLS to backends.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::{Connect, TlsConnector};
use x509_parser::extensions::GeneralName;

use super::backend_stream::TlsRecordTracker;
use super::observed::ObservedStream;
use crate::certificates::{self, PROVIDER};
use crate::config::BackendTls;

static AUTHORITIES_OF_NODE: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
});

pub struct BackendConnector {
    /// Unique in this process.
    pub number: u64,
    /// Whether the author of the rule chooses the work of a handshake, by a key or by authorities and their chains.
    pub is_costly: bool,
    name: Option<ServerName<'static>>,
    config: ClientConfig,
}

/// Without authorities it accepts every backend, as nginx does by default. It then checks no signature either, which would prove
/// nothing and would refuse old certificates.
#[derive(Debug)]
struct BackendVerifier {
    authorities: Option<Arc<RootCertStore>>,
    alternatives: Vec<String>,
}

impl BackendConnector {
    pub fn new(tls: &BackendTls) -> Result<Self, String> {
        static COUNT: AtomicU64 = AtomicU64::new(0);

        let authorities = match tls.authorities.as_deref() {
            None => None,
            Some("") => Some(AUTHORITIES_OF_NODE.clone()),
            Some(pem) => Some(Arc::new(certificates::authorities(pem)?)),
        };

        let builder = ClientConfig::builder_with_provider(PROVIDER.clone())
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(BackendVerifier {
                authorities,
                alternatives: tls.alternatives.clone(),
            }));

        let mut config = match &tls.pair {
            Some(pair) => builder
                .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certificates::certified(pair)?))),
            None => builder.with_no_client_auth(),
        };

        config.resumption = Resumption::disabled();

        let name = (!tls.name.is_empty())
            .then(|| ServerName::try_from(tls.name.clone()))
            .transpose();

        Ok(Self {
            number: COUNT.fetch_add(1, Relaxed),
            is_costly: tls.pair.is_some() || tls.authorities.is_some(),
            name: name.map_err(|error| error.to_string())?,
            config,
        })
    }

    pub fn connect(
        &self,
        stream: TcpStream,
        is_http2: bool,
    ) -> io::Result<Connect<ObservedStream<TcpStream, TlsRecordTracker>>> {
        let mut config = self.config.clone();
        config.alpn_protocols.extend(is_http2.then(|| b"h2".to_vec()));
        let name = self.name.clone().unwrap_or(stream.peer_addr()?.ip().into());

        Ok(TlsConnector::from(Arc::new(config))
            .connect(name, ObservedStream(stream, TlsRecordTracker::default())))
    }
}

fn has_uri(certificate: &[u8], uri: &str) -> bool {
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else {
        return false;
    };

    let names = parsed.subject_alternative_name().ok().flatten();
    names.is_some_and(|names| names.value.general_names.contains(&GeneralName::URI(uri)))
}

impl ServerCertVerifier for BackendVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(authorities) = &self.authorities else {
            return Ok(ServerCertVerified::assertion());
        };

        let parsed = ParsedCertificate::try_from(certificate)?;
        let algorithms = PROVIDER.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, authorities, intermediates, now, algorithms)?;

        let has = |wanted: &String| match ServerName::try_from(wanted.as_str()) {
            Ok(name) => verify_server_name(&parsed, &name).is_ok(),
            Err(_) => has_uri(certificate, wanted),
        };

        if self.alternatives.is_empty() {
            verify_server_name(&parsed, name)?;
        } else if !self.alternatives.iter().any(has) {
            return Err(CertificateError::NotValidForName.into());
        }

        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.authorities.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }

        verify_tls12_signature(
            message,
            certificate,
            signed,
            &PROVIDER.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.authorities.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }

        verify_tls13_signature(
            message,
            certificate,
            signed,
            &PROVIDER.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}
