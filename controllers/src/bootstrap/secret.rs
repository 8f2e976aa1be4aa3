//! The fields of a bootstrap token's Secret.
//!
//! Upstream: `k8s.io/cluster-bootstrap/util/secrets`.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::{ObjectMetadata, ObjectView};
use jiff::Timestamp;
use serde::Deserialize;

/// The type of the Secrets.
pub(crate) const TYPE: &str = "bootstrap.kubernetes.io/token";
/// The only namespace in which they are valid.
pub(crate) const NAMESPACE: &str = "kube-system";
const NAME_PREFIX: &str = "bootstrap-token-";
const ID_BYTES: usize = 6;

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct BootstrapTokenSecret {
    pub(crate) metadata: ObjectMetadata,
    data: BTreeMap<String, String>,
}

impl ObjectView for BootstrapTokenSecret {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

/// The time until a token expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TokenExpiry {
    Never,
    In(Duration),
    /// The token has expired, or its expiration is not a time.
    Expired,
}

impl BootstrapTokenSecret {
    /// A decoded value, or an empty text if it is missing.
    fn value(&self, key: &str) -> String {
        let decoded = self
            .data
            .get(key)
            .and_then(|encoded| STANDARD.decode(encoded).ok());

        decoded
            .and_then(|bytes| String::from_utf8(bytes).ok())
            .unwrap_or_default()
    }

    pub(crate) fn expiry(&self, now: Timestamp) -> TokenExpiry {
        match self.value("expiration").as_str() {
            "" => TokenExpiry::Never,
            text => match text
                .parse::<Timestamp>()
                .map(|at| Duration::try_from(at.duration_since(now)))
            {
                Ok(Ok(left)) if !left.is_zero() => TokenExpiry::In(left),
                _ => TokenExpiry::Expired,
            },
        }
    }

    /// Id and secret, if the token allows signing.
    pub(crate) fn signing(&self, now: Timestamp) -> Option<(String, String)> {
        let named = self.metadata.name.strip_prefix(NAME_PREFIX)?;

        let is_id = named.len() == ID_BYTES
            && named
                .bytes()
                .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());

        let id = self.value("token-id");
        let secret = self.value("token-secret");

        let is_allowed =
            self.value("usage-bootstrap-signing") == "true" && self.expiry(now) != TokenExpiry::Expired;

        (is_id && id == named && !secret.is_empty() && is_allowed).then_some((id, secret))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use json_tree::json;

    /// A Secret from the text `NAME KEY=VALUE …`.
    pub(crate) fn secret(text: &str) -> BootstrapTokenSecret {
        let (name, fields) = text.split_once(' ').unwrap_or((text, ""));

        let data: BTreeMap<&str, String> = fields
            .split_whitespace()
            .filter_map(|field| field.split_once('='))
            .map(|(key, value)| (key, STANDARD.encode(value)))
            .collect();

        let tree = json!({"metadata": {"name": name, "namespace": NAMESPACE, "uid": "u"}, "data": data});
        json_tree::from_value(tree).expect("a Secret")
    }

    pub(crate) fn now() -> Timestamp {
        "2026-01-02T03:04:05Z".parse().expect("a time")
    }

    #[test]
    fn a_token_expires_at_its_expiration() {
        let check = |value: &str, want: TokenExpiry| {
            assert_eq!(
                secret(&format!("x expiration={value}")).expiry(now()),
                want,
                "{value}"
            );
        };

        check("", TokenExpiry::Never);
        check("2026-01-02T03:04:15Z", TokenExpiry::In(Duration::from_secs(10)));
        check("2026-01-02T03:04:05Z", TokenExpiry::Expired);
        check("2025-01-02T03:04:05Z", TokenExpiry::Expired);
        check("soon", TokenExpiry::Expired);
    }

    #[test]
    fn only_complete_tokens_with_the_usage_sign() {
        let whole = "token-id=abcdef token-secret=s usage-bootstrap-signing=true";

        let check =
            |text: String, want: bool| assert_eq!(secret(&text).signing(now()).is_some(), want, "{text}");

        check(format!("bootstrap-token-abcdef {whole}"), true);
        check(format!("bootstrap-token-abcdeg {whole}"), false);
        check(format!("token-abcdef {whole}"), false);

        check(
            format!("bootstrap-token-abcdef {whole} expiration=2020-01-01T00:00:00Z"),
            false,
        );

        check(
            format!("bootstrap-token-abcdef {whole} usage-bootstrap-signing=no"),
            false,
        );

        check(
            "bootstrap-token-abcdef token-id=abcdef usage-bootstrap-signing=true".to_owned(),
            false,
        );
    }
}
