//! What an Ingress means for the other Ingresses of its hosts. ingress-nginx merges all of them into one server, and authors
//! rely on that.
//!
//! Upstream: `k8s.io/ingress-nginx/internal/ingress/controller`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use json_tree::Value;
use netproxy::views::{UntypedObject, items, text};

use super::claims;
use super::meaning::{self, AnnotationMeaning, NGINX};

/// The annotation with the namespaces that may have rules for the hosts of an Ingress.
pub const SHARED_WITH: &str = "kontiki.local/share-hosts-with";

/// Stands for all namespaces in [`SHARED_WITH`], and after the slash for the rules without a host.
pub const ANY: &str = "*";

/// It depends on nothing but the Ingress, so it is computed once for each version.
#[derive(Debug, Default)]
pub struct IngressTraits {
    /// The annotations that refuse some clients, with their values.
    pub restrictions: BTreeSet<(String, String)>,
    /// Whether it makes regular expressions of the paths of its hosts.
    pub has_patterns: bool,
    pub has_canary: bool,
    pub has_client_auth: bool,
    /// Whether it has a Secret for the connections to backends.
    pub has_backend_secret: bool,
    /// An unsupported annotation that is meant to protect all paths of its hosts.
    pub host_guard: Option<String>,
    /// The admitted namespaces, each with the topics under which the claims for its hosts are filed.
    guests: BTreeMap<String, Arc<BTreeSet<String>>>,
}

impl IngressTraits {
    pub fn of(ingress: &UntypedObject) -> Self {
        let annotations = meaning::for_controllers(ingress);

        let of_nginx = |name: &str| {
            let value = annotations.get(format!("{NGINX}{name}").as_str());
            value.copied().filter(|value| !value.is_empty())
        };

        let mut restrictions = BTreeSet::new();

        for (name, value) in &annotations {
            if AnnotationMeaning::of(name, value) == AnnotationMeaning::Restriction {
                restrictions.insert((name.to_string(), value.to_string()));
            }
        }

        // Other controllers have Ingresses without paths that only hold the settings of a host.
        let has_bare_host = items(&ingress.spec["rules"])
            .iter()
            .any(|rule| paths_of(rule).is_empty());

        let host_guard = restrictions
            .iter()
            .map(|(name, _)| name)
            .find(|name| meaning::guards_host(name) || (has_bare_host && !name.starts_with(NGINX)))
            .cloned();

        Self {
            has_patterns: of_nginx("rewrite-target").is_some()
                || of_nginx("use-regex").and_then(meaning::boolean) == Some(true),
            has_canary: of_nginx("canary").is_some_and(|value| meaning::boolean(value) != Some(false)),
            has_client_auth: of_nginx("auth-tls-secret").is_some(),
            has_backend_secret: of_nginx("proxy-ssl-secret").is_some(),
            restrictions,
            host_guard,
            guests: guests(ingress),
        }
    }

    /// The groups of the cache in which other plans look for the Ingress. An ordinary one is in none, so that its changes
    /// repeat no other plan.
    pub fn groups(&self, ingress: &UntypedObject) -> Vec<String> {
        let mut groups = Vec::new();

        if self.has_patterns || self.has_canary || self.has_backend_secret || !self.restrictions.is_empty() {
            groups.extend(hosts(ingress).into_iter().map(host_group));
        }

        if !self.guests.is_empty() {
            groups.push(sharing_group(&ingress.metadata.namespace));
        }

        groups
    }

    /// Whether it admits a namespace to a host, or to a wildcard or a name that overlaps it.
    pub fn admits(&self, namespace: &str, host: &str) -> bool {
        let mut shared = [namespace, ANY]
            .into_iter()
            .filter_map(|name| self.guests.get(name));
        shared.any(|topics| {
            claims::overlapping(host)
                .iter()
                .any(|topic| topics.contains(topic))
        })
    }

    /// Whether it has a restriction that another Ingress lacks.
    pub fn is_stricter_than(&self, other: &Self) -> bool {
        !self.restrictions.is_subset(&other.restrictions)
    }
}

/// The group of the Ingresses that affect the others of a host.
pub fn host_group(host: &str) -> String {
    format!("host={host}")
}

/// The group of the Ingresses of a namespace that admit other namespaces.
pub fn sharing_group(namespace: &str) -> String {
    format!("sharing={namespace}")
}

/// The hosts for which an Ingress has rules. A default backend counts as a rule without a host.
pub fn hosts(ingress: &UntypedObject) -> BTreeSet<&str> {
    let named = items(&ingress.spec["rules"])
        .iter()
        .map(|rule| text(&rule["host"]));
    let has_default = ingress.spec["defaultBackend"].is_object();

    named.chain(has_default.then_some("")).collect()
}

/// The hosts of the rules, the aliases and the certificates of an Ingress.
pub fn named_hosts(ingress: &UntypedObject) -> BTreeSet<&str> {
    let mut hosts = hosts(ingress);
    hosts.extend(aliases(ingress));
    hosts.extend(secured(ingress).flat_map(hosts_of));
    hosts
}

/// The names in the annotation `server-alias` that can be hosts. nginx also takes regular expressions there.
pub fn aliases(ingress: &UntypedObject) -> Vec<&str> {
    let annotations = meaning::for_controllers(ingress);
    let value = annotations.get(format!("{NGINX}server-alias").as_str()).copied();

    let is_host = |alias: &&str| {
        let name = alias.strip_prefix("*.").unwrap_or(alias);
        let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.');
        name.len() <= 253 && name.starts_with(char::is_alphanumeric) && name.bytes().all(is_plain)
    };

    value
        .unwrap_or_default()
        .split([',', ' '])
        .filter(is_host)
        .collect()
}

/// The entries of `spec.tls` that name a Secret.
pub fn secured(ingress: &UntypedObject) -> impl Iterator<Item = &Value> {
    items(&ingress.spec["tls"])
        .iter()
        .filter(|tls| tls["secretName"].is_string())
}

pub fn hosts_of(tls: &Value) -> impl Iterator<Item = &str> {
    let hosts = items(&tls["hosts"]);
    hosts.iter().map(text).chain(hosts.is_empty().then_some(""))
}

pub fn paths_of(rule: &Value) -> &[Value] {
    items(&rule["http"]["paths"])
}

/// Reads [`SHARED_WITH`]. An entry is `NAMESPACE` for all hosts of the Ingress, or `NAMESPACE/HOST` for one of them.
fn guests(ingress: &UntypedObject) -> BTreeMap<String, Arc<BTreeSet<String>>> {
    let mut guests: BTreeMap<String, Arc<BTreeSet<String>>> = BTreeMap::new();

    let Some(entries) = ingress.metadata.annotations.get(SHARED_WITH) else {
        return guests;
    };

    let hosts = named_hosts(ingress);

    for (namespace, host) in meaning::list(entries).filter_map(|entry| entry.split_once('/')) {
        let host = if host == ANY { "" } else { host };

        if hosts.contains(host) {
            let topics = guests.entry(namespace.to_owned()).or_default();
            Arc::make_mut(topics).extend(claims::filed_under(host));
        }
    }

    let all: Arc<BTreeSet<String>> = Arc::new(hosts.into_iter().flat_map(claims::filed_under).collect());

    for namespace in meaning::list(entries).filter(|entry| !entry.contains('/')) {
        guests.insert(namespace.to_owned(), all.clone());
    }

    guests
}
