//! The rules that send DNS queries to a peer while this node's resolver is silent. They precede those of both proxy modes.
//!
//! Sets with one element and a timeout serve as timers, which packets start and stop:
//!
//! | Set | Has its element |
//! |---|---|
//! | `dns-alive` | for two seconds after a heartbeat |
//! | `dns-asked-N` | from a query for peer N to its next reply, at most for 30 seconds |
//! | `dns-awaited-N` | for the first second of that time |
//!
//! A peer that is asked and no longer awaited is skipped.
//!
//! Connection tracking keeps the destination of a UDP flow, and many clients use one port for good. The queries for each peer
//! therefore have a zone of their own, in which the flow is new. The zone applies only to queries, so replies find their flow.

use std::fmt::Write as _;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use nix::sys::socket::{setsockopt, sockopt};

use crate::compile::nftables::{TABLE, syntax};
use crate::model::{IpFamily, Protocol};

/// A node whose process is down can lose all but one of this many peers.
pub(super) const PEERS_MAX: usize = 3;

/// The mark of heartbeats and probes, and the bit in the mark of diverted connections.
const MARK: u32 = 0x1000;
/// The zone of the first peer. Other programs count their zones from zero, or use numbers above 60,000.
const FIRST_ZONE: usize = 53_000;
/// The key of a timer's element. `nft` accepts no constant there.
const KEY: &str = "meta mark and 0";
const UDP_HEADER_BYTES: usize = 8;

/// What the process tells the rules.
#[derive(Debug, Clone, Copy)]
pub enum ResolverSignal {
    /// A heartbeat.
    Answers,
    /// The peers must take over now.
    Stops,
}

impl ResolverSignal {
    /// The datagram to send to the node's resolver. The rules tell the signals apart by their length.
    pub fn packet(self) -> &'static [u8] {
        match self {
            Self::Answers => &[0],
            Self::Stops => &[0, 0],
        }
    }
}

/// All that the rules depend on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsFallbackRules {
    /// The address of the cluster DNS.
    pub address: IpAddr,
    /// Where this node's resolver listens. The peers have the same port.
    pub listen: SocketAddr,
    /// The address of this node in the pod network. Resolvers and firewalls accept it as that of a pod.
    pub in_pod_network: Option<IpAddr>,
    /// The addresses of the peers, the best one first.
    pub peers: Vec<IpAddr>,
}

impl DnsFallbackRules {
    /// Opens a socket for heartbeats or probes at the address of this node.
    ///
    /// # Errors
    /// The host does not have the address, or the process may not mark packets.
    pub fn socket(own: IpAddr) -> io::Result<UdpSocket> {
        let socket = UdpSocket::bind((own, 0))?;
        setsockopt(&socket, sockopt::Mark, &MARK)?;
        socket.set_nonblocking(true)?;
        Ok(socket)
    }

    /// Returns a script that replaces the rules, and counts as a heartbeat. It fails without the table of Services.
    pub fn script(&self) -> String {
        let table = format!("{} {TABLE}", self.ip());
        let mut script = String::new();
        let mut timers = vec![("dns-alive".to_owned(), 2)];

        for index in 0..PEERS_MAX {
            timers.push((format!("dns-asked-{index}"), 30));
            timers.push((format!("dns-awaited-{index}"), 1));
        }

        // Expired elements count towards the size until the kernel collects them.
        for (name, seconds) in timers {
            let _ = writeln!(
                script,
                "add set {table} {name} {{ type mark; size 65535; flags dynamic, timeout; timeout {seconds}s; }}\n\
                 flush set {table} {name}"
            );
        }

        let _ = writeln!(script, "add element {table} dns-alive {{ 0 }}");

        for (name, hook, rules) in self.chains() {
            let definition = hook.map(|hook| format!("{{ type {hook}; }}")).unwrap_or_default();
            let _ = writeln!(script, "add chain {table} dns-{name} {definition}");
            let _ = writeln!(script, "flush chain {table} dns-{name}");

            for rule in rules {
                let _ = writeln!(script, "add rule {table} dns-{name} {rule}");
            }
        }

        script
    }

    /// The name, the hook and the rules of each chain.
    fn chains(&self) -> [(&'static str, Option<&'static str>, Vec<String>); 9] {
        let ip = self.ip();
        let is_unserved = format!("{ip} daddr {} th dport 53 {KEY} != @dns-alive", self.address);
        let choose_zone = format!("meta l4proto udp {is_unserved} jump dns-zone");
        let choose_peer = format!("meta l4proto {{ tcp, udp }} {is_unserved} jump dns-peer");

        let arrivals = [self.timer_rules(), vec![choose_zone.clone()]].concat();
        let destinations = [self.rules_as_peer(), vec![choose_peer.clone()]].concat();

        [
            ("zone", None, self.zone_rules()),
            ("peer", None, self.peer_rules()),
            (
                "raw-prerouting",
                Some("filter hook prerouting priority -300"),
                arrivals,
            ),
            (
                "raw-output",
                Some("filter hook output priority -300"),
                vec![choose_zone],
            ),
            (
                "nat-prerouting",
                Some("nat hook prerouting priority -105"),
                destinations,
            ),
            (
                "nat-output",
                Some("nat hook output priority -105"),
                vec![choose_peer],
            ),
            (
                "nat-postrouting",
                Some("nat hook postrouting priority 95"),
                self.source_rules(),
            ),
            (
                "refusals-of-peers",
                Some("filter hook prerouting priority -150"),
                self.refusal_rules("drop"),
            ),
            (
                "own-refusals",
                Some("filter hook output priority -150"),
                self.refusal_rules(&format!("delete @dns-alive {{ {KEY} }} drop")),
            ),
        ]
    }

