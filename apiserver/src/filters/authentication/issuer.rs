//! The keys of an external token issuer (OpenID Connect). They are found through
//! its discovery document, cached, and fetched again when a token was signed with
//! an unknown key. The access crate verifies the tokens.
//!
//! Upstream: `k8s.io/apiserver/plugin/pkg/authenticator/token/oidc`.

mod distributed;

use crate::remote::{HttpsClient, HttpsError, url};
use access::UserInfo;
use access::authn::configuration::JwtConfiguration;
use access::authn::jwt::{IssuerKeySet, JwtAuthenticator, JwtError};
use arc_swap::ArcSwapOption;
use distributed::DistributedClaims;
use jiff::Timestamp;
use schema::Tree;
use serde::Deserialize;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tasks::retry;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const WELL_KNOWN: &str = "/.well-known/openid-configuration";
/// Pause between attempts to reach an issuer for the first time, as upstream.
const RETRY: Duration = Duration::from_secs(10);
/// Shortest time between two fetches of the keys, however many unknown keys are seen.
const REFRESH_MIN: Duration = Duration::from_secs(1);

/// Why the keys could not be fetched.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error(transparent)]
    Https(#[from] HttpsError),
    #[error("{url} answered with status {status}")]
    Status { url: String, status: http::StatusCode },
    #[error("invalid document at {url}: {why}")]
    Document { url: String, why: String },
    #[error("oidc: issuer did not match the issuer returned by provider, expected {expected:?} got {got:?}")]
    OtherIssuer { expected: String, got: String },
}

#[derive(Deserialize)]
struct OidcDiscovery {
    issuer: String,
    jwks_uri: String,
    authorization_endpoint: Option<String>,
    token_endpoint: Option<String>,
}

/// An external token issuer.
pub(crate) struct OidcIssuer {
    authenticator: JwtAuthenticator,
    pub(super) https: HttpsClient,
    /// The URLs for authorization and for tokens, from the discovery document.
    pub(super) endpoints: OnceLock<[String; 2]>,
    keys: IssuerKeyCache,
    distributed: DistributedClaims,
}

/// The published keys of an issuer.
struct IssuerKeyCache {
    https: HttpsClient,
    current: ArcSwapOption<IssuerKeySet>,
    /// URL of the keys and time of the last fetch. The lock allows one fetch at a time.
    source: Mutex<Option<KeySource>>,
}

struct KeySource {
    url: String,
    fetched: Instant,
}

impl OidcIssuer {
    /// An issuer from a validated configuration.
    pub(crate) fn new(configuration: JwtConfiguration) -> Result<Self, HttpsError> {
        let https = HttpsClient::new(&configuration.issuer.certificate_authority, None)?;
        let authenticator = JwtAuthenticator::new(configuration);

        Ok(Self {
            authenticator,
            keys: IssuerKeyCache::new(https.clone()),
            https,
            endpoints: OnceLock::new(),
            distributed: DistributedClaims::new(),
        })
    }

    /// Retries until the keys of the issuer are fetched.
    pub(crate) async fn run(self: Arc<Self>, stopping: CancellationToken) {
        let fetching = retry::until_ok(
            retry::every(RETRY),
            || self.discover(),
            |error| {
                tracing::warn!(issuer = %self.url(), %error, "failed to fetch the keys of the issuer, retrying");
            },
        );

        stopping.run_until_cancelled(fetching).await;
    }

    pub(crate) fn url(&self) -> &str {
        &self.configuration().issuer.url
    }

    pub(super) fn configuration(&self) -> &JwtConfiguration {
        self.authenticator.configuration()
    }

    pub(super) fn has_audience(&self, audience: &str) -> bool {
        self.authenticator
            .configuration()
            .issuer
            .audiences
            .iter()
            .any(|own| own == audience)
    }

    /// Whether the token names this issuer.
    pub(crate) fn is_named_by(&self, token: &str) -> bool {
        self.authenticator.is_named_by(token)
    }

