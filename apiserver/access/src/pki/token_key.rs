//! The RSA key that signs the tokens of service accounts. It is stored and rotated together with the authorities.

use std::path::PathBuf;
use std::sync::Arc;

use aws_lc_rs::digest;
use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::{KeyPair, KeySize};
use aws_lc_rs::signature::{self, KeyPair as _, ParsedPublicKey};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::authority::{pem, pkcs8};
use super::lineage::KeyGeneration;

/// The reason why there is no signing key.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SignerError {
    /// The key cannot be generated.
    #[error("cannot generate an RSA key")]
    Generate,
    /// The key file cannot be read or written.
    #[error("cannot access {}: {source}", path.display())]
    File {
        /// Path of the key file.
        path: PathBuf,
        /// Error of the operating system.
        source: Arc<std::io::Error>,
    },
    /// The key file has another format.
    #[error("{} does not contain an RSA key in PEM format (PKCS #8)", path.display())]
    Malformed {
        /// Path of the key file.
        path: PathBuf,
    },
    /// The thread that generates the key ended without a result.
    #[error("the thread that generates the signing key has failed")]
    Abandoned,
}

/// An RSA key with its public parts.
pub struct TokenSigningKey {
    pair: KeyPair,
    /// Parsed once, because it keeps the constants that each verification needs.
    verifying: ParsedPublicKey,
    id: String,
    modulus: Vec<u8>,
    exponent: Vec<u8>,
}

impl TokenSigningKey {
    /// Generates a key of 2048 bits. This takes between tens of milliseconds and seconds.
    pub fn generate() -> Result<TokenSigningKey, SignerError> {
        let pair = KeyPair::generate(KeySize::Rsa2048).map_err(|_| SignerError::Generate)?;
        TokenSigningKey::of(pair)
    }

    /// Reads an RSA key from PEM, in the format PKCS #8 or PKCS #1.
    pub fn from_pem(text: &[u8]) -> Option<TokenSigningKey> {
        let text = crate::text_file::decode(text).ok()?;
        TokenSigningKey::of(KeyPair::from_pkcs8(&pkcs8(&text)?).ok()?).ok()
    }

    /// Returns the private key in PEM format (PKCS #8).
    pub fn to_pem(&self) -> Result<String, SignerError> {
        let der: aws_lc_rs::encoding::Pkcs8V1Der<'_> =
            self.pair.as_der().map_err(|_| SignerError::Generate)?;

        Ok(pem("PRIVATE KEY", der.as_ref()))
    }

    /// Returns the key as a generation of a [`Lineage`](super::Lineage).
    pub fn generation(&self) -> Result<KeyGeneration, SignerError> {
        Ok(KeyGeneration {
            id: self.id.clone(),
            certificate: String::new(),
            key: self.to_pem()?,
            link: String::new(),
        })
    }

    fn of(pair: KeyPair) -> Result<TokenSigningKey, SignerError> {
        let public = pair.public_key();

        let spki: aws_lc_rs::encoding::PublicKeyX509Der<'_> =
            public.as_der().map_err(|_| SignerError::Generate)?;

        let id = URL_SAFE_NO_PAD.encode(digest::digest(&digest::SHA256, spki.as_ref()));
        let modulus = public.modulus().big_endian_without_leading_zero().to_vec();
        let exponent = public.exponent().big_endian_without_leading_zero().to_vec();

        let verifying = ParsedPublicKey::new(&signature::RSA_PKCS1_2048_8192_SHA256, public.as_ref())
            .map_err(|_| SignerError::Generate)?;

        Ok(TokenSigningKey {
            pair,
            verifying,
            id,
            modulus,
            exponent,
        })
    }

    /// Returns the SHA-256 of the public key (SubjectPublicKeyInfo) in base64url. Tokens contain it as `kid`.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the modulus and the exponent as big-endian numbers.
    pub(crate) fn public(&self) -> (&[u8], &[u8]) {
        (&self.modulus, &self.exponent)
    }

    /// Signs a message with RSA, PKCS #1 and SHA-256.
    pub(crate) fn signature(&self, message: &[u8]) -> Vec<u8> {
        let mut signature = vec![0; self.pair.public_modulus_len()];

        self.pair
            .sign(
                &signature::RSA_PKCS1_SHA256,
                &SystemRandom::new(),
                message,
                &mut signature,
            )
            .expect("a PKCS #1 signature of SHA-256 fits any RSA key of 2048 bits");

        signature
    }

    /// Returns whether this key signed `message`.
    pub(crate) fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        self.verifying.verify_sig(message, signature).is_ok()
    }
}
