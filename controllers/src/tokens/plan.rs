//! Decides what a Secret with the token of a service account needs, and when an unused token is removed.
//! Pure.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::{ObjectMetadata, ObjectView};
use jiff::civil::Date;
use jiff::{SignedDuration, Timestamp};
use json_tree::Value;
use serde::Deserialize;

use crate::views::WithTree;

/// The type of the Secrets.
pub(super) const TYPE: &str = "kubernetes.io/service-account-token";
const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
/// Label with the day on which the token was last used.
pub(super) const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
/// Label with the day from which on the token is invalid.
pub(super) const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";
const CA: &str = "ca.crt";
const NAMESPACE: &str = "namespace";
const TOKEN: &str = "token";

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Secret {
    metadata: ObjectMetadata,
    data: BTreeMap<String, String>,
}

impl ObjectView for Secret {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct ServiceAccount {
    metadata: ObjectMetadata,
    secrets: Vec<SecretReference>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct SecretReference {
    name: String,
}

impl ObjectView for ServiceAccount {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

impl ServiceAccount {
    /// Whether the account refers to a Secret. Older versions added each token that they created
    /// automatically.
    pub(super) fn lists(&self, secret: &str) -> bool {
        self.secrets.iter().any(|reference| reference.name == secret)
    }
}

impl Secret {
    /// Name of the account.
    pub(super) fn account(&self) -> &str {
        self.annotation(ACCOUNT_NAME)
    }

    /// Whether the Secret belongs to this account. A Secret without a uid belongs to any account of the name.
    pub(super) fn is_of(&self, account: &ServiceAccount) -> bool {
        let uid = self.annotation(ACCOUNT_UID);
        account.metadata.name == self.account() && (uid.is_empty() || uid == account.metadata.uid)
    }

    /// The id of the token in a Secret that was undeleted or restored. It is empty for other Secrets.
    pub(super) fn token_id(&self) -> &str {
        self.annotation("kontiki.local/token-id")
    }

    pub(super) fn token(&self) -> Option<String> {
        String::from_utf8(STANDARD.decode(self.data.get(TOKEN)?).ok()?).ok()
    }

    fn annotation(&self, name: &str) -> &str {
        self.metadata.annotations.get(name).map_or("", String::as_str)
    }

    fn has(&self, key: &str) -> bool {
        self.data.get(key).is_some_and(|value| !value.is_empty())
    }

    fn lacks(&self, root_ca: &str) -> bool {
        !self.has_ca(root_ca) || !self.has(NAMESPACE) || !self.has(TOKEN)
    }

