//! Verifies the signature of a release: ECDSA with P-256 and SHA-256, in the formats of `openssl dgst -sign`. install.sh verifies
//! the same files with openssl, which every supported distribution has.

use std::path::{Path, PathBuf};

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, ParsedPublicKey};
use command::failure::{Failure, FailureCode};
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject as _;

/// The public key of the publisher of releases.
pub struct PublisherKey {
    path: PathBuf,
    key: ParsedPublicKey,
}

impl PublisherKey {
    /// Reads a key in PEM.
    ///
    /// # Errors
    /// The file cannot be read, or has no public key for P-256.
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let unusable = |why: &str| {
            Failure::new(
                FailureCode::Usage,
                format!("cannot use the key {}", path.display()),
            )
            .why(why)
            .fix("name the public key of the publisher, a file that begins with -----BEGIN PUBLIC KEY-----")
        };

        let text = access::text_file::read_to_string(path).map_err(|error| unusable(&error.to_string()))?;

        let encoded = SubjectPublicKeyInfoDer::from_pem_slice(text.as_bytes())
            .map_err(|_| unusable("it has no public key in PEM"))?;

        let key = ParsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, encoded)
            .map_err(|_| unusable("it is not a key for ECDSA with the curve P-256"))?;

        Ok(Self {
            path: path.to_owned(),
            key,
        })
    }

    /// Fails unless the owner of this key has signed the content of SHA256SUMS.
    pub(super) fn verify(&self, sums: &[u8], signature: &[u8]) -> Result<(), Failure> {
        self.key.verify_sig(sums, signature).map_err(|_| {
            Failure::new(FailureCode::Damaged, "SHA256SUMS has a wrong signature")
                .why(format!(
                    "the file was changed, or signed with another key than {}",
                    self.path.display()
                ))
                .fix("nothing was installed; get the release and the key from their publisher again")
        })
    }
}
