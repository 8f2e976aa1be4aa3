//! Fetches the groups of a token that only says where they are (distributed claims of OpenID Connect).
//!
//! The issuer has signed the URL, and the answer is a token that must be signed by the issuer that it names.

use super::{IssuerKeyCache, OidcIssuer};
use crate::filters::parties::FairSlots;
use access::authn::jwt::{ClaimSource, JwtError, issuer_of};
use jiff::Timestamp;
use schema::Tree;
use sha2::{Digest as _, Sha256};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

use parking_lot::Mutex;

/// How long fetched groups are used: the time for which upstream caches the user of a token.
const KEPT: Duration = Duration::from_secs(10);
/// Number of tokens whose groups are kept, and of further issuers whose keys are.
const ANSWERS_MAX: usize = 256;
const ISSUERS_MAX: usize = 16;
/// Number of fetches at the same time. Users take turns.
const FETCHES_MAX: usize = 16;
/// Time limit for the turn and all requests together.
const FETCH_MAX: Duration = Duration::from_secs(30);

pub(super) struct DistributedClaims {
    /// By the hash of the token.
    answers: Mutex<HashMap<[u8; 32], (Instant, Tree)>>,
    issuers: Mutex<HashMap<String, Arc<IssuerKeyCache>>>,
    fetches: FairSlots,
}

impl DistributedClaims {
    pub(super) fn new() -> Self {
        Self {
            answers: Mutex::default(),
            issuers: Mutex::default(),
            fetches: FairSlots::new(FETCHES_MAX),
        }
    }

    fn kept(&self, key: &[u8; 32]) -> Option<Tree> {
        let answers = self.answers.lock();

        answers
            .get(key)
            .filter(|(at, _)| at.elapsed() < KEPT)
            .map(|(_, value)| value.clone())
    }

    fn keep(&self, key: [u8; 32], value: Tree) {
        let mut answers = self.answers.lock();
        answers.retain(|_, (at, _)| at.elapsed() < KEPT);

        if answers.len() < ANSWERS_MAX {
            answers.insert(key, (Instant::now(), value));
        }
    }
}

impl OidcIssuer {
    /// The value of the claim that a verified token of this subject has left to another server.
    pub(super) async fn distributed_claim(
        &self,
        (token, subject): (&str, &str),
        source: &ClaimSource,
        now: Timestamp,
    ) -> Result<Tree, JwtError> {
        let key: [u8; 32] = Sha256::digest(token).into();

        if let Some(value) = self.distributed.kept(&key) {
            return Ok(value);
        }

        let fetching = async {
            let _turn = self.distributed.fetches.take(subject).await;

            if let Some(value) = self.distributed.kept(&key) {
                return Ok(value);
            }

            let value = self.fetch_claim(source, now).await?;
            self.distributed.keep(key, value.clone());
            Ok(value)
        };

        let fetched = tokio::time::timeout(FETCH_MAX, fetching).await;

        let fetched: Result<Tree, String> =
            fetched.unwrap_or_else(|_| Err(format!("no response within {FETCH_MAX:?}")));

        fetched.map_err(|why| JwtError::Claims(format!("could not expand distributed claims: {why}")))
    }

    async fn fetch_claim(&self, source: &ClaimSource, now: Timestamp) -> Result<Tree, String> {
        let ClaimSource {
            claim,
            url,
            access_token,
        } = source;

        let failed =
            |why: &dyn std::fmt::Display| format!("while getting distributed claim {claim:?}: {why}");

        let answer = self
            .https
            .get(url, access_token)
            .await
            .map_err(|error| failed(&error))?;

        if !answer.status.is_success() {
            return Err(failed(&format!(
                "its endpoint answered with status {}",
                answer.status
            )));
        }

        let token = std::str::from_utf8(&answer.body).unwrap_or_default().trim();
        let signer = issuer_of(token).ok_or_else(|| failed(&"the answer is not a JWT"))?;

        let verified = if self.is_named_by(token) {
            self.claims(&self.keys, token, now).await
        } else {
            let keys = self.keys_of(signer).await.map_err(|why| failed(&why))?;
            self.claims(&keys, token, now).await
        };

        let claims = verified.map_err(|error| format!("verify distributed claim token: {error}"))?;

        claims
            .get(claim)
            .cloned()
            .ok_or_else(|| failed(&"the answer does not contain it"))
    }

    async fn keys_of(&self, issuer: String) -> Result<Arc<IssuerKeyCache>, String> {
        let issuers = || self.distributed.issuers.lock();

        let known = issuers().get(&issuer).cloned();

        if let Some(keys) = known {
            return Ok(keys);
        }

        let keys = Arc::new(IssuerKeyCache::new(self.https.clone()));

        keys.discover(&issuer, None)
            .await
            .map_err(|error| error.to_string())?;

        let mut issuers = issuers();

        if issuers.len() >= ISSUERS_MAX {
            issuers.clear();
        }

        issuers.insert(issuer, keys.clone());
        Ok(keys)
    }
}
