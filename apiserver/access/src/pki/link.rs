//! Lets an authority sign the name and the key of one that another program has created.

use rcgen::string::PrintableString;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue, IsCa, Issuer, KeyIdMethod,
    KeyPair, KeyUsagePurpose,
};
use x509_parser::asn1_rs::Tag;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::parse_x509_certificate;

use super::{CertificateAuthority, KeyGeneration, KeyLineage, pem};

impl KeyLineage {
    /// The lineage of a cluster with one authority for servers and one for clients. It is that of a rotation from the second to
    /// the first, so both are trusted, and a party that trusts only one of them accepts every new certificate.
    ///
    /// `None` if the name of the first authority cannot be reproduced.
    pub fn of_two(servers: &CertificateAuthority, clients: &CertificateAuthority) -> Option<Self> {
        let mut lineage = Self::new(KeyGeneration::of(clients.issued()));

        lineage.introduce(KeyGeneration {
            link: link(clients, servers)?,
            ..KeyGeneration::of(servers.issued())
        });

        lineage.switch();
        Some(lineage)
    }
}

fn link(signer: &CertificateAuthority, signed: &CertificateAuthority) -> Option<String> {
    let (_, original) = parse_x509_certificate(signed.certificate()).ok()?;
    let key = |authority: &CertificateAuthority| KeyPair::try_from(&authority.issued().key()).ok();
    let mut params = CertificateParams::default();
    params.distinguished_name = name(&original)?;
    params.not_before = original.validity().not_before.to_datetime();
    params.not_after = original.validity().not_after.to_datetime();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign];
    params.use_authority_key_identifier_extension = true;

    for extension in original.iter_extensions() {
        if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
            params.key_identifier_method = KeyIdMethod::PreSpecified(id.0.to_vec());
        }
    }

    let issuer = Issuer::from_ca_cert_der(signer.certificate(), key(signer)?).ok()?;
    let link = params.signed_by(&key(signed)?, &issuer).ok()?;

    // Verifiers compare the bytes of names.
    let (_, made) = parse_x509_certificate(link.der()).ok()?;
    (made.subject().as_raw() == original.subject().as_raw()).then(|| pem("CERTIFICATE", link.der()))
}

fn name(certificate: &X509Certificate<'_>) -> Option<DistinguishedName> {
    let mut name = DistinguishedName::new();

    for attribute in certificate.subject().iter_attributes() {
        let id = attribute.attr_type().iter()?.collect::<Vec<u64>>();
        let text = attribute.as_str().ok()?;

        let value = match attribute.attr_value().tag() == Tag::PrintableString {
            true => DnValue::PrintableString(PrintableString::try_from(text).ok()?),
            false => DnValue::Utf8String(text.to_owned()),
        };

        name.push(DnType::from_oid(&id), value);
    }

    Some(name)
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::pki::TrustedRoots;

    #[test]
    fn a_party_that_trusts_only_the_authority_of_clients_accepts_new_certificates() {
        let now = Timestamp::now();

        let [servers, clients] =
            ["servers", "clients"].map(|name| CertificateAuthority::create(name, now).expect("an authority"));

        let lineage = KeyLineage::of_two(&servers, &clients).expect("a lineage");

        let leaf = servers
            .client("user", None, now)
            .expect("a certificate")
            .certificate;

        let roots = TrustedRoots::new(std::slice::from_ref(clients.certificate()));
        assert!(!roots.accepts_client(std::slice::from_ref(&leaf)));
        assert!(roots.accepts_client(&[vec![leaf], lineage.client_issuers()].concat()));
    }
}
