//! Authentication: the user of a request.
//!
//! The client certificate is checked first, then the bearer token. A request without either is anonymous: it acts as
//! `system:anonymous`, whose permissions are those of the group `system:unauthenticated`. An invalid credential is
//! refused even where anonymous requests are allowed.
//!
//! This module verifies tokens of service accounts and bootstrap tokens. The API server checks other tokens itself,
//! because it has to fetch the issuer's keys ([`jwt`]) or ask a webhook.
//!
//! Upstream: `k8s.io/apiserver/pkg/authentication`, `pkg/kubeapiserver/authenticator`.

mod anonymous;
mod bearer;
mod cache;
mod certificate;
pub mod configuration;
pub mod impersonation;
pub mod jwt;
mod token_file;

pub use crate::bootstrap_token::{BootstrapToken, NAMESPACE as BOOTSTRAP_NAMESPACE};
pub use anonymous::{AnonymousAuthCondition, AnonymousAuthConfig};
pub use bearer::{BearerCredential, MalformedBearer, bearer, strip};
pub use certificate::{ClientCertificate, expiry_of_certificate, user_of_certificate};
pub use token_file::TokenFile;

use std::sync::Arc;

use http::HeaderMap;
use jiff::Timestamp;
use json_tree::json;
use values::go;

use crate::Tree;
use crate::tokens::legacy::{LegacyTokenSecret, SecretObjects};
use crate::tokens::{BoundObjects, SignedClaims, TokenVerifier, TokenVerifyError, check_legacy};
use crate::user::UserInfo;
use cache::{CachedToken, TokenCache};

/// The credentials in a request.
#[derive(Clone, Copy)]
pub struct RequestCredentials<'a> {
    /// The client's certificate in DER format. TLS has verified that the cluster's authority issued it.
    pub certificate: Option<&'a [u8]>,
    /// The headers of the request.
    pub headers: &'a HeaderMap,
    /// The path of the request, which decides whether it may be anonymous.
    pub path: &'a str,
}

/// The user of a verified token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenIdentity {
    /// The user.
    pub user: Arc<UserInfo>,
    /// The audiences that are both in the token and accepted.
    pub audiences: Vec<String>,
    /// The Secret that contains the token, if there is one. The caller records there when the token was last used.
    pub secret: Option<LegacyTokenSecret>,
}

/// A pinned view of the objects that tokens refer to.
pub trait AuthnObjects: BoundObjects + SecretObjects {}

impl<T: BoundObjects + SecretObjects> AuthnObjects for T {}

