//! Keeps the pods of a copy of a cluster from reaching anything outside it: they have the passwords of the original.
//!
//! The rules are in a table of their own, beside either proxy mode, and stay in the kernel when the process ends. No container
//! starts before the node has them, or knows that its cluster is no copy.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use controller_runtime::{Client, ResourceType, failure};
use futures::future::{BoxFuture, OptionFuture};
use tokio::sync::watch;

use super::members::ClusterHostWatch;
use crate::compile::nftables::{FamilySyntax, syntax};
use crate::kernel::{Nft, has_rules};
use crate::model::{IpFamily, IpRange};
use crate::views::UntypedObject;

pub(crate) const TABLE: &str = "kontiki-copy";
const FAMILIES: [IpFamily; 2] = [IpFamily::V4, IpFamily::V6];

const RETRY: Duration = Duration::from_millis(500);
/// The interval in which the node of a copy reads the settings and checks its rules. Other nodes read them once.
const CHECK: Duration = Duration::from_secs(2);
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Tells the node agent and the resolver what the pods of this node may reach. By default, that is everything.
#[derive(Clone, Debug, Default)]
pub struct CopyConfinement {
    pods: Vec<IpRange>,
    state: watch::Sender<ConfinementState>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ConfinementState {
    /// The settings are not read yet, or the kernel refuses the rules.
    Pending {
        is_copy: bool,
    },
    Confined {
        has_exceptions: bool,
    },
    #[default]
    Open,
}

impl CopyConfinement {
    /// For a node whose pods have addresses in these ranges. The rules of its last run show whether it belongs to a copy.
    pub fn new(pods: Vec<IpRange>) -> Self {
        let state = watch::Sender::new(ConfinementState::Pending {
            is_copy: has_any_rules(),
        });

        Self { pods, state }
    }

    /// Follows the settings, which `node` may read, and the hosts, which `proxy` may. With `is_waived`, the pods of a copy reach
    /// everything too. Never returns.
    pub fn keep(self, node: Client, proxy: Client, is_waived: bool) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if !is_waived {
                self.confine_copy(&node, proxy).await;
            }

            while has_any_rules()
                && let Err(error) = Nft.apply(&FAMILIES.map(removal).concat()).await
            {
                tracing::warn!(%error, "failed to remove the rules for a copy, retrying");
                tokio::time::sleep(WAIT_MAX).await;
            }

            self.state.send_replace(ConfinementState::Open);
            std::future::pending().await
        })
    }

    /// Returns when a pod with these addresses may start its first container.
    ///
    /// # Errors
    /// The text says why it may not.
    pub async fn admit(&self, addresses: &[IpAddr]) -> Result<(), String> {
        let mut states = self.state.subscribe();
        let settled = states.wait_for(|state| !matches!(state, ConfinementState::Pending { .. }));
        drop(tokio::time::timeout(WAIT_MAX, settled).await);

        let is_covered = |address: &&IpAddr| self.pods.iter().any(|range| range.contains(**address));
        let uncovered = addresses.iter().find(|address| !is_covered(address));
        let state = *self.state.borrow();

        match (state, uncovered) {
            (ConfinementState::Open, _) | (ConfinementState::Confined { .. }, None) => Ok(()),
            (ConfinementState::Confined { .. }, Some(address)) => Err(format!(
                "this cluster is a copy, and cannot block the outside connections of {address}; let the CNI plugin use the cluster-cidr"
            )),
            (ConfinementState::Pending { is_copy: true }, _) => Err(
                "this cluster is a copy, and the node does not block outside connections yet; see its log"
                    .to_owned(),
            ),
            (ConfinementState::Pending { is_copy: false }, _) => {
                Err("the node has not read the settings of the cluster yet".to_owned())
            }
        }
    }

    /// Whether the resolver may ask for names outside the cluster. An allowed address is usually known by its name.
    pub(crate) fn may_forward_queries(&self) -> bool {
        match *self.state.borrow() {
            ConfinementState::Pending { is_copy } => !is_copy,
            ConfinementState::Confined { has_exceptions } => has_exceptions,
            ConfinementState::Open => true,
        }
    }

    /// Returns when the cluster is known to be no copy.
    async fn confine_copy(&self, node: &Client, proxy: Client) {
        let mut copy = None::<(Vec<IpRange>, ClusterHostWatch)>;
        let mut applied = String::new();

        loop {
            match (read_exceptions(node).await, &mut copy) {
                (Ok(None), _) => return,
                (Ok(Some(read)), Some((allowed, _))) => *allowed = read,
                (Ok(Some(read)), None) => {
                    self.state
                        .send_replace(ConfinementState::Pending { is_copy: true });
                    copy = Some((read, ClusterHostWatch::follow(proxy.clone())));
                }
                (Err(error), _) => {
                    tracing::debug!(%error, "cannot read the settings of the cluster, retrying")
                }
            }

            if let Some((allowed, hosts)) = &copy
                && let Some(hosts) = hosts.addresses()
            {
                self.apply(&hosts, allowed, &mut applied).await;
            }

            let pause = if copy.is_some() { CHECK } else { RETRY };

            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                Some(()) = OptionFuture::from(copy.as_mut().map(|(_, hosts)| hosts.changed())) => {}
            }
        }
    }

    /// `applied` is the script that the kernel has taken last.
    async fn apply(&self, hosts: &BTreeSet<IpAddr>, allowed: &[IpRange], applied: &mut String) {
        let script = confining_rules(&self.pods, hosts, allowed);
        let is_intact = |pods: &IpRange| has_rules(pods.family(), TABLE).unwrap_or(false);

        if script == *applied && self.pods.iter().all(is_intact) {
            return;
        }

        match Nft.apply(&script).await {
            Ok(()) => {
                let has_exceptions = !allowed.is_empty();
                self.state
                    .send_replace(ConfinementState::Confined { has_exceptions });
                *applied = script;
            }
            Err(error) => {
                tracing::warn!(%error, "failed to block the outside connections of this copy, retrying");
                self.state
                    .send_replace(ConfinementState::Pending { is_copy: true });
                applied.clear();
            }
        }
    }
}

