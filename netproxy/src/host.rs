//! Prepares a host for the packets of pods, and repairs what other programs change later.
//!
//! `requirements` loads kernel modules and checks the kernel. Three modules open the host's firewall for the hosts of the
//! cluster, which `members` watches, and for pods, to their `destinations`: `firewall` for iptables, `ruleset` for nftables, and
//! `firewalld`. `managers` keeps network managers away from the node's devices, and `bridge` repairs the bridge of the pods.
//! `verdict` decides whether a fault makes the node NotReady. `hint` tells programs in pods which backend of iptables to use.
//! `confinement` blocks the outside connections of a copy of a cluster.

mod bridge;
pub(crate) mod confinement;
mod destinations;
mod fault;
mod files;
mod firewall;
mod firewalld;
mod hint;
mod managers;
mod members;
mod requirements;
mod rules;
mod ruleset;
mod verdict;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, OptionFuture};

use crate::kernel::settings;
use crate::model::IpRange;
pub use bridge::PodBridge;
pub use confinement::{CopyConfinement, confining_rules};
use destinations::DestinationWatch;
pub use destinations::{DestinationSources, HostDestination};
pub use fault::HostFault;
use firewall::{FilterPolicy, IptablesFirewall};
use firewalld::Firewalld;
pub use hint::{ensure_iptables_hint, keep_iptables_hint};
use members::{AllowedSources, ClusterHostWatch};
pub use requirements::{NetworkRequirements, has_module};
use ruleset::NftablesFirewall;
pub(crate) use verdict::NetworkMechanism;
pub use verdict::NetworkReadiness;

const CHECK: Duration = Duration::from_secs(5);

/// The host in the network namespace of the calling thread.
pub struct HostNetwork {
    requirements: NetworkRequirements,
    bridge: Option<PodBridge>,
    /// Whether the kernel has everything that the node needs. It does not lose that.
    is_fit: bool,
    firewalls: Vec<IptablesFirewall>,
    rulesets: Vec<NftablesFirewall>,
    firewalld: Firewalld,
    has_firewall: bool,
}

/// Keeps the host prepared, and reports the result to `verdict`. Never returns.
pub fn keep(
    sources: DestinationSources,
    mut host: HostNetwork,
    verdict: NetworkReadiness,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut members = None::<ClusterHostWatch>;
        let mut published = None::<DestinationWatch>;
        let mut logged = Vec::new();

        loop {
            let mut faults: Vec<_> = managers::keep_away(host.requirements.connects_pods)
                .await
                .err()
                .into_iter()
                .collect();

            let hosts = members.as_ref().and_then(ClusterHostWatch::addresses);
            let destinations = published.as_ref().and_then(DestinationWatch::destinations);
            faults.extend(host.prepare(hosts, destinations).await);

            for HostFault {
                cause, fix, is_fatal, ..
            } in faults.iter().filter(|fault| !logged.contains(*fault))
            {
                if *is_fatal {
                    tracing::error!(cause, fix, "cannot prepare this host for pods, retrying");
                } else {
                    tracing::warn!(cause, fix, "cannot prepare a part of this host, retrying");
                }
            }

            verdict.report(&faults, Instant::now());
            logged = faults;

            // Most hosts have no firewall, and need not watch these objects once more.
            if host.has_firewall && members.is_none() {
                members = Some(ClusterHostWatch::follow(controller_runtime::Client::new(
                    sources.proxy.clone(),
                )));

                published = Some(DestinationWatch::follow(&sources, &host.requirements.pods));
            }

            tokio::select! {
                () = tokio::time::sleep(CHECK) => {}
                Some(()) = OptionFuture::from(members.as_mut().map(ClusterHostWatch::changed)) => {}
                Some(()) = OptionFuture::from(published.as_mut().map(DestinationWatch::changed)) => {}
            }
        }
    })
}

/// The faults that a node would report on this host, without changing the host's settings. Most checks need root.
pub async fn examine(requirements: &NetworkRequirements) -> Vec<HostFault> {
    let mut faults = requirements.examine().await;

    if requirements.connects_pods && nix::unistd::geteuid().is_root() {
        let mut firewalld = Firewalld::default();
        let mut in_iptables = None;

        for firewall in requirements.pods.iter().flat_map(IptablesFirewall::both) {
            match firewall.examine().await {
                Ok(FilterPolicy::Firewalld(rules)) => in_iptables = Some(rules),
                Ok(_) => {}
                Err(fault) => faults.push(fault),
            }
        }

        faults.extend(firewalld.examine(in_iptables).await.err());
        faults.extend(ruleset::others(&requirements.pods).await);
    }

    faults
}

/// Removes the rules from all firewalls, and the files for other programs.
pub(crate) async fn restore() -> io::Result<()> {
    let in_iptables = firewall::remove().await?;
    ruleset::remove().await?;
    hint::remove().await?;
    firewalld::remove(in_iptables).await?;
    managers::remove().await
}

impl HostNetwork {
    /// Changes nothing yet.
    pub fn new(requirements: NetworkRequirements, bridge: Option<PodBridge>) -> Self {
        Self {
            firewalls: requirements
                .pods
                .iter()
                .flat_map(IptablesFirewall::both)
                .collect(),
            rulesets: NftablesFirewall::all(),
            firewalld: Firewalld::default(),
            has_firewall: false,
            is_fit: false,
            requirements,
            bridge,
        }
    }

    /// Corrects whatever differs, and returns the faults. One of them does not hold up the other corrections. `hosts` are the
    /// addresses of the cluster's hosts, and `destinations` what its objects publish on this one. While they are unknown, the
    /// firewall stays open for those of the last run.
    pub async fn prepare(
        &mut self,
        hosts: Option<BTreeSet<IpAddr>>,
        destinations: Option<BTreeSet<HostDestination>>,
    ) -> Vec<HostFault> {
        let mut faults = Vec::new();

        if !self.is_fit {
            self.requirements.load_modules().await;
            faults = self.requirements.missing(requirements::has_bridge_filter()).await;
            self.is_fit = faults.is_empty();
        }

        for family in self.requirements.pods.iter().copied().map(IpRange::family) {
            let filtered = requirements::has_bridge_filter().then(|| settings::filter_bridge(family));

            let errors = filtered
                .into_iter()
                .chain([settings::forward(family)])
                .filter_map(Result::err);

            faults.extend(errors.map(|error| self.requirements.unchangeable(&error)));
        }

        if self.requirements.connects_pods {
            faults.extend(
                self.open_firewalls(&AllowedSources {
                    pods: self.requirements.pods.clone(),
                    hosts,
                    destinations,
                })
                .await,
            );
        }

        faults.extend(
            self.bridge
                .as_ref()
                .and_then(|bridge| bridge.repair(&self.requirements.pods).err()),
        );

        faults
    }

    async fn open_firewalls(&mut self, allowed: &AllowedSources) -> Vec<HostFault> {
        let mut results = Vec::new();
        let mut in_iptables = None;

        for firewall in &mut self.firewalls {
            results.push(firewall.open(allowed).await.map(|found| match found {
                FilterPolicy::Firewalld(rules) => in_iptables.replace(rules).is_some(),
                found => found == FilterPolicy::Closed,
            }));
        }

        for ruleset in &mut self.rulesets {
            results.push(ruleset.open(allowed).await);
        }

        results.push(self.firewalld.open(in_iptables, allowed).await);
        self.has_firewall = results.contains(&Ok(true));
        results.into_iter().filter_map(Result::err).collect()
    }
}
