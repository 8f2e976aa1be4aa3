//! Compiles policies and the pods that they select to chains.
//!
//! ```text
//! map ingress                10.244.0.5 : jump ingress-10.244.0.5
//! chain ingress-10.244.0.5   jump ingress-7-shop/db · drop
//! chain ingress-7-shop/db    ip saddr @group-8 tcp dport 5432 accept
//! ```
//! The first packet of a connection is checked as it leaves the node or its bridge. There it has the address of the backend
//! that either proxy mode has selected, and still the address of its sender.

use std::collections::BTreeSet;
use std::net::IpAddr;

use controller_runtime::{LabelSelector, Labels};
use json_tree::Value;

use super::ingress;
use super::input::{NetworkPolicy, NetworkPolicyPeer, NetworkPolicyRule};
use crate::compile::nftables::{FamilySyntax, TableObjects, syntax};
use crate::model::{IpFamily, IpRange, Protocol, protocol};
use crate::views::{items, port, text};

/// The name of the table.
pub const TABLE: &str = "kontiki-policy";
/// Each direction, with the field of a packet that contains the peer.
const DIRECTIONS: [(&str, &str); 2] = [("ingress", "saddr"), ("egress", "daddr")];
/// The number of different selectors and port names in one policy. Each is a set that can contain every pod of the cluster.
const GROUPS_MAX: usize = 1024;

/// Peers that rules refer to. Each group is one set, however many rules use it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerGroup {
    /// The addresses of the selected pods in the namespace with this name.
    Namespace(String, LabelSelector),
    /// The addresses of the selected pods in the selected namespaces.
    Namespaces(LabelSelector, LabelSelector),
    /// The addresses and numbers of all ports with this name.
    Port(String, Protocol),
    /// The addresses from which nodes connect to pods.
    Nodes,
}

impl PeerGroup {
    /// The definition of its set.
    pub fn definition(&self, family: IpFamily) -> String {
        let rest = if matches!(self, Self::Port(..)) {
            " . inet_service"
        } else {
            ""
        };

        format!("type {}{rest};", syntax(family).address)
    }
}

/// Returns a script that removes the table, if it exists.
pub fn removal(family: IpFamily) -> String {
    format!(
        "add table {ip} {TABLE}\ndelete table {ip} {TABLE}\n",
        ip = syntax(family).ip
    )
}

/// Returns a script that replaces the table by one that isolates no pod.
pub fn base(family: IpFamily) -> String {
    let FamilySyntax { ip, address, .. } = syntax(family);

    // Pods have link-local addresses, which no policy knows.
    let link = match family {
        IpFamily::V4 => "",
        IpFamily::V6 => {
            "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept
    oifname \"cni0\" ip6 daddr fe80::/10 drop
    oifname \"cni0\" ip6 saddr fe80::/10 drop"
        }
    };

    format!(
        "{}table {ip} {TABLE} {{
  comment \"Kubernetes network policies\"
  map ingress {{ type {address} : verdict; }}
  map egress {{ type {address} : verdict; }}
  chain exempt {{
    ct state established,related accept
    oifname \"lo\" accept
    fib saddr type local accept
    {link}
  }}
  chain check-egress {{ type filter hook postrouting priority 90; jump exempt; {ip} saddr vmap @egress; }}
  chain check-ingress {{ type filter hook postrouting priority 91; jump exempt; {ip} daddr vmap @ingress; }}
}}
",
        removal(family)
    )
}

/// Returns the rules of a policy for a direction, if it isolates pods in it.
fn rules_of<'a>(policy: &'a NetworkPolicy, direction: &str) -> Option<&'a [NetworkPolicyRule]> {
    policy
        .spec
        .policy_types
        .iter()
        .find(|kind| kind.eq_ignore_ascii_case(direction))?;

    Some(if direction == "ingress" {
        &policy.spec.ingress
    } else {
        &policy.spec.egress
    })
}

/// The number makes the name unique. The API allows only characters in names that `nft` accepts.
fn chain_of(policy: &NetworkPolicy, number: u64, direction: &str) -> String {
    format!(
        "{direction}-{number}-{:.40}/{:.50}",
        policy.metadata.namespace, policy.metadata.name
    )
}

/// Compiles a pod that these policies select. It can always reach itself through a Service.
pub fn pod(address: IpAddr, policies: &[(&NetworkPolicy, u64)]) -> TableObjects {
    let ip = syntax(IpFamily::of(address)).ip;
    let mut objects = TableObjects::default();

    for (direction, peer) in DIRECTIONS {
        let isolating = policies
            .iter()
            .filter(|(policy, _)| rules_of(policy, direction).is_some());

        let mut rules: Vec<String> = isolating
            .map(|(policy, number)| format!("jump {}", chain_of(policy, *number, direction)))
            .collect();

        if !rules.is_empty() {
            rules.push(format!("{ip} {peer} != {address} counter drop"));
            let chain = format!("{direction}-{address}").replace(':', "_");

            objects
                .verdicts
                .insert((direction, address.to_string()), format!("jump {chain}"));

            objects.chains.insert(chain, rules);
        }
    }

    objects
}

