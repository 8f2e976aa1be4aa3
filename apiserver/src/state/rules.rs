//! The rules that a server takes from its own flags and files, in a form in which servers can compare them.
//!
//! Only what decides a request counts. Paths, comments, timeouts and the credentials for a webhook may differ between hosts.
//! Servers of two versions compare their digests, so the digest of given rules must never change.

use super::config::ApiServerConfig;
use crate::config_files::AdmissionManifests;
use crate::filters::authentication::RequestHeaderConfig;
use access::AuthorizationMode;
use access::authn::AnonymousAuthConfig;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use json_tree::json;
use schema::Tree;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet};

/// The authentication, authorization and admission of one server. The default is that of a server without flags.
#[derive(Clone, Debug, Default)]
pub struct ServerRules {
    /// Of the rules that are read once.
    fixed: RuleDigests,
    /// They change while the server runs.
    manifests: AdmissionManifests,
}

/// A digest for each flag that has other rules than the default. That of a token file allows guessing weak tokens, so only
/// servers get to see it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleDigests(BTreeMap<String, String>);

impl ServerRules {
    /// The rules of a server with this configuration.
    pub fn of(config: &ApiServerConfig) -> Self {
        let remotes = &config.remotes;
        let issuers = remotes.issuers();
        let mut fixed = RuleDigests::default();

        if config.anonymous != AnonymousAuthConfig::default() {
            fixed.add("--anonymous-auth", &json!(config.anonymous));
        }

        if !issuers.is_empty() {
            fixed.add("--authentication-config", &json!(issuers));
        }

        if !remotes.file.is_empty() {
            fixed.add("--token-auth-file", &json!(remotes.file.entries()));
        }

        if let Some(url) = remotes.webhook_url() {
            fixed.add("--authentication-token-webhook-config-file", &json!(url));
        }

        if let Some(proxies) = &config.request_header {
            fixed.add("--requestheader-*", &of_proxies(proxies));
        }

        if config.authorizers != AuthorizationMode::DEFAULT {
            fixed.add("--authorization-config", &of_authorizers(config));
        }

        Self {
            fixed,
            manifests: config.admission_manifests.clone(),
        }
    }

    /// The digests of the rules that apply now.
    pub fn digests(&self) -> RuleDigests {
        let mut digests = self.fixed.clone();
        let mut objects = Vec::new();

        for folder in self.manifests.folders() {
            objects.extend(folder.objects().iter().cloned());
        }

        if !objects.is_empty() {
            digests.add("--admission-control-config-file", &Tree::Array(objects));
        }

        digests
    }
}

impl RuleDigests {
    /// The flags in which two servers differ.
    pub fn differences<'a>(&'a self, other: &'a Self) -> Vec<&'a str> {
        let flags: BTreeSet<&String> = self.0.keys().chain(other.0.keys()).collect();

        flags
            .into_iter()
            .filter(|flag| self.0.get(*flag) != other.0.get(*flag))
            .map(String::as_str)
            .collect()
    }

    fn add(&mut self, flag: &str, rules: &Tree) {
        let digest = Sha256::digest(rules.to_string());
        self.0.insert(flag.to_owned(), STANDARD.encode(digest));
    }
}

fn of_proxies(proxies: &RequestHeaderConfig) -> Tree {
    let authorities: BTreeSet<String> = proxies
        .authorities
        .iter()
        .map(|der| STANDARD.encode(der))
        .collect();
    let names: BTreeSet<&String> = proxies.allowed_names.iter().collect();

    json!({
        "authorities": authorities,
        "names": names,
        "username": proxies.username_headers,
        "uid": proxies.uid_headers,
        "groups": proxies.group_headers,
        "extra": proxies.extra_prefixes,
    })
}

fn of_authorizers(config: &ApiServerConfig) -> Tree {
    let rules = |mode: &AuthorizationMode| match mode {
        AuthorizationMode::Node => json!("Node"),
        AuthorizationMode::Rbac => json!("RBAC"),
        AuthorizationMode::AlwaysAllow => json!("AlwaysAllow"),
        AuthorizationMode::AlwaysDeny => json!("AlwaysDeny"),
        AuthorizationMode::Webhook(index) => config.authorization_webhooks.rules(*index),
    };

    config.authorizers.iter().map(rules).collect()
}
