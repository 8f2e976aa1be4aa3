//! Opens the table of nftables that distributions load from /etc/nftables.conf. As in iptables, our rules stand after all rules
//! that select packets. The tables of other programs are not changed.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;

use super::destinations::HostDestination;
use super::fault::HostFault;
use super::members::{AllowedSources, PORTS};
use crate::compile::nftables::{MASQUERADE_MARK, syntax};
use crate::kernel::{Nft, feed, generation_with, tool};
use crate::model::{IpFamily, IpRange};

/// The tables of Debian and Ubuntu, and that of RHEL.
const TABLES: [(&str, &str); 4] = [
    ("inet", "filter"),
    ("ip", "filter"),
    ("ip6", "filter"),
    ("inet", "nftables_svc"),
];

/// The beginning of the comment of our rules. A hash of them follows, because `nft` prints rules in its own way.
const COMMENT: &str = "comment \"kontiki-";

/// Keeps one table open.
pub(super) struct NftablesFirewall {
    family: &'static str,
    table: &'static str,
    /// The generation of nftables in which the table was found to be right, and whether it refuses packets.
    checked: Option<(u32, AllowedSources, bool)>,
}

/// A chain at the hook input or forward.
#[derive(Debug, Default)]
struct Chain<'a> {
    /// The family and the name of its table.
    table: &'a str,
    name: &'a str,
    hook: &'a str,
    drops: bool,
    /// Each rule with its handle.
    rules: Vec<(&'a str, &'a str)>,
}

impl NftablesFirewall {
    pub(super) fn all() -> Vec<Self> {
        TABLES
            .map(|(family, table)| Self {
                family,
                table,
                checked: None,
            })
            .into()
    }

    /// Returns whether the table refuses packets that no rule selects.
    pub(super) async fn open(&mut self, allowed: &AllowedSources) -> Result<bool, HostFault> {
        let Some(generation) = generation_with(self.family, self.table) else {
            return Ok(false);
        };

        if let Some((checked, with, is_closed)) = &self.checked
            && (*checked, with) == (generation, allowed)
        {
            return Ok(*is_closed);
        }

        let family = self.family;
        let table = self.table;

        let fault = |error: io::Error| {
            let fix = "accept packets from and to the range of pods in its chains for input and forward";

            HostFault::new(
                format!("cannot open the nftables table {family} {table} for pods: {error}"),
                fix,
            )
        };

        let listed = list(family, table)
            .await
            .map_err(|error| fault(error).fatal_if(false))?;

        let mut closed = chains(&listed);
        closed.retain(|chain| chain.refuses() && !chain.is_of_iptables());
        let script: String = closed.iter().map(|chain| chain.opening(allowed)).collect();

        if !script.is_empty() {
            Nft.apply(&script).await.map_err(fault)?;
            tracing::info!(family, table, "changed the firewall for the cluster");
        }

        self.checked = Some((generation, allowed.clone(), !closed.is_empty()));
        Ok(!closed.is_empty())
    }
}

/// Removes our rules from all tables.
pub(super) async fn remove() -> io::Result<()> {
    for (family, table) in TABLES
        .into_iter()
        .filter(|(family, table)| generation_with(family, table).is_some())
    {
        // We have changed no table that cannot be listed.
        let listed = list(family, table).await.unwrap_or_default();
        let script: String = chains(&listed).iter().map(Chain::closing).collect();

        if !script.is_empty() {
            Nft.apply(&script).await?;
        }
    }

    Ok(())
}

/// Whether a chain of iptables refuses the remaining packets, and has no rule for the pods.
pub(super) async fn iptables_refuses(pods: IpRange) -> bool {
    let listed = list(syntax(pods.family()).ip, "filter").await.unwrap_or_default();

    !listed.contains(&pods.to_string())
        && chains(&listed)
            .iter()
            .any(|chain| chain.is_of_iptables() && chain.refuses())
}

/// Warns of the tables of other programs that drop packets by default.
pub(super) async fn others(pods: &[IpRange]) -> Vec<HostFault> {
    let listed = feed(tool("nft").args(["list", "chains"]), "")
        .await
        .unwrap_or_default();

    let is_known = |table: &str| {
        table.contains(" kontiki")
            || table.contains(" firewalld")
            || table.split_once(' ').is_some_and(|table| TABLES.contains(&table))
    };

    let closed = chains(&listed)
        .into_iter()
        .filter(|chain| chain.drops && !is_known(chain.table));

    let ranges = pods
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(" and ");

    let warning = |table| {
        let cause = format!("the nftables table {table} drops the packets that it does not select");
        HostFault::new(cause, format!("accept packets from and to {ranges} there")).fatal_if(false)
    };

    closed
        .map(|chain| chain.table)
        .collect::<BTreeSet<_>>()
        .into_iter()
        .map(warning)
        .collect()
}

async fn list(family: &str, table: &str) -> io::Result<String> {
    feed(
        tool("nft").args([
            "--handle",
            "--stateless",
            "--terse",
            "list",
            "table",
            family,
            table,
        ]),
        "",
    )
    .await
}

fn chains(listed: &str) -> Vec<Chain<'_>> {
    let mut chains = Vec::new();
    let mut table = "";
    let mut current = None::<Chain<'_>>;

    for line in listed.lines().map(str::trim) {
        let (text, handle) = line.rsplit_once(" # handle ").unwrap_or((line, ""));
        let opens = |keyword: &str| text.strip_prefix(keyword)?.strip_suffix(" {");

        if let Some(name) = opens("table ") {
            table = name;
        } else if let Some(name) = opens("chain ") {
            current = Some(Chain {
                table,
                name,
                ..Chain::default()
            });
        } else if text == "}" {
            chains.extend(
                current
                    .take()
                    .filter(|chain| matches!(chain.hook, "input" | "forward")),
            );
        } else if let Some(chain) = &mut current {
            if let Some(rest) = text.strip_prefix("type filter hook ") {
                chain.hook = rest.split(' ').next().unwrap_or_default();
                chain.drops = rest.contains("policy drop");
            } else if !handle.is_empty() {
                chain.rules.push((text, handle));
            }
        }
    }

    chains
}

