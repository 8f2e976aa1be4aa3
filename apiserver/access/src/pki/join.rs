//! The join token, which identifies the cluster's authority and authorizes a server to join.
//!
//! ```text
//! KT1.<SHA-256 of the authority's public key, hex>.<secret, hex>
//! ```
//!
//! A joining server accepts only a certificate issued by this authority. It therefore never sends the secret to another
//! server.

mod agent;

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::{CertificateError, ClientConfig, Error};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::handshake::signature_checks;
use super::trust::TrustStore;
use super::{CertificateAuthority, KeyLineage, PkiError, hex, provider};
use crate::private_file;

pub use agent::AgentToken;

const PREFIX: &str = "KT1";
const SECRET_BYTES: usize = 16;
/// The first four bytes of the secret of a token whose uses are sealed. 96 random bits remain.
const SEALED: &str = "5ea1ed00";
/// The same for a token with which a witness joins. Its uses are sealed too.
const WITNESS: &str = "5ea1ed01";

/// A token that authorizes servers to join the cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The SHA-256 of the authority's public key in hexadecimal.
    pin: String,
    secret: String,
}

impl JoinToken {
    /// Generates a token for the cluster of this authority.
    ///
    /// # Errors
    /// The authority's key cannot be read.
    pub fn generate(authority: &CertificateAuthority) -> Result<JoinToken, PkiError> {
        Ok(JoinToken {
            pin: pin(authority)?,
            secret: String::new(),
        }
        .another())
    }

    /// Generates a token for the same cluster with a new secret.
    #[must_use]
    pub fn another(&self) -> JoinToken {
        let mut secret = [0; SECRET_BYTES];
        aws_lc_rs::rand::fill(&mut secret).expect("the operating system has randomness");

        JoinToken {
            pin: self.pin.clone(),
            secret: hex(&secret),
        }
    }

    /// Like [`Self::another`], for a token whose uses are sealed. The token itself says so, because any stored mark could be
    /// removed together with the seal.
    #[must_use]
    pub fn another_sealed(&self) -> JoinToken {
        let mut token = self.another();
        token.secret.replace_range(..SEALED.len(), SEALED);
        token
    }

    /// Like [`Self::another_sealed`], for a witness. The token itself names the role, so that a host can refuse another one before
    /// it stores it.
    #[must_use]
    pub fn another_for_witness(&self) -> JoinToken {
        let mut token = self.another();
        token.secret.replace_range(..WITNESS.len(), WITNESS);
        token
    }

    /// Whether the token comes from [`Self::another_for_witness`].
    pub fn is_for_witness(&self) -> bool {
        self.secret.starts_with(WITNESS)
    }

    /// Whether the uses of the token are sealed.
    pub fn is_sealed(&self) -> bool {
        self.secret.starts_with(SEALED) || self.is_for_witness()
    }

    /// A name for the token that does not reveal its secret.
    pub fn id(&self) -> String {
        hex(&aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, self.secret.as_bytes()).as_ref()[..4])
    }

    /// A proof that a holder of this token allows `other` under these terms. It reveals neither secret.
    pub fn vouch(&self, other: &JoinToken, terms: &str) -> String {
        let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, self.secret.as_bytes());
        hex(aws_lc_rs::hmac::sign(&key, format!("invitation {other} {terms}").as_bytes()).as_ref())
    }

    /// Compares a proof with that of [`Self::vouch`] in constant time.
    pub fn has_vouched(&self, other: &JoinToken, terms: &str, proof: &str) -> bool {
        aws_lc_rs::constant_time::verify_slices_are_equal(
            self.vouch(other, terms).as_bytes(),
            proof.as_bytes(),
        )
        .is_ok()
    }

    /// Parses a token. Returns `None` if the text has another format.
    pub fn parse(text: &str) -> Option<JoinToken> {
        let mut parts = text.trim().split('.');
        let prefix = parts.next()?;
        let pin = parts.next()?;
        let secret = parts.next()?;

        let is_hex =
            |text: &str, bytes| text.len() == 2 * bytes && text.bytes().all(|b| b.is_ascii_hexdigit());

        let fits =
            prefix == PREFIX && is_hex(pin, 32) && is_hex(secret, SECRET_BYTES) && parts.next().is_none();

        fits.then(|| JoinToken {
            pin: pin.to_lowercase(),
            secret: secret.to_lowercase(),
        })
    }

    /// Reads the token from a file. If there is no such file, generates a token and writes it there.
    ///
    /// # Errors
    /// The file cannot be read or written, or it does not contain a token.
    pub fn load_or_create(path: &Path, authority: &CertificateAuthority) -> Result<JoinToken, PkiError> {
        let failed = |source| PkiError::File {
            path: path.to_owned(),
            source,
        };

        match private_file::read(path).map_err(failed)? {
            Some(text) => crate::text_file::decode(&text)
                .ok()
                .and_then(|text| JoinToken::parse(&text))
                .ok_or_else(|| PkiError::Malformed {
                    path: path.to_owned(),
                    expected: "token",
                }),
            None => {
                let token = JoinToken::generate(authority)?;
                private_file::write(path, format!("{token}\n").as_bytes()).map_err(failed)?;
                Ok(token)
            }
        }
    }

    /// Compares the secret of a received token with that of this one in constant time. The authority that it names may be
    /// an earlier one.
    pub fn is(&self, shown: &str) -> bool {
        let Some(shown) = JoinToken::parse(shown) else {
            return false;
        };

        let same = aws_lc_rs::constant_time::verify_slices_are_equal;
        same(shown.secret.as_bytes(), self.secret.as_bytes()).is_ok()
    }

    /// Returns whether the token names one of the generations of an authority.
    pub fn is_for_any(&self, lineage: &KeyLineage) -> bool {
        lineage.all().any(|generation| generation.id == self.pin)
    }

    /// The same secret for the generation that signs.
    #[must_use]
    pub fn repinned(&self, lineage: &KeyLineage) -> JoinToken {
        JoinToken {
            pin: lineage.signing.id.clone(),
            secret: self.secret.clone(),
        }
    }

    /// Returns whether the token was generated for this authority.
    pub fn is_for(&self, authority: &CertificateAuthority) -> bool {
        pin(authority).is_ok_and(|pin| pin == self.pin)
    }

    /// Returns a TLS configuration that trusts only servers of this authority. The server has to send the authority's
    /// certificate along with its own.
    ///
    /// # Errors
    /// The TLS provider supports no protocol version.
    pub fn client(&self) -> Result<ClientConfig, PkiError> {
        pinned(&self.pin)
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{PREFIX}.{}.{}", self.pin, self.secret)
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{PREFIX}.{}.…", self.pin)
    }
}

