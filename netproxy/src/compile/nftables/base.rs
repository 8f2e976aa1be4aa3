//! The part of the nftables table that does not depend on any Service: hooks, maps and shared chains.

use std::fmt::Write as _;

use super::slots;
use crate::model::{IpFamily, OpenRanges};

/// The mark of packets whose source address is rewritten when they leave the node. kube-proxy uses the same bit.
pub const MASQUERADE_MARK: &str = "0x4000";

/// The addresses inside the cluster, for one address family.
#[derive(Debug, Clone)]
pub struct ClusterNetworks {
    /// The address family.
    pub family: IpFamily,
    /// The range of the pods' addresses in CIDR notation.
    pub pods: String,
    /// Whether `nft` can define the maps of `slots`. Without them, every Service gets its own chains.
    pub has_slots: bool,
    /// The addresses of the host at which node ports open.
    pub node_ports: OpenRanges,
    /// Whether a CNI plugin may give pods addresses outside the range. The rules then read the set [`POD_SET`].
    pub has_foreign_pods: bool,
    /// Whether pods, too, get the address of the node when they connect to a cluster IP.
    pub masquerades_all: bool,
}

/// The set with the range of pods, to which the proxy adds the addresses of the node's other pods.
pub const POD_SET: &str = "pods";

/// The set of addresses from the pool of load balancers. They are local on the node that holds them, but have no node ports.
/// Services share its elements.
pub const ANNOUNCED: &str = "announced-ips";

/// The set of the node's addresses at which node ports open.
pub(super) const NODE_PORT_IPS: &str = "nodeport-ips";

/// The set of the node's addresses, each with the device that has it.
pub(super) const DEVICE_IPS: &str = "device-ips";

impl ClusterNetworks {
    /// The condition that the destination of a packet is an address with node ports.
    pub fn has_node_ports(&self) -> String {
        format!("{} daddr @{NODE_PORT_IPS}", syntax(self.family).ip)
    }

    /// What a rule compares an address with to recognize a pod.
    pub fn pod_match(&self) -> String {
        if self.has_foreign_pods {
            format!("@{POD_SET}")
        } else {
            self.pods.clone()
        }
    }

    /// The end of a rule for packets to a cluster IP. It marks those that get the address of the node.
    pub fn cluster_ip_masquerade(&self) -> String {
        if self.masquerades_all {
            return "jump mark-for-masquerade".to_owned();
        }

        let ip = syntax(self.family).ip;
        format!("{ip} saddr != {} jump mark-for-masquerade", self.pod_match())
    }

    /// Defines what [`Self::pod_match`] needs.
    pub fn pod_definitions(&self) -> String {
        if !self.has_foreign_pods {
            return String::new();
        }

        let FamilySyntax { ip, address, .. } = syntax(self.family);
        let range = &self.pods;

        format!(
            "table {ip} {TABLE} {{\n  comment \"Kubernetes services\"\n  set {POD_SET} {{ type {address}; flags interval; elements = {{ {range} }}; }}\n}}\n"
        )
    }
}

/// The nftables keywords for one address family.
pub struct FamilySyntax {
    /// The family of a table.
    pub ip: &'static str,
    /// The type of an address in a set.
    pub address: &'static str,
    /// The loopback addresses.
    pub loopback: &'static str,
}

/// Returns the keywords for `family`.
pub fn syntax(family: IpFamily) -> FamilySyntax {
    match family {
        IpFamily::V4 => FamilySyntax {
            ip: "ip",
            address: "ipv4_addr",
            loopback: "127.0.0.0/8",
        },
        IpFamily::V6 => FamilySyntax {
            ip: "ip6",
            address: "ipv6_addr",
            loopback: "::1",
        },
    }
}

/// The name of the proxy's table.
pub const TABLE: &str = "kontiki";

/// A chain that keeps pods and neighbours from the programs that listen on loopback. The CNI plugin for host ports sets
/// `route_localnet`, with which the kernel accepts such packets.
pub fn loopback_guard(FamilySyntax { ip, loopback, .. }: &FamilySyntax) -> String {
    format!(
        "table {ip} {TABLE} {{
  chain filter-loopback {{
    type filter hook input priority -110;
    {ip} daddr {loopback} iifname != \"lo\" ct state and (established or related) == 0 ct status and dnat == 0 drop
  }}
}}
"
    )
}

/// The chain that sends packets from pods and other machines to the chain `services`. A pod of another node is recognized by
/// arriving at the device that has the destination address.
pub fn prerouting(networks: &ClusterNetworks, has_node_ports: &str) -> String {
    let FamilySyntax { ip, address, .. } = syntax(networks.family);
    let pods = networks.pod_match();

    format!(
        "table {ip} {TABLE} {{
  map remote-ips {{ type {address} . inet_proto . inet_service : verdict; }}
  map remote-nodeports {{ type inet_proto . inet_service : verdict; }}
  chain remote-pods {{
    {ip} daddr . meta l4proto . th dport vmap @remote-ips
    {has_node_ports} meta l4proto . th dport vmap @remote-nodeports
  }}
  chain nat-prerouting {{
    type nat hook prerouting priority dstnat;
    {ip} saddr {pods} {ip} daddr . meta iif @{DEVICE_IPS} jump remote-pods
    jump services
  }}
}}
"
    )
}