/// Selects the packets of pods that the host itself accepts.
fn received_from(pods: &IpRange, allowed: &AllowedSources) -> Vec<String> {
    let ip = syntax(pods.family()).ip;
    let source = format!("{ip} saddr {pods}");

    // The number of ICMP, because `nft` would look its name up in /etc/protocols.
    let icmp = match pods.family() {
        IpFamily::V4 => 1,
        IpFamily::V6 => 58,
    };

    let mut matches = vec![
        format!("{source} ct state established,related"),
        format!("{source} ct status dnat"),
        format!("{source} meta l4proto {icmp}"),
    ];

    for destination in HostDestination::all(allowed.destinations.as_ref(), pods.family()) {
        let mut selected = source.clone();

        if let Some(addresses) = destination.addresses {
            selected += &format!(" {ip} daddr {addresses}");
        }

        if let Some(ports) = destination.ports {
            selected += &format!(" {} dport {}", ports.protocol, ports.text('-'));
        }

        matches.push(selected);
    }

    matches
}

/// Whether a rule refuses all remaining packets.
fn takes_the_rest(rule: &str) -> bool {
    // nft prints this condition before a reset that was written without one.
    let rule = rule
        .strip_prefix("meta l4proto tcp ")
        .filter(|rest| rest.contains("tcp reset"))
        .unwrap_or(rule);

    let mut words = rule
        .split('"')
        .step_by(2)
        .flat_map(str::split_whitespace)
        .peekable();

    matches!(words.peek(), Some(&("drop" | "reject" | "counter" | "log")))
        && words.any(|word| matches!(word, "drop" | "reject"))
}

impl Chain<'_> {
    fn refuses(&self) -> bool {
        self.drops || self.rules.iter().any(|(rule, _)| takes_the_rest(rule))
    }

    /// iptables cannot read a table any more in which `nft` has changed one of its chains.
    fn is_of_iptables(&self) -> bool {
        !self.table.starts_with("inet ") && matches!(self.name, "INPUT" | "FORWARD")
    }

    fn accepted(&self, allowed: &AllowedSources) -> Vec<String> {
        let family = self.table.split(' ').next().unwrap_or_default();
        let mut matches = Vec::new();

        for pods in allowed
            .pods
            .iter()
            .filter(|pods| [syntax(pods.family()).ip, "inet"].contains(&family))
        {
            let ip = syntax(pods.family()).ip;

            if self.hook == "forward" {
                matches.extend([format!("{ip} saddr {pods}"), format!("{ip} daddr {pods}")]);
                continue;
            }

            matches.extend(received_from(pods, allowed));
            let hosts = allowed.hosts_in(pods.family()).unwrap_or_default();

            if !hosts.is_empty() {
                let hosts = hosts
                    .iter()
                    .map(ToString::to_string)
                    .collect::<Vec<_>>()
                    .join(", ");

                matches.extend(
                    PORTS.map(|(protocol, port)| format!("{protocol} dport {port} {ip} saddr {{ {hosts} }}")),
                );
            }
        }

        if self.hook == "forward" && !matches.is_empty() {
            // For connections from outside to backends in the network of another host.
            matches.extend([
                format!("meta mark and {MASQUERADE_MARK} != 0"),
                "ct state established,related".to_owned(),
            ]);
        }

        matches
    }

    /// The commands that let the packets of the cluster pass; none if they do.
    fn opening(&self, allowed: &AllowedSources) -> String {
        let Self {
            table, name, rules, ..
        } = self;

        let wanted = self.accepted(allowed);
        let mut hash = DefaultHasher::new();
        wanted.hash(&mut hash);
        let comment = format!("{COMMENT}{:08x}\"", hash.finish() >> 32);

        let place = rules
            .iter()
            .position(|(rule, _)| takes_the_rest(rule))
            .unwrap_or(rules.len());

        let last = rules[..place]
            .iter()
            .rev()
            .take_while(|(rule, _)| rule.contains(COMMENT));

        let all = last.clone().count();
        let right = last.filter(|(rule, _)| rule.ends_with(&comment)).count();

        let keeps_last_run = !allowed.is_known() && all > 0;

        if right == wanted.len() || keeps_last_run {
            return String::new();
        }

        let command = match rules.get(place) {
            Some((_, handle)) => format!("insert rule {table} {name} position {handle}"),
            None => format!("add rule {table} {name}"),
        };

        let added = wanted
            .iter()
            .map(|selected| format!("{command} {selected} accept {comment}\n"));

        added.chain([self.closing()]).collect()
    }

    fn closing(&self) -> String {
        let own = self.rules.iter().filter(|(rule, _)| rule.contains(COMMENT));

        own.map(|(_, handle)| format!("delete rule {} {} handle {handle}\n", self.table, self.name))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rule_without_conditions_takes_the_rest() {
        for rule in [
            "drop",
            "meta l4proto tcp reject with tcp reset",
            "counter reject with icmpx admin-prohibited",
            "log prefix \"a b\" level info drop",
        ] {
            assert!(takes_the_rest(rule), "{rule}");
        }

        for rule in [
            "tcp dport 22 drop",
            "meta l4proto tcp drop",
            "tcp dport 22 reject with tcp reset",
            "counter comment \"then drop it\"",
            "limit rate over 5/second drop",
        ] {
            assert!(!takes_the_rest(rule), "{rule}");
        }
    }
}
