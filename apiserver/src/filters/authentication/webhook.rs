//! Sends TokenReviews to a webhook to find the user of a token, and caches the
//! answers.
//!
//! Upstream: `k8s.io/apiserver/plugin/pkg/authenticator/token/webhook`.

use crate::filters::parties::{PartyShares, ShareGuard};
use crate::remote::{HttpsError, RemoteWebhook};
use crate::resources::status::{ApiError, ApiResult};
use access::UserInfo;
use access::authn::TokenIdentity;
use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use json_tree::json;
use serde::Deserialize;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

use parking_lot::Mutex;
use tasks::retry::{self, Retryable as _};

/// Time limit of one review with all its attempts, as upstream.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Attempts when the webhook fails temporarily, as upstream.
const TRIES_MAX: usize = 5;
/// Pause before the second attempt; each further pause is 1.5 times as long.
const PAUSE: Duration = Duration::from_millis(500);
/// Number of cached answers; at about 500 bytes each this is 2 MiB.
const ANSWERS_MAX: usize = 4096;
/// The memory of the requests that wait for an answer. One address gets half: 330 requests with ordinary headers.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// A waiting request with its URL and its connection to the webhook, and the number of forms in which it holds its headers.
const REQUEST_BYTES: usize = 96 << 10;
const HEADER_COPIES: usize = 4;
const HEADER_OVERHEAD_BYTES: usize = 32;

/// A token webhook.
pub(crate) struct WebhookTokenAuthenticator {
    pub(super) remote: RemoteWebhook,
    version: String,
    kept: Duration,
    answers: Mutex<HashMap<[u8; 32], (Instant, ReviewResult)>>,
    waiting: Arc<PartyShares>,
}

/// The answer of the webhook: a user, or the reason for the refusal if it gave one.
type ReviewResult = Result<TokenIdentity, Option<String>>;

#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenReviewStatus {
    authenticated: bool,
    user: UserInfo,
    audiences: Vec<String>,
    error: String,
}

enum ReviewError {
    /// A temporary failure.
    Temporary(String),
    Permanent(String),
}

impl WebhookTokenAuthenticator {
    /// A webhook at `remote` that gets reviews in `version` of `authentication.k8s.io`. Answers are cached for `kept`.
    pub(crate) fn new(remote: RemoteWebhook, version: &str, kept: Duration) -> Self {
        Self {
            remote,
            version: version.to_owned(),
            kept,
            answers: Mutex::default(),
            waiting: PartyShares::new(WAITING_BYTES_MAX),
        }
    }

    /// Counts a request against its address if it has to wait for an answer. Any client can send tokens that no cache has.
    pub(super) fn admit(
        &self,
        token: &str,
        own: &[String],
        peer: IpAddr,
        headers: &HeaderMap,
    ) -> ApiResult<Option<ShareGuard>> {
        if self.kept_answer(&key(token, own)).is_some() {
            return Ok(None);
        }

        let sizes = headers
            .iter()
            .map(|(name, value)| name.as_str().len() + value.len() + HEADER_OVERHEAD_BYTES);

        let bytes = REQUEST_BYTES + HEADER_COPIES * sizes.sum::<usize>();

        let share = self
            .waiting
            .take(listener::client_network(peer).to_string(), bytes);

        share.map(Some).ok_or_else(|| ApiError::TooManyRequests {
            text: "too many requests from this address wait for the token webhook; retry later".into(),
            causes: Vec::new(),
            retry_after: 1,
        })
    }

    /// The user of the token. `wanted` are the audiences asked for, `own` those of the API server.
    pub(crate) async fn identify(&self, token: &str, wanted: &[String], own: &[String]) -> ReviewResult {
        let key = key(token, wanted);

        if let Some(answer) = self.kept_answer(&key) {
            return answer;
        }

        match tokio::time::timeout(TIMEOUT, self.ask_until_answered(token, wanted)).await {
            Ok(Ok(status)) => {
                let answer = evaluate(status, wanted, own);
                self.keep(key, answer.clone());
                answer
            }
            Ok(Err(why)) => {
                tracing::warn!(%why, "failed to ask the token webhook");
                Err(Some(why))
            }
            Err(_) => Err(Some("context deadline exceeded".to_owned())),
        }
    }

    async fn ask_until_answered(&self, token: &str, wanted: &[String]) -> Result<TokenReviewStatus, String> {
        let pauses = retry::doubling(PAUSE, Duration::MAX).with_factor(1.5);

        (|| self.ask(token, wanted))
            .retry(pauses.with_max_times(TRIES_MAX - 1))
            .when(|error| matches!(error, ReviewError::Temporary(_)))
            .await
            .map_err(|(ReviewError::Temporary(why) | ReviewError::Permanent(why))| why)
    }

