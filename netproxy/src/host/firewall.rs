//! Reads and changes the table `filter` of iptables. A host may use its two backends at the same time, and a packet has to
//! pass both. A backend without that table is not called, because the call would create it.

use std::io;

use super::fault::HostFault;
use super::members::AllowedSources;
use super::{rules, ruleset};
use crate::compile::nftables::syntax;
use crate::kernel::{feed, generation_with, tool};
use crate::model::{IpFamily, IpRange};

#[derive(Clone, Copy, PartialEq, Eq)]
enum IptablesBackend {
    Nft,
    Legacy,
}

/// The table of one backend and one address family.
#[derive(Clone, Copy)]
struct IptablesTable(IptablesBackend, IpFamily);

/// What a table does with packets that no rule selects.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum FilterPolicy {
    Open,
    Closed,
    /// firewalld writes the table, which has these rules.
    Firewalld(String),
}

/// Keeps one table open for a range of pods.
pub(super) struct IptablesFirewall {
    table: IptablesTable,
    pods: IpRange,
    /// The generation of nftables in which the table was found to be right.
    checked: Option<(u32, AllowedSources, FilterPolicy)>,
}

impl IptablesFirewall {
    pub(super) fn both(pods: &IpRange) -> [Self; 2] {
        let of = |backend| Self {
            table: IptablesTable(backend, pods.family()),
            pods: *pods,
            checked: None,
        };

        [IptablesBackend::Nft, IptablesBackend::Legacy].map(of)
    }

    pub(super) async fn open(&mut self, allowed: &AllowedSources) -> Result<FilterPolicy, HostFault> {
        let Some(generation) = self.table.generation() else {
            return Ok(FilterPolicy::Open);
        };

        if let Some((checked, with, found)) = &self.checked
            && Some(*checked) == generation
            && with == allowed
        {
            return Ok(found.clone());
        }

        let listed = self.list().await?;
        let found = found(&listed);

        let script = match found {
            // During its reload, firewalld's table looks like any other that drops packets.
            FilterPolicy::Firewalld(_) => rules::closing(&listed),
            _ => rules::opening(
                &listed,
                &self.pods,
                allowed.hosts_in(self.pods.family()).as_ref(),
                allowed.destinations.as_ref(),
            ),
        };

        if let Some(script) = script {
            let is_open = rules::opening(&listed, &self.pods, None, None).is_none();

            let refused = |error| {
                self.fault(&error)
                    .fatal_if(found == FilterPolicy::Closed && !is_open)
            };

            self.table.change(&script).await.map_err(refused)?;
            tracing::info!(program = self.table.program(), pods = %self.pods, "changed the firewall for the cluster");
        }

        self.checked = generation.map(|generation| (generation, allowed.clone(), found.clone()));
        Ok(found)
    }

    pub(super) async fn examine(&self) -> Result<FilterPolicy, HostFault> {
        if self.table.generation().is_none() {
            return Ok(FilterPolicy::Open);
        }

        Ok(found(&self.list().await?))
    }

    /// The rules; none if iptables cannot read a table in which its chains refuse nothing.
    async fn list(&self) -> Result<String, HostFault> {
        let error = match self.table.list().await {
            Ok(listed) => return Ok(listed),
            Err(error) => error,
        };

        match self.table.0 {
            IptablesBackend::Legacy => Err(self.fault(&error).fatal_if(false)),
            IptablesBackend::Nft if ruleset::iptables_refuses(self.pods).await => Err(self.fault(&error)),
            IptablesBackend::Nft => Ok(String::new()),
        }
    }

    fn fault(&self, error: &io::Error) -> HostFault {
        let fix = format!(
            "install the package iptables, or accept packets from and to {} in the chains INPUT and FORWARD",
            self.pods
        );

        HostFault::new(format!("cannot open the firewall for pods: {error}"), fix)
    }
}

fn found(listed: &str) -> FilterPolicy {
    if rules::is_of_firewalld(listed) {
        FilterPolicy::Firewalld(listed.to_owned())
    } else if rules::is_closed(listed) {
        FilterPolicy::Closed
    } else {
        FilterPolicy::Open
    }
}

/// Removes our chains from all tables. Returns the rules of a table that firewalld writes.
pub(super) async fn remove() -> io::Result<Option<String>> {
    let mut of_firewalld = None;

    for family in [IpFamily::V4, IpFamily::V6] {
        let tables = [
            IptablesTable(IptablesBackend::Nft, family),
            IptablesTable(IptablesBackend::Legacy, family),
        ];

        for table in tables.into_iter().filter(|table| table.generation().is_some()) {
            // We have changed no table that cannot be listed.
            let Ok(listed) = table.list().await else { continue };

            if let Some(script) = rules::closing(&listed) {
                table.change(&script).await?;
            }

            of_firewalld = of_firewalld.or(rules::is_of_firewalld(&listed).then_some(listed));
        }
    }

    Ok(of_firewalld)
}

impl IptablesTable {
    /// `None` if the table does not exist. Only nftables counts its changes.
    #[allow(clippy::option_option, reason = "both can be missing")]
    fn generation(self) -> Option<Option<u32>> {
        let names = match self {
            Self(IptablesBackend::Nft, family) => {
                return generation_with(syntax(family).ip, "filter").map(Some);
            }
            Self(IptablesBackend::Legacy, IpFamily::V4) => "/proc/thread-self/net/ip_tables_names",
            Self(IptablesBackend::Legacy, IpFamily::V6) => "/proc/thread-self/net/ip6_tables_names",
        };

        // The file is missing without the kernel module.
        let names = std::fs::read_to_string(names).unwrap_or_default();
        names.lines().any(|name| name == "filter").then_some(None)
    }

    fn program(self) -> &'static str {
        match self {
            Self(IptablesBackend::Nft, IpFamily::V4) => "iptables-nft",
            Self(IptablesBackend::Nft, IpFamily::V6) => "ip6tables-nft",
            Self(IptablesBackend::Legacy, IpFamily::V4) => "iptables-legacy",
            Self(IptablesBackend::Legacy, IpFamily::V6) => "ip6tables-legacy",
        }
    }

    async fn list(self) -> io::Result<String> {
        let listed = feed(tool(self.program()).args(["-w", "5", "-S"]), "").await;
        listed.map_err(|error| io::Error::other(format!("{} cannot list the rules: {error}", self.program())))
    }

    async fn change(self, script: &str) -> io::Result<()> {
        let program = format!("{}-restore", self.program());
        let changed = feed(tool(&program).args(["-w", "5", "--noflush"]), script).await;

        changed
            .map(drop)
            .map_err(|error| io::Error::other(format!("{program} rejected the rules: {error}")))
    }
}
