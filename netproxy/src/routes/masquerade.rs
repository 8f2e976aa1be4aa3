//! The nftables table that gives packets from pods to addresses outside the cluster the address of the node, tells the
//! pods at both ends of a connection how large packets may be, and marks the answers to servers in other networks. This module only computes scripts.
//!
//! The table also fixes the source of the ingress proxy's connections to the pods of its node, because only the first translation
//! of a connection counts. Istio gives every connection from a program of the node the address of its probes, which it exempts
//! from mutual TLS and authorization. Requests from outside the cluster must not get that address.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::IpAddr;

use super::{overlay, replies, wireguard};
use crate::compile::nftables::syntax;
use crate::model::{IpFamily, IpRange};
use crate::policy::local_ingress_packets;

/// The name of the table.
pub(crate) const TABLE: &str = "kontiki-masquerade";

/// A script that replaces the table of each address family. `nodes` are the addresses of the nodes in this network. Between
/// different networks, routers may drop packets with the addresses of pods.
pub(super) fn table(pods: &[IpRange], nodes: &BTreeSet<IpAddr>) -> String {
    let mut script = String::new();
    let vxlan = overlay::DEVICE;
    let wireguard = wireguard::DEVICE;
    let mark = replies::MARK;

    for range in pods {
        let family = range.family();
        let syntax = syntax(family);
        let ip = syntax.ip;
        let kind = syntax.address;
        let of_ingress_proxy = local_ingress_packets(family);

        let multicast = if family == IpFamily::V4 {
            "224.0.0.0/4"
        } else {
            "ff00::/8"
        };

        let _ = write!(
            script,
            "add table {ip} {TABLE}
delete table {ip} {TABLE}
table {ip} {TABLE} {{
  comment \"Packets from pods that leave the cluster\"
  set nodes {{ type {kind}; }}
  chain postrouting {{
    type nat hook postrouting priority srcnat;
    {ip} saddr != {range} return
    {ip} daddr {{ {range}, {multicast} }} return
    {ip} daddr @nodes return
    masquerade fully-random
  }}
  chain ingress-proxy {{
    comment \"A service mesh must not take the ingress proxy for a probe\"
    type nat hook postrouting priority srcnat - 1;
    oifname \"cni0\" meta l4proto tcp {of_ingress_proxy} snat to {ip} saddr
  }}
  chain prerouting {{
    type filter hook prerouting priority mangle;
    iifname \"{vxlan}\" {ip} saddr != {range} ct state new ct mark set ct mark or {mark}
    ct direction reply ct mark and {mark} == {mark} meta mark set meta mark or {mark}
  }}
  chain unmark {{
    comment \"The packets of the device itself do not belong into it\"
    type filter hook postrouting priority mangle;
    meta mark and {mark} == {mark} meta mark set meta mark xor {mark}
  }}
  chain forward {{
    type filter hook forward priority mangle;
    oifname {{ \"{vxlan}\", \"{wireguard}\" }} tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu
  }}
}}
"
        );
    }

    script + &change(&BTreeSet::new(), nodes).unwrap_or_default()
}

/// A script that replaces the addresses of one node, if they differ.
pub(super) fn change(before: &BTreeSet<IpAddr>, after: &BTreeSet<IpAddr>) -> Option<String> {
    let mut script = String::new();

    for (action, addresses) in [
        ("delete", before.difference(after)),
        ("add", after.difference(before)),
    ] {
        for address in addresses {
            let ip = syntax(IpFamily::of(*address)).ip;
            let _ = writeln!(script, "{action} element {ip} {TABLE} nodes {{ {address} }}");
        }
    }

    (!script.is_empty()).then_some(script)
}