    async fn ask(&self, token: &str, wanted: &[String]) -> Result<TokenReviewStatus, ReviewError> {
        let mut review = json!({
            "kind": "TokenReview",
            "apiVersion": format!("authentication.k8s.io/{}", self.version),
            "metadata": {},
            "spec": {"token": token},
            "status": {"user": {}},
        });

        if !wanted.is_empty() {
            review["spec"]["audiences"] = wanted.into();
        }

        let asked = self
            .remote
            .https
            .post(&self.remote.url, Bytes::from(review.to_string()), TIMEOUT)
            .await;

        let answer = asked.map_err(|error| match error {
            HttpsError::Dial(why) | HttpsError::Lost(why) => ReviewError::Temporary(why),
            other => ReviewError::Permanent(other.to_string()),
        })?;

        match answer.status {
            status if status.is_success() => read_status(&answer.body).map_err(ReviewError::Permanent),
            status @ (StatusCode::INTERNAL_SERVER_ERROR
            | StatusCode::GATEWAY_TIMEOUT
            | StatusCode::TOO_MANY_REQUESTS) => Err(ReviewError::Temporary(format!(
                "the token webhook answered with status {status}"
            ))),
            status => Err(ReviewError::Permanent(format!(
                "the token webhook answered with status {status}"
            ))),
        }
    }

    fn kept_answer(&self, key: &[u8; 32]) -> Option<ReviewResult> {
        let answers = self.answers.lock();

        answers
            .get(key)
            .filter(|(at, _)| at.elapsed() < self.kept)
            .map(|(_, answer)| answer.clone())
    }

    fn keep(&self, key: [u8; 32], answer: ReviewResult) {
        let mut answers = self.answers.lock();

        if answers.len() >= ANSWERS_MAX {
            // Any client can cause refusals, so they make room first.
            answers.retain(|_, (at, answer)| at.elapsed() < self.kept && answer.is_ok());

            // Leaves room, so that the next answers do not search the cache again.
            if answers.len() > ANSWERS_MAX / 4 * 3 {
                answers.clear();
            }
        }

        answers.insert(key, (Instant::now(), answer));
    }
}

fn read_status(body: &[u8]) -> Result<TokenReviewStatus, String> {
    let (tree, _) = schema::decode::json(body).map_err(|error| error.to_string())?;

    if tree["kind"] != "TokenReview" {
        return Err("the answer of the token webhook is not a TokenReview".to_owned());
    }

    TokenReviewStatus::deserialize(&tree["status"]).map_err(|error| error.to_string())
}

/// An answer without audiences applies to those of the API server.
fn evaluate(status: TokenReviewStatus, wanted: &[String], own: &[String]) -> ReviewResult {
    let meant: &[String] = if status.audiences.is_empty() {
        own
    } else {
        &status.audiences
    };

    let audiences: Vec<String> = wanted.iter().filter(|one| meant.contains(one)).cloned().collect();

    if audiences.is_empty() {
        return Err(None);
    }

    if !status.authenticated {
        return Err(Some(status.error).filter(|error| !error.is_empty()));
    }

    let mut user = status.user;
    user.mark_authenticated();

    Ok(TokenIdentity {
        user: Arc::new(user),
        audiences,
        secret: None,
    })
}

/// The cache key is a hash, so that a memory dump contains no credential.
fn key(token: &str, audiences: &[String]) -> [u8; 32] {
    let mut context = Context::new(&SHA256);

    for part in [token].into_iter().chain(audiences.iter().map(String::as_str)) {
        context.update(&part.len().to_be_bytes());
        context.update(part.as_bytes());
    }

    context
        .finish()
        .as_ref()
        .try_into()
        .expect("SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use schema::Tree;

    fn check(status: &Tree, wanted: &[&str], want: Result<&[&str], Option<&str>>) {
        let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        let body = json!({"kind": "TokenReview", "status": status}).to_string();
        let status = read_status(body.as_bytes()).expect("a status");
        let got = evaluate(status, &owned(wanted), &owned(&["own"]));
        let want = want.map(owned).map_err(|error| error.map(str::to_owned));
        assert_eq!(got.map(|identified| identified.audiences), want, "{body}");
    }

    #[test]
    fn a_review_is_parsed_like_upstream_parses_it() {
        let good = json!({"authenticated": true, "user": {"username": "u", "groups": ["g"]}});
        check(&good, &["own"], Ok(&["own"]));
        check(&good, &["other"], Err(None));
        let named = json!({"authenticated": true, "user": {"username": "u"}, "audiences": ["a", "b"]});
        check(&named, &["b", "own"], Ok(&["b"]));
        check(&named, &["own"], Err(None));
        check(&json!({"authenticated": false}), &["own"], Err(None));
        check(&json!({"error": "no"}), &["own"], Err(Some("no")));
        assert!(read_status(b"{}").is_err(), "no review");
        assert!(read_status(b"nothing").is_err(), "no JSON");
    }

    #[test]
    fn cache_keys_differ_by_token_and_audiences() {
        let list = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        assert_ne!(key("ab", &list(&[])), key("a", &list(&["b"])));
        assert_ne!(key("a", &list(&["b"])), key("a", &list(&["c"])));
    }
}
