//! Decides whether a client trusts the certificate of a server. All TLS clients of the product that verify servers use
//! these rules, which are those of upstream's clients (Go's `crypto/x509`):
//!
//! - A certificate that is itself among the trusted ones is accepted, also if it is a CA certificate. `openssl req -x509`
//!   creates such certificates.
//! - Any other certificate needs a chain to a trusted authority.
//! - The host is compared with the subject alternative names only, never with the common name.
//! - An expired certificate is refused, also that of an authority.
//!
//! Upstream: `crypto/x509`.

use std::net::IpAddr;
use std::sync::Arc;

use jiff::Timestamp;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{WantsClientCert, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, ConfigBuilder, Error, OtherError, RootCertStore};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use x509_parser::certificate::{Validity, X509Certificate};
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

use super::handshake::{ALGORITHMS, signature_checks};
use super::{PkiError, is_signed_by, provider};

/// A certificate chain, starting with the leaf, and the key of the leaf.
pub type ClientIdentity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// Returns the configuration of a client that trusts `roots` and sends `client` if the server asks for a certificate. A
/// root that cannot be parsed is not trusted.
///
/// # Errors
/// TLS does not accept the client's certificate.
pub fn trusting(
    roots: impl IntoIterator<Item = CertificateDer<'static>>,
    client: Option<ClientIdentity>,
) -> Result<ClientConfig, PkiError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(TrustStore::new(roots)));

    Ok(identified(builder, client)?)
}

/// Completes the configuration of a client with its own certificate, which may be of X.509 version 1.
pub(super) fn identified(
    builder: ConfigBuilder<ClientConfig, WantsClientCert>,
    client: Option<ClientIdentity>,
) -> Result<ClientConfig, Error> {
    let Some((chain, key)) = client else {
        return Ok(builder.with_no_client_auth());
    };

    match x509::version_1_identity(&chain, &key) {
        Some(identity) => Ok(builder.with_client_cert_resolver(identity)),
        None => builder.with_client_auth_cert(chain, key),
    }
}

/// Returns the reason for which a TLS connection failed. If the server is not trusted, it names the server's certificate.
pub fn connect_error(error: &std::io::Error) -> String {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());

    match tls {
        Some(Error::InvalidCertificate(CertificateError::Other(OtherError(why)))) => why.to_string(),
        _ => error.to_string(),
    }
}

/// Why the certificate of a server is not trusted.
#[derive(Debug, thiserror::Error)]
#[error("the server's certificate ({subject}) is not trusted: {cause}")]
struct UntrustedCertificate {
    subject: String,
    cause: DistrustReason,
}

#[derive(Debug, thiserror::Error)]
enum DistrustReason {
    #[error("it cannot be parsed")]
    Malformed,
    #[error("{whose} expired at {until}, and the time is {now}")]
    Expired {
        whose: String,
        until: Timestamp,
        now: Timestamp,
    },
    #[error("{whose} is valid from {from}, and the time is {now}")]
    Early {
        whose: String,
        from: Timestamp,
        now: Timestamp,
    },
    #[error("it is signed by an unknown authority ({issuer})")]
    UnknownAuthority { issuer: String },
    #[error("it is not signed by the trusted authority of the same name ({issuer}), which has another key")]
    OtherKey { issuer: String },
    #[error("its extended key usage does not include server authentication")]
    Purpose,
    #[error("it has no subject alternative names, and the common name is not compared with {wanted}")]
    Nameless { wanted: String },
    #[error("it is valid for {names}, not for {wanted}")]
    OtherName { names: String, wanted: String },
    #[error("{0}")]
    Other(Error),
}

/// The trusted certificates.
#[derive(Debug)]
pub(super) struct TrustStore {
    roots: Vec<CertificateDer<'static>>,
    anchors: RootCertStore,
}

impl TrustStore {
    pub(super) fn new(roots: impl IntoIterator<Item = CertificateDer<'static>>) -> Self {
        let roots: Vec<_> = roots.into_iter().collect();
        let mut anchors = RootCertStore::empty();
        anchors.add_parsable_certificates(roots.iter().cloned());
        Self { roots, anchors }
    }

    fn check(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), UntrustedCertificate> {
        let Ok((_, leaf)) = parse_x509_certificate(der) else {
            return Err(UntrustedCertificate {
                subject: "unreadable".to_owned(),
                cause: DistrustReason::Malformed,
            });
        };

        let checked = in_time(&leaf, "it", now)
            .and_then(|()| self.check_issuer(der, &leaf, intermediates, now))
            .and_then(|()| check_name(der, &leaf, name));

        checked.map_err(|cause| UntrustedCertificate {
            subject: leaf.subject().to_string(),
            cause,
        })
    }

    fn check_issuer(
        &self,
        der: &CertificateDer<'_>,
        leaf: &X509Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), DistrustReason> {
        if self.roots.iter().any(|root| **root == **der) {
            return check_purpose(leaf);
        }

        if leaf.is_ca() {
            return self.check_authority_as_leaf(der, leaf, now);
        }

        let parsed = ParsedCertificate::try_from(der).map_err(DistrustReason::Other)?;
        let algorithms = ALGORITHMS.all;

        verify_server_cert_signed_by_trust_anchor(&parsed, &self.anchors, intermediates, now, algorithms)
            .map_err(|error| self.chain_cause(error, leaf))?;

        self.check_root_dates(leaf, intermediates, now)
    }

