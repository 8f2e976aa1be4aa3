//! Compiles policies and the pods that they select to chains.
//!
//! ```text
//! map ingress                10.244.0.5 : jump ingress-10.244.0.5
//! chain ingress-10.244.0.5   jump ingress-7-shop/db · drop
//! chain ingress-7-shop/db    ip saddr @group-8 tcp dport 5432 accept
//! ```
//! The first packet of a connection is checked as it leaves the node or its bridge. There it has the address of the backend
//! that either proxy mode has selected, and still the address of its sender. The node's own packets are not checked.

use std::collections::BTreeSet;
use std::net::IpAddr;

use controller_runtime::{LabelSelector, Labels};
use json_tree::Value;

use super::ingress;
use super::input::{NetworkPolicy, NetworkPolicyPeer, NetworkPolicyRule};
use crate::compile::nftables::{FamilySyntax, TableObjects, syntax};
use crate::dns_fallback;
use crate::model::{IpFamily, IpRange, Protocol, protocol};
use crate::views::{items, port, text};

/// The table of the policies. It is separate from that of the Services, so that it works with either proxy mode.
pub const TABLE: &str = "kontiki-policy";
/// The number of different selectors and port names in one policy. Each is a set that can contain every pod of the cluster.
const GROUPS_MAX: usize = 1024;

/// The direction of a connection, as the pod that a policy selects sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Ingress,
    Egress,
}

impl Direction {
    const ALL: [Self; 2] = [Self::Ingress, Self::Egress];

    /// The name of its map, with which the names of its chains begin.
    fn name(self) -> &'static str {
        match self {
            Self::Ingress => "ingress",
            Self::Egress => "egress",
        }
    }

    /// The field of a packet that contains the address of the peer.
    fn peer_field(self) -> &'static str {
        match self {
            Self::Ingress => "saddr",
            Self::Egress => "daddr",
        }
    }
}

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
        let address = syntax(family).address;

        match self {
            Self::Port(..) => format!("type {address} . inet_service;"),
            Self::Namespace(..) | Self::Namespaces(..) | Self::Nodes => format!("type {address};"),
        }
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

    // A pod always reaches the resolver of its node, and therefore the one that replaces it.
    let diverted_udp = dns_fallback::diverted_packets(Protocol::Udp);
    let diverted_tcp = dns_fallback::diverted_packets(Protocol::Tcp);

    // Packets that are routed or bridged pass the hook `forward`. Those that IPVS sends on pass only `postrouting`, where their
    // input device tells them from the node's own.
    format!(
        "{}table {ip} {TABLE} {{
  comment \"Kubernetes network policies\"
  map ingress {{ type {address} : verdict; }}
  map egress {{ type {address} : verdict; }}
  chain exempt {{
    ct state established,related accept
    oifname \"lo\" accept
    {diverted_udp} accept
    {diverted_tcp} accept
    {link}
  }}
  chain check-egress {{ jump exempt; {ip} saddr vmap @egress; }}
  chain check-ingress {{ jump exempt; {ip} daddr vmap @ingress; }}
  chain forward-egress {{ type filter hook forward priority 90; goto check-egress; }}
  chain forward-ingress {{ type filter hook forward priority 91; goto check-ingress; }}
  chain postrouting-egress {{ type filter hook postrouting priority 90; meta iif != 0 goto check-egress; }}
  chain postrouting-ingress {{ type filter hook postrouting priority 91; meta iif != 0 goto check-ingress; }}
}}
",
        removal(family)
    )
}

/// Compiles a pod that these policies select. It can always reach itself through a Service.
pub fn pod(address: IpAddr, policies: &[(&NetworkPolicy, u64)]) -> TableObjects {
    let ip = syntax(IpFamily::of(address)).ip;
    let mut objects = TableObjects::default();

    for direction in Direction::ALL {
        let mut rules = Vec::new();

        for (policy, number) in policies {
            if rules_of(policy, direction).is_some() {
                rules.push(format!("jump {}", chain_of(policy, *number, direction)));
            }
        }

        // A pod that no policy isolates accepts everything.
        if rules.is_empty() {
            continue;
        }

        rules.push(format!(
            "{ip} {} != {address} counter drop",
            direction.peer_field()
        ));

        let chain = format!("{}-{address}", direction.name()).replace(':', "_");
        objects
            .verdicts
            .insert((direction.name(), address.to_string()), format!("jump {chain}"));
        objects.chains.insert(chain, rules);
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
    let mut compiler = PolicyCompiler {
        policy,
        family,
        ingress_namespace,
        set_of,
        groups: BTreeSet::new(),
        has_too_many_groups: false,
        objects: TableObjects::default(),
    };

    for direction in Direction::ALL {
        if let Some(rules) = rules_of(policy, direction) {
            compiler.add_chain(chain_of(policy, number, direction), direction, rules);
        }
    }

    if compiler.has_too_many_groups {
        let policy = policy.metadata.key();
        tracing::warn!(%policy, limit = GROUPS_MAX, "a NetworkPolicy has too many selectors and port names; the last ones allow nothing");
    }

    compiler.objects
}

/// Collects the chains of one policy in one address family.
struct PolicyCompiler<'a> {
    policy: &'a NetworkPolicy,
    family: IpFamily,
    ingress_namespace: Option<&'a Labels>,
    set_of: &'a mut dyn FnMut(PeerGroup) -> String,
    /// The groups that count towards [`GROUPS_MAX`].
    groups: BTreeSet<PeerGroup>,
    has_too_many_groups: bool,
    objects: TableObjects,
}

