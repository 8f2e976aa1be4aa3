//! Verification of tokens: signature, issuer, audience, time limits and the objects they are bound to.

use jiff::{SignedDuration, Timestamp};
use values::go;

use super::claims::{self, BoundObjectRef, BoundTo, TokenClaims};
use super::jws::CompactJws;
use super::legacy::{self, LegacyTokenSecret, SecretClaims, SecretObjects};
use super::signer::ServiceAccountSigner;
use crate::Tree;
use crate::credential_uses::CredentialUse;
use crate::pki::token_key::TokenAlgorithm;
use crate::user::split_service_account;

/// Allowed difference between clocks. A token also remains valid for this long after its object was marked for
/// deletion.
const LEEWAY: SignedDuration = SignedDuration::from_mins(1);

/// The reason why a token is refused. Clients see the message in a TokenReview.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenVerifyError {
    /// The token was not issued by this cluster. Another authenticator may accept it.
    #[error("invalid bearer token")]
    NotOurs,
    /// The signing key has another id.
    #[error("invalid signature, no keys found")]
    NoKey,
    /// The key did not sign the token.
    #[error("go-jose/go-jose: error in cryptographic primitive")]
    Signature,
    /// The token has none of the accepted audiences.
    #[error("token audiences {} is invalid for the target audiences {}", go::quote_list(.token), go::quote_list(.wanted))]
    Audience {
        /// The audiences of the token.
        token: Vec<String>,
        /// The accepted audiences.
        wanted: Vec<String>,
    },
    /// The token has expired.
    #[error("service account token has expired")]
    Expired,
    /// The token is not valid yet.
    #[error("service account token is not valid yet")]
    NotYetValid,
    /// The issue time is in the future.
    #[error("service account token is issued in the future")]
    IssuedInFuture,
    /// The service account does not exist.
    #[error("serviceaccounts {} not found", go::quote(.name))]
    AccountNotFound {
        /// The name of the service account.
        name: String,
    },
    /// The service account was deleted.
    #[error("service account {namespace}/{name} has been deleted")]
    AccountDeleted {
        /// The namespace of the service account.
        namespace: String,
        /// The name of the service account.
        name: String,
    },
    /// The object was replaced by another one with the same name.
    #[error("{kind} UID ({stored}) does not match {claim} ({claimed})")]
    OtherUid {
        /// One of `service account`, `pod`, `secret` and `node`.
        kind: &'static str,
        /// The name of the claim in the message.
        claim: &'static str,
        /// The uid of the stored object.
        stored: String,
        /// The uid in the token.
        claimed: String,
    },
    /// The object that the token is bound to does not exist.
    #[error("service account token has been invalidated")]
    Invalidated,
    /// The Secret with the token does not exist.
    #[error("Token has been invalidated")]
    SecretGone,
    /// The Secret contains another token.
    #[error("Token does not match server's copy")]
    SecretDiffers,
    /// The service account of a token in a Secret is being deleted.
    #[error("ServiceAccount {namespace}/{name} has been deleted")]
    AccountBeingDeleted {
        /// The namespace of the service account.
        namespace: String,
        /// The name of the service account.
        name: String,
    },
    /// The service account was replaced by another one with the same name.
    #[error("ServiceAccount UID ({stored}) does not match claim ({claimed})")]
    AccountReplaced {
        /// The uid of the stored service account.
        stored: String,
        /// The uid in the token.
        claimed: String,
    },
    /// The token in a Secret was marked as invalid because it had not been used for a long time.
    #[error("the token in secret {}/{} for service account {}/{account} has been marked invalid. Use tokens from the TokenRequest API or manually created secret-based tokens, or remove the '{}' label from the secret to temporarily allow use of this token", secret.namespace, secret.name, secret.namespace, legacy::INVALID_SINCE)]
    MarkedInvalid {
        /// The Secret with the token.
        secret: Box<LegacyTokenSecret>,
        /// The name of the service account.
        account: String,
    },
    /// A claim of a token in a Secret is missing.
    #[error("{claim} claim is missing")]
    MissingClaim {
        /// The name of the claim.
        claim: &'static str,
    },
    /// The subject of a token in a Secret is not its service account.
    #[error("sub claim is invalid")]
    WrongSubject,
}

