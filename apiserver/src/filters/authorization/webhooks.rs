//! Sends SubjectAccessReviews to authorization webhooks, and caches their answers.
//!
//! The check of a request itself waits without a thread, see [`AuthorizationPass`]. Further checks are made by code that cannot await,
//! such as admission plugins and CEL expressions. They block their thread if the answer is not cached.
//!
//! Upstream: `k8s.io/apiserver/plugin/pkg/authorizer/webhook`.

use crate::config_files::ConfigFileError;
use crate::filters::parties::{PartyShares, party};
use crate::remote::{self, HttpsError, RemoteWebhook};
use access::rbac::{RequestAttributes, WebhookVerdict};
use access::{AuthorizationWebhookConfig, UserInfo, WebhookAuthorizer};
use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use tasks::retry::{self, Retryable as _};

/// Number of cached answers of a webhook, as upstream.
const ANSWERS_MAX: usize = 8192;
/// Number of threads that wait for a webhook: a quarter of those that the runtime may start. Further checks of a party that
/// has its share are denied.
const BLOCKED_MAX: usize = 128;
/// Attempts when a webhook fails temporarily, and the first pause between them, as upstream.
const TRIES_MAX: usize = 5;
const PAUSE: Duration = Duration::from_millis(500);

/// The authorization webhooks of a server. None by default.
pub struct AuthorizationWebhooks {
    hooks: Vec<AuthorizationWebhook>,
    blocked: Arc<PartyShares>,
}

struct AuthorizationWebhook {
    configuration: AuthorizationWebhookConfig,
    remote: RemoteWebhook,
    /// With the time at which they were asked for, by the hash of their review.
    answers: Mutex<VerdictCache>,
    is_failing: AtomicBool,
}

type VerdictCache = HashMap<[u8; 32], (Instant, WebhookVerdict)>;

/// A review for the webhook at a position.
pub(super) type PendingReview = (usize, String);

/// One run of a check that must not block. It is repeated with the answer to its open question.
pub(super) struct AuthorizationPass<'a> {
    pub(super) webhooks: &'a AuthorizationWebhooks,
    pub(super) answered: &'a [(PendingReview, WebhookVerdict)],
    pub(super) open: RefCell<Option<PendingReview>>,
}

impl Default for AuthorizationWebhooks {
    fn default() -> Self {
        Self {
            hooks: Vec::new(),
            blocked: PartyShares::new(BLOCKED_MAX),
        }
    }
}

impl AuthorizationWebhooks {
    /// Reads the kubeconfigs of validated webhooks.
    ///
    /// # Errors
    /// A kubeconfig cannot be used.
    pub fn new(configurations: Vec<AuthorizationWebhookConfig>) -> Result<Self, ConfigFileError> {
        let mut webhooks = Self::default();

        for configuration in configurations {
            let remote = remote::read(&configuration.kubeconfig)?;
            let answers = Mutex::default();
            let is_failing = AtomicBool::new(false);

            webhooks.hooks.push(AuthorizationWebhook {
                configuration,
                remote,
                answers,
                is_failing,
            });
        }

        Ok(webhooks)
    }

    /// What decides the answers of the webhook at an index.
    pub(crate) fn rules(&self, index: usize) -> schema::Tree {
        let hook = &self.hooks[index];
        let mut rules = hook.configuration.rules();
        rules["url"] = hook.remote.url.as_str().into();
        rules
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.hooks.is_empty()
    }

    /// Returns the answer if it is known without the webhook, and otherwise the question.
    fn known(
        &self,
        at: usize,
        user: &UserInfo,
        attributes: &RequestAttributes,
    ) -> Result<WebhookVerdict, PendingReview> {
        let Some(hook) = self.hooks.get(at) else {
            return Ok(WebhookVerdict::failed("no such authorization webhook"));
        };

        let review = match hook.configuration.review(user, attributes) {
            Ok(review) => review,
            Err(verdict) => return Ok(verdict),
        };

        let key: [u8; 32] = Sha256::digest(&review).into();

        let cached = hook
            .answers()
            .get(&key)
            .filter(|answer| hook.is_fresh(answer))
            .cloned();

        cached.map(|(_, verdict)| verdict).ok_or((at, review))
    }