/// The TLS configuration of a client that knows only the hash of the authority's public key.
fn pinned(pin: &str) -> Result<ClientConfig, PkiError> {
    let verifier = Arc::new(PinVerifier { pin: pin.to_owned() });

    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();

    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

fn pin(authority: &CertificateAuthority) -> Result<String, PkiError> {
    let pin = authority.pin()?;
    Ok(pin.trim_start_matches("sha256:").to_owned())
}

/// Verifies a server certificate with the authority that the server sends, if that authority is the expected one.
#[derive(Debug)]
struct PinVerifier {
    pin: String,
}

impl PinVerifier {
    fn is_pinned(&self, certificate: &CertificateDer<'_>) -> bool {
        let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else {
            return false;
        };

        let key = parsed.tbs_certificate.subject_pki.raw;
        hex(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, key).as_ref()) == self.pin
    }
}

impl ServerCertVerifier for PinVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let pinned = intermediates
            .iter()
            .find(|certificate| self.is_pinned(certificate));

        let pinned = pinned.ok_or(Error::InvalidCertificate(CertificateError::UnknownIssuer))?;
        let trust = TrustStore::new([pinned.clone().into_owned()]);
        trust.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    signature_checks!();
}

#[cfg(test)]
mod tests {
    use super::*;

    fn authority() -> CertificateAuthority {
        CertificateAuthority::create("kubernetes", jiff::Timestamp::now()).expect("an authority")
    }

    #[test]
    fn a_printed_token_can_be_parsed() {
        let token = JoinToken::generate(&authority()).expect("a token");
        let text = token.to_string();
        assert_eq!(JoinToken::parse(&format!("{text}\n")), Some(token.clone()));
        assert!(token.is(&text));
        assert!(!token.is(&text.replace("KT1", "KT2")));
        let mut other = text.clone();
        let last = if other.pop() == Some('0') { '1' } else { '0' };
        other.push(last);
        assert!(!token.is(&other), "another secret");
        assert!(!format!("{token:?}").contains(&token.secret));
    }

    #[test]
    fn tokens_from_before_and_after_a_rotation_are_valid() {
        let now = jiff::Timestamp::now();
        let old = authority();
        let before = JoinToken::generate(&old).expect("a token");
        let mut lineage = KeyLineage::new(crate::pki::KeyGeneration::of(old.issued()));
        lineage.introduce(lineage.signing.successor("second", now).expect("a successor"));
        lineage.switch();
        lineage.finish();
        let after = before.repinned(&lineage);
        let new = lineage.signing.authority().expect("it has a key");
        assert!(after.is_for(&new) && after.is(&before.to_string()) && before.is_for_any(&lineage));

        let leaf = new
            .server("kube-apiserver", &["localhost".to_owned()], now)
            .expect("a certificate");

        let name = ServerName::try_from("localhost").expect("a name");
        let issuers = lineage.server_issuers();

        for token in [before, after] {
            let verifier = PinVerifier { pin: token.pin };

            verifier
                .verify_server_cert(&leaf.certificate, &issuers, &name, &[], UnixTime::now())
                .expect("valid");
        }
    }

    #[test]
    fn only_the_authority_in_the_token_is_trusted() {
        let now = jiff::Timestamp::now();
        let ours = authority();
        let theirs = authority();
        let token = JoinToken::generate(&ours).expect("a token");

        let verifier = PinVerifier {
            pin: token.pin.clone(),
        };

        let check = |issuer: &CertificateAuthority, shown: &CertificateAuthority| {
            let leaf = issuer
                .server("kube-apiserver", &["localhost".to_owned()], now)
                .expect("a certificate");

            let name = ServerName::try_from("localhost").expect("a name");
            let chain = [shown.certificate().clone()];

            verifier
                .verify_server_cert(&leaf.certificate, &chain, &name, &[], UnixTime::now())
                .is_ok()
        };

        assert!(check(&ours, &ours));
        assert!(!check(&theirs, &theirs), "another authority");

        assert!(
            !check(&theirs, &ours),
            "a certificate of another authority, sent with ours"
        );
    }
}