    /// Checks a CA certificate that a server uses as its own: `openssl req -x509 -CA` creates them. The usual chain
    /// verification refuses them. One that was not issued by a trusted authority directly stays refused.
    fn check_authority_as_leaf(
        &self,
        der: &CertificateDer<'_>,
        leaf: &X509Certificate<'_>,
        now: UnixTime,
    ) -> Result<(), DistrustReason> {
        let issuer = leaf.issuer().to_string();

        let mut cause = DistrustReason::UnknownAuthority {
            issuer: issuer.clone(),
        };

        for trusted in &self.roots {
            let Ok((_, root)) = parse_x509_certificate(trusted) else {
                continue;
            };

            if root.subject().as_raw() != leaf.issuer().as_raw() {
                continue;
            }

            if !is_signed_by(der, trusted) {
                cause = DistrustReason::OtherKey {
                    issuer: issuer.clone(),
                };

                continue;
            }

            let constrained = root.name_constraints().map_or(true, |found| found.is_some());

            if !root.is_ca() || constrained {
                continue;
            }

            match in_time(&root, "the authority's certificate", now) {
                Ok(()) => return check_purpose(leaf),
                Err(late) => cause = late,
            }
        }

        Err(cause)
    }

    /// The chain verification does not read the dates of trusted authorities. If all that the chain can end at are out
    /// of date, it is refused.
    fn check_root_dates(
        &self,
        leaf: &X509Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), DistrustReason> {
        let mut issuers = vec![leaf.issuer().as_raw().to_vec()];

        let parsed = intermediates
            .iter()
            .filter_map(|der| parse_x509_certificate(der).ok());

        issuers.extend(parsed.map(|(_, one)| one.issuer().as_raw().to_vec()));
        let mut outcome = Ok(());

        for root in &self.roots {
            let Ok((_, root)) = parse_x509_certificate(root) else {
                continue;
            };

            if issuers.iter().any(|issuer| issuer == root.subject().as_raw()) {
                outcome = in_time(&root, "the authority's certificate", now);

                if outcome.is_ok() {
                    break;
                }
            }
        }

        outcome
    }

    fn chain_cause(&self, error: Error, leaf: &X509Certificate<'_>) -> DistrustReason {
        let issuer = leaf.issuer().to_string();

        let known = || {
            let roots = self
                .roots
                .iter()
                .filter_map(|root| parse_x509_certificate(root).ok());

            roots
                .into_iter()
                .any(|(_, root)| root.subject().as_raw() == leaf.issuer().as_raw())
        };

        match error {
            Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
                if known() {
                    DistrustReason::OtherKey { issuer }
                } else {
                    DistrustReason::UnknownAuthority { issuer }
                }
            }
            Error::InvalidCertificate(
                CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
            ) => DistrustReason::Purpose,
            other => DistrustReason::Other(other),
        }
    }
}

fn in_time(certificate: &X509Certificate<'_>, whose: &str, now: UnixTime) -> Result<(), DistrustReason> {
    let Validity {
        not_before,
        not_after,
    } = certificate.validity();

    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let at = |seconds: i64| Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX);
    let whose = || whose.to_owned();

    if now > not_after.timestamp() {
        return Err(DistrustReason::Expired {
            whose: whose(),
            until: at(not_after.timestamp()),
            now: at(now),
        });
    }

    if now < not_before.timestamp() {
        return Err(DistrustReason::Early {
            whose: whose(),
            from: at(not_before.timestamp()),
            now: at(now),
        });
    }

    Ok(())
}

/// A certificate without an extended key usage may be used for everything.
fn check_purpose(certificate: &X509Certificate<'_>) -> Result<(), DistrustReason> {
    match certificate.extended_key_usage() {
        Ok(None) => Ok(()),
        Ok(Some(usage)) if usage.value.any || usage.value.server_auth => Ok(()),
        _ => Err(DistrustReason::Purpose),
    }
}

fn check_name(
    der: &CertificateDer<'_>,
    leaf: &X509Certificate<'_>,
    wanted: &ServerName<'_>,
) -> Result<(), DistrustReason> {
    let names = names(leaf);
    let wanted_text = wanted.to_str().into_owned();

    if names.is_empty() {
        return Err(DistrustReason::Nameless { wanted: wanted_text });
    }

    let parsed = ParsedCertificate::try_from(der).map_err(DistrustReason::Other)?;

    verify_server_name(&parsed, wanted).map_err(|_| DistrustReason::OtherName {
        names: names.join(", "),
        wanted: wanted_text,
    })
}

/// The host names and addresses that a certificate is valid for.
fn names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let extension = certificate.subject_alternative_name().ok().flatten();

    let general = extension
        .map(|extension| extension.value.general_names.as_slice())
        .unwrap_or_default();

    let name = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let four = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let address = four.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            address.ok().map(|address| address.to_string())
        }
        _ => None,
    };

    general.iter().filter_map(name).collect()
}

impl ServerCertVerifier for TrustStore {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let checked = self.check(end_entity, intermediates, server_name, now);
        let refused = |error| CertificateError::Other(OtherError(Arc::new(error)));

        checked
            .map(|()| ServerCertVerified::assertion())
            .map_err(|error| refused(error).into())
    }

    signature_checks!();
}

#[cfg(test)]
mod tests;