    /// Heartbeats, and the replies of peers.
    fn timer_rules(&self) -> Vec<String> {
        let ip = self.ip();
        let port = self.listen.port();
        let mut rules = Vec::new();

        for (signal, change) in [
            (ResolverSignal::Answers, "update"),
            (ResolverSignal::Stops, "delete"),
        ] {
            let length = UDP_HEADER_BYTES + signal.packet().len();

            rules.push(format!(
                "meta mark {MARK} iifname \"lo\" udp dport {port} udp length {length} {change} @dns-alive {{ {KEY} }} drop"
            ));
        }

        for (index, peer) in self.peers.iter().enumerate() {
            rules.push(format!(
                "{ip} saddr {peer} udp sport {port} delete @dns-asked-{index} {{ {KEY} }}"
            ));
        }

        rules
    }

    fn zone_rules(&self) -> Vec<String> {
        let mut rules = Vec::new();
        let use_zone = |index: usize| format!("ct original zone set {} accept", FIRST_ZONE + index);

        for index in 0..self.peers.len() {
            let asked = format!("@dns-asked-{index}");
            let awaited = format!("@dns-awaited-{index}");

            rules.push(format!(
                "{KEY} != {asked} update {awaited} {{ {KEY} }} add {asked} {{ {KEY} }}"
            ));

            rules.push(format!("{KEY} {awaited} {}", use_zone(index)));
            rules.push(format!("{KEY} != {asked} {}", use_zone(index)));
        }

        // If all are silent, the best one is asked.
        if !self.peers.is_empty() {
            rules.push(use_zone(0));
        }

        rules
    }

    /// Makes the same choice as [`Self::zone_rules`], for the first packet of a flow or a TCP connection.
    fn peer_rules(&self) -> Vec<String> {
        let use_peer = |peer: &IpAddr| {
            let resolver = SocketAddr::new(*peer, self.listen.port());
            format!("meta l4proto {{ tcp, udp }} ct mark set ct mark or {MARK} dnat to {resolver}")
        };

        let mut rules = Vec::new();

        for (index, peer) in self.peers.iter().enumerate() {
            rules.push(format!("{KEY} @dns-awaited-{index} {}", use_peer(peer)));
            rules.push(format!("{KEY} != @dns-asked-{index} {}", use_peer(peer)));
        }

        rules.extend(self.peers.first().map(use_peer));
        rules
    }

    /// Lets other nodes reach this resolver through the pod network.
    fn rules_as_peer(&self) -> Vec<String> {
        let Some(address) = self.in_pod_network else {
            return Vec::new();
        };

        vec![format!(
            "{} daddr {address} meta l4proto {{ tcp, udp }} th dport {} dnat to {}",
            self.ip(),
            self.listen.port(),
            self.listen
        )]
    }

    /// Gives probes and all diverted queries one source, so that a peer treats them alike.
    fn source_rules(&self) -> Vec<String> {
        let port = self.listen.port();
        let source = self.in_pod_network.unwrap_or(self.listen.ip());

        vec![
            format!(
                "{} udp dport {port} snat to {source}",
                diverted_packets(Protocol::Udp)
            ),
            format!(
                "{} tcp dport {port} snat to {source}",
                diverted_packets(Protocol::Tcp)
            ),
            format!("meta mark {MARK} oifname != \"lo\" udp dport {port} snat to {source}"),
        ]
    }

    /// Matches what a kernel replies at a port without a socket. Without that reply, the client repeats its packet.
    fn refusal_rules(&self, action: &str) -> Vec<String> {
        let ip = self.ip();
        let icmp = if self.address.is_ipv4() { "icmp" } else { "icmpv6" };

        let of_query = |protocol: &str| {
            format!(
                "ct direction reply ct original {ip} daddr {} ct protocol {protocol} ct original proto-dst 53",
                self.address
            )
        };

        vec![
            format!(
                "{icmp} type destination-unreachable {icmp} code port-unreachable {} {action}",
                of_query("udp")
            ),
            format!(
                "tcp sequence 0 tcp flags & rst == rst {} {action}",
                of_query("tcp")
            ),
        ]
    }

    fn ip(&self) -> &'static str {
        syntax(IpFamily::of(self.address)).ip
    }
}

/// Matches the queries that the rules have sent to a peer. Other programs may use the same bit, so the mark is not enough.
pub(crate) fn diverted_packets(protocol: Protocol) -> String {
    let protocol = protocol.name();
    format!("ct mark and {MARK} != 0 ct status dnat ct protocol {protocol} ct original proto-dst 53")
}
