//! Legacy tokens, which are stored in Secrets of type `kubernetes.io/service-account-token`. They do not expire. Such a
//! token is valid as long as the Secret contains it and the service account exists.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::claims::BoundObjectRef;
use crate::Tree;
use crate::user::{UserInfo, service_account_username};

/// The issuer of these tokens.
pub const ISSUER: &str = "kubernetes/serviceaccount";
/// Label of a Secret with the day on which its token was last used.
pub const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
/// Label of a Secret with the day since which its token is no longer accepted.
pub const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";
/// Warning for clients that use a token which was created automatically for the account.
pub const AUTO_GENERATED: &str = "Use tokens from the TokenRequest API or manually created secret-based tokens instead of auto-generated secret-based tokens.";

/// The claims of a token in a Secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SecretClaims {
    iss: String,
    #[serde(rename = "kubernetes.io/serviceaccount/namespace")]
    pub(super) namespace: String,
    #[serde(rename = "kubernetes.io/serviceaccount/secret.name")]
    pub(super) secret: String,
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.name")]
    pub(super) account: String,
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.uid")]
    pub(super) uid: String,
    pub(super) sub: String,
    /// Tokens of this server have no audience. Tokens signed by other software may have some.
    #[serde(skip_serializing)]
    aud: Option<Tree>,
    /// Makes the token differ from an earlier one of the same Secret and account. Verifiers ignore it.
    #[serde(skip_serializing_if = "String::is_empty", skip_deserializing)]
    jti: String,
}

impl Default for SecretClaims {
    fn default() -> SecretClaims {
        SecretClaims::new("", &BoundObjectRef::default(), "")
    }
}

/// The Secret of a verified token.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the name of the Secret needs no explanation")]
pub struct LegacyTokenSecret {
    pub namespace: String,
    pub name: String,
    /// Whether the service account lists the Secret, as it does for tokens that were created automatically.
    pub auto_generated: bool,
    /// The day on which the token was last used, or empty.
    pub last_used: String,
}

impl LegacyTokenSecret {
    /// Returns the day (`YYYY-MM-DD`) to store as the last use, unless it is stored already. A stored day of tomorrow
    /// is accepted, because the clocks of servers may differ.
    pub fn day_to_note(&self, now: Timestamp) -> Option<String> {
        let day = |time: Timestamp| time.strftime("%Y-%m-%d").to_string();
        let today = day(now);
        let tomorrow = day(now + SignedDuration::from_hours(24));
        (self.last_used != today && self.last_used != tomorrow).then_some(today)
    }
}

/// A pinned view of the complete objects that these tokens refer to.
pub trait SecretObjects {
    /// Returns a Secret.
    fn whole_secret(&self, namespace: &str, name: &str) -> Option<Tree>;
    /// Returns a service account.
    fn whole_account(&self, namespace: &str, name: &str) -> Option<Tree>;
}

impl SecretClaims {
    /// Creates the claims of a service account's token in the Secret `secret`.
    pub fn new(namespace: &str, account: &BoundObjectRef, secret: &str) -> SecretClaims {
        SecretClaims {
            iss: ISSUER.to_owned(),
            namespace: namespace.to_owned(),
            secret: secret.to_owned(),
            account: account.name.clone(),
            uid: account.uid.clone(),
            sub: service_account_username(namespace, &account.name),
            aud: None,
            jti: String::new(),
        }
    }

    /// Gives the token an id, unless that is empty.
    #[must_use]
    pub fn with_id(self, id: &str) -> SecretClaims {
        SecretClaims {
            jti: id.to_owned(),
            ..self
        }
    }

    /// Returns the user that the token identifies.
    pub fn user(&self) -> UserInfo {
        UserInfo::service_account(&self.namespace, &self.account, &self.uid)
    }

    /// Returns the payload of the token.
    pub fn payload(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("claims are plain strings")
    }

    /// Reads a payload with a verified signature.
    pub(crate) fn from_payload(payload: &[u8]) -> Option<SecretClaims> {
        serde_json::from_slice(payload).ok()
    }

    /// Returns the audiences of the token. Most tokens have none; they are valid for the API server's own audiences.
    pub(crate) fn audiences(&self) -> Option<Vec<String>> {
        let texts = |list: &[Tree]| list.iter().filter_map(Tree::as_str).map(str::to_owned).collect();

        let named: Vec<String> = match self.aud.as_ref()? {
            Tree::String(one) => vec![one.clone()],
            Tree::Array(many) => texts(many),
            _ => Vec::new(),
        };

        Some(named).filter(|named| !named.is_empty())
    }
}