    fn has_ca(&self, root_ca: &str) -> bool {
        root_ca.is_empty()
            || self
                .data
                .get(CA)
                .is_some_and(|value| *value == STANDARD.encode(root_ca))
    }
}

/// The next step for a Secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TokenAction {
    Nothing,
    /// The cache does not contain the account. Ask the server.
    CheckAccount,
    /// Write the missing data.
    Fill,
}

pub(super) fn plan(
    secret: &Secret,
    account: Option<&WithTree<ServiceAccount>>,
    root_ca: &str,
) -> TokenAction {
    match account {
        _ if secret.account().is_empty() => TokenAction::Nothing,
        Some(account) if secret.is_of(account) => {
            if secret.lacks(root_ca) {
                TokenAction::Fill
            } else {
                TokenAction::Nothing
            }
        }
        _ => TokenAction::CheckAccount,
    }
}

/// The Secret as if it had no token yet.
pub(super) fn without_token(secret: &WithTree<Secret>) -> Option<WithTree<Secret>> {
    let mut tree = secret.tree.clone();
    tree["data"][TOKEN] = "".into();
    json_tree::from_value(tree).ok()
}

/// The Secret with its missing data. `None` if no token can be created yet.
pub(super) fn filled(
    secret: &WithTree<Secret>,
    account: &ServiceAccount,
    root_ca: &str,
    token: impl FnOnce() -> Option<String>,
) -> Option<Value> {
    let mut tree = secret.tree.clone();
    let mut put = |key: &str, value: &str| tree["data"][key] = STANDARD.encode(value).into();

    if !secret.has_ca(root_ca) {
        put(CA, root_ca);
    }

    if !secret.has(NAMESPACE) {
        put(NAMESPACE, &secret.metadata.namespace);
    }

    if !secret.has(TOKEN) {
        put(TOKEN, &token()?);
    }

    tree["metadata"]["annotations"][ACCOUNT_NAME] = account.metadata.name.as_str().into();
    tree["metadata"]["annotations"][ACCOUNT_UID] = account.metadata.uid.as_str().into();
    Some(tree)
}

/// The decision about a token that may be unused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TokenCleanupAction {
    Keep,
    /// Mark it as invalid from this day on.
    Mark(String),
    Delete,
}

/// Decides about a token. `unused_max` is the time without use after which it is marked or deleted. Days are
/// compared as text, as upstream does.
pub(super) fn fate(
    secret: &Secret,
    account: Option<&ServiceAccount>,
    mounted: bool,
    now: Timestamp,
    unused_max: SignedDuration,
) -> TokenCleanupAction {
    let day = |time: Timestamp| time.strftime("%Y-%m-%d").to_string();
    let edge = day(now - unused_max);
    let label = |name: &str| secret.metadata.labels.get(name).map(String::as_str);

    let is_old = secret
        .metadata
        .creation_timestamp
        .is_some_and(|created| created < now - unused_max);

    let is_used = label(LAST_USED).is_some_and(|used| !is_day(used) || used >= edge.as_str());

    // If the account does not refer to the Secret, a user created it and may still need it.
    let is_listed =
        account.is_some_and(|account| secret.is_of(account) && account.lists(&secret.metadata.name));

    if !is_old || is_used || secret.metadata.deleting() || !is_listed || mounted {
        return TokenCleanupAction::Keep;
    }

    match label(INVALID_SINCE).filter(|since| is_day(since)) {
        None => TokenCleanupAction::Mark(day(now)),
        Some(since) if since >= edge.as_str() => TokenCleanupAction::Keep,
        Some(_) => TokenCleanupAction::Delete,
    }
}

fn is_day(text: &str) -> bool {
    Date::strptime("%Y-%m-%d", text).is_ok()
}

/// The earliest time at which recording had certainly begun, which is the end of its first day.
pub(super) fn tracked_since(day: &str) -> Option<Timestamp> {
    let next = Date::strptime("%Y-%m-%d", day).ok()?.tomorrow().ok()?;

    next.to_zoned(jiff::tz::TimeZone::UTC)
        .ok()
        .map(|zoned| zoned.timestamp())
}

/// Whether a pod's spec refers to a Secret anywhere. Similar fields count as well, because deleting a token
/// in use is worse than keeping an unused one.
pub(super) fn names_secret(spec: &Value, secret: &str) -> bool {
    match spec {
        Value::Array(items) => items.iter().any(|item| names_secret(item, secret)),
        Value::Object(fields) => fields.iter().any(|(key, value)| match key.as_str() {
            "secretName" => value == secret,
            "secretRef" | "secretKeyRef" | "secret" | "nodePublishSecretRef" => {
                value["name"] == secret || value["secretName"] == secret
            }
            "imagePullSecrets" => value
                .as_array()
                .is_some_and(|list| list.iter().any(|reference| reference["name"] == secret)),
            _ => names_secret(value, secret),
        }),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    fn secret(annotations: Value, data: Value) -> WithTree<Secret> {
        let metadata = json!({"name": "s", "namespace": "ns", "uid": "u", "annotations": annotations});
        json_tree::from_value(json!({"metadata": metadata, "data": data})).expect("a Secret")
    }

    fn account(uid: &str) -> WithTree<ServiceAccount> {
        let metadata = json!({"name": "a", "namespace": "ns", "uid": uid});
        json_tree::from_value(json!({"metadata": metadata, "secrets": [{"name": "s"}]})).expect("an account")
    }

    #[test]
    fn a_secret_is_filled_once_and_checked_without_its_account() {
        let bare = secret(json!({ACCOUNT_NAME: "a"}), json!({}));
        assert_eq!(plan(&bare, Some(&account("1")), "CA"), TokenAction::Fill);
        assert_eq!(plan(&bare, None, "CA"), TokenAction::CheckAccount);

        assert_eq!(
            plan(&secret(json!({}), json!({})), None, "CA"),
            TokenAction::Nothing
        );

        let filled = filled(&bare, &account("1"), "CA", || Some("T".to_owned())).expect("a token");

        assert_eq!(
            filled["data"],
            json!({"ca.crt": "Q0E=", "namespace": "bnM=", "token": "VA=="})
        );

        let done: WithTree<Secret> = json_tree::from_value(filled).expect("a Secret");
        assert_eq!(plan(&done, Some(&account("1")), "CA"), TokenAction::Nothing);
        assert_eq!(plan(&done, Some(&account("1")), "other"), TokenAction::Fill);

        assert_eq!(
            plan(&done, Some(&account("2")), "CA"),
            TokenAction::CheckAccount,
            "another account of the same name"
        );

        assert_eq!(
            super::filled(&done, &account("1"), "CA", || None).as_ref(),
            Some(&done.tree)
        );

        assert_eq!(super::filled(&bare, &account("1"), "CA", || None), None);
    }

    #[test]
    fn an_unused_token_is_marked_and_later_deleted() {
        let now: Timestamp = "2026-06-15T12:00:00Z".parse().expect("a time");
        let year = SignedDuration::from_hours(365 * 24);

        let check = |labels: Value, created: &str, listed: bool, mounted: bool, want: TokenCleanupAction| {
            let metadata = json!({
                "name": "s", "namespace": "ns", "labels": labels, "creationTimestamp": created,
                "annotations": {ACCOUNT_NAME: "a"},
            });

            let secret: Secret = json_tree::from_value(json!({"metadata": metadata})).expect("a Secret");
            let account = account("1");
            let account = listed.then_some(&*account);

            assert_eq!(
                fate(&secret, account, mounted, now, year),
                want,
                "{labels} {created}"
            );
        };

        let old = "2024-01-01T00:00:00Z";
        let new = "2025-07-01T00:00:00Z";
        let marked = TokenCleanupAction::Mark("2026-06-15".to_owned());
        check(json!({}), old, true, false, marked.clone());
        check(json!({}), new, true, false, TokenCleanupAction::Keep);
        check(json!({}), old, false, false, TokenCleanupAction::Keep);
        check(json!({}), old, true, true, TokenCleanupAction::Keep);

        check(
            json!({LAST_USED: "2025-06-15"}),
            old,
            true,
            false,
            TokenCleanupAction::Keep,
        );

        check(json!({LAST_USED: "2025-06-14"}), old, true, false, marked.clone());

        check(
            json!({LAST_USED: "lately"}),
            old,
            true,
            false,
            TokenCleanupAction::Keep,
        );

        check(json!({INVALID_SINCE: "whenever"}), old, true, false, marked);

        check(
            json!({INVALID_SINCE: "2025-06-15"}),
            old,
            true,
            false,
            TokenCleanupAction::Keep,
        );

        check(
            json!({INVALID_SINCE: "2025-06-14"}),
            old,
            true,
            false,
            TokenCleanupAction::Delete,
        );
    }

    #[test]
    fn secrets_are_found_in_all_parts_of_a_pod() {
        for spec in [
            json!({"volumes": [{"name": "v", "secret": {"secretName": "s"}}]}),
            json!({"volumes": [{"projected": {"sources": [{"secret": {"name": "s"}}]}}]}),
            json!({"volumes": [{"azureFile": {"secretName": "s"}}]}),
            json!({"containers": [{"envFrom": [{"secretRef": {"name": "s"}}]}]}),
            json!({"initContainers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}]}]}),
            json!({"imagePullSecrets": [{"name": "s"}]}),
        ] {
            assert!(names_secret(&spec, "s"), "{spec}");
            assert!(!names_secret(&spec, "v"), "{spec}");
        }
    }

    #[test]
    fn recording_counts_from_the_next_day() {
        assert_eq!(
            tracked_since("2026-01-31").map(|at| at.to_string()).as_deref(),
            Some("2026-02-01T00:00:00Z")
        );

        assert_eq!(tracked_since("January"), None);
    }
}
