//! Which namespace has which host of the Ingresses.
//!
//! The configurations record it, so it outlasts the leader. An Ingress gets a host that no other namespace has, and keeps it while it
//! names it. Its age decides only if two have the same host, after a race or an upgrade: otherwise an old Ingress could take a
//! host by adding it. A wildcard and the names that it matches count as the same host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::config::CompiledConfig;

/// The Ingress behind a claim. The oldest is the lowest.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostClaimant {
    age: String,
    pub namespace: String,
}

/// The claims that have the host precede the others.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostClaim {
    is_contested: bool,
    pub by: Arc<HostClaimant>,
}

#[derive(Default)]
pub struct HostClaims {
    /// By the topics of [`filed_under`].
    of_topic: BTreeMap<String, BTreeSet<HostClaim>>,
    /// By the name of the configuration, then by host.
    of_config: BTreeMap<String, BTreeMap<String, HostClaim>>,
}

/// The wildcard that matches a name.
pub fn wildcard(host: &str) -> Option<String> {
    host.split_once('.')
        .filter(|(label, _)| *label != "*")
        .map(|(_, domain)| format!("*.{domain}"))
}

/// The topics under which a claim for a host is found.
pub fn filed_under(host: &str) -> impl Iterator<Item = String> {
    [
        Some(format!("host={host}")),
        wildcard(host).map(|wildcard| format!("below={wildcard}")),
    ]
    .into_iter()
    .flatten()
}

/// The topics with the claims that overlap a host.
pub fn overlapping(host: &str) -> [String; 2] {
    let other = wildcard(host).map_or_else(|| format!("below={host}"), |wildcard| format!("host={wildcard}"));
    [format!("host={host}"), other]
}

fn claims_of(config: &CompiledConfig) -> BTreeMap<String, HostClaim> {
    let by = Arc::new(HostClaimant {
        age: config.age.clone(),
        namespace: config.namespace().to_owned(),
    });

    let routed = config
        .routes
        .iter()
        .flat_map(|route| &route.places)
        .map(|(_, host)| host);

    let served = routed.chain(
        config
            .certificates
            .iter()
            .flat_map(|certificate| &certificate.hosts),
    );

    let mut claims = BTreeMap::new();

    for (host, is_contested) in served
        .map(|host| (host, false))
        .chain(config.contested.iter().map(|host| (host, true)))
    {
        claims.insert(
            host.clone(),
            HostClaim {
                is_contested,
                by: Arc::clone(&by),
            },
        );
    }

    claims
}

/// The hosts of a configuration that no other namespace has.
pub fn held(config: &CompiledConfig) -> BTreeSet<String> {
    claims_of(config)
        .into_iter()
        .filter(|(_, claim)| !claim.is_contested)
        .map(|(host, _)| host)
        .collect()
}

impl HostClaims {
    /// Replaces the claims of a configuration. Returns the topics in which the first rival of a namespace has changed: only these concern
    /// other plans, however many Ingresses share a host.
    pub fn set(&mut self, name: &str, config: Option<&CompiledConfig>) -> Vec<String> {
        let old = self.of_config.remove(name).unwrap_or_default();
        let new = config.map(claims_of).unwrap_or_default();

        let topics: BTreeSet<String> = old
            .keys()
            .chain(new.keys())
            .flat_map(|host| filed_under(host))
            .collect();

        let before: Vec<_> = topics.iter().map(|topic| self.leading(topic)).collect();

        for (topic, claim) in old
            .iter()
            .flat_map(|(host, claim)| filed_under(host).map(move |topic| (topic, claim)))
        {
            if self
                .of_topic
                .get_mut(&topic)
                .is_some_and(|claims| claims.remove(claim) && claims.is_empty())
            {
                self.of_topic.remove(&topic);
            }
        }

        for (topic, claim) in new
            .iter()
            .flat_map(|(host, claim)| filed_under(host).map(move |topic| (topic, claim)))
        {
            self.of_topic.entry(topic).or_default().insert(claim.clone());
        }

        self.of_config
            .extend((!new.is_empty()).then(|| (name.to_owned(), new)));

        topics
            .into_iter()
            .zip(before)
            .filter(|(topic, before)| self.leading(topic) != *before)
            .map(|(topic, _)| topic)
            .collect()
    }

    /// The first claim of a topic, and the first one of another namespace.
    fn leading(&self, topic: &str) -> Option<(HostClaim, Option<HostClaim>)> {
        let first = self.of_topic.get(topic)?.first()?;
        Some((first.clone(), self.rival(topic, &first.by.namespace).cloned()))
    }

    /// The first claim of a topic that is not of this namespace.
    pub fn rival(&self, topic: &str, namespace: &str) -> Option<&HostClaim> {
        self.of_topic
            .get(topic)?
            .iter()
            .find(|claim| claim.by.namespace != namespace)
    }

    /// Whether a rival has a host instead of the configuration with this name.
    pub fn yields(&self, name: &str, host: &str, rival: &HostClaim) -> bool {
        let own = self.of_config.get(name).and_then(|claims| claims.get(host));
        !rival.is_contested && own.is_none_or(|own| rival < own)
    }
}
