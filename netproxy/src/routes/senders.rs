//! The nftables table that lets only the hosts of the cluster send to the VXLAN device, which would take packets with any inner
//! addresses from anyone. Pods may send such packets only to pods: masquerading would give them the address of their host.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io;
use std::net::IpAddr;

use super::overlay::{NETWORK, PORT};
use crate::compile::nftables::syntax;
use crate::kernel::{Nft, has_rules};
use crate::model::{IpFamily, IpRange};

/// The name of the table.
pub(crate) const TABLE: &str = "kontiki-vxlan";

/// The table of the address family in which the hosts send to each other.
pub(super) struct SenderFilter {
    family: IpFamily,
    /// The hosts in the kernel's table; `None` if this process has not written one.
    applied: Option<BTreeSet<IpAddr>>,
}

impl SenderFilter {
    pub(super) fn new(family: IpFamily) -> Self {
        Self {
            family,
            applied: None,
        }
    }

    /// Replaces the table.
    pub(super) async fn replace(&mut self, pods: &[IpRange], hosts: BTreeSet<IpAddr>) -> io::Result<()> {
        let ip = syntax(self.family).ip;
        let kind = syntax(self.family).address;

        // The number of the network follows the header of UDP and four bytes of flags. Other networks may use the port too.
        let ours = format!("udp dport {PORT} @th,96,24 {NETWORK}");
        let mut of_pods = String::new();

        for range in pods.iter().filter(|range| range.family() == self.family) {
            let _ = writeln!(
                of_pods,
                "    {ours} {ip} saddr {range} {ip} daddr != {range} drop"
            );
        }

        let table = format!(
            "{removal}table {ip} {TABLE} {{
  comment \"Only the hosts of the cluster send to the VXLAN device\"
  set hosts {{ type {kind}; }}
  chain input {{
    type filter hook input priority filter;
    {ours} {ip} saddr != @hosts drop
  }}
  chain forward {{
    type filter hook forward priority filter;
{of_pods}  }}
}}
",
            removal = self.removal()
        );

        self.applied = None;
        Nft.apply(&(table + &self.change(&BTreeSet::new(), &hosts)))
            .await?;
        self.applied = Some(hosts);
        Ok(())
    }

    /// Changes the hosts in the table, if there is one.
    pub(super) async fn set_hosts(&mut self, hosts: BTreeSet<IpAddr>) -> io::Result<()> {
        let Some(applied) = &self.applied else {
            return Ok(());
        };

        let script = self.change(applied, &hosts);

        if !script.is_empty() {
            Nft.apply(&script).await?;
        }

        self.applied = Some(hosts);
        Ok(())
    }

    /// Whether another program has removed the rules.
    pub(super) fn is_lost(&self) -> io::Result<bool> {
        Ok(self.applied.is_some() && !has_rules(self.family, TABLE)?)
    }

    /// Removes the table, also that of an earlier run.
    pub(super) async fn remove(&mut self) -> io::Result<()> {
        self.applied = None;

        // The question fails without root, and then no table was written.
        if has_rules(self.family, TABLE).unwrap_or(false) {
            Nft.apply(&self.removal()).await?;
        }

        Ok(())
    }

    fn removal(&self) -> String {
        let ip = syntax(self.family).ip;
        format!("add table {ip} {TABLE}\ndelete table {ip} {TABLE}\n")
    }

    fn change(&self, before: &BTreeSet<IpAddr>, after: &BTreeSet<IpAddr>) -> String {
        let ip = syntax(self.family).ip;
        let mut script = String::new();

        for (action, hosts) in [
            ("delete", before.difference(after)),
            ("add", after.difference(before)),
        ] {
            for host in hosts.filter(|host| IpFamily::of(**host) == self.family) {
                let _ = writeln!(script, "{action} element {ip} {TABLE} hosts {{ {host} }}");
            }
        }

        script
    }
}
