//! The name, purpose and validity of a certificate, as commands show them to administrators.

use jiff::Timestamp;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::time::ASN1Time;

use super::CertificateUsage;

/// The content of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateSummary {
    /// The common name of the subject.
    pub name: String,
    /// What the certificate is used for; `None` for an authority.
    pub purpose: Option<CertificateUsage>,
    /// When it becomes valid.
    pub from: Timestamp,
    /// When it expires.
    pub until: Timestamp,
}

impl CertificateSummary {
    /// Reads the first certificate in a text in PEM format. Returns `None` if there is none.
    pub fn from_pem(pem: &[u8]) -> Option<CertificateSummary> {
        let certificate = CertificateDer::from_pem_slice(pem).ok()?;
        let (_, parsed) = x509_parser::parse_x509_certificate(&certificate).ok()?;
        let usage = parsed.extended_key_usage().ok().flatten();

        let (server, client) = usage.map_or((false, false), |usage| {
            (usage.value.server_auth, usage.value.client_auth)
        });

        let purpose = match (parsed.is_ca(), server, client) {
            (true, _, _) => None,
            (false, true, true) => Some(CertificateUsage::Peer),
            (false, true, false) => Some(CertificateUsage::Server),
            (false, false, _) => Some(CertificateUsage::Client),
        };

        let name = parsed
            .subject()
            .iter_common_name()
            .next()?
            .as_str()
            .ok()?
            .to_owned();

        let time = |at: ASN1Time| Timestamp::from_second(at.timestamp()).ok();
        let from = time(parsed.validity().not_before)?;
        let until = time(parsed.validity().not_after)?;

        Some(CertificateSummary {
            name,
            purpose,
            from,
            until,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::CertificateAuthority;

    #[test]
    fn certificates_are_described() {
        let now = Timestamp::now();
        let authority = CertificateAuthority::create("kubernetes", now).expect("an authority");
        let described = |pem: String| CertificateSummary::from_pem(pem.as_bytes()).expect("a certificate");
        assert_eq!(described(authority.certificate_pem()).purpose, None);

        for purpose in [
            CertificateUsage::Client,
            CertificateUsage::Server,
            CertificateUsage::Peer,
        ] {
            let issued = authority
                .issue(purpose, "a", None, &[], now)
                .expect("a certificate");

            let found = described(issued.certificate_pem() + &issued.key_pem());
            assert_eq!((found.name.as_str(), found.purpose), ("a", Some(purpose)));
            assert!(found.from < now && found.until > now);
        }

        assert_eq!(CertificateSummary::from_pem(b"no certificate"), None);
    }
}
