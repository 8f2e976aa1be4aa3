//! What a node needs of the kernel. A feature may be built in or be a module, so it is checked by using it.

use std::io;
use std::path::Path;

use nix::libc::NETLINK_ROUTE;
use nix::sched::{CloneFlags, unshare};

use super::fault::HostFault;
use crate::compile::nftables::syntax;
use crate::kernel::addresses::send_one;
use crate::kernel::netlink::{Netlink, NetlinkBody, NetlinkRequest};
use crate::kernel::{feed, tool};
use crate::model::{IpFamily, IpRange};

const MODULES: [&str; 5] = ["overlay", "br_netfilter", "nf_conntrack", "nf_nat", "nf_tables"];
const POD_MODULES: [&str; 3] = ["bridge", "veth", "vxlan"];
const IPVS_MODULES: [&str; 3] = ["ip_vs", "ip_vs_rr", "dummy"];

const INSTALL_MODULES: &str = "install the package kmod and the modules of the running kernel (Ubuntu: linux-modules-extra, RHEL: \
                               kernel-modules-extra), or restart the host if its kernel was upgraded";

const NEW_LINK: u16 = 16;
const LINK_INFO: u16 = 18;
const INFO_KIND: u16 = 1;
const CREATE: u16 = 0x400;

/// What a node uses its host for.
#[derive(Debug, Clone, Default)]
#[allow(clippy::struct_excessive_bools, reason = "the settings are independent")]
pub struct NetworkRequirements {
    /// The ranges of all pods' addresses, one per address family.
    pub pods: Vec<IpRange>,
    /// Whether the node connects its pods. Otherwise another CNI plugin does, which may need less.
    pub connects_pods: bool,
    /// Whether packets to other nodes always use VXLAN.
    pub always_tunnels: bool,
    /// Whether packets to other nodes use WireGuard.
    pub encrypts: bool,
    /// Whether Services use IPVS if the kernel has it.
    pub prefers_ipvs: bool,
}

/// Whether the kernel has a module, or `modprobe` can load it.
pub async fn has_module(name: &str) -> bool {
    let found = tool("modprobe")
        .args(["--dry-run", "--quiet", name])
        .output()
        .await;

    found.is_ok_and(|output| output.status.success())
}

pub(super) fn has_bridge_filter() -> bool {
    Path::new("/proc/sys/net/bridge").exists()
}

impl NetworkRequirements {
    fn modules(&self) -> Vec<&'static str> {
        let mut modules = MODULES.to_vec();
        modules.extend(POD_MODULES.iter().filter(|_| self.connects_pods));
        modules.extend(IPVS_MODULES.iter().filter(|_| self.prefers_ipvs));
        modules.extend(self.encrypts.then_some("wireguard"));
        modules
    }

    /// Loads all that exist. [`Self::missing`] says which of the others matter.
    pub(super) async fn load_modules(&self) {
        let mut modules = self.modules();
        modules.retain(|name| !Path::new("/sys/module").join(name).exists());

        if !modules.is_empty()
            && let Err(error) = feed(tool("modprobe").arg("--all").args(&modules), "").await
        {
            tracing::debug!(%error, ?modules, "cannot load all kernel modules");
        }
    }

    /// What the host would lack after the start of a node.
    pub(super) async fn examine(&self) -> Vec<HostFault> {
        let filters_bridges = has_bridge_filter() || has_module("br_netfilter").await;

        if !nix::unistd::geteuid().is_root() {
            return (!filters_bridges)
                .then(|| self.no_bridge_filter())
                .into_iter()
                .collect::<Vec<_>>();
        }

        let mut faults = self.missing(filters_bridges).await;

        for range in &self.pods {
            let names = match range.family() {
                IpFamily::V4 => ["ipv4/ip_forward", "bridge/bridge-nf-call-iptables"],
                IpFamily::V6 => ["ipv6/conf/all/forwarding", "bridge/bridge-nf-call-ip6tables"],
            };

            for path in names.map(|name| format!("/proc/sys/net/{name}")) {
                if std::fs::read_to_string(&path).is_ok_and(|value| value.trim() == "0")
                    && let Err(error) = std::fs::File::options().write(true).open(&path)
                {
                    faults.push(self.unchangeable(&io::Error::other(format!("cannot set {path}: {error}"))));
                }
            }
        }

        faults
    }

    /// What the kernel and the host's programs cannot do.
    pub(super) async fn missing(&self, filters_bridges: bool) -> Vec<HostFault> {
        let mut faults: Vec<_> = (!filters_bridges)
            .then(|| self.no_bridge_filter())
            .into_iter()
            .collect();

        faults.extend(
            self.check_nftables()
                .await
                .err()
                .map(|fault| fault.of("nftables")),
        );

        if !self.connects_pods {
            return faults;
        }

        let mut kinds = POD_MODULES.to_vec();
        kinds.extend(self.encrypts.then_some("wireguard"));

        for kind in unsupported(kinds).await {
            if kind == "wireguard" && exists("wireguard-go").await {
                continue;
            }

            let fault = HostFault::new(format!("the kernel has no {kind} devices"), INSTALL_MODULES);

            // Nodes in one network need no tunnel.
            faults.push(fault.fatal_if(kind != "vxlan" || self.always_tunnels));
        }

        if self.encrypts && !exists("wg").await {
            let cause = "the cluster encrypts the packets of pods, and the program wg is missing";
            faults.push(HostFault::new(cause, "install the package wireguard-tools"));
        }

        faults
    }

    /// The fault for a kernel setting that cannot be written.
    pub(super) fn unchangeable(&self, error: &io::Error) -> HostFault {
        let fix = "run the node as root with a writable /proc/sys, or set the value to 1 from outside of its container";
        HostFault::new(error, fix).fatal_if(self.connects_pods)
    }

    fn no_bridge_filter(&self) -> HostFault {
        let cause = "the kernel module br_netfilter is not available, so pods reach no Service with a pod on their own node";

        HostFault::new(cause, INSTALL_MODULES)
            .of("bridge")
            .fatal_if(self.connects_pods)
    }

    /// Lets the kernel check a rule of each kind that the node writes. It keeps none of them.
    async fn check_nftables(&self) -> Result<(), HostFault> {
        let script: String = self.pods.iter().map(|range| sample(*range)).collect();

        let Err(error) = feed(tool("nft").args(["--check", "-f", "-"]), &script).await else {
            return Ok(());
        };

        Err(if error.kind() == io::ErrorKind::NotFound {
            HostFault::new(
                "the program nft is missing, so Services and DNS do not work",
                "install the package nftables",
            )
        } else {
            let first: Vec<String> = error.to_string().lines().take(2).map(str::to_owned).collect();

            HostFault::new(
                format!("nftables refuses the rules for Services: {}", first.join(" ")),
                INSTALL_MODULES,
            )
        })
    }
}

