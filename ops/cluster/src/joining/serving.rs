//! Decides which names and addresses the serving certificate of a node may contain. This module only computes.
//!
//! Clients ignore the case of a name and a dot at its end, expand wildcards, and treat an IPv4-mapped IPv6 address as the
//! IPv4 address. Names are therefore compared in one canonical form, and never as they were written.

use std::net::IpAddr;

use apiserver::label_names::subdomain_problems;
use k8s::k8s_openapi::api::core::v1::Node;

use crate::config::cluster::ClusterSettings;

/// A host name or an address in canonical form. A host name that reads as an address is that address.
#[derive(Clone, Debug, PartialEq, Eq)]
enum SubjectAltName {
    Host(String),
    Address(IpAddr),
}

impl SubjectAltName {
    fn of(text: &str) -> Self {
        let text = text.trim().trim_end_matches('.').to_ascii_lowercase();

        match text.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) => Self::Address(address.to_canonical()),
            Err(_) => Self::Host(text),
        }
    }

    /// Whether a certificate with this name is valid for `other`.
    fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Host(own), Self::Host(other)) if own.starts_with("*.") => other
                .split_once('.')
                .is_some_and(|(_, domain)| domain == &own[2..]),
            _ => self == other,
        }
    }
}

/// The owners of names and addresses in a cluster.
pub(super) struct NameOwners<'a> {
    pub(super) cluster: &'a ClusterSettings,
    /// The names and addresses of all servers.
    pub(super) servers: &'a [String],
    pub(super) nodes: &'a [Node],
}

impl NameOwners<'_> {
    /// Returns why a node gets no certificate for these names.
    pub(super) fn refusal(&self, node: &str, names: &[String]) -> Option<String> {
        if let Some(problem) = subdomain_problems(node).first() {
            return Some(format!("the name of the node is invalid: {problem}"));
        }

        names.iter().find_map(|text| {
            Some(format!(
                "{text:?} {}",
                self.problem(node, &SubjectAltName::of(text))?
            ))
        })
    }

    fn problem(&self, node: &str, name: &SubjectAltName) -> Option<String> {
        let own = self.nodes.iter().find(|found| name_of(found) == node);

        let is_own = match name {
            SubjectAltName::Host(host) => host == node,
            SubjectAltName::Address(_) => own.is_some_and(|own| lists(own, name)),
        };

        if !is_own {
            return Some(format!("is not the name or an address of {node}"));
        }

        if self
            .servers
            .iter()
            .any(|server| SubjectAltName::of(server).covers(name))
        {
            return Some("belongs to a server".to_owned());
        }

        if self.is_of_service(name) {
            return Some("is reserved for Services".to_owned());
        }

        // A node cannot take the name from an older one by listing it. Nothing tells which node really has an address.
        let created = |node: &Node| node.metadata.creation_timestamp.as_ref().map(|time| time.0);

        let is_later = |other: &Node| {
            matches!(name, SubjectAltName::Host(_)) && own.is_some_and(|own| created(own) < created(other))
        };

        let mut others = self.nodes.iter().filter(|other| name_of(other) != node);
        let other = others.find(|other| lists(other, name) && !is_later(other))?;
        Some(format!("is also listed by node {}", name_of(other)))
    }

    fn is_of_service(&self, name: &SubjectAltName) -> bool {
        match name {
            SubjectAltName::Address(address) => self
                .cluster
                .service_cidr
                .all()
                .any(|range| range.contains(*address)),
            SubjectAltName::Host(host) => {
                let domain = format!(".{}", self.cluster.cluster_domain.to_ascii_lowercase());
                host.strip_suffix(&domain).unwrap_or(host).ends_with(".svc")
            }
        }
    }
}

fn name_of(node: &Node) -> &str {
    node.metadata.name.as_deref().unwrap_or_default()
}

