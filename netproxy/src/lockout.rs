//! Frees a host from the addresses that versions up to 0.4.0 assigned to the dummy device for other load balancers.
//!
//! Such an address may be that of this host or of a server. The proxy replaces its rules only after it has read the API, which
//! the address makes unreachable. This repair therefore reads only the kernel.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use crate::balancer;
use crate::compile::ipvs::{IpvsCommand, SetElement};
use crate::compile::nftables::{CLUSTER_IPS, TABLE, syntax};
use crate::kernel::{Ipvs, feed, tool};
use crate::model::IpFamily;

/// Removes the addresses of other load balancers that an earlier version has left. A node calls this before it needs the API.
pub async fn end_lockout() {
    if let Err(error) = remove_foreign_addresses().await {
        tracing::warn!(%error, "failed to check kube-ipvs0 for addresses of other load balancers");
    }
}

async fn remove_foreign_addresses() -> io::Result<()> {
    if !Ipvs::has_leftovers()? {
        return Ok(());
    }

    let mut commands = Vec::new();

    for family in [IpFamily::V4, IpFamily::V6] {
        for address in foreign_addresses(family).await? {
            tracing::info!(%address, "removing the address of a load balancer from kube-ipvs0");
            commands.push(IpvsCommand::RemoveAddress(address));
            commands.push(IpvsCommand::RemoveElement(SetElement::Service(address)));
        }
    }

    if commands.is_empty() {
        return Ok(());
    }

    Ipvs::open()?.execute(&commands)
}

async fn foreign_addresses(family: IpFamily) -> io::Result<BTreeSet<IpAddr>> {
    // Only the table of a later version has this set.
    if addresses_in(family, TABLE, "external-ips").await.is_ok() {
        return Ok(BTreeSet::new());
    }

    // Without this set, the cluster lacks the family, or the device is that of kube-proxy.
    let Ok(mut assigned) = addresses_in(family, TABLE, "own-ips").await else {
        return Ok(BTreeSet::new());
    };

    let cluster_ips = addresses_in(family, TABLE, CLUSTER_IPS).await?;

    let of_pool = addresses_in(family, balancer::TABLE, "held")
        .await
        .unwrap_or_default();

    assigned.retain(|address| !cluster_ips.contains(address) && !of_pool.contains(address));
    Ok(assigned)
}

/// Reads the text form of a set, because `nft` can be built without JSON.
async fn addresses_in(family: IpFamily, table: &str, set: &str) -> io::Result<BTreeSet<IpAddr>> {
    let listed = feed(
        tool("nft").args(["list", "set", syntax(family).ip, table, set]),
        "",
    )
    .await?;

    Ok(listed
        .split_whitespace()
        .filter_map(|word| word.trim_end_matches(',').parse().ok())
        .collect())
}
