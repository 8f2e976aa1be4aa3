//! Lets an authority sign the name and the key of one that another program has created.

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyIdMethod, KeyUsagePurpose};
use x509_parser::parse_x509_certificate;

use super::authority::subject_key;
use super::{CertificateAuthority, KeyGeneration, KeyLineage, pem};

impl KeyLineage {
    /// The lineage of a cluster with one authority for servers and one for clients. It is that of a rotation from the second to
    /// the first, so both are trusted, and a party that trusts only one of them accepts every new certificate.
    ///
    /// `None` if the second authority cannot sign.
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
    let mut params = CertificateParams::default();
    params.not_before = original.validity().not_before.to_datetime();
    params.not_after = original.validity().not_after.to_datetime();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign];
    params.use_authority_key_identifier_extension = true;

    if let Some(id) = subject_key(&original) {
        params.key_identifier_method = KeyIdMethod::PreSpecified(id);
    }

    let link = signer.sign_authority(&params, signed).ok()?;
    Some(pem("CERTIFICATE", &link))
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use x509::der::{self, SEQUENCE, tagged};

    use super::*;
    use crate::pki::{IssuedCertificate, TrustedRoots};

    /// An authority whose name has its attribute twice, as those of a company's directory have `DC`.
    fn with_repeated_attribute(name: &str) -> CertificateAuthority {
        let plain = CertificateAuthority::create(name, Timestamp::now()).expect("an authority");
        let parts = der::fields(plain.certificate()).expect("a certificate");
        let mut fields = der::fields(parts[0]).expect("a body");
        let attribute = der::content(fields[5]).expect("a name");
        let name = tagged(SEQUENCE, &[attribute, attribute]);
        fields[3] = &name;
        fields[5] = &name;

        let signed = plain.sign_body(&tagged(SEQUENCE, &fields), parts[1]);
        let certificate = pem("CERTIFICATE", &signed.expect("a signature"));
        let issued = IssuedCertificate::from_pem(certificate.as_bytes(), plain.issued().key_pem().as_bytes());
        CertificateAuthority::from_issued(issued.expect("PEM")).expect("an authority")
    }

    #[test]
    fn a_party_that_trusts_only_the_authority_of_clients_accepts_new_certificates() {
        let now = Timestamp::now();

        let [servers, clients] = ["servers", "clients"].map(with_repeated_attribute);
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
