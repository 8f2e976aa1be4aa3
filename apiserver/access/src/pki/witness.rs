//! The peer certificate of a witness. The witness creates the key, and a server signs it: a witness has no key of an authority.

use jiff::Timestamp;
use rustls_pki_types::CertificateDer;

use super::{IssuedCertificate, KeyGeneration, PkiError, RenewableCertificate, certificates};

/// The beginning of the common name, which the number of the member follows.
const NAME_PREFIX: &str = "kontiki-witness:";

/// The certificate of a witness, with its key and the rest of its chain.
#[derive(Clone)]
pub struct WitnessCertificate {
    pub(super) issued: IssuedCertificate,
    pub(super) issuers: Vec<CertificateDer<'static>>,
    member: u64,
}

impl WitnessCertificate {
    /// The common name in the certificate of the witness with this number.
    pub fn name(member: u64) -> String {
        format!("{NAME_PREFIX}{member}")
    }

    /// Signs a public key in PEM format, and returns the chain in PEM format. The witness chooses nothing but the key.
    ///
    /// # Errors
    /// The key is malformed, or the authority cannot sign.
    pub fn sign(
        authority: &KeyGeneration,
        (member, public_key): (u64, &str),
        names: &[String],
        now: Timestamp,
    ) -> Result<String, PkiError> {
        let leaf = authority
            .authority()?
            .peer_for_key(public_key, &Self::name(member), names, now)?;

        Ok(leaf + &authority.link)
    }

    /// Reads a chain and its key from one text. Returns `None` if they do not belong together, or not to a witness.
    pub fn from_pem(text: &str) -> Option<Self> {
        let issued = IssuedCertificate::from_pem(text.as_bytes(), text.as_bytes())?;
        RenewableCertificate::of(&issued).ok()?;
        let member = issued.common_name()?.strip_prefix(NAME_PREFIX)?.parse().ok()?;

        Some(Self {
            issued,
            issuers: certificates(text).into_iter().skip(1).collect(),
            member,
        })
    }

    /// The number of the witness.
    pub fn member(&self) -> u64 {
        self.member
    }

    /// The certificate of the witness itself.
    pub fn leaf(&self) -> &CertificateDer<'static> {
        &self.issued.certificate
    }

    /// The end of its validity.
    pub fn expires(&self) -> Timestamp {
        self.issued
            .validity()
            .map_or(Timestamp::UNIX_EPOCH, |(_, until)| until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::{CertificateAuthority, RequestKey, TrustedRoots};

    #[test]
    fn a_certificate_belongs_to_one_key_and_one_authority() {
        let now = Timestamp::now();

        let [peers, cluster] =
            ["peers", "cluster"].map(|name| CertificateAuthority::create(name, now).unwrap());

        let [key, other] = [(); 2].map(|()| RequestKey::generate().unwrap());
        let signer = KeyGeneration::of(peers.issued());
        let names = ["peer.example".to_owned()];
        let chain = WitnessCertificate::sign(&signer, (8, &key.public_pem()), &names, now).unwrap();
        let read = WitnessCertificate::from_pem(&(chain.clone() + &key.pem())).unwrap();
        assert_eq!(read.member(), 8);
        assert!(read.issued.is_for(&names));

        let accepts = |authority: &CertificateAuthority| {
            TrustedRoots::new(std::slice::from_ref(authority.certificate()))
                .accepts_client(std::slice::from_ref(read.leaf()))
        };

        assert!(accepts(&peers) && !accepts(&cluster));

        assert!(
            WitnessCertificate::from_pem(&(chain + &other.pem())).is_none(),
            "another key"
        );

        assert!(WitnessCertificate::sign(&signer, (8, "no key"), &names, now).is_err());
    }
}
