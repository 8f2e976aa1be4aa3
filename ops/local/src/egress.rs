//! The way out of a cluster, so that its hosts and pods reach image registries and the internet.
//!
//! A link connects the cluster's switch with the machine. The switch hides the addresses of the cluster behind its end of
//! the link, and the machine hides that one behind its own address. The names of the cluster's interface and the address
//! range of the link contain the same number. [`disconnect`] restores everything that [`connect`] changes.

use std::net::Ipv4Addr;
use std::path::Path;

use command::failure::{Failure, FailureCode, FailureContext};
use command::shell::{run, run_parts};
use nix::mount::{MsFlags, mount, umount};
use serde::Deserialize;

use crate::init::in_mounts;
use crate::layout::{ClusterLayout, HostLayout};
use crate::lock::CommandLock;
use crate::network::SWITCH_GATEWAY;

/// Number of clusters with a way out at the same time. The ranges are below 169.254.169.0, which clouds use.
const LINKS_MAX: u8 = 168;
/// The interface in the switch's namespace.
const UPLINK: &str = "up0";
/// The common part of the names of the interfaces on the machine.
const LINK: &str = "kontiki";
/// Whether the machine forwards packets between its interfaces.
const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";
/// The value of [`FORWARDING`] before the first cluster changed it. Like the setting, it is lost at a restart.
const FORWARDING_BEFORE: &str = "/run/kontiki/ip_forward";
const RESOLV_CONF: &str = "/etc/resolv.conf";

/// The machine's end of a cluster's link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct EgressLink(u8);

/// An interface in the output of `ip -j link`.
#[derive(Deserialize)]
struct ListedInterface {
    ifname: String,
    #[serde(default)]
    ifalias: String,
}

/// Connects the cluster with the machine's network. Does nothing that is already done.
///
/// # Errors
/// `ip` or `iptables` failed.
pub fn connect(cluster: &ClusterLayout, host: &HostLayout) -> Result<(), Failure> {
    let _lock = CommandLock::of_machine()?;

    let connected = || {
        let link = match EgressLink::of(cluster)? {
            Some(link) => link,
            None => EgressLink::create(cluster)?,
        };

        forward_packets()?;

        for rule in link.rules() {
            if run_parts(&rule.command("-C")).is_err() {
                run_parts(&rule.command("-I"))?;
            }
        }

        run(&format!(
            "ip -n {} route replace default via {SWITCH_GATEWAY}",
            host.namespace()
        ))?;

        name_server(host)
    };

    connected().map_err(|failure: Failure| {
        failure
            .or_fix("create the cluster without a way to registries and the internet: --offline".to_owned())
    })
}

/// Removes the way out. Missing parts of it are not an error.
///
/// # Errors
/// The lock cannot be taken.
pub fn disconnect(cluster: &ClusterLayout, host: &HostLayout) -> Result<(), Failure> {
    disconnect_host(host);
    let _lock = CommandLock::of_machine()?;

    let Ok(Some(link)) = EgressLink::of(cluster) else {
        return Ok(());
    };

    for rule in link.rules() {
        let _ = run_parts(&rule.command("-D"));
    }

    if interfaces().is_ok_and(|all| all.len() == 1)
        && let Ok(before) = std::fs::read(FORWARDING_BEFORE)
    {
        let _ = std::fs::write(FORWARDING, before);
        let _ = std::fs::remove_file(FORWARDING_BEFORE);
    }

    let _ = run(&format!("ip link del {}", link.name()));
    Ok(())
}

/// Removes the way out of a host whose cluster keeps its own.
pub fn disconnect_host(host: &HostLayout) {
    let _ = in_mounts(host, || umount(RESOLV_CONF).step("cannot unmount resolv.conf"));
    let _ = run(&format!("ip -n {} route del default", host.namespace()));
}

impl EgressLink {
    /// The link of a cluster. The interface's alias names the cluster, and is set when the link is complete.
    fn of(cluster: &ClusterLayout) -> Result<Option<Self>, Failure> {
        let switch = cluster.switch();

        Ok(interfaces()?
            .into_iter()
            .find(|(_, alias)| *alias == switch)
            .map(|(link, _)| link))
    }