/// A script that lets the pods in these ranges reach only each other, the hosts and the allowed ranges. They may still answer.
pub fn confining_rules(pods: &[IpRange], hosts: &BTreeSet<IpAddr>, allowed: &[IpRange]) -> String {
    pods.iter().map(|pods| table(*pods, hosts, allowed)).collect()
}

/// Packets that IPVS has sent to a backend are not forwarded, and can only be dropped as they leave. Unlike the
/// node's own packets, they have an input device.
fn table(pods: IpRange, hosts: &BTreeSet<IpAddr>, allowed: &[IpRange]) -> String {
    let family = pods.family();
    let FamilySyntax { ip, .. } = syntax(family);

    // No router passes these on, and pods find each other with them.
    let (of_link, icmp) = match family {
        IpFamily::V4 => ("224.0.0.0/24, 255.255.255.255", "icmp"),
        IpFamily::V6 => ("fe80::/10, ff02::/16", "icmpv6"),
    };

    let reachable = hosts
        .iter()
        .copied()
        .map(IpRange::single)
        .chain(allowed.iter().copied());

    let accepted: String = reachable
        .filter(|range| range.family() == family)
        .flat_map(|range| [format!("    {ip} daddr {range} accept"), "\n".to_owned()])
        .collect();

    format!(
        "{}table {ip} {TABLE} {{
  comment \"The pods of a copy reach nothing outside it\"
  chain exempt {{
    {ip} saddr != {pods} accept
    {ip} daddr {pods} accept
    {ip} daddr {{ {of_link} }} accept
    ct direction reply accept
    ct state related accept
    oifname \"lo\" accept
{accepted}  }}
  chain forward {{ type filter hook forward priority 0; jump exempt; reject with {icmp} type admin-prohibited; }}
  chain postrouting {{ type filter hook postrouting priority 80; meta iif 0 accept; jump exempt; drop; }}
}}
",
        removal(family)
    )
}

fn removal(family: IpFamily) -> String {
    let ip = syntax(family).ip;
    format!("add table {ip} {TABLE}\ndelete table {ip} {TABLE}\n")
}

fn has_any_rules() -> bool {
    FAMILIES
        .into_iter()
        .any(|family| has_rules(family, TABLE).unwrap_or(false))
}

/// The ranges that the pods of a copy may reach; `None` if the cluster is no copy.
async fn read_exceptions(node: &Client) -> io::Result<Option<Vec<IpRange>>> {
    let config_maps = ResourceType::namespaced("", "v1", "configmaps", "ConfigMap");
    let reading = node.get::<UntypedObject>(&config_maps, "kube-system", "kontiki-settings");

    let settings = match tokio::time::timeout(WAIT_MAX, reading).await? {
        Ok(settings) => settings.data,
        Err(error) if failure::is_not_found(&error) => return Ok(None),
        Err(error) => return Err(io::Error::other(error)),
    };

    if settings
        .get("copy-of")
        .is_none_or(|original| original.trim().is_empty())
    {
        return Ok(None);
    }

    let range = |text: &str| IpRange::parse(text).or_else(|| text.trim().parse().ok().map(IpRange::single));
    let allowed = settings.get("copy-egress").map_or("", String::as_str);

    Ok(Some(allowed.split(',').filter_map(range).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pod_starts_only_if_it_is_known_what_it_may_reach() {
        use ConfinementState::{Confined, Open, Pending};

        for (state, address, starts, resolves) in [
            (Pending { is_copy: false }, "10.244.0.5", false, true),
            (Pending { is_copy: true }, "10.244.0.5", false, false),
            (
                Confined {
                    has_exceptions: false,
                },
                "10.244.0.5",
                true,
                false,
            ),
            (Confined { has_exceptions: true }, "10.244.0.5", true, true),
            (
                Confined {
                    has_exceptions: false,
                },
                "192.168.0.5",
                false,
                false,
            ),
            (Open, "192.168.0.5", true, true),
        ] {
            let confinement = CopyConfinement {
                pods: vec![IpRange::parse("10.244.0.0/16").unwrap()],
                state: watch::Sender::new(state),
            };

            let admitted = confinement.admit(&[address.parse().unwrap()]).await;

            assert_eq!(
                (admitted.is_ok(), confinement.may_forward_queries()),
                (starts, resolves),
                "{state:?} {address}"
            );
        }
    }
}
