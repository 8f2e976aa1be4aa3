//! Certificates and a clock that is or was wrong.

use std::path::Path;

use jiff::{SignedDuration, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, KeyIdMethod, KeyPair,
    KeyUsagePurpose, SanType,
};
use x509_parser::extensions::ParsedExtension;
use x509_parser::parse_x509_certificate;

use super::{IssuedCertificate, PkiError, pem};
use crate::private_file;

/// The beginning of 2026, before Kubernetes 1.36 existed, and of 2100. A host without a battery starts in 1970 or 2000,
/// and a broken hardware clock often reports the end of its range.
const PLAUSIBLE_SECONDS: std::ops::Range<i64> = 1_767_225_600..4_102_444_800;
/// A clock that was wrong once may be corrected in several steps, and the clocks of clients may be behind.
const REDATED_BEFORE: SignedDuration = SignedDuration::from_hours(24);

/// Whether a clock that shows this time can be right.
pub fn is_plausible(now: Timestamp) -> bool {
    PLAUSIBLE_SECONDS.contains(&now.as_second())
}

impl IssuedCertificate {
    /// Whether the certificate was issued while a clock was ahead, and is not valid yet. An implausible `now` says nothing
    /// about the certificate.
    pub fn is_early(&self, now: Timestamp) -> bool {
        is_plausible(now) && self.validity().is_some_and(|(from, _)| now < from)
    }
}

/// Lets the certificate of an authority begin before `now` if it is not valid yet. The key, the name and the end stay, so
/// the old and the new certificate verify the same ones. A file with several certificates, and an authority that another
/// program has made, stay as they are.
pub(super) fn redate(
    path: &Path,
    authority: IssuedCertificate,
    now: Timestamp,
) -> Result<IssuedCertificate, PkiError> {
    let failed = |source| PkiError::File {
        path: path.to_owned(),
        source,
    };

    if !authority.is_early(now)
        || std::fs::read(path).map_err(failed)? != authority.certificate_pem().as_bytes()
    {
        return Ok(authority);
    }

    let Some(redated) = redated(&authority, now - REDATED_BEFORE) else {
        return Ok(authority);
    };

    private_file::write(path, redated.certificate_pem().as_bytes()).map_err(failed)?;
    Ok(redated)
}

fn redated(authority: &IssuedCertificate, from: Timestamp) -> Option<IssuedCertificate> {
    let (_, old) = parse_x509_certificate(&authority.certificate).ok()?;
    let name = old.subject().iter_common_name().next()?.as_str().ok()?;

    let key_id = old
        .iter_extensions()
        .find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(key) => Some(key.0.to_vec()),
            _ => None,
        })?;

    let date = |seconds: i64| {
        Some(rcgen::date_time_ymd(1970, 1, 1) + std::time::Duration::from_secs(seconds.try_into().ok()?))
    };

    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date(from.as_second())?;
    params.not_after = date(old.validity().not_after.timestamp())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_identifier_method = KeyIdMethod::PreSpecified(key_id);

    params.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyEncipherment,
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
    ];

    params.subject_alt_names = vec![SanType::DnsName(name.try_into().ok()?)];

    let signed = params
        .self_signed(&KeyPair::try_from(authority.key().secret_der()).ok()?)
        .ok()?;

    let (_, new) = parse_x509_certificate(signed.der()).ok()?;

    let is_same = new.issuer().as_raw() == old.issuer().as_raw()
        && new.subject().as_raw() == old.subject().as_raw()
        && new.public_key().raw == old.public_key().raw
        && new.extensions().len() == old.extensions().len();

    let text = is_same.then(|| pem("CERTIFICATE", signed.der()))?;
    IssuedCertificate::from_pem(text.as_bytes(), authority.key_pem().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::{CertificateNames, ServerCertificates};

    fn load(directory: &Path, time: &str) -> ServerCertificates {
        let identity = CertificateNames::privileged(vec!["localhost".to_owned()]);

        ServerCertificates::load_or_create(directory, &identity, time.parse().expect("a time"))
            .expect("material")
    }

    #[test]
    fn what_was_issued_while_the_clock_was_ahead_becomes_valid() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let now = "2027-01-01T00:00:00Z";
        let ahead = load(directory.path(), "2028-01-01T00:00:00Z");
        let corrected = load(directory.path(), now);

        for issued in [corrected.authority.issued(), &corrected.serving, &corrected.admin] {
            assert!(!issued.is_early(now.parse().expect("a time")));
        }

        assert_eq!(
            corrected.authority.issued().key_pem(),
            ahead.authority.issued().key_pem()
        );

        let parsed = |der| parse_x509_certificate(der).expect("a certificate").1;
        let root = parsed(corrected.authority.certificate());
        let leaf = parsed(&ahead.admin.certificate);
        assert_eq!(leaf.issuer().as_raw(), root.subject().as_raw());

        leaf.verify_signature(Some(root.public_key()))
            .expect("earlier certificates stay valid");

        let again = load(directory.path(), now);
        assert_eq!(again.authority.certificate(), corrected.authority.certificate());
        assert_eq!(again.admin.certificate, corrected.admin.certificate);
    }

    #[test]
    fn an_implausible_clock_replaces_nothing() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let first = load(directory.path(), "2027-01-01T00:00:00Z");
        let second = load(directory.path(), "1970-01-01T01:00:00Z");
        assert_eq!(second.authority.certificate(), first.authority.certificate());
        assert_eq!(second.serving.certificate, first.serving.certificate);
    }
}
