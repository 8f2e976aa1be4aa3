//! The generations of an authority, or of the key that signs tokens.
//!
//! ```text
//!            introduce            switch             finish
//! Single  ------------>  Trusted ------->  Switched ------->  Single
//!         <------------
//!             abort
//! ```
//!
//! Each new authority also has a *link*: its name and key in a certificate of its predecessor. With the link in its chain, a
//! certificate of the new authority is valid for a party that knows only the old one. The opposite does not hold, so a link
//! gives the old key no power once the old authority is not trusted.

use jiff::Timestamp;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};
use x509::der;
use x509_parser::parse_x509_certificate;

use super::handshake::ALGORITHMS;
use super::{CertificateAuthority, IssuedCertificate, PkiError, hex};

/// Number of predecessors to which the chain of a server leads. Verifiers limit the length of a chain to about six.
const LINKS_MAX: usize = 3;

/// One authority or key. Texts are in PEM format.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyGeneration {
    /// The hash of the public key, as join tokens and tokens of service accounts contain it.
    pub id: String,
    /// Empty for the key that signs tokens.
    pub certificate: String,
    /// Empty once the generation is not trusted.
    pub key: String,
    /// Empty for the first authority, and for the key that signs tokens.
    pub link: String,
}

/// All generations.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyLineage {
    /// The one that signs.
    pub signing: KeyGeneration,
    /// Its successor, which is trusted and does not sign yet.
    next: Option<KeyGeneration>,
    /// Its predecessor, while that is still trusted.
    retiring: Option<KeyGeneration>,
    /// Those that are not trusted any more, oldest first.
    former: Vec<KeyGeneration>,
}

/// How far a rotation is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RotationPhase {
    /// One generation is trusted.
    Single,
    /// Two are trusted, and the old one signs.
    Trusted,
    /// Two are trusted, and the new one signs.
    Switched,
}

impl KeyGeneration {
    /// The generation of an existing authority.
    pub fn of(authority: &IssuedCertificate) -> Self {
        Self {
            id: key_id(&authority.certificate).unwrap_or_default(),
            certificate: authority.certificate_pem(),
            key: authority.key_pem(),
            link: String::new(),
        }
    }

    /// Creates the authority that follows this one. `name` must differ from those of its predecessors.
    ///
    /// # Errors
    /// The key of this authority cannot be used.
    pub fn successor(&self, name: &str, now: Timestamp) -> Result<Self, PkiError> {
        let (successor, link) = self.authority()?.successor(name, now)?;

        Ok(Self {
            link,
            ..Self::of(successor.issued())
        })
    }

    /// The authority with its key.
    ///
    /// # Errors
    /// The generation has no certificate or no key.
    pub fn authority(&self) -> Result<CertificateAuthority, PkiError> {
        let issued = IssuedCertificate::from_pem(self.certificate.as_bytes(), self.key.as_bytes());
        CertificateAuthority::from_issued(issued.ok_or(PkiError::Request)?)
    }

    /// The common name of an authority, or the id of a key.
    pub fn name(&self) -> String {
        let name = certificates(&self.certificate).first().and_then(subject_name);
        name.unwrap_or_else(|| self.id.clone())
    }
}

impl KeyLineage {
    /// The lineage before the first rotation.
    pub fn new(signing: KeyGeneration) -> Self {
        Self {
            signing,
            next: None,
            retiring: None,
            former: Vec::new(),
        }
    }

    /// How far the rotation is.
    pub fn phase(&self) -> RotationPhase {
        match (&self.next, &self.retiring) {
            (Some(_), _) => RotationPhase::Trusted,
            (None, Some(_)) => RotationPhase::Switched,
            (None, None) => RotationPhase::Single,
        }
    }

    /// Trusts a successor. Like the other steps, it does nothing in another phase than its own.
    pub fn introduce(&mut self, next: KeyGeneration) {
        if self.phase() == RotationPhase::Single {
            self.next = Some(next);
        }
    }

    /// Drops a successor that has signed nothing.
    pub fn abort(&mut self) {
        self.next = None;
    }

    /// Lets the successor sign.
    pub fn switch(&mut self) {
        if let Some(next) = self.next.take() {
            self.retiring = Some(std::mem::replace(&mut self.signing, next));
        }
    }

    /// Ends the trust in the predecessor, and drops its key.
    pub fn finish(&mut self) {
        self.former.extend(self.retiring.take().map(|old| KeyGeneration {
            key: String::new(),
            ..old
        }));
    }

