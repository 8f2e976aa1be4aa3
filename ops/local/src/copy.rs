//! What a local cluster needs as the copy of another one: the address ranges of the original, and a directory for volumes that
//! is not the machine's.

use command::failure::{Failure, FailureCode, FailureContext};
use kontiki_cluster::config::cluster::ClusterSettings;
use netproxy::model::{IpFamily, IpRange};

use crate::layout::HostLayout;
use crate::settings::{ClusterIpFamily, HostMount, LocalSettings};

/// The networks of the hosts.
const HOSTS: [&str; 2] = ["172.30.0.0/24", "fd00:172:30::/64"];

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