/// The sets of the node's addresses, and the sets and chains for frontends at addresses.
pub fn address_definitions(networks: &ClusterNetworks) -> String {
    let FamilySyntax { ip, address, .. } = syntax(networks.family);
    let key = format!("{ip} daddr . meta l4proto . th dport");
    let key_type = format!("{address} . inet_proto . inet_service");
    let of_frontends = definitions(networks, "ips", &key, &key_type);

    format!(
        "  set {NODE_PORT_IPS} {{ type {address}; }}
  set {DEVICE_IPS} {{ type {address} . iface_index; }}
{of_frontends}"
    )
}

/// The sets and chains that exist once for addresses and once for node ports.
fn definitions(networks: &ClusterNetworks, kind: &str, key: &str, key_type: &str) -> String {
    let mut text = if networks.has_slots {
        slots::definitions(syntax(networks.family).ip, kind, key)
    } else {
        format!("  chain select-{kind} {{ }}\n")
    };

    for set in ["external", "rejected", "dropped"] {
        let _ = writeln!(text, "  set {set}-{kind} {{ type {key_type}; }}");
    }

    text
}

/// Returns a script that replaces the whole table by one without Services, in one transaction.
pub fn base(networks: &ClusterNetworks) -> String {
    let FamilySyntax { ip, address, .. } = syntax(networks.family);
    let mut script = format!("add table {ip} {TABLE}\ndelete table {ip} {TABLE}\n");
    script.push_str(&networks.pod_definitions());
    let to = format!("{ip} daddr . meta l4proto . th dport");
    let port = "meta l4proto . th dport";
    let masquerade = networks.cluster_ip_masquerade();
    let local = format!("{} {ip} daddr != @{ANNOUNCED}", networks.has_node_ports());

    let shared = address_definitions(networks)
        + &definitions(networks, "nodeports", port, "inet_proto . inet_service");

    let _ = write!(
        script,
        "table {ip} {TABLE} {{
  comment \"Kubernetes services\"
  map service-ips {{ type {address} . inet_proto . inet_service : verdict; }}
  map service-nodeports {{ type inet_proto . inet_service : verdict; }}
{shared}  set loops {{ type {address} . {address}; }}
  map guarded-ips {{ type {address} . inet_proto . inet_service : verdict; }}
  set cluster-ips {{ type {address}; }}
  set {ANNOUNCED} {{ type {address}; }}
  chain mark-for-masquerade {{ meta mark set meta mark or {MASQUERADE_MARK}; }}
  chain drop-chain {{ drop; }}
  chain services {{
    {to} vmap @service-ips
    {ip} daddr @cluster-ips {masquerade}
    {ip} daddr @cluster-ips goto select-ips
    {to} @external-ips meta mark set meta mark or {MASQUERADE_MARK} goto select-ips
    {local} {port} vmap @service-nodeports
    {port} @external-nodeports {local} meta mark set meta mark or {MASQUERADE_MARK} goto select-nodeports
  }}
  chain endpoints-check {{
    {to} @rejected-ips reject
    {to} @dropped-ips drop
    {port} @rejected-nodeports {local} reject
    {port} @dropped-nodeports {local} drop
  }}
  chain cluster-ips-check {{ {ip} daddr @cluster-ips reject; }}
  chain guard {{ ct state new {ip} daddr . meta l4proto . th dport vmap @guarded-ips; }}
  chain filter-prerouting {{ type filter hook prerouting priority -110; jump guard; }}
  chain nat-output {{ type nat hook output priority -100; jump services; }}
  chain nat-postrouting {{
    type nat hook postrouting priority srcnat;
    ct status dnat {ip} saddr . {ip} daddr @loops jump mark-for-masquerade
    meta mark and {MASQUERADE_MARK} == 0 return
    meta mark set meta mark xor {MASQUERADE_MARK}
    masquerade fully-random
  }}
  chain filter-input {{ type filter hook input priority -110; ct state new jump endpoints-check; }}
  chain filter-forward {{
    type filter hook forward priority -110;
    ct state new jump endpoints-check
    ct state new jump cluster-ips-check
  }}
  chain filter-output {{ type filter hook output priority -110; jump guard; }}
  chain filter-output-after {{
    type filter hook output priority -90;
    ct state new jump endpoints-check
    ct state new jump cluster-ips-check
  }}
}}
"
    );

    script + &prerouting(networks, &local) + &loopback_guard(&syntax(networks.family))
}
