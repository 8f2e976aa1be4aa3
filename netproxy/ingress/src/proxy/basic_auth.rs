//! Checks the passwords of one Ingress. A hash is slow on purpose, so it is computed on another thread, and once for a password.

use std::collections::HashSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;

use super::refusal::{BUSY, Refusal, UNAUTHORIZED};
use crate::config::BasicAuth;
use crate::passwords::PasswordHash;

/// Wrong passwords take one core of a node at most.
static HASHING: Semaphore = Semaphore::const_new(1);
const WAITING_MAX: Duration = Duration::from_secs(30);
/// The time of some hashes grows with the length of the password.
const HEADER_BYTES_MAX: usize = 1024;
const ACCEPTED_MAX: usize = 4096;

pub struct Logins {
    /// Digests of the credentials that were right.
    accepted: Mutex<HashSet<[u8; 32]>>,
    /// One request of an Ingress waits for [`HASHING`] at a time, so that the Ingresses take turns.
    turn: Semaphore,
}

impl Default for Logins {
    fn default() -> Self {
        Self { accepted: Mutex::default(), turn: Semaphore::new(1) }
    }
}

impl Logins {
    pub async fn check(&self, auth: &BasicAuth, header: Option<&HeaderValue>) -> Result<(), Refusal> {
        let (user, password) = header.and_then(credentials).ok_or(UNAUTHORIZED)?;
        let hash = auth.users.get(&user).ok_or(UNAUTHORIZED)?.clone();
        let digest: [u8; 32] = Sha256::digest([hash.as_bytes(), b":", &password].concat()).into();
        let accepted = || self.accepted.lock().unwrap_or_else(PoisonError::into_inner);
        if accepted().contains(&digest) {
            return Ok(());
        }
        let waiting = async { (self.turn.acquire().await, HASHING.acquire().await) };
        let (_turn, permit) = tokio::time::timeout(WAITING_MAX, waiting).await.map_err(|_| BUSY)?;
        // A browser sends many requests at once.
        if accepted().contains(&digest) {
            return Ok(());
        }
        let hashing = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            PasswordHash::parse(&hash).is_some_and(|hash| hash.matches(&password))
        });
        if !hashing.await.unwrap_or(false) {
            return Err(UNAUTHORIZED);
        }
        let mut accepted = accepted();
        if accepted.len() >= ACCEPTED_MAX {
            accepted.clear();
        }
        accepted.insert(digest);
        Ok(())
    }
}

fn credentials(header: &HeaderValue) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) =
        header.to_str().ok().filter(|text| text.len() <= HEADER_BYTES_MAX)?.split_once(' ')?;
    let decoded = STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let (user, rest) = decoded.split_at(decoded.iter().position(|byte| *byte == b':')?);
    Some((String::from_utf8(user.to_vec()).ok()?, rest[1..].to_vec()))
}