/// A token with a verified signature.
#[derive(Clone, Debug)]
pub(crate) enum SignedClaims {
    /// A token that expires.
    Bound(TokenClaims),
    /// A token that is stored in a Secret.
    Legacy(SecretClaims),
}

/// The fields of a stored object that decide whether a token bound to it is valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BoundObject {
    /// The uid of the object.
    pub uid: String,
    /// The `deletionTimestamp` of the object.
    pub deleted: Option<Timestamp>,
}

impl BoundObject {
    fn is_gone(&self, now: Timestamp) -> bool {
        self.deleted.is_some_and(|deleted| deleted < now - LEEWAY)
    }
}

/// A pinned view of the objects that tokens are bound to.
pub trait BoundObjects {
    /// Returns a service account.
    fn service_account(&self, namespace: &str, name: &str) -> Option<BoundObject>;
    /// Returns a pod.
    fn pod(&self, namespace: &str, name: &str) -> Option<BoundObject>;
    /// Returns a Secret.
    fn secret(&self, namespace: &str, name: &str) -> Option<BoundObject>;
    /// Returns a node.
    fn node(&self, name: &str) -> Option<BoundObject>;
}

/// A valid token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedToken {
    /// The claims of the token.
    pub claims: TokenClaims,
    /// The audiences that are both in the token and accepted.
    pub audiences: Vec<String>,
}

/// Verifies the tokens of this cluster.
#[derive(Clone)]
pub struct TokenVerifier {
    signer: ServiceAccountSigner,
    issuers: Vec<String>,
    audiences: Vec<String>,
}

impl TokenVerifier {
    /// Creates a verifier for the tokens that `signer` signs with this issuer. `audiences` are those of the API server.
    pub fn new(signer: ServiceAccountSigner, issuer: &str, audiences: &[String]) -> TokenVerifier {
        TokenVerifier {
            signer,
            issuers: vec![issuer.to_owned()],
            audiences: audiences.to_vec(),
        }
    }

    /// Also accepts the tokens that the signer has signed for these issuers.
    #[must_use]
    pub fn with_earlier(mut self, issuers: &[String]) -> TokenVerifier {
        self.issuers.extend_from_slice(issuers);
        self
    }

    /// Returns the audiences that the API server accepts.
    pub fn audiences(&self) -> &[String] {
        &self.audiences
    }

    /// Verifies a token for one of the audiences in `wanted`. If it is empty, the API server's own apply.
    pub fn verify(
        &self,
        token: &str,
        wanted: &[String],
        now: Timestamp,
        objects: &dyn BoundObjects,
    ) -> Result<VerifiedToken, TokenVerifyError> {
        match self.check_signature(token)? {
            SignedClaims::Bound(claims) => {
                let audiences = self.check_claims(&claims, wanted, now, objects)?;
                Ok(VerifiedToken { claims, audiences })
            }
            SignedClaims::Legacy(_) => Err(TokenVerifyError::NotOurs),
        }
    }

    /// Checks the parts of a token that depend on the time and on stored objects. Returns the audiences that are both
    /// in the token and accepted.
    pub(crate) fn check_claims(
        &self,
        claims: &TokenClaims,
        wanted: &[String],
        now: Timestamp,
        objects: &dyn BoundObjects,
    ) -> Result<Vec<String>, TokenVerifyError> {
        let audiences = self.common(&claims.audiences, wanted)?;
        check_time(claims, now)?;
        check_bound(claims, now, objects)?;
        Ok(audiences)
    }