    /// Asks a webhook. Failures are not cached.
    pub(super) async fn send(&self, (at, review): &PendingReview) -> WebhookVerdict {
        let hook = &self.hooks[*at];
        let asked = Instant::now();
        let AuthorizationWebhookConfig { name, timeout, .. } = &hook.configuration;
        let answer = tokio::time::timeout(*timeout, hook.send(review)).await;
        let answer = answer.unwrap_or_else(|_| Err(format!("no response within {timeout:?}")));
        let was_failing = hook.is_failing.swap(answer.is_err(), Ordering::Relaxed);

        match answer {
            Ok(verdict) => {
                if was_failing {
                    tracing::info!(name, "the authorization webhook answers again");
                }

                hook.keep(review, (asked, verdict.clone()));
                verdict
            }
            Err(why) => {
                if !was_failing {
                    tracing::warn!(
                        name,
                        why,
                        "failed to ask the authorization webhook, applying its failure policy"
                    );
                }

                hook.configuration.failure(&why)
            }
        }
    }
}

impl WebhookAuthorizer for AuthorizationWebhooks {
    fn ask(&self, at: usize, user: &UserInfo, attributes: &RequestAttributes) -> WebhookVerdict {
        self.known(at, user, attributes).unwrap_or_else(|question| {
            let runtime = Handle::try_current().ok();
            let runtime = runtime.filter(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);

            // Not the failure policy: a client that makes the server busy must not get around a webhook that works.
            let (Some(runtime), Some(_share)) = (runtime, self.blocked.take(party(user), 1)) else {
                return WebhookVerdict::failed("too many checks wait for authorization webhooks");
            };

            tokio::task::block_in_place(|| runtime.block_on(self.send(&question)))
        })
    }
}

impl WebhookAuthorizer for AuthorizationPass<'_> {
    fn ask(&self, at: usize, user: &UserInfo, attributes: &RequestAttributes) -> WebhookVerdict {
        self.webhooks
            .known(at, user, attributes)
            .unwrap_or_else(
                |question| match self.answered.iter().find(|(asked, _)| *asked == question) {
                    Some((_, verdict)) => verdict.clone(),
                    None => {
                        self.open.borrow_mut().get_or_insert(question);
                        WebhookVerdict::failed("the authorization webhook has not been asked yet")
                    }
                },
            )
    }
}

/// Why a webhook has returned no review.
#[derive(Debug, thiserror::Error)]
enum PostError {
    #[error("it answered with status {0}")]
    Status(http::StatusCode),
    #[error(transparent)]
    Https(HttpsError),
}

impl AuthorizationWebhook {
    async fn send(&self, review: &str) -> Result<WebhookVerdict, String> {
        let body = Bytes::from(review.to_owned());
        let pauses = retry::doubling(PAUSE, Duration::MAX).with_factor(1.5);

        let post = || async {
            let posting = self
                .remote
                .https
                .post(&self.remote.url, body.clone(), self.configuration.timeout);

            match posting.await {
                Ok(response) if response.status.is_success() => Ok(response),
                Ok(response) => Err(PostError::Status(response.status)),
                Err(error) => Err(PostError::Https(error)),
            }
        };

        let response = post
            .retry(pauses.with_max_times(TRIES_MAX - 1))
            .when(|error| match error {
                PostError::Status(status) => matches!(status.as_u16(), 429 | 500 | 504),
                PostError::Https(error) => matches!(error, HttpsError::Lost(_)),
            })
            .await
            .map_err(|error| error.to_string())?;

        let (tree, _) = schema::decode::json(&response.body).map_err(|error| error.to_string())?;
        self.configuration.verdict(&tree)
    }

    fn is_fresh(&self, (asked, verdict): &(Instant, WebhookVerdict)) -> bool {
        let AuthorizationWebhookConfig {
            authorized_ttl,
            unauthorized_ttl,
            ..
        } = self.configuration;

        asked.elapsed()
            < if verdict.allowed {
                authorized_ttl
            } else {
                unauthorized_ttl
            }
    }

    fn keep(&self, review: &str, answer: (Instant, WebhookVerdict)) {
        let key: [u8; 32] = Sha256::digest(review).into();
        let mut answers = self.answers();

        if answers.len() >= ANSWERS_MAX {
            answers.retain(|_, answer| self.is_fresh(answer));

            // Leaves room, so that the next answers do not search the cache again.
            if answers.len() > ANSWERS_MAX / 4 * 3 {
                answers.clear();
            }
        }

        answers.insert(key, answer);
    }

    fn answers(&self) -> MutexGuard<'_, VerdictCache> {
        self.answers.lock()
    }
}