/// The reason why a credential is refused. The response is always 401 `Unauthorized`, whatever the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unauthorized {
    /// The token is not valid.
    #[error(transparent)]
    Token(#[from] TokenVerifyError),
    /// The header that should contain a token is malformed.
    #[error(transparent)]
    Malformed(#[from] MalformedBearer),
    /// The certificate cannot be parsed.
    #[error("cannot parse the client certificate")]
    Certificate,
    /// There is no credential, and anonymous requests are not allowed for this path.
    #[error("anonymous requests are not allowed for this path")]
    Anonymous,
}

/// Determines the user of a request.
pub struct Authenticator {
    verifier: TokenVerifier,
    anonymous: AnonymousAuthConfig,
    accepts_bootstrap_tokens: bool,
    cache: TokenCache,
}

impl Authenticator {
    /// Creates an authenticator that accepts the same tokens as `verifier`.
    pub fn new(verifier: TokenVerifier, anonymous: AnonymousAuthConfig) -> Authenticator {
        Authenticator {
            verifier,
            anonymous,
            accepts_bootstrap_tokens: true,
            cache: TokenCache::default(),
        }
    }

    /// Sets whether bootstrap tokens are credentials, as they are by default.
    #[must_use]
    pub fn with_bootstrap_tokens(self, accepts_bootstrap_tokens: bool) -> Authenticator {
        Authenticator {
            accepts_bootstrap_tokens,
            ..self
        }
    }

    /// Returns the user of a request. The objects that a token refers to are read from `objects`, a pinned view.
    pub fn authenticate(
        &self,
        credentials: RequestCredentials<'_>,
        now: Timestamp,
        objects: &dyn AuthnObjects,
    ) -> Result<TokenIdentity, Unauthorized> {
        let plain = |user| TokenIdentity {
            user: Arc::new(user),
            audiences: Vec::new(),
            secret: None,
        };

        if let Some(der) = credentials.certificate {
            let user = user_of_certificate(der).ok_or(Unauthorized::Certificate)?;

            if !user.name.is_empty() {
                return Ok(plain(user));
            }
        }

        match bearer(credentials.headers)? {
            BearerCredential::Token(token) => Ok(self.identify(&token, &[], now, objects)?),
            BearerCredential::None if self.anonymous.allows(credentials.path) => {
                Ok(plain(UserInfo::anonymous()))
            }
            BearerCredential::None => Err(Unauthorized::Anonymous),
        }
    }

    /// Verifies a token for one of `audiences` and returns its user. Without `audiences`, the API server's own apply.
    pub fn identify(
        &self,
        token: &str,
        audiences: &[String],
        now: Timestamp,
        objects: &dyn AuthnObjects,
    ) -> Result<TokenIdentity, TokenVerifyError> {
        let error = match self.verify(token, audiences, now, objects) {
            Ok(identified) => return Ok(identified),
            Err(error) => error,
        };

        let audiences = self.agnostic(audiences);

        let bootstrapper =
            BootstrapToken::parse(token).filter(|_| self.accepts_bootstrap_tokens && !audiences.is_empty());

        let user = bootstrapper.and_then(|token| {
            let stored = objects.whole_secret(BOOTSTRAP_NAMESPACE, &token.secret_name())?;
            token.user(&stored, now)
        });

        user.map(|user| TokenIdentity {
            user: Arc::new(user),
            audiences,
            secret: None,
        })
        .ok_or(error)
    }

    /// Returns the audiences of a token that names none. Such a token is valid for the API server's own audiences, as
    /// far as they are in `wanted`.
    pub fn agnostic(&self, wanted: &[String]) -> Vec<String> {
        let own = self.verifier.audiences();

        if wanted.is_empty() {
            return own.to_vec();
        }

        wanted
            .iter()
            .filter(|audience| own.contains(audience))
            .cloned()
            .collect()
    }

    /// Verifies the token. A cached token saves only the verification of the signature. The time limits and the objects
    /// that the token refers to are checked each time, so that deleting an object revokes its tokens immediately.
    fn verify(
        &self,
        token: &str,
        audiences: &[String],
        now: Timestamp,
        objects: &dyn AuthnObjects,
    ) -> Result<TokenIdentity, TokenVerifyError> {
        let key = cache::key(token);

        let checked = match self.cache.get(&key, now) {
            Some(checked) => checked,
            None => {
                let checked = Arc::new(CachedToken::from(self.verifier.check_signature(token)?));
                self.cache.put(key, checked.clone(), now);
                checked
            }
        };

        let user = checked.user.clone();

        match &checked.signed {
            SignedClaims::Bound(claims) => {
                let audiences = self.verifier.check_claims(claims, audiences, now, objects)?;

                Ok(TokenIdentity {
                    user,
                    audiences,
                    secret: None,
                })
            }
            SignedClaims::Legacy(claims) => {
                let named = claims
                    .audiences()
                    .unwrap_or_else(|| self.verifier.audiences().to_vec());

                let audiences = self.verifier.common(&named, audiences)?;
                let secret = check_legacy(claims, token, objects)?;

                Ok(TokenIdentity {
                    user,
                    audiences,
                    secret: Some(secret),
                })
            }
        }
    }
}

/// Returns the status of a TokenReview.
pub fn review_status(identified: Result<TokenIdentity, Vec<String>>) -> Tree {
    match identified {
        Ok(TokenIdentity { user, audiences, .. }) => {
            json!({"authenticated": true, "user": user.to_tree(), "audiences": audiences})
        }
        Err(errors) => {
            let all: Vec<String> = [TokenVerifyError::NotOurs.to_string()]
                .into_iter()
                .chain(errors)
                .collect();

            json!({"user": {}, "error": go::aggregate(&all)})
        }
    }
}

#[cfg(test)]
mod tests;