    /// Returns the audiences that are both in the token (`named`) and accepted (`wanted`, or the API server's own).
    pub(crate) fn common(
        &self,
        named: &[String],
        wanted: &[String],
    ) -> Result<Vec<String>, TokenVerifyError> {
        let wanted = if wanted.is_empty() {
            &self.audiences
        } else {
            wanted
        };

        let common: Vec<String> = named
            .iter()
            .filter(|audience| wanted.contains(audience))
            .cloned()
            .collect();

        if common.is_empty() {
            return Err(TokenVerifyError::Audience {
                token: named.to_vec(),
                wanted: wanted.to_vec(),
            });
        }

        Ok(common)
    }

    /// Verifies the signature, which depends only on the token and the key.
    pub(crate) fn check_signature(&self, token: &str) -> Result<SignedClaims, TokenVerifyError> {
        let token = CompactJws::parse(token).ok_or(TokenVerifyError::NotOurs)?;
        let issuer = claims::peek_issuer(&token.payload).unwrap_or_default();
        let is_legacy = issuer == legacy::ISSUER;
        let algorithm = TokenAlgorithm::from_name(&token.header.alg).ok_or(TokenVerifyError::NotOurs)?;

        if (!self.issuers.contains(&issuer) && !is_legacy) || !token.header.crit.is_empty() {
            return Err(TokenVerifyError::NotOurs);
        }

        let mut keys = self.signer.trusted();
        let is_rotating = keys.len() > 1;
        keys.retain(|key| token.header.kid.is_empty() || key.id_for(algorithm) == token.header.kid);
        let key = keys
            .iter()
            .find(|key| key.verify(algorithm, token.signed, &token.signature));

        let key = key.ok_or(if keys.is_empty() {
            TokenVerifyError::NoKey
        } else {
            TokenVerifyError::Signature
        })?;

        let signed = if is_legacy {
            SecretClaims::from_payload(&token.payload).map(SignedClaims::Legacy)
        } else {
            TokenClaims::from_payload(&token.payload).map(SignedClaims::Bound)
        };

        if is_rotating && let Some(SignedClaims::Bound(claims)) = &signed {
            self.signer.sightings().note(sighting(claims, key.id()));
        }

        signed.ok_or(TokenVerifyError::NotOurs)
    }
}

fn sighting(claims: &TokenClaims, key: &str) -> CredentialUse {
    let account = format!("service account {}/{}", claims.namespace, claims.account.name);

    let (client, pod) = match &claims.bound {
        BoundTo::Pod { pod, .. } => (format!("{account} in pod {}", pod.name), Some(pod.uid.clone())),
        _ => (account, None),
    };

    let expires = Timestamp::from_second(claims.expires).unwrap_or(Timestamp::MAX);

    CredentialUse {
        client,
        signer: key.to_owned(),
        expires,
        pod,
    }
}

fn check_time(claims: &TokenClaims, now: Timestamp) -> Result<(), TokenVerifyError> {
    let early = (now - LEEWAY).as_second();
    let late = (now + LEEWAY).as_second();

    if late < claims.not_before {
        return Err(TokenVerifyError::NotYetValid);
    }

    if early > claims.expires {
        return Err(TokenVerifyError::Expired);
    }

    if late < claims.issued {
        return Err(TokenVerifyError::IssuedInFuture);
    }

    Ok(())
}

fn check_bound(
    claims: &TokenClaims,
    now: Timestamp,
    objects: &dyn BoundObjects,
) -> Result<(), TokenVerifyError> {
    let TokenClaims {
        namespace, account, ..
    } = claims;

    let stored = objects.service_account(namespace, &account.name);

    let stored = stored.ok_or_else(|| TokenVerifyError::AccountNotFound {
        name: account.name.clone(),
    })?;

    same_uid("service account", "claim", &stored, account)?;

    if stored.is_gone(now) {
        return Err(TokenVerifyError::AccountDeleted {
            namespace: namespace.clone(),
            name: account.name.clone(),
        });
    }

    let check = |kind, claim, stored: Option<BoundObject>, reference: &BoundObjectRef| {
        let stored = stored.ok_or(TokenVerifyError::Invalidated)?;
        same_uid(kind, claim, &stored, reference)?;

        if stored.is_gone(now) {
            Err(TokenVerifyError::Invalidated)
        } else {
            Ok(())
        }
    };

    match &claims.bound {
        BoundTo::Account => Ok(()),
        BoundTo::Secret(secret) => {
            let stored = objects.secret(namespace, &secret.name);
            check("secret", "service account secret ref claim", stored, secret)
        }
        BoundTo::Pod { pod, .. } => check(
            "pod",
            "service account pod ref claim",
            objects.pod(namespace, &pod.name),
            pod,
        ),
        BoundTo::Node(node) => check(
            "node",
            "service account node ref claim",
            objects.node(&node.name),
            node,
        ),
    }
}