    fn create(cluster: &ClusterLayout) -> Result<Self, Failure> {
        let switch = cluster.switch();

        // An interrupted command may have left a link without an alias.
        let _ = run(&format!("ip -n {switch} link del {UPLINK}"));
        let used = interfaces()?;

        let mut free = (1..=LINKS_MAX)
            .map(Self)
            .filter(|link| used.iter().all(|(known, _)| known != link));

        let link = free.next().ok_or_else(|| {
            Failure::new(
                FailureCode::Conflict,
                format!("{LINKS_MAX} local clusters have a way out already"),
            )
            .fix("delete clusters that are not needed: kontiki local list")
        })?;

        let name = link.name();
        let [machine, inside] = link.addresses();

        run(&format!(
            "ip link add {name} type veth peer name {UPLINK} netns {switch}"
        ))?;

        run(&format!("ip addr add {machine}/30 dev {name}"))?;
        run(&format!("ip link set {name} up"))?;
        run(&format!("ip -n {switch} addr add {inside}/30 dev {UPLINK}"))?;
        run(&format!("ip -n {switch} link set {UPLINK} up"))?;
        run(&format!("ip -n {switch} route replace default via {machine}"))?;
        let enter = format!("nsenter --net=/run/netns/{switch}");
        run(&format!("{enter} sysctl -q -w net.ipv4.ip_forward=1"))?;

        run(&format!(
            "{enter} iptables -w -t nat -A POSTROUTING -o {UPLINK} -j MASQUERADE"
        ))?;

        run(&format!("ip link set {name} alias {switch}"))?;
        Ok(link)
    }

    fn name(self) -> String {
        format!("{LINK}{}", self.0)
    }

    /// The addresses of the machine's end and of the cluster's end.
    fn addresses(self) -> [Ipv4Addr; 2] {
        [1, 2].map(|end| Ipv4Addr::new(169, 254, self.0, end))
    }

    /// The rules on the machine. They come first, because Docker drops all forwarded packets that no rule accepts.
    fn rules(self) -> [FirewallRule; 3] {
        let name = self.name();
        let [_, inside] = self.addresses();

        [
            FirewallRule {
                table: "filter",
                chain: "FORWARD",
                text: format!("-i {name} -j ACCEPT"),
            },
            FirewallRule {
                table: "filter",
                chain: "FORWARD",
                text: format!("-o {name} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"),
            },
            FirewallRule {
                table: "nat",
                chain: "POSTROUTING",
                text: format!("-s {inside}/32 ! -o {name} -j MASQUERADE"),
            },
        ]
    }
}

/// A rule of the machine's firewall.
struct FirewallRule {
    table: &'static str,
    chain: &'static str,
    text: String,
}

impl FirewallRule {
    /// The command that checks (`-C`), inserts (`-I`) or deletes (`-D`) the rule.
    fn command(&self, action: &'static str) -> Vec<&str> {
        let mut words = vec!["iptables", "-w", "-t", self.table, action, self.chain];
        words.extend(self.text.split(' '));
        words
    }
}

/// The links of all clusters, with their aliases.
fn interfaces() -> Result<Vec<(EgressLink, String)>, Failure> {
    let text = run("ip -j link show type veth")?;

    // Without interfaces, some versions print nothing.
    let text = if text.trim().is_empty() { "[]" } else { &*text };

    let all: Vec<ListedInterface> =
        serde_json::from_str(text).step("cannot read the output of `ip -j link`")?;

    let link = |interface: ListedInterface| {
        let number = interface.ifname.strip_prefix(LINK)?.parse().ok()?;
        Some((EgressLink(number), interface.ifalias))
    };

    Ok(all.into_iter().filter_map(link).collect())
}

fn forward_packets() -> Result<(), Failure> {
    let before =
        std::fs::read_to_string(FORWARDING).step("cannot read whether this machine forwards packets")?;

    if before.trim() != "0" {
        return Ok(());
    }

    let record = Path::new(FORWARDING_BEFORE);

    std::fs::create_dir_all(record.parent().expect("a file in a folder"))
        .and_then(|()| std::fs::write(record, before))
        .step("cannot record the network settings of this machine")?;

    std::fs::write(FORWARDING, "1\n").step("cannot let this machine forward packets")
}

/// Gives the host a resolv.conf that names the host itself: its process answers with the machine's name servers, see
/// [`super::names`].
fn name_server(host: &HostLayout) -> Result<(), Failure> {
    let Ok(machine) = std::fs::read(RESOLV_CONF) else {
        return Ok(());
    };

    let file = host.dir().join("resolv.conf");

    let machine = values::resolv_conf::ResolvConf::parse(&machine);
    let mut lines = vec![format!("nameserver {}", host.address())];

    for (keyword, words) in [("search", machine.searches), ("options", machine.options)] {
        if !words.is_empty() {
            lines.push(format!("{keyword} {}", words.join(" ")));
        }
    }

    std::fs::write(&file, lines.join("\n") + "\n").step("cannot write the host's resolv.conf")?;

    in_mounts(host, || {
        // The one of an earlier start.
        let _ = umount(RESOLV_CONF);

        mount(
            Some(&file),
            RESOLV_CONF,
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        )
        .step("cannot mount the host's resolv.conf")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_is_deleted_as_it_was_inserted() {
        let [accept, _, hide] = EgressLink(7).rules();

        assert_eq!(
            accept.command("-I").join(" "),
            "iptables -w -t filter -I FORWARD -i kontiki7 -j ACCEPT"
        );

        assert_eq!(
            hide.command("-D").join(" "),
            "iptables -w -t nat -D POSTROUTING -s 169.254.7.2/32 ! -o kontiki7 -j MASQUERADE"
        );
    }
}