    /// The user of a token from this issuer.
    pub(crate) async fn user(&self, token: &str, now: Timestamp) -> Result<UserInfo, JwtError> {
        let mut claims = self.claims(&self.keys, token, now).await?;

        if let Some(source) = self.authenticator.source_of_groups(&claims) {
            let subject = claims["sub"].as_str().unwrap_or_default();
            let groups = Box::pin(self.distributed_claim((token, subject), &source, now)).await?;
            claims[source.claim.as_str()] = groups;
        }

        self.authenticator.user_of(claims)
    }

    /// The claims of a token that one of these keys has signed for the audiences of this issuer.
    async fn claims(&self, keys: &IssuerKeyCache, token: &str, now: Timestamp) -> Result<Tree, JwtError> {
        let known = keys.current.load_full().ok_or(JwtError::NotInitialized)?;

        match self.authenticator.claims(token, &known, now) {
            Err(JwtError::Signature) => {
                let fresh = keys.refetch(&known).await.ok_or(JwtError::Signature)?;
                self.authenticator.claims(token, &fresh, now)
            }
            outcome => outcome,
        }
    }

    async fn discover(&self) -> Result<(), FetchError> {
        let issuer = &self.authenticator.configuration().issuer;
        let elsewhere = issuer.discovery_url.clone().filter(|url| !url.is_empty());
        let endpoints = self.keys.discover(&issuer.url, elsewhere).await?;
        self.endpoints.get_or_init(|| endpoints);
        Ok(())
    }
}

impl IssuerKeyCache {
    fn new(https: HttpsClient) -> Self {
        Self {
            https,
            current: ArcSwapOption::empty(),
            source: Mutex::new(None),
        }
    }

    /// Fetches the first keys. Returns the URLs for authorization and for tokens.
    async fn discover(&self, issuer: &str, elsewhere: Option<String>) -> Result<[String; 2], FetchError> {
        let url = elsewhere.unwrap_or_else(|| format!("{}{WELL_KNOWN}", issuer.trim_end_matches('/')));
        let bytes = self.read(&url).await?;

        let found: OidcDiscovery = serde_json::from_slice(&bytes).map_err(|error| FetchError::Document {
            url,
            why: error.to_string(),
        })?;

        if found.issuer != issuer {
            return Err(FetchError::OtherIssuer {
                expected: issuer.to_owned(),
                got: found.issuer,
            });
        }

        let mut source = self.source.lock().await;
        self.fetch(&found.jwks_uri).await?;

        *source = Some(KeySource {
            url: found.jwks_uri,
            fetched: Instant::now(),
        });

        Ok([found.authorization_endpoint, found.token_endpoint].map(Option::unwrap_or_default))
    }

    /// Fetches newer keys than `known`, if the issuer may be asked now.
    async fn refetch(&self, known: &Arc<IssuerKeySet>) -> Option<Arc<IssuerKeySet>> {
        let mut source = self.source.lock().await;

        // Another request fetched them while this one waited for the lock.
        let newer = self.current.load_full().filter(|keys| !Arc::ptr_eq(keys, known));
        let source = source.as_mut().filter(|_| newer.is_none());

        let Some(source) = source.filter(|source| source.fetched.elapsed() >= REFRESH_MIN) else {
            return newer;
        };

        source.fetched = Instant::now();

        match self.fetch(&source.url).await {
            Ok(keys) => Some(keys),
            Err(error) => {
                tracing::warn!(%error, "failed to refresh the keys of an issuer");
                None
            }
        }
    }

    async fn fetch(&self, url: &str) -> Result<Arc<IssuerKeySet>, FetchError> {
        let bytes = self.read(url).await?;

        let keys = IssuerKeySet::parse(&bytes).map_err(|why| FetchError::Document {
            url: url::without_login(url),
            why,
        })?;

        let keys = Arc::new(keys);
        self.current.store(Some(keys.clone()));
        Ok(keys)
    }

    async fn read(&self, url: &str) -> Result<bytes::Bytes, FetchError> {
        let answer = self.https.get(url, "").await?;

        if answer.status != http::StatusCode::OK {
            return Err(FetchError::Status {
                url: url::without_login(url),
                status: answer.status,
            });
        }

        Ok(answer.body)
    }
}