fn lists(node: &Node, name: &SubjectAltName) -> bool {
    let mut addresses = node
        .status
        .iter()
        .flat_map(|status| status.addresses.iter().flatten());

    addresses.any(|listed| SubjectAltName::of(&listed.address) == *name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use access::pki::serving_names;
    use json_tree::{Value, json};

    /// The nodes from the oldest to the newest, each with the addresses in its status.
    const NODES: [&str; 7] = [
        "a 10.0.0.1 kubernetes fd00:0::1 inner.lan",
        "b 10.0.0.2",
        "c 10.0.0.9 ::ffff:10.0.0.7 ::ffff:10.96.0.1 10.96.0.10 127.0.0.1",
        "d ::ffff:10.0.0.2 A.",
        "10.0.0.5 10.0.0.5",
        "10.96.0.1 10.0.0.6",
        "inner.lan 10.0.0.8",
    ];

    /// `request` is the node and the names that it asks for.
    #[track_caller]
    fn check(request: &str, expected: Option<&str>) {
        let node = |(second, text): (usize, &str)| {
            let (name, addresses) = text.split_once(' ').expect("addresses");

            let addresses: Vec<Value> = addresses
                .split(' ')
                .map(|address| json!({"type": "InternalIP", "address": address}))
                .collect();

            let metadata = json!({"name": name, "creationTimestamp": format!("2026-01-01T00:00:0{second}Z")});

            json_tree::from_value(json!({"metadata": metadata, "status": {"addresses": addresses}}))
                .expect("a node")
        };

        let nodes: Vec<Node> = NODES.into_iter().enumerate().map(node).collect();
        let own = ["10.0.0.7", "10.0.0.9", "API.Example.com.", "*.lb.example.com"].map(str::to_owned);
        let servers = serving_names(IpAddr::from([10, 96, 0, 1]), "cluster.local", &own);

        let owners = NameOwners {
            cluster: &ClusterSettings::default(),
            servers: &servers,
            nodes: &nodes,
        };

        let words: Vec<String> = request.split(' ').map(str::to_owned).collect();
        let refusal = owners.refusal(&words[0], &words[1..]);

        match (&refusal, expected) {
            (Some(why), Some(part)) => assert!(why.contains(part), "{request}: {why}"),
            _ => assert_eq!(refusal.as_deref(), expected, "{request}"),
        }
    }

    #[test]
    fn a_node_gets_a_certificate_for_its_own_names_only() {
        check("a a 10.0.0.1 fd00::1", None);
        check("10.0.0.5 10.0.0.5", None);
        check("unknown unknown", None);
        check("a a 10.0.0.2", Some("\"10.0.0.2\" is not"));
        check("a b", Some("is not"));
        check("a kubernetes", Some("is not"));
        check("a *.default.svc", Some("is not"));
        check("unknown 10.0.0.3", Some("is not"));
        check("10.96.0.1 10.96.0.1", Some("is not"));
        check("b 10.0.0.2", Some("listed by node d"));
        check("d ::ffff:10.0.0.2", Some("listed by node b"));
        check("inner.lan inner.lan", Some("listed by node a"));
    }

    #[test]
    fn no_spelling_obtains_a_name_of_a_server_or_a_service() {
        for name in [
            "KUBERNETES.default.svc",
            "*.default.svc",
            "kubernetes.default.svc.",
            "::1",
            "",
        ] {
            check(&format!("{name} {name}"), Some("invalid"));
        }

        for name in [
            "kubernetes",
            "kubernetes.default.svc",
            "api.example.com",
            "api.lb.example.com",
        ] {
            check(&format!("{name} {name}"), Some("belongs to a server"));

            check(
                &format!("{name} {}.", name.to_uppercase()),
                Some("belongs to a server"),
            );
        }

        for address in [
            "10.0.0.9",
            "10.0.0.7",
            "::ffff:10.0.0.7",
            "::ffff:a60:1",
            "::ffff:127.0.0.1",
        ] {
            check(&format!("c {address}"), Some("belongs to a server"));
        }

        check("c 10.96.0.10", Some("Services"));
        check("hook.team.svc hook.team.svc", Some("Services"));

        check(
            "hook.team.svc.cluster.local hook.team.svc.cluster.local",
            Some("Services"),
        );

        check("one.cluster.local one.cluster.local", None);
    }
}
