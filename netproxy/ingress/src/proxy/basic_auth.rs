//! Checks the passwords of the Ingresses of one namespace. A hash is slow on purpose, so it is computed on another thread, and once for a password.

use std::collections::HashSet;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use super::effort::WorkBudget;
use super::refusal::{ProxyRefusal, UNAUTHORIZED};
use crate::config::BasicAuth;
use crate::passwords::PasswordHash;

/// The time of some hashes grows with the length of the password.
const HEADER_BYTES_MAX: usize = 1024;
/// Each request digests the hash. A plain password can be as long as the header, and a salt is far shorter.
const HASH_BYTES_MAX: usize = 4 * HEADER_BYTES_MAX;
const ACCEPTED_MAX: usize = 16_384;

/// Digests of the credentials that were right, with their hashes.
#[derive(Default, Clone)]
pub struct LoginCache(Arc<Mutex<HashSet<[u8; 32]>>>);

impl LoginCache {
    pub async fn check(
        &self,
        (effort, namespace): (&WorkBudget<'_>, &Arc<str>),
        auth: &BasicAuth,
        header: Option<&HeaderValue>,
    ) -> Result<(), ProxyRefusal> {
        let (user, password) = header.and_then(credentials).ok_or(UNAUTHORIZED)?;

        let hash = auth
            .users
            .get(&user)
            .filter(|hash| hash.len() <= HASH_BYTES_MAX)
            .ok_or(UNAUTHORIZED)?
            .clone();

        let digest: [u8; 32] = Sha256::digest([hash.as_bytes(), b":", &password].concat()).into();

        if self.has(&digest) {
            return Ok(());
        }

        let logins = self.clone();

        let hashing = effort.pooled(namespace, move |_| {
            // A browser sends many requests at once.
            let is_right =
                logins.has(&digest) || PasswordHash::parse(&hash).is_some_and(|hash| hash.matches(&password));

            Ok(is_right.then(|| logins.insert(digest)))
        });

        hashing.await?.ok_or(UNAUTHORIZED)
    }

    fn has(&self, digest: &[u8; 32]) -> bool {
        self.0.lock().contains(digest)
    }

    fn insert(&self, digest: [u8; 32]) {
        let mut accepted = self.0.lock();

        if accepted.len() >= ACCEPTED_MAX {
            accepted.clear();
        }

        accepted.insert(digest);
    }
}

fn credentials(header: &HeaderValue) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) = header
        .to_str()
        .ok()
        .filter(|text| text.len() <= HEADER_BYTES_MAX)?
        .split_once(' ')?;

    let decoded = STANDARD
        .decode(encoded.trim())
        .ok()
        .filter(|_| scheme.eq_ignore_ascii_case("basic"))?;

    let (user, rest) = decoded.split_at(decoded.iter().position(|byte| *byte == b':')?);
    Some((String::from_utf8(user.to_vec()).ok()?, rest[1..].to_vec()))
}
