//! The nftables table that complements IPVS. It is the same for all Services, except for the rules of those that IPVS
//! cannot handle alone.

use crate::compile::nftables::{
    ClusterNetworks, FamilySyntax, MASQUERADE_MARK, TABLE, address_definitions, loopback_guard, prerouting,
    syntax,
};

/// Returns a script that replaces the whole table by one without Services.
pub fn base(networks: &ClusterNetworks) -> String {
    let syntax = syntax(networks.family);
    let has_node_ports = format!("{} {} daddr != @own-ips", networks.has_node_ports(), syntax.ip);

    let mut script = format!(
        "add table {ip} {TABLE}\ndelete table {ip} {TABLE}\n",
        ip = syntax.ip
    );

    script.push_str(&networks.pod_definitions());
    script.push_str(&sets(&syntax, &address_definitions(networks)));
    script.push_str(&services(&syntax, &has_node_ports));
    script.push_str(&prerouting(networks, &has_node_ports));
    script.push_str(&around_ipvs(&syntax, networks));
    script.push_str(&loopback_guard(&syntax));
    script
}

fn sets(FamilySyntax { ip, address, .. }: &FamilySyntax, of_foreign_addresses: &str) -> String {
    let socket = format!("{address} . inet_proto . inet_service");

    format!(
        "table {ip} {TABLE} {{
  comment \"Kubernetes services\"
  set cluster-ips {{ type {address}; }}
  set own-ips {{ type {address}; }}
  set loops {{ type {address} . {address}; }}
  set keep-source {{ type {socket}; }}
  set silent {{ type {socket}; }}
  set silent-outside {{ type {socket}; }}
{of_foreign_addresses}  map service-ips {{ type {socket} : verdict; }}
  map service-nodeports {{ type inet_proto . inet_service : verdict; }}
  map guarded-ips {{ type {socket} : verdict; }}
}}
"
    )
}

/// Chains for foreign addresses and for Services with their own rules. They replace the destination by a backend's address
/// before IPVS sees the packet.
fn services(FamilySyntax { ip, .. }: &FamilySyntax, has_node_ports: &str) -> String {
    format!(
        "table {ip} {TABLE} {{
  chain mark-for-masquerade {{ meta mark set meta mark or {MASQUERADE_MARK}; }}
  chain drop-chain {{ drop; }}
  chain services {{
    {ip} daddr . meta l4proto . th dport vmap @service-ips
    {ip} daddr . meta l4proto . th dport @external-ips meta mark set meta mark or {MASQUERADE_MARK} goto select-ips
    {has_node_ports} meta l4proto . th dport vmap @service-nodeports
  }}
  chain guard {{ ct state new {ip} daddr . meta l4proto . th dport vmap @guarded-ips; }}
  chain filter-prerouting {{ type filter hook prerouting priority -110; jump guard; }}
  chain nat-output {{ type nat hook output priority -100; jump services; }}
}}
"
    )
}

/// Chains around IPVS, which handles packets from other hosts at the input hook (priority 98) and packets from this
/// node at the output hook (priority -99). A packet that IPVS does not handle loses its mark again, because the packet
/// inside of a tunnel's packet would inherit it.
fn around_ipvs(FamilySyntax { ip, .. }: &FamilySyntax, networks: &ClusterNetworks) -> String {
    let to = format!("{ip} daddr . meta l4proto . th dport");

    let keep_pods = if networks.masquerades_all {
        String::new()
    } else {
        format!(
            "{ip} saddr {} {ip} daddr @cluster-ips return",
            networks.pod_match()
        )
    };

    format!(
        "table {ip} {TABLE} {{
  chain unserved {{
    {to} @rejected-ips reject
    {to} @dropped-ips drop
  }}
  chain filter-forward {{ type filter hook forward priority -110; ct state new jump unserved; }}
  chain arrivals {{
    {to} @silent drop
    {to} @silent-outside drop
    jump unserved
    {keep_pods}
    {to} @keep-source return
    jump mark-for-masquerade
  }}
  chain filter-input {{ type filter hook input priority -110; ct state new jump arrivals; }}
  chain filter-output {{
    type filter hook output priority -110;
    jump guard
    ct state new {to} @silent drop
    ct state new {to} @rejected-ips reject
    ct state new {ip} daddr @own-ips jump mark-for-masquerade
  }}
  chain filter-input-after {{
    type filter hook input priority 110;
    ct state new {ip} daddr @own-ips meta l4proto {{ tcp, udp, sctp }} reject
    meta mark and {MASQUERADE_MARK} != 0 meta mark set meta mark xor {MASQUERADE_MARK}
  }}
  chain nat-postrouting {{
    type nat hook postrouting priority srcnat;
    oifname \"lo\" return
    {ip} saddr . {ip} daddr @loops masquerade fully-random
    meta mark and {MASQUERADE_MARK} == 0 return
    meta mark set meta mark xor {MASQUERADE_MARK}
    masquerade fully-random
  }}
}}
"
    )
}
