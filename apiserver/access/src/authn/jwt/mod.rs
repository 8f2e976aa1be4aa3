//! Tokens of external issuers (OpenID Connect).
//!
//! This module does no I/O. The caller fetches the issuer's keys, and fetches them again if no key verifies a signature
//! ([`JwtError::Signature`]).
//!
//! Upstream: `k8s.io/apiserver/plugin/pkg/authenticator/token/oidc`.

mod expressions;
mod keys;
mod mappings;

pub use keys::{ALGORITHMS, IssuerKeySet};

use jiff::{SignedDuration, Timestamp};
use values::go;

use super::configuration::JwtConfiguration;
use crate::expression::CompiledExpressions;
use crate::tokens::CompactJws;
use crate::user::UserInfo;
use crate::{Tree, tokens};

/// How far in the future `nbf` may be, to allow for clocks that differ.
const LEEWAY: SignedDuration = SignedDuration::from_mins(1);
/// An issuer that has issued tokens without the scheme in `iss`.
const GOOGLE: (&str, &str) = ("https://accounts.google.com", "accounts.google.com");

/// The reason why a token is refused. Clients see the message in a TokenReview.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwtError {
    /// The keys of the issuer have not been fetched yet.
    #[error("oidc: authenticator not initialized")]
    NotInitialized,
    /// The token cannot be parsed.
    #[error("oidc: verify token: oidc: malformed jwt")]
    Malformed,
    /// The signature algorithm is not accepted.
    #[error("oidc: verify token: oidc: id token signed with unsupported algorithm, expected {} got {}", go::quote_list(&ALGORITHMS), go::quote(.0))]
    Algorithm(String),
    /// No key of the issuer verifies the signature.
    #[error("oidc: verify token: failed to verify signature: failed to verify id token signature")]
    Signature,
    /// The token has none of the accepted audiences.
    #[error("oidc: verify token: oidc: expected audience {wanted} got {}", go::quote_list(.token))]
    Audience {
        /// The accepted audiences, formatted for the message.
        wanted: String,
        /// The audiences of the token.
        token: Vec<String>,
    },
    /// The token has expired.
    #[error("oidc: verify token: oidc: token is expired (Token Expiry: {})", values::time::format_go(*.0))]
    Expired(Timestamp),
    /// The token is not valid yet.
    #[error("oidc: verify token: oidc: current time {} before the nbf (not before) time: {}", values::time::format_go(*.now), values::time::format_go(*.not_before))]
    NotYetValid {
        /// The current time.
        now: Timestamp,
        /// The time from which the token is valid.
        not_before: Timestamp,
    },
    /// The claims cannot be mapped to a user, or a required value is missing.
    #[error("oidc: {0}")]
    Claims(String),
}

/// The server that has a claim which a token only names.
pub struct ClaimSource {
    /// The name of the claim.
    pub claim: String,
    /// It answers a GET with a token that has the claim.
    pub url: String,
    /// The bearer token for that request; may be empty.
    pub access_token: String,
}

/// Returns the issuer that a token names. The token is not verified.
pub fn issuer_of(token: &str) -> Option<String> {
    tokens::peek_issuer(&CompactJws::parse(token)?.payload)
}

/// Verifies the tokens of one issuer.
#[derive(Clone, Debug)]
pub struct JwtAuthenticator {
    configuration: JwtConfiguration,
    programs: CompiledExpressions,
}

impl JwtAuthenticator {
    /// Creates an authenticator from a validated configuration.
    pub fn new(configuration: JwtConfiguration) -> JwtAuthenticator {
        JwtAuthenticator {
            programs: configuration.compile("", &mut Vec::new()),
            configuration,
        }
    }

    /// Returns the configuration of the issuer.
    pub fn configuration(&self) -> &JwtConfiguration {
        &self.configuration
    }

    /// Returns whether the token names this issuer. The token is not verified.
    pub fn is_named_by(&self, token: &str) -> bool {
        issuer_of(token).is_some_and(|issuer| self.is_issuer(&issuer))
    }

