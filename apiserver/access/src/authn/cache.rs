//! Cache of tokens whose signature was verified recently.

use std::collections::HashMap;
use std::sync::Arc;

use aws_lc_rs::digest;
use jiff::{SignedDuration, Timestamp};
use parking_lot::{Mutex, MutexGuard};

use crate::tokens::SignedClaims;
use crate::user::UserInfo;

/// How long a token stays in the cache. After a signing key is removed, its tokens are accepted for at most this long.
const AGE_MAX: SignedDuration = SignedDuration::from_secs(10);

/// Maximum number of cached tokens. At about 500 bytes each this is 2 MiB, enough for every pod of a hundred nodes to
/// send a request every ten seconds.
const TOKENS_MAX: usize = 4096;

/// The SHA-256 of a token, so that a memory dump does not contain credentials.
pub(super) type TokenHash = [u8; 32];

/// Returns the cache key of a token.
pub(super) fn key(token: &str) -> TokenHash {
    let digest = digest::digest(&digest::SHA256, token.as_bytes());
    digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// A token with a valid signature.
pub(super) struct CachedToken {
    /// The claims of the token.
    pub(super) signed: SignedClaims,
    /// The user that the token identifies.
    pub(super) user: Arc<UserInfo>,
}

impl From<SignedClaims> for CachedToken {
    fn from(signed: SignedClaims) -> Self {
        let user = match &signed {
            SignedClaims::Bound(claims) => claims.user(),
            SignedClaims::Legacy(claims) => claims.user(),
        };

        Self {
            signed,
            user: Arc::new(user),
        }
    }
}

#[derive(Default)]
pub(super) struct TokenCache {
    tokens: Mutex<CachedTokens>,
}

#[derive(Default)]
struct CachedTokens {
    known: HashMap<TokenHash, (Timestamp, Arc<CachedToken>)>,
    /// When the expired tokens were last removed.
    swept: Timestamp,
}

impl TokenCache {
    pub(super) fn get(&self, key: &TokenHash, now: Timestamp) -> Option<Arc<CachedToken>> {
        let tokens = self.lock();
        let (at, checked) = tokens.known.get(key)?;
        is_fresh(*at, now).then(|| checked.clone())
    }

    pub(super) fn put(&self, key: TokenHash, checked: Arc<CachedToken>, now: Timestamp) {
        let mut tokens = self.lock();

        if tokens.known.len() >= TOKENS_MAX || !is_fresh(tokens.swept, now) {
            tokens.known.retain(|_, (at, _)| is_fresh(*at, now));
            tokens.swept = now;
        }

        if tokens.known.len() >= TOKENS_MAX {
            tokens.known.clear();
        }

        tokens.known.insert(key, (now, checked));
    }

    fn lock(&self) -> MutexGuard<'_, CachedTokens> {
        // A panic cannot leave an entry half written, so that the cache stays usable.
        self.tokens.lock()
    }
}

/// An entry from the future is not fresh either: the clock was set back.
fn is_fresh(at: Timestamp, now: Timestamp) -> bool {
    let age = now.duration_since(at);
    age >= SignedDuration::ZERO && age <= AGE_MAX
}