impl PolicyCompiler<'_> {
    fn add_chain(&mut self, chain: String, direction: Direction, rules: &[NetworkPolicyRule]) {
        let field = format!("{} {}", syntax(self.family).ip, direction.peer_field());
        let mut compiled = Vec::new();

        for (index, rule) in rules.iter().enumerate() {
            let verdict = self.verdict(rule, &chain, index);

            // A rule without peers allows all of them.
            if rule.peers.is_empty() {
                compiled.push(verdict);
                continue;
            }

            for peer in &rule.peers {
                if let Some(condition) = self.peer_condition(peer, &field) {
                    compiled.push(format!("{condition} {verdict}"));
                }
            }

            // The ingress proxy is not a pod: it connects from the addresses of the nodes.
            if direction == Direction::Ingress
                && self.selects_ingress_proxy(rule)
                && let Some(set) = self.set(PeerGroup::Nodes)
            {
                let packets = ingress::packets(self.family);
                compiled.push(format!("{field} @{set} {packets} {verdict}"));
            }
        }

        self.objects.chains.insert(chain, compiled);
    }

    /// Returns the statement that accepts a packet of a peer if the rule allows its port.
    fn verdict(&mut self, rule: &NetworkPolicyRule, chain: &str, index: usize) -> String {
        if rule.ports.is_empty() {
            return "accept".to_owned();
        }

        let mut allowed: Vec<String> = rule
            .ports
            .iter()
            .filter_map(|entry| self.port_rule(entry))
            .collect();

        if allowed.len() == 1 {
            return allowed.remove(0);
        }

        // Without a chain for the ports, the number of rules would be that of the peers times that of the ports.
        self.objects.chains.insert(format!("{chain}/{index}"), allowed);
        format!("jump {chain}/{index}")
    }

    /// Returns the rule that accepts one entry of `ports`, or `None` if the entry allows nothing.
    fn port_rule(&mut self, entry: &Value) -> Option<String> {
        let protocol = protocol(entry["protocol"].as_str())?;

        let numbers = match &entry["port"] {
            Value::Null => String::new(),
            Value::String(name) => {
                let set = self.set(PeerGroup::Port(name.clone(), protocol))?;
                format!("{} daddr . th dport @{set}", syntax(self.family).ip)
            }
            number => {
                let first = port(number)?;

                match port(&entry["endPort"]) {
                    Some(last) if last > first => format!("th dport {first}-{last}"),
                    _ => format!("th dport {first}"),
                }
            }
        };

        Some(format!("meta l4proto {} {numbers} accept", protocol.name()))
    }

    /// Returns the expression that matches the packets of a peer, or `None` if the peer allows nothing.
    fn peer_condition(&mut self, peer: &NetworkPolicyPeer, field: &str) -> Option<String> {
        if let Some(block) = &peer.ip_block {
            return block_condition(block, self.family, field);
        }

        let pods = peer.pod_selector.clone().unwrap_or_default();

        let group = match &peer.namespace_selector {
            Some(namespaces) => PeerGroup::Namespaces(namespaces.clone(), pods),
            None => PeerGroup::Namespace(self.policy.metadata.namespace.clone(), pods),
        };

        let set = self.set(group)?;
        Some(format!("{field} @{set}"))
    }

    fn selects_ingress_proxy(&self, rule: &NetworkPolicyRule) -> bool {
        let Some(labels) = self.ingress_namespace else {
            return false;
        };

        rule.peers.iter().any(|peer| ingress::is_selected(peer, labels))
    }

    /// Returns the name of the set of a group, or `None` if the group is beyond the limit.
    fn set(&mut self, group: PeerGroup) -> Option<String> {
        if self.groups.len() >= GROUPS_MAX && !self.groups.contains(&group) {
            self.has_too_many_groups = true;
            return None;
        }

        self.groups.insert(group.clone());
        Some((self.set_of)(group))
    }
}

/// Returns the rules of a policy for a direction, if it isolates pods in it.
fn rules_of(policy: &NetworkPolicy, direction: Direction) -> Option<&[NetworkPolicyRule]> {
    let isolates = policy
        .spec
        .policy_types
        .iter()
        .any(|kind| kind.eq_ignore_ascii_case(direction.name()));

    if !isolates {
        return None;
    }

    match direction {
        Direction::Ingress => Some(&policy.spec.ingress),
        Direction::Egress => Some(&policy.spec.egress),
    }
}

/// The number makes the name unique. The API allows only characters in names that `nft` accepts.
fn chain_of(policy: &NetworkPolicy, number: u64, direction: Direction) -> String {
    format!(
        "{}-{number}-{:.40}/{:.50}",
        direction.name(),
        policy.metadata.namespace,
        policy.metadata.name
    )
}

/// A block of the other family, or with a range that cannot be read, allows nothing.
fn block_condition(block: &Value, family: IpFamily, field: &str) -> Option<String> {
    let within = range_of(&block["cidr"], family)?;
    let mut exceptions = Vec::new();

    for exception in items(&block["except"]) {
        exceptions.push(range_of(exception, family)?);
    }

    if exceptions.is_empty() {
        return Some(format!("{field} {within}"));
    }

    // The ranges in a set must not overlap.
    exceptions.sort();
    exceptions.dedup_by(|next, kept| kept.contains(next.first()));

    let exceptions: Vec<String> = exceptions.iter().map(IpRange::to_string).collect();
    Some(format!(
        "{field} {within} {field} != {{ {} }}",
        exceptions.join(", ")
    ))
}

fn range_of(cidr: &Value, family: IpFamily) -> Option<IpRange> {
    let range = IpRange::stored(text(cidr))?;

    if range.family() != family {
        return None;
    }

    Some(IpRange::around(range.first(), range.bits()))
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
