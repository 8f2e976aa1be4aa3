//! The ECDSA key that belongs to each RSA key for tokens. It is derived and never stored, so it follows the RSA key through
//! rotations, joins and backups. docs/decisions/0021-token-signatures.md has the reasons.

use aws_lc_rs::encoding::{AsDer, EcPrivateKeyRfc5915Der, PublicKeyX509Der};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _, ParsedPublicKey,
};
use aws_lc_rs::{agreement, digest, hmac};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

/// The length of a coordinate on the curve P-256.
const COORDINATE_BYTES: usize = 32;

/// A key on the curve P-256.
pub(crate) struct EcdsaTokenKey {
    pair: EcdsaKeyPair,
    verifying: ParsedPublicKey,
    /// The SubjectPublicKeyInfo.
    public_der: Vec<u8>,
    id: String,
}

impl EcdsaTokenKey {
    /// Derives the key from a secret. All servers and versions must get the same result.
    pub(super) fn derive(secret: &[u8]) -> Option<EcdsaTokenKey> {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, secret);

        // One number in 2^32 is too large for the curve.
        let scalar = (0..4).find_map(|attempt| {
            let number = hmac::sign(&secret, format!("kontiki ES256 token key {attempt}").as_bytes());
            agreement::PrivateKey::from_private_key(&agreement::ECDH_P256, number.as_ref()).ok()
        })?;

        let private: EcPrivateKeyRfc5915Der<'_> = scalar.as_der().ok()?;
        let pair =
            EcdsaKeyPair::from_private_key_der(&ECDSA_P256_SHA256_FIXED_SIGNING, private.as_ref()).ok()?;
        let public: PublicKeyX509Der<'_> = pair.public_key().as_der().ok()?;

        Some(EcdsaTokenKey {
            verifying: ParsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, pair.public_key().as_ref()).ok()?,
            public_der: public.as_ref().to_vec(),
            id: key_id(public.as_ref()),
            pair,
        })
    }

    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    pub(super) fn public_der(&self) -> &[u8] {
        &self.public_der
    }

    /// Returns x and y of the public key as big-endian numbers.
    pub(crate) fn coordinates(&self) -> (&[u8], &[u8]) {
        // The first byte says that the point is not compressed.
        self.pair.public_key().as_ref()[1..].split_at(COORDINATE_BYTES)
    }

    pub(super) fn signature(&self, message: &[u8]) -> Vec<u8> {
        let signature = self.pair.sign(&SystemRandom::new(), message);
        signature
            .expect("a valid key signs any message")
            .as_ref()
            .to_vec()
    }

    pub(super) fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        self.verifying.verify_sig(message, signature).is_ok()
    }
}

/// Returns the SHA-256 of a SubjectPublicKeyInfo in base64url, by which upstream also finds the key of a token.
pub(super) fn key_id(public_der: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(digest::digest(&digest::SHA256, public_der))
}

/// The id was computed with Python's `hmac` and `openssl ec`. If it changes, an upgrade invalidates the tokens of all pods.
#[test]
fn the_derivation_never_changes() {
    let key = EcdsaTokenKey::derive(b"secret").unwrap();

    assert_eq!(key.id(), "mL0o5AkWeH_GKfu_e5e_q4SPhqr8H1ToOkZkVHe2T-E");
}