fn same_uid(
    kind: &'static str,
    claim: &'static str,
    stored: &BoundObject,
    reference: &BoundObjectRef,
) -> Result<(), TokenVerifyError> {
    if stored.uid == reference.uid {
        return Ok(());
    }

    Err(TokenVerifyError::OtherUid {
        kind,
        claim,
        stored: stored.uid.clone(),
        claimed: reference.uid.clone(),
    })
}

/// Checks that the Secret contains this legacy token and that the service account has not been replaced.
pub(crate) fn check_legacy(
    claims: &SecretClaims,
    token: &str,
    objects: &dyn SecretObjects,
) -> Result<LegacyTokenSecret, TokenVerifyError> {
    check_legacy_claims(claims)?;

    let secret = objects
        .whole_secret(&claims.namespace, &claims.secret)
        .filter(|secret| !is_deleted(secret));

    let secret = secret.ok_or(TokenVerifyError::SecretGone)?;

    if !holds(&secret, token) {
        return Err(TokenVerifyError::SecretDiffers);
    }

    let account = objects.whole_account(&claims.namespace, &claims.account);

    let account = account.ok_or_else(|| TokenVerifyError::AccountNotFound {
        name: claims.account.clone(),
    })?;

    if is_deleted(&account) {
        let namespace = claims.namespace.clone();
        let name = claims.account.clone();
        return Err(TokenVerifyError::AccountBeingDeleted { namespace, name });
    }

    let uid = account["metadata"]["uid"].as_str().unwrap_or_default();

    if uid != claims.uid {
        return Err(TokenVerifyError::AccountReplaced {
            stored: uid.to_owned(),
            claimed: claims.uid.clone(),
        });
    }

    let label = |name: &str| {
        secret["metadata"]["labels"][name]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };

    let listed = account["secrets"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();

    let token_secret = LegacyTokenSecret {
        namespace: claims.namespace.clone(),
        name: claims.secret.clone(),
        auto_generated: listed
            .iter()
            .any(|reference| reference["name"] == claims.secret.as_str()),
        last_used: label(legacy::LAST_USED),
    };

    if label(legacy::INVALID_SINCE).is_empty() {
        return Ok(token_secret);
    }

    Err(TokenVerifyError::MarkedInvalid {
        secret: Box::new(token_secret),
        account: claims.account.clone(),
    })
}

fn check_legacy_claims(claims: &SecretClaims) -> Result<(), TokenVerifyError> {
    let missing = [
        (&claims.sub, "sub"),
        (&claims.namespace, "namespace"),
        (&claims.secret, "secretName"),
        (&claims.account, "serviceAccountName"),
        (&claims.uid, "serviceAccountUID"),
    ];

    if let Some((_, claim)) = missing.iter().find(|(value, _)| value.is_empty()) {
        return Err(TokenVerifyError::MissingClaim { claim });
    }

    match split_service_account(&claims.sub) {
        Some((namespace, name)) if namespace == claims.namespace && name == claims.account => Ok(()),
        _ => Err(TokenVerifyError::WrongSubject),
    }
}

fn is_deleted(object: &Tree) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

fn holds(secret: &Tree, token: &str) -> bool {
    use aws_lc_rs::constant_time::verify_slices_are_equal;
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    let stored = STANDARD
        .decode(secret["data"]["token"].as_str().unwrap_or_default())
        .unwrap_or_default();

    verify_slices_are_equal(&stored, token.as_bytes()).is_ok()
}
