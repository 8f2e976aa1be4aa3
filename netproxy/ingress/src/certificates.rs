//! Reads certificates, keys and authorities, for the controller that checks them and the proxy that uses them.

use std::sync::{Arc, LazyLock};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use netproxy::views::UntypedObject;
use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::CertifiedKey;
use x509_parser::extensions::GeneralName;

use crate::config::ClientAuth;

/// Number of names by which one certificate is found. Public authorities allow a few hundred.
const NAMES_MAX: usize = 1000;

pub static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(rustls::crypto::aws_lc_rs::default_provider()));

/// Reads a chain and its key, which are PEM in base64. The check of rustls is not used, because it refuses version 1 of X.509.
pub fn certified([chain, key]: &[String; 2]) -> Result<Arc<CertifiedKey>, String> {
    let [chain, key] = [chain, key].map(|text| STANDARD.decode(text).unwrap_or_default());

    let chain: Vec<_> = CertificateDer::pem_slice_iter(&chain)
        .collect::<Result<_, _>>()
        .unwrap_or_default();

    let first = chain
        .first()
        .ok_or("tls.crt contains no certificate in PEM")?
        .clone();

    let key = PrivateKeyDer::from_pem_slice(&key).map_err(|_| "tls.key contains no private key in PEM")?;

    let key = PROVIDER
        .key_provider
        .load_private_key(key)
        .map_err(|error| format!("tls.key must be RSA with at least 2048 bits, ECDSA or Ed25519: {error}"))?;

    let both = x509_parser::parse_x509_certificate(&first)
        .ok()
        .zip(key.public_key());

    let is_pair = both.is_some_and(|((_, first), public)| first.public_key().raw == &*public);
    let certified = CertifiedKey::new(chain, key);

    if !is_pair {
        certified
            .keys_match()
            .map_err(|error| format!("tls.key cannot be used with tls.crt: {error}"))?;
    }

    Ok(Arc::new(certified))
}

/// When a certificate is valid, and for which hosts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateValidity {
    /// Its beginning.
    pub from: Timestamp,
    /// Its end.
    pub until: Timestamp,
    /// Its DNS names, in lower case.
    pub hosts: Vec<String>,
}

/// The validity of the first certificate in `tls.crt` of a Secret. Clients may ignore the others.
pub fn validity(secret: &UntypedObject) -> Option<CertificateValidity> {
    let chain = STANDARD.decode(secret.data.get("tls.crt")?).ok()?;
    let first = CertificateDer::pem_slice_iter(&chain).next()?.ok()?;
    let (_, first) = x509_parser::parse_x509_certificate(&first).ok()?;

    // A certificate without an end has the last second of the year 9999, which is beyond the range of the type.
    let [from, until] = [first.validity().not_before, first.validity().not_after]
        .map(|time| Timestamp::from_second(time.timestamp()).unwrap_or(Timestamp::MAX));

    let names = first.subject_alternative_name().ok().flatten();

    let hosts = names
        .iter()
        .flat_map(|names| &names.value.general_names)
        .filter_map(|name| match name {
            GeneralName::DNSName(host) => Some(host.to_ascii_lowercase()),
            _ => None,
        });

    let hosts = hosts.collect();
    Some(CertificateValidity { from, until, hosts })
}

/// The hosts and wildcards of the first certificate in `tls.crt`: its DNS names, or else its common name, as in ingress-nginx.
pub fn names(secret: &UntypedObject) -> Vec<String> {
    let common_name = || {
        let chain = STANDARD.decode(secret.data.get("tls.crt")?).ok()?;
        let first = CertificateDer::pem_slice_iter(&chain).next()?.ok()?;
        let (_, first) = x509_parser::parse_x509_certificate(&first).ok()?;
        let name = first.subject().iter_common_name().next()?.as_str().ok()?;
        Some(vec![name.to_ascii_lowercase()])
    };

    let listed = validity(secret)
        .map(|validity| validity.hosts)
        .filter(|hosts| !hosts.is_empty());

    let mut names = listed.or_else(common_name).unwrap_or_default();

    let is_label = |label: &str| {
        !label.is_empty()
            && label
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };

    names
        .retain(|name| name.len() <= 253 && name.strip_prefix("*.").unwrap_or(name).split('.').all(is_label));

    names.truncate(NAMES_MAX);
    names
}

/// Checks that the proxy can use the certificate and the key of a Secret.
///
/// # Errors
/// Why it cannot. The text contains no part of the key.
pub fn check_pair(secret: &UntypedObject) -> Result<(), String> {
    certified(&["tls.crt", "tls.key"].map(|name| secret.data.get(name).cloned().unwrap_or_default()))
        .map(drop)
}

pub fn authorities(pem: &str) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok));

    if roots.is_empty() {
        Err("ca.crt contains no certificate in PEM".to_owned())
    } else {
        Ok(roots)
    }
}

pub fn client_verifier(auth: &ClientAuth) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let lists = CertificateRevocationListDer::pem_slice_iter(auth.revoked.as_bytes());
    let lists: Vec<_> = lists.collect::<Result<_, _>>().unwrap_or_default();

    if lists.is_empty() && !auth.revoked.is_empty() {
        return Err("ca.crl contains no revocation list in PEM".to_owned());
    }

    let roots = Arc::new(authorities(&auth.authorities)?);

    let verifier = x509::ClientCertificateVerifier::with(|provider| {
        WebPkiClientVerifier::builder_with_provider(roots.clone(), provider)
            .with_crls(lists.clone())
            .enforce_revocation_expiration()
            .build()
    });

    match verifier {
        Ok(verifier) => Ok(Arc::new(verifier)),
        Err(error) => Err(format!("cannot use ca.crl: {error}")),
    }
}
