//! The key that signs tokens. Generating it can take seconds and therefore happens in a thread while the server starts.
//! Only requests that need a token before that have to wait.

use std::path::Path;
use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::watch;

use super::claims::TokenClaims;
use super::jws;
use super::legacy::SecretClaims;
use crate::credential_uses::CredentialUses;
use crate::pki::KeyLineage;
use crate::pki::token_key::{SignerError, TokenAlgorithm, TokenSigningKey};
use crate::private_file;

impl TokenSigningKey {
    /// Returns the id of the key that a token names. Nothing is verified.
    pub fn id_in(token: &str) -> Option<String> {
        jws::CompactJws::parse(token).map(|token| token.header.kid)
    }

    /// Signs a token with RS256.
    pub fn sign(&self, claims: &TokenClaims) -> String {
        self.sign_with(TokenAlgorithm::Rs256, claims)
    }

    /// Signs a token with this algorithm.
    pub fn sign_with(&self, algorithm: TokenAlgorithm, claims: &TokenClaims) -> String {
        self.sign_payload(algorithm, &claims.payload())
    }

    /// Signs a token that is stored in a Secret.
    pub fn sign_legacy(&self, claims: &SecretClaims) -> String {
        self.sign_payload(TokenAlgorithm::Rs256, &claims.payload())
    }

    fn sign_payload(&self, algorithm: TokenAlgorithm, payload: &[u8]) -> String {
        let input = jws::signing_input(algorithm, self.id_for(algorithm), payload);
        let signature = self.signature(algorithm, input.as_bytes());
        jws::join(input, &signature)
    }
}

/// The signing key, which may still be being generated. Clones share it.
#[derive(Clone)]
pub struct ServiceAccountSigner {
    key: watch::Receiver<Option<Result<Arc<TokenSigningKey>, SignerError>>>,
    rotated: Arc<RwLock<RotatedKeys>>,
    sightings: CredentialUses,
}

/// The keys from the first rotation on.
#[derive(Default)]
struct RotatedKeys {
    /// The first one signs.
    trusted: Vec<Arc<TokenSigningKey>>,
    /// The ids of keys that are not trusted any more.
    former: Vec<String>,
}

impl ServiceAccountSigner {
    /// Creates a signer with an existing key.
    pub fn with_key(key: TokenSigningKey) -> ServiceAccountSigner {
        let (_, receiver) = watch::channel(Some(Ok(Arc::new(key))));

        ServiceAccountSigner {
            key: receiver,
            rotated: Arc::default(),
            sightings: CredentialUses::default(),
        }
    }

    /// Generates a key in a thread. The key is not stored.
    pub fn generate() -> ServiceAccountSigner {
        ServiceAccountSigner::spawn(TokenSigningKey::generate)
    }

    /// Reads the key from `path`. If there is no such file, generates a key in a thread and writes it there with mode
    /// 0600 before it is used.
    pub fn load_or_generate(path: &Path) -> Result<ServiceAccountSigner, SignerError> {
        let access = |source| SignerError::File {
            path: path.to_owned(),
            source: Arc::new(source),
        };

        if let Some(text) = private_file::read(path).map_err(access)? {
            let key = TokenSigningKey::from_pem(&text).ok_or_else(|| SignerError::Malformed {
                path: path.to_owned(),
            })?;

            return Ok(ServiceAccountSigner::with_key(key));
        }

        let path = path.to_owned();

        Ok(ServiceAccountSigner::spawn(move || {
            let key = TokenSigningKey::generate()?;

            private_file::write(&path, key.to_pem()?.as_bytes()).map_err(|source| SignerError::File {
                path,
                source: Arc::new(source),
            })?;

            Ok(key)
        }))
    }

    fn spawn(
        make: impl FnOnce() -> Result<TokenSigningKey, SignerError> + Send + 'static,
    ) -> ServiceAccountSigner {
        let (sender, key) = watch::channel(None);
        let (seeded, seeding) = std::sync::mpsc::sync_channel(1);

        let generate = move || {
            let _ = seeded.send(aws_lc_rs::rand::fill(&mut [0]));
            sender.send_replace(Some(make().map(Arc::new)))
        };

        std::thread::Builder::new()
            .name("token-key".to_owned())
            .spawn(generate)
            .expect("a thread can be started");

        // AWS-LC aborts the process if a thread draws its first random number during the exit, as after an error in a flag.
        // If there are no random numbers, `make` reports that.
        let _ = seeding.recv();

        ServiceAccountSigner {
            key,
            rotated: Arc::default(),
            sightings: CredentialUses::default(),
        }
    }

    /// Signs and verifies with the keys of a lineage from now on. Returns `false`, and changes nothing, if one is damaged.
    #[must_use]
    pub fn follow(&self, lineage: &KeyLineage) -> bool {
        let keys = lineage
            .trusted()
            .map(|generation| TokenSigningKey::from_pem(generation.key.as_bytes()).map(Arc::new));

        let Some(trusted) = keys.collect() else {
            return false;
        };

        let former = lineage
            .former()
            .iter()
            .map(|generation| generation.id.clone())
            .collect();

        *self.rotated.write() = RotatedKeys { trusted, former };
        true
    }

    /// Returns the keys whose tokens are valid. The first one signs.
    pub fn trusted(&self) -> Vec<Arc<TokenSigningKey>> {
        let rotated = self.rotated().trusted.clone();

        if rotated.is_empty() {
            self.key().into_iter().collect()
        } else {
            rotated
        }
    }

    /// Returns whether a token in a Secret names a key that a rotation has retired.
    pub fn is_retired(&self, token: &str) -> bool {
        let rotated = self.rotated();

        !rotated.former.is_empty()
            && TokenSigningKey::id_in(token).is_some_and(|id| rotated.former.contains(&id))
    }

    /// Returns the tokens that were verified while two keys were trusted.
    pub fn sightings(&self) -> &CredentialUses {
        &self.sightings
    }

    fn rotated(&self) -> RwLockReadGuard<'_, RotatedKeys> {
        self.rotated.read()
    }

    /// Returns whether the key is available.
    pub fn ready(&self) -> bool {
        matches!(*self.key.borrow(), Some(Ok(_)))
    }

    /// Returns the key if it is available.
    pub fn key(&self) -> Option<Arc<TokenSigningKey>> {
        let rotated = self.rotated().trusted.first().cloned();

        rotated.or_else(|| {
            self.key
                .borrow()
                .as_ref()
                .and_then(|key| key.as_ref().ok())
                .cloned()
        })
    }

    /// Waits for the key.
    pub async fn wait(&self) -> Result<Arc<TokenSigningKey>, SignerError> {
        if let Some(key) = self.key() {
            return Ok(key);
        }

        let mut receiver = self.key.clone();

        let found = receiver
            .wait_for(Option::is_some)
            .await
            .map_err(|_| SignerError::Abandoned)?;

        found.clone().expect("waited for")
    }
}