fn sample(pods: IpRange) -> String {
    let ip = syntax(pods.family()).ip;
    let backend = pods.last();

    format!(
        "table {ip} kontiki-sample {{
  chain input {{
    type filter hook input priority 0;
    ct state new reject
  }}
  chain prerouting {{
    type nat hook prerouting priority dstnat;
    meta random and 1 == 0 dnat to {backend}
  }}
  chain postrouting {{
    type nat hook postrouting priority srcnat;
    {ip} saddr {pods} masquerade fully-random
  }}
}}
"
    )
}

async fn exists(program: &str) -> bool {
    tool(program).arg("--version").output().await.is_ok()
}

/// The kinds of devices that the kernel does not know. They are created in a network namespace that ends with its thread.
async fn unsupported(mut kinds: Vec<&'static str>) -> Vec<&'static str> {
    let (sender, receiver) = tokio::sync::oneshot::channel();

    std::thread::spawn(move || {
        let route = unshare(CloneFlags::CLONE_NEWNET).map_err(io::Error::from);

        let Ok(mut route) = route.and_then(|()| Netlink::open(NETLINK_ROUTE)) else {
            return;
        };

        kinds.retain(|kind| {
            let body =
                NetlinkBody::new(&[0; 16]).nested(LINK_INFO, &NetlinkBody::default().text(INFO_KIND, kind));

            let created = send_one(
                &mut route,
                NetlinkRequest {
                    kind: NEW_LINK,
                    flags: CREATE,
                    body: body.0,
                },
            );

            // Other errors are about missing attributes of a known kind.
            created.is_err_and(|error| error.raw_os_error() == Some(nix::libc::EOPNOTSUPP))
        });

        // The caller may have stopped waiting.
        let _ = sender.send(kinds);
    });

    receiver.await.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_select_the_modules() {
        let all = NetworkRequirements {
            connects_pods: true,
            encrypts: true,
            prefers_ipvs: true,
            ..NetworkRequirements::default()
        };

        assert_eq!(
            NetworkRequirements::default().modules().join(" "),
            "overlay br_netfilter nf_conntrack nf_nat nf_tables"
        );

        assert_eq!(
            all.modules()[5..].join(" "),
            "bridge veth vxlan ip_vs ip_vs_rr dummy wireguard"
        );
    }

    #[tokio::test]
    async fn a_kind_of_device_is_checked_by_creating_one() {
        let wanted: &[&str] = if nix::unistd::geteuid().is_root() {
            &["unknown"]
        } else {
            &[]
        };

        assert_eq!(unsupported(vec!["veth", "unknown"]).await, wanted);
    }
}