    fn is_issuer(&self, named: &str) -> bool {
        let url = self.configuration.issuer.url.as_str();
        named == url || (url, named) == GOOGLE
    }

    /// Verifies a token that names this issuer, and returns its user.
    pub fn user(&self, token: &str, keys: &IssuerKeySet, now: Timestamp) -> Result<UserInfo, JwtError> {
        self.user_of(self.claims(token, keys, now)?)
    }

    /// Verifies the signature, the audience and the time limits of a token, and returns its claims.
    pub fn claims(&self, token: &str, keys: &IssuerKeySet, now: Timestamp) -> Result<Tree, JwtError> {
        let token = CompactJws::parse(token).ok_or(JwtError::Malformed)?;
        let header = &token.header;

        if !header.crit.is_empty() {
            return Err(JwtError::Malformed);
        }

        if !ALGORITHMS.contains(&header.alg.as_str()) {
            return Err(JwtError::Algorithm(header.alg.clone()));
        }

        if !keys.verify(&header.kid, &header.alg, token.signed, &token.signature) {
            return Err(JwtError::Signature);
        }

        let claims: Tree = serde_json::from_slice(&token.payload).map_err(|_| JwtError::Malformed)?;
        self.check_audience(&claims)?;
        check_time(&claims, now)?;
        Ok(claims)
    }

    /// Returns where the groups have to be fetched, if verified claims lack them and name an endpoint.
    pub fn source_of_groups(&self, claims: &Tree) -> Option<ClaimSource> {
        let claim = &self.configuration.claim_mappings.groups.claim;

        if claim.is_empty() || claims.get(claim).is_some() {
            return None;
        }

        let source = &claims["_claim_sources"][claims["_claim_names"][claim.as_str()].as_str()?];

        let [url, access_token] =
            ["endpoint", "access_token"].map(|name| source[name].as_str().unwrap_or_default().to_owned());

        (!url.is_empty()).then(|| ClaimSource {
            claim: claim.clone(),
            url,
            access_token,
        })
    }

    /// Returns the user for verified claims.
    pub fn user_of(&self, claims: Tree) -> Result<UserInfo, JwtError> {
        let user = mappings::user(&self.configuration, &claims);

        let user =
            user.and_then(|user| expressions::apply(&self.configuration, &self.programs, claims, user));

        let mut user = user.map_err(JwtError::Claims)?;
        user.mark_authenticated();
        Ok(user)
    }

    fn check_audience(&self, claims: &Tree) -> Result<(), JwtError> {
        let token: Vec<String> = match &claims["aud"] {
            Tree::String(one) => vec![one.clone()],
            Tree::Array(many) => many.iter().filter_map(Tree::as_str).map(str::to_owned).collect(),
            _ => Vec::new(),
        };

        let mut wanted = self.configuration.issuer.audiences.clone();

        if wanted.iter().any(|audience| token.contains(audience)) {
            return Ok(());
        }

        wanted.sort();

        let wanted = match wanted.as_slice() {
            [one] => go::quote(one),
            many => format!("in {}", go::quote_list(many)),
        };

        Err(JwtError::Audience { wanted, token })
    }
}

/// Checks the time limits. A token without an expiry time counts as expired.
fn check_time(claims: &Tree, now: Timestamp) -> Result<(), JwtError> {
    let at = |name: &str| {
        let seconds = claims[name].as_f64().filter(|seconds| seconds.is_finite())?;

        // Casting a float saturates, and a time outside of the supported range is replaced by the latest one.
        Some(Timestamp::from_second(seconds as i64).unwrap_or(Timestamp::MAX))
    };

    let expires = at("exp").unwrap_or(Timestamp::UNIX_EPOCH);

    if expires < now {
        return Err(JwtError::Expired(expires));
    }

    match at("nbf").filter(|not_before| {
        now.saturating_add(LEEWAY)
            .is_ok_and(|latest| latest < *not_before)
    }) {
        Some(not_before) => Err(JwtError::NotYetValid { now, not_before }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
