//! Removes from the kernel what the proxy leaves there when it stops.
//!
//! Upstream: `cmd/kube-proxy/app`.

use std::io;

use crate::compile::nftables::{TABLE, syntax};
use crate::kernel::{Ipvs, Nft};
use crate::model::IpFamily;
use crate::routes::{self, MASQUERADE_TABLE};

/// Removes the rules, virtual servers and addresses of all Services, the routes to pods, their rules in the firewall and
/// the settings for network managers. The proxy must not run.
///
/// # Errors
/// The kernel rejected a command.
pub async fn uninstall() -> io::Result<()> {
    if Ipvs::has_leftovers()? {
        Ipvs::open().and_then(Ipvs::remove_all)?;
    }

    routes::remove()?;
    crate::host::restore().await?;

    let tables = [IpFamily::V4, IpFamily::V6].map(|family| {
        let ip = syntax(family).ip;

        // A missing table cannot be deleted, but an existing one can be added.
        let names = [
            TABLE,
            MASQUERADE_TABLE,
            routes::SENDERS_TABLE,
            crate::policy::TABLE,
            crate::balancer::TABLE,
            crate::host::confinement::TABLE,
        ];

        names
            .map(|name| format!("add table {ip} {name}\ndelete table {ip} {name}\n"))
            .concat()
    });

    match Nft.apply(&tables.concat()).await {
        // Without the program there was no proxy.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
