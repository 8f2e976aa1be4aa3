//! The RSA key that signs the tokens of service accounts. It is stored and rotated together with the authorities.

use std::path::PathBuf;
use std::sync::Arc;

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::{KeyPair, KeySize};
use aws_lc_rs::signature::{self, KeyPair as _, ParsedPublicKey};

use super::authority::{pem, pkcs8};
use super::ecdsa_token_key::{EcdsaTokenKey, key_id};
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

/// The algorithm of a token's signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenAlgorithm {
    /// RSA with PKCS #1 and SHA-256, which every verifier accepts.
    Rs256,
    /// ECDSA with P-256 and SHA-256, which signs many times faster.
    Es256,
}

impl TokenAlgorithm {
    /// Returns the value of `alg` in tokens and key sets.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Rs256 => "RS256",
            Self::Es256 => "ES256",
        }
    }

    pub(crate) fn from_name(name: &str) -> Option<Self> {
        [Self::Rs256, Self::Es256]
            .into_iter()
            .find(|algorithm| algorithm.name() == name)
    }
}

/// An RSA key with its public parts, and the ECDSA key that is derived from it.
pub struct TokenSigningKey {
    pair: KeyPair,
    /// Parsed once, because it keeps the constants that each verification needs.
    verifying: ParsedPublicKey,
    id: String,
    modulus: Vec<u8>,
    exponent: Vec<u8>,
    ecdsa: EcdsaTokenKey,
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

        let id = key_id(spki.as_ref());
        let modulus = public.modulus().big_endian_without_leading_zero().to_vec();
        let exponent = public.exponent().big_endian_without_leading_zero().to_vec();

        let verifying = ParsedPublicKey::new(&signature::RSA_PKCS1_2048_8192_SHA256, public.as_ref())
            .map_err(|_| SignerError::Generate)?;

        // Encoded anew, so that the result does not depend on the format of the file.
        let private: aws_lc_rs::encoding::Pkcs8V1Der<'_> =
            pair.as_der().map_err(|_| SignerError::Generate)?;
        let ecdsa = EcdsaTokenKey::derive(private.as_ref()).ok_or(SignerError::Generate)?;

        Ok(TokenSigningKey {
            pair,
            verifying,
            id,
            modulus,
            exponent,
            ecdsa,
        })
    }

    /// Returns the SHA-256 of the public RSA key (SubjectPublicKeyInfo) in base64url. It names the generation.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the `kid` of the tokens that are signed with this algorithm.
    pub(crate) fn id_for(&self, algorithm: TokenAlgorithm) -> &str {
        match algorithm {
            TokenAlgorithm::Rs256 => &self.id,
            TokenAlgorithm::Es256 => self.ecdsa.id(),
        }
    }

    /// Returns the public key for this algorithm in PEM format.
    pub fn public_pem(&self, algorithm: TokenAlgorithm) -> Result<String, SignerError> {
        match algorithm {
            TokenAlgorithm::Rs256 => {
                let der: aws_lc_rs::encoding::PublicKeyX509Der<'_> = self
                    .pair
                    .public_key()
                    .as_der()
                    .map_err(|_| SignerError::Generate)?;

                Ok(pem("PUBLIC KEY", der.as_ref()))
            }
            TokenAlgorithm::Es256 => Ok(pem("PUBLIC KEY", self.ecdsa.public_der())),
        }
    }

    /// Returns the modulus and the exponent as big-endian numbers.
    pub(crate) fn public(&self) -> (&[u8], &[u8]) {
        (&self.modulus, &self.exponent)
    }

    /// Returns x and y of the public ECDSA key as big-endian numbers.
    pub(crate) fn coordinates(&self) -> (&[u8], &[u8]) {
        self.ecdsa.coordinates()
    }

    /// Signs a message.
    pub(crate) fn signature(&self, algorithm: TokenAlgorithm, message: &[u8]) -> Vec<u8> {
        match algorithm {
            TokenAlgorithm::Rs256 => self.rsa_signature(message),
            TokenAlgorithm::Es256 => self.ecdsa.signature(message),
        }
    }

    fn rsa_signature(&self, message: &[u8]) -> Vec<u8> {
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
    pub(crate) fn verify(&self, algorithm: TokenAlgorithm, message: &[u8], signature: &[u8]) -> bool {
        match algorithm {
            TokenAlgorithm::Rs256 => self.verifying.verify_sig(message, signature).is_ok(),
            TokenAlgorithm::Es256 => self.ecdsa.verify(message, signature),
        }
    }
}
