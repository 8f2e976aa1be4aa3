//! The certificates of clients. A handshake only proves that the client has the key. The rule of each request then verifies the
//! chain with its own authorities, so the name in the handshake cannot select weaker ones.

use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use parking_lot::Mutex;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use values::patterns::{self, MatchBudget, Pattern, SearchStopped};
use values::percent;
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

use super::effort::WorkBudget;
use super::refusal::{self, ProxyRefusal};
use crate::certificates;
use crate::config::ClientAuth;

/// The chain of a connection is verified again after this time, because it can expire.
const VERIFIED_FOR: Duration = Duration::from_secs(60);

/// The headers for the backend.
type ClientVerification = Result<HeaderMap, ProxyRefusal>;

#[derive(Debug)]
pub struct ClientVerifier {
    pub config: Arc<ClientAuth>,
    chains: Arc<dyn ClientCertVerifier>,
    subject: Option<Arc<Pattern>>,
}

/// What a client has presented, and its latest verification.
#[derive(Default)]
pub struct PresentedChain {
    chain: Arc<[CertificateDer<'static>]>,
    latest: Mutex<Option<(Arc<ClientVerifier>, Instant, ClientVerification)>>,
}

impl PresentedChain {
    pub fn new(chain: &[CertificateDer<'static>]) -> Self {
        Self {
            chain: chain.into(),
            latest: Mutex::default(),
        }
    }

    /// A chain can need a hundred checks of signatures, so it is verified on another thread.
    pub async fn verified_by(
        &self,
        (effort, namespace): (&WorkBudget<'_>, &Arc<str>),
        verifier: &Arc<ClientVerifier>,
    ) -> ClientVerification {
        let latest = || self.latest.lock();

        let known = latest()
            .clone()
            .filter(|(by, at, _)| Arc::ptr_eq(by, verifier) && at.elapsed() < VERIFIED_FOR);

        if let Some((.., verdict)) = known {
            return verdict;
        }

        let chain = self.chain.clone();
        let verifying = verifier.clone();

        let verdict = effort
            .pooled(namespace, move |budget| verifying.verify(&chain, budget))
            .await?;

        *latest() = Some((verifier.clone(), Instant::now(), verdict.clone()));
        verdict
    }
}

impl ClientVerifier {
    pub fn new(config: &Arc<ClientAuth>) -> Result<Self, String> {
        let subject = config
            .subject
            .as_deref()
            .map(patterns::compile)
            .transpose()
            .map_err(|error| error.to_string())?;

        Ok(Self {
            config: config.clone(),
            chains: certificates::client_verifier(config)?,
            subject,
        })
    }

    fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        budget: &mut MatchBudget<'_>,
    ) -> Result<ClientVerification, SearchStopped> {
        Ok(match (self.describe(chain), &self.subject) {
            (Ok((_, subject)), Some(pattern)) if !pattern.matches(&subject, budget)? => {
                Err(refusal::FORBIDDEN)
            }
            (described, _) => described.map(|(headers, _)| headers),
        })
    }

    /// The headers for a valid chain, and its subject.
    fn describe(&self, chain: &[CertificateDer<'_>]) -> Result<(HeaderMap, String), ProxyRefusal> {
        let mut values = Vec::new();
        let mut subject = String::new();

        if let [own, intermediates @ ..] = chain {
            let intermediates = &intermediates[..intermediates.len().min(self.config.intermediates_max)];

            let result = match self
                .chains
                .verify_client_cert(own, intermediates, UnixTime::now())
            {
                Ok(_) => "SUCCESS",
                Err(Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer))
                    if self.config.admits_invalid =>
                {
                    "FAILED:unknown issuer"
                }
                Err(_) => return Err(refusal::CERTIFICATE),
            };

            let (_, parsed) = x509_parser::parse_x509_certificate(own).map_err(|_| refusal::CERTIFICATE)?;
            subject = distinguished(parsed.subject());
            values.push(("ssl-client-verify", result.to_owned()));
            values.push(("ssl-client-subject-dn", subject.clone()));
            values.push(("ssl-client-issuer-dn", distinguished(parsed.issuer())));

            values.extend(
                self.config
                    .passes_certificate
                    .then(|| ("ssl-client-cert", escaped_pem(own))),
            );
        } else if self.config.admits_missing {
            values.push(("ssl-client-verify", "NONE".to_owned()));
        } else {
            return Err(refusal::CERTIFICATE);
        }

        let header = |(name, value): (&'static str, String)| {
            Some((http::HeaderName::from_static(name), value.try_into().ok()?))
        };

        Ok((
            values
                .into_iter()
                .map(header)
                .collect::<Option<_>>()
                .ok_or(refusal::CERTIFICATE)?,
            subject,
        ))
    }
}

/// A name as in RFC 4514. Separators in values are escaped, so that one attribute cannot pass for two.
fn distinguished(name: &X509Name<'_>) -> String {
    let attribute = |attribute: &AttributeTypeAndValue<'_>| {
        let kind = attribute.attr_type();

        let kind = oid2abbrev(kind, oid_registry()).map_or_else(
            |_| kind.to_id_string(),
            |name| name.replace("Email", "emailAddress"),
        );

        let value = attribute.as_slice().iter().map(|byte| match char::from(*byte) {
            special @ (',' | '+' | '"' | '\\' | '<' | '>' | ';' | '=') => format!("\\{special}"),
            plain @ ' '..='~' => plain.to_string(),
            _ => format!("\\{byte:02X}"),
        });

        format!("{kind}={}", value.collect::<String>())
    };

    let mut parts: Vec<_> = name
        .iter()
        .map(|part| part.iter().map(attribute).collect::<Vec<_>>().join("+"))
        .collect();

    parts.reverse();
    parts.join(",")
}

fn escaped_pem(certificate: &[u8]) -> String {
    const PEM: &percent::AsciiSet = &percent::keeping(b"-");

    let lines: String = certificate
        .chunks(48)
        .map(|line| STANDARD.encode(line) + "\n")
        .collect();

    percent::encode(
        format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n"),
        PEM,
    )
}

/// The part of the handshake.
impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    /// Browsers offer only the certificates of these authorities. A long list would not fit into the message.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        let names = self.chains.root_hint_subjects();
        let bytes: usize = names.iter().map(|name| name.as_ref().len()).sum();

        if self.config.admits_invalid || bytes > 16 << 10 {
            &[]
        } else {
            names
        }
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}