/// Compiles a policy. `set_of` returns the name of a group's set. Groups beyond [`GROUPS_MAX`] allow nothing.
/// `ingress_namespace` has the labels of the namespace of the ingress proxy, if that exists.
pub fn policy(
    policy: &NetworkPolicy,
    number: u64,
    family: IpFamily,
    ingress_namespace: Option<&Labels>,
    set_of: &mut dyn FnMut(PeerGroup) -> String,
) -> TableObjects {
    let ip = syntax(family).ip;
    let mut objects = TableObjects::default();
    let mut groups = BTreeSet::new();
    let mut is_cut = false;

    let mut set_of = |group: PeerGroup| {
        let fits = groups.len() < GROUPS_MAX || groups.contains(&group);
        is_cut |= !fits;
        groups.extend(fits.then(|| group.clone()));
        fits.then(|| set_of(group))
    };

    for (direction, field) in DIRECTIONS {
        let Some(rules) = rules_of(policy, direction) else {
            continue;
        };

        let chain = chain_of(policy, number, direction);
        let field = format!("{ip} {field}");
        let mut compiled = Vec::new();

        for (index, rule) in rules.iter().enumerate() {
            let allowed: Vec<String> = rule
                .ports
                .iter()
                .filter_map(|port| ports(port, ip, &mut set_of))
                .collect();

            let verdict = match allowed.as_slice() {
                [] if rule.ports.is_empty() => "accept".to_owned(),
                [one] => one.clone(),
                // Otherwise the number of rules would be that of the peers times that of the ports.
                _ => {
                    objects.chains.insert(format!("{chain}/{index}"), allowed);
                    format!("jump {chain}/{index}")
                }
            };

            for peer in &rule.peers {
                match &peer.ip_block {
                    Some(found) => compiled
                        .extend(block(found, family, &field).map(|matches| format!("{matches} {verdict}"))),
                    None => compiled
                        .extend(set_of(group(policy, peer)).map(|set| format!("{field} @{set} {verdict}"))),
                }
            }

            let selects_proxy = |labels| rule.peers.iter().any(|peer| ingress::is_selected(peer, labels));

            if direction == "ingress" && ingress_namespace.is_some_and(selects_proxy) {
                let packets = ingress::packets(family);

                compiled.extend(
                    set_of(PeerGroup::Nodes).map(|set| format!("{field} @{set} {packets} {verdict}")),
                );
            }

            compiled.extend(rule.peers.is_empty().then_some(verdict));
        }

        objects.chains.insert(chain, compiled);
    }

    if is_cut {
        let policy = policy.metadata.key();
        tracing::warn!(%policy, limit = GROUPS_MAX, "a NetworkPolicy has too many selectors and port names; the last ones allow nothing");
    }

    objects
}

fn group(policy: &NetworkPolicy, peer: &NetworkPolicyPeer) -> PeerGroup {
    let pods = peer.pod_selector.clone().unwrap_or_default();

    match &peer.namespace_selector {
        Some(namespaces) => PeerGroup::Namespaces(namespaces.clone(), pods),
        None => PeerGroup::Namespace(policy.metadata.namespace.clone(), pods),
    }
}

/// A block of the other family, or with a range that cannot be read, allows nothing.
fn block(block: &Value, family: IpFamily, field: &str) -> Option<String> {
    let range = |value: &Value| {
        let range = IpRange::parse(text(value)).filter(|range| range.family() == family)?;
        Some(IpRange::around(range.first(), range.bits()))
    };

    let mut except = items(&block["except"])
        .iter()
        .map(range)
        .collect::<Option<Vec<_>>>()?;

    // The ranges in a set must not overlap.
    except.sort();
    except.dedup_by(|next, kept| kept.contains(next.first()));
    let within = range(&block["cidr"])?;

    let except = except
        .iter()
        .map(IpRange::to_string)
        .collect::<Vec<_>>()
        .join(", ");

    Some(if except.is_empty() {
        format!("{field} {within}")
    } else {
        format!("{field} {within} {field} != {{ {except} }}")
    })
}

/// Returns the rule that accepts one entry of `ports`.
fn ports(entry: &Value, ip: &str, set_of: &mut dyn FnMut(PeerGroup) -> Option<String>) -> Option<String> {
    let protocol = protocol(entry["protocol"].as_str())?;

    let numbers = match &entry["port"] {
        Value::Null => String::new(),
        Value::String(name) => {
            format!(
                "{ip} daddr . th dport @{}",
                set_of(PeerGroup::Port(name.clone(), protocol))?
            )
        }
        first => match (port(first)?, port(&entry["endPort"])) {
            (first, Some(last)) if last > first => format!("th dport {first}-{last}"),
            (first, _) => format!("th dport {first}"),
        },
    };

    Some(format!("meta l4proto {} {numbers} accept", protocol.name()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    #[test]
    fn groups_beyond_the_limit_allow_nothing() {
        let peer = |number: usize| json!({"podSelector": {"matchLabels": {"app": number.to_string()}}});
        let peers: Vec<Value> = (0..=GROUPS_MAX).chain([0]).map(peer).collect();
        let rules = json!([{"from": peers}, {"from": [peer(GROUPS_MAX)]}, {"ports": [{"port": "web"}]}]);

        let large =
            json!({"metadata": {"name": "p"}, "spec": {"policyTypes": ["Ingress"], "ingress": rules}});

        let large = json_tree::from_value(large).expect("a policy");
        let mut groups = BTreeSet::new();

        let objects = policy(&large, 1, IpFamily::V4, None, &mut |group| {
            groups.insert(group);
            "set".to_owned()
        });

        let accepting = objects
            .chains
            .values()
            .flatten()
            .filter(|rule| rule.ends_with("accept"));

        let accepting: Vec<&str> = accepting.map(String::as_str).collect();
        assert_eq!(groups.len(), GROUPS_MAX);
        assert_eq!(accepting, ["ip saddr @set accept"; GROUPS_MAX + 1]);
    }
}
