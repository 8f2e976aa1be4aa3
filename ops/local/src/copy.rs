//! What a local cluster needs as the copy of another one: the address ranges of the original, a directory for volumes that is
//! not the machine's, and a rule that keeps its pods from connecting to anything outside.

use command::failure::{Failure, FailureCode, FailureContext};
use command::shell::run_for;
use kontiki_cluster::config::cluster::ClusterSettings;
use netproxy::model::{IpFamily, IpRange};

use crate::layout::HostLayout;
use crate::settings::{ClusterIpFamily, HostMount, LocalSettings};

/// The networks of the hosts.
const HOSTS: [&str; 2] = ["172.30.0.0/24", "fd00:172:30::/64"];
/// The table in the network namespace of each host.
const TABLE: &str = "kontiki-copy";

/// Adds the ranges of the original to the settings of a new cluster. Each cluster has its own network namespaces, so another
/// one on this machine may have the same ranges.
pub(crate) fn adopt(settings: LocalSettings, cluster: &ClusterSettings) -> Result<LocalSettings, Failure> {
    let hosts = HOSTS.map(|text| IpRange::parse(text).expect("a constant range"));

    let overlaps = |range: &IpRange| {
        hosts
            .iter()
            .any(|own| own.contains(range.first()) || range.contains(own.first()))
    };

    if let Some(range) = cluster
        .cluster_cidr
        .all()
        .chain(cluster.service_cidr.all())
        .find(overlaps)
    {
        return Err(Failure::new(
            FailureCode::Conflict,
            "a local cluster cannot be a copy of this cluster",
        )
        .why(format!("its range {range} overlaps the network of local hosts"))
        .fix("use `kontiki dev --from`, or `kontiki restore --cluster --copy` on another host"));
    }

    let ip_family = match cluster.cluster_cidr.families()[..] {
        [IpFamily::V4] => ClusterIpFamily::Ipv4,
        [IpFamily::V6] => ClusterIpFamily::Ipv6,
        _ => ClusterIpFamily::Dual,
    };

    Ok(LocalSettings {
        ip_family,
        copy: Some(cluster.clone()),
        ..settings
    })
}

/// The machine may be a host of the original, whose volumes would show through the root directory of a host.
pub(crate) fn volumes(host: &HostLayout) -> Result<HostMount, Failure> {
    let source = host.dir().join("volumes");
    command::machine::create_directory(&source).step("cannot create the directory for volumes")?;

    Ok(HostMount {
        source,
        target: "/var/lib/kontiki/volumes".into(),
    })
}

/// Refuses what a host would forward to the way out, or allows it again. The host's own connections, such as those that pull
/// images, are not forwarded. Only IPv4 has a way out.
pub(crate) fn filter_egress(host: &HostLayout, gateway: &str, is_allowed: bool) -> Result<(), Failure> {
    let mut script = format!("add table ip {TABLE}; delete table ip {TABLE}");

    if !is_allowed {
        script += &format!(
            "; add table ip {TABLE}; add chain ip {TABLE} forward {{ type filter hook forward priority 0; }}; \
             add rule ip {TABLE} forward rt ip nexthop {gateway} ip daddr != {gateway} reject with icmp type admin-prohibited"
        );
    }

    let namespace = format!("--net={}", host.namespace_file().display());

    run_for(
        "cannot set the rule for the traffic of pods",
        &["nsenter", &namespace, "nft", &script],
    )
    .map(drop)
}