    /// The trusted generations. The first one signs.
    pub fn trusted(&self) -> impl Iterator<Item = &KeyGeneration> {
        [&self.signing]
            .into_iter()
            .chain(&self.next)
            .chain(&self.retiring)
    }

    /// The generations that are not trusted any more, oldest first.
    pub fn former(&self) -> &[KeyGeneration] {
        &self.former
    }

    /// All generations, oldest first.
    pub fn all(&self) -> impl DoubleEndedIterator<Item = &KeyGeneration> {
        self.former
            .iter()
            .chain(&self.retiring)
            .chain([&self.signing])
            .chain(&self.next)
    }

    /// The certificates of the trusted authorities in PEM format.
    pub fn bundle(&self) -> String {
        self.trusted()
            .map(|generation| &*generation.certificate)
            .collect()
    }

    /// The certificates of the trusted authorities.
    pub fn roots(&self) -> Vec<CertificateDer<'static>> {
        certificates(&self.bundle())
    }

    /// All links in PEM format, oldest first.
    pub fn links(&self) -> String {
        self.all().map(|generation| &*generation.link).collect()
    }

    /// What follows the certificate of a client in its chain.
    pub fn client_issuers(&self) -> Vec<CertificateDer<'static>> {
        certificates(&self.signing.link)
    }

    /// What follows the certificate of an API server in its chain. It has the key of each recent authority, because a joining
    /// host knows only the hash of one.
    pub fn server_issuers(&self) -> Vec<CertificateDer<'static>> {
        let signed = self.all().rev().skip(usize::from(self.next.is_some()));
        let recent: Vec<&KeyGeneration> = signed.take(LINKS_MAX + 1).collect();
        let (oldest, later) = recent.split_last().expect("one generation signs");

        let texts = later
            .iter()
            .map(|generation| &generation.link)
            .chain([&oldest.certificate]);

        texts.flat_map(|text| certificates(text)).collect()
    }
}

/// The certificates in a text in PEM format. Damaged ones are left out.
pub fn certificates(pem: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect()
}

/// The SHA-256 of the public key in a certificate, in hexadecimal.
pub fn key_id(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;

    Some(hex(aws_lc_rs::digest::digest(
        &aws_lc_rs::digest::SHA256,
        parsed.public_key().raw,
    )
    .as_ref()))
}

/// The common name of the subject of a certificate.
pub fn subject_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;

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

/// The common name of the issuer of a certificate.
pub fn issuer_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;

    Some(
        parsed
            .issuer()
            .iter_common_name()
            .next()?
            .as_str()
            .ok()?
            .to_owned(),
    )
}

/// Whether the key of an authority has signed a certificate.
pub fn is_signed_by(certificate: &CertificateDer<'_>, authority: &CertificateDer<'_>) -> bool {
    let Ok((_, signed)) = parse_x509_certificate(certificate) else {
        return false;
    };

    let Ok((_, signer)) = parse_x509_certificate(authority) else {
        return false;
    };

    let key = signer.public_key();
    let kind_of_key = der::fields(key.raw).and_then(|fields| der::content(fields.first()?));
    let kind_of_signature = der::fields(certificate).and_then(|fields| der::content(fields.get(1)?));

    // The algorithms of TLS, because the parser's own lack P-521 and SHA-512.
    let algorithm = ALGORITHMS.all.iter().find(|algorithm| {
        kind_of_key == Some(&*algorithm.public_key_alg_id())
            && kind_of_signature == Some(&*algorithm.signature_alg_id())
    });

    algorithm.is_some_and(|algorithm| {
        let body = signed.tbs_certificate.as_ref();

        algorithm
            .verify_signature(&key.subject_public_key.data, body, &signed.signature_value.data)
            .is_ok()
    })
}

/// Whether a party that trusts `trusted` may trust `offered` instead: each offered authority is trusted already, or `links`
/// lead to it from a trusted one. The right to write the offer is therefore not the right to add an authority.
pub fn is_endorsed(trusted: &str, offered: &str, links: &str) -> bool {
    let mut known = certificates(trusted);
    let offered = certificates(offered);

    for link in certificates(links) {
        let is_authority = parse_x509_certificate(&link).is_ok_and(|(_, parsed)| parsed.is_ca());

        if is_authority && known.iter().any(|signer| is_signed_by(&link, signer)) {
            known.push(link);
        }
    }

    let is_known = |root: &CertificateDer<'_>| {
        known
            .iter()
            .any(|one| **one == **root || (key_id(one) == key_id(root) && is_signed_by(root, one)))
    };

    !offered.is_empty() && offered.iter().all(is_known)
}

#[cfg(test)]
mod tests;
