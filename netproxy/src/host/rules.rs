//! Computes the changes of iptables' table `filter` from the output of `iptables -S`. Pure.
//!
//! A packet that our nftables tables accept is still dropped by this table, so the rules have to be in it. They stand after
//! all rules that select packets, and only replace the verdict for the remaining ones. A restriction of the administrator
//! therefore holds.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::destinations::HostDestination;
use super::members::PORTS;
use crate::compile::nftables::MASQUERADE_MARK;
use crate::model::{IpFamily, IpRange};

/// Each chain of the host, and ours to which it jumps.
const CHAINS: [(&str, &str); 2] = [("INPUT", "KONTIKI-INPUT"), ("FORWARD", "KONTIKI-FORWARD")];
/// Accepts the packets of the cluster's hosts. Only those for the ports of a node get there.
const HOSTS: &str = "KONTIKI-HOSTS";

/// The input of `iptables-restore --noflush` that lets the packets of pods and hosts pass; `None` if they do. Without `hosts`
/// or `destinations`, the present ones stay.
pub(super) fn opening(
    listed: &str,
    pods: &IpRange,
    hosts: Option<&BTreeSet<IpAddr>>,
    destinations: Option<&BTreeSet<HostDestination>>,
) -> Option<String> {
    let mut script = String::new();

    for (chain, own) in CHAINS
        .into_iter()
        .filter(|(chain, own)| refuses(listed, chain, own))
    {
        let jump = format!("-j {own}");
        let present = rules(listed, chain);
        let present_own = rules(listed, own);

        let wanted = if chain == "FORWARD" {
            forwarded(pods)
        } else if destinations.is_none() && !present_own.is_empty() {
            present_own.iter().map(ToString::to_string).collect()
        } else {
            received(pods, destinations)
        };

        let others: Vec<&str> = present.iter().copied().filter(|rule| *rule != jump).collect();

        let place = others
            .iter()
            .position(|rule| takes_the_rest(rule))
            .unwrap_or(others.len());

        let jumps = present.len() - others.len();

        if chain == "INPUT" {
            script += &host_rules(listed, hosts);
        }

        if jumps == 1 && present[place] == jump && present_own == wanted {
            continue;
        }

        script += &format!(":{own} - [0:0]\n");
        script.extend(wanted.iter().map(|rule| format!("-A {own} {rule}\n")));
        script += &format!("-D {chain} {jump}\n").repeat(jumps);
        script += &format!("-I {chain} {} {jump}\n", place + 1);
    }

    transaction(&script)
}

fn host_rules(listed: &str, hosts: Option<&BTreeSet<IpAddr>>) -> String {
    let address = |rule: &&str| rule.strip_prefix("-s ")?.split('/').next()?.parse().ok();
    let present: BTreeSet<IpAddr> = rules(listed, HOSTS).iter().filter_map(address).collect();

    if has_chain(listed, HOSTS) && hosts.is_none_or(|hosts| *hosts == present) {
        return String::new();
    }

    let rules = hosts
        .into_iter()
        .flatten()
        .map(|host| format!("-A {HOSTS} -s {host} -j ACCEPT\n"));

    [format!(":{HOSTS} - [0:0]\n")].into_iter().chain(rules).collect()
}

/// The input that removes our chains; `None` if there are none.
pub(super) fn closing(listed: &str) -> Option<String> {
    let mut script = String::new();

    for (chain, own) in CHAINS
        .into_iter()
        .chain([("INPUT", HOSTS)])
        .filter(|(_, own)| has_chain(listed, own))
    {
        let jump = format!("-j {own}");
        let jumps = rules(listed, chain).into_iter().filter(|rule| *rule == jump);
        script.extend(jumps.map(|jump| format!("-D {chain} {jump}\n")));
        script += &format!("-F {own}\n-X {own}\n");
    }

    transaction(&script)
}

/// Whether a chain needs our rules.
pub(super) fn is_closed(listed: &str) -> bool {
    CHAINS.iter().any(|(chain, own)| refuses(listed, chain, own))
}

/// Whether firewalld writes the table. It refuses packets in the chains of its zones, before they reach ours.
pub(super) fn is_of_firewalld(listed: &str) -> bool {
    rules(listed, "INPUT").contains(&"-j INPUT_ZONES")
}

/// Whether a chain refuses the remaining packets, or did so when it got its jump.
fn refuses(listed: &str, chain: &str, own: &str) -> bool {
    let policy = format!("-P {chain} DROP");
    let jump = format!("-j {own}");

    listed.lines().any(|line| line == policy)
        || rules(listed, chain)
            .iter()
            .any(|rule| *rule == jump || takes_the_rest(rule))
}

fn has_chain(listed: &str, chain: &str) -> bool {
    listed.lines().any(|line| line.strip_prefix("-N ") == Some(chain))
}

/// Our rules for the chain FORWARD, as iptables prints them.
fn forwarded(pods: &IpRange) -> Vec<String> {
    vec![
        format!("-s {pods} -j ACCEPT"),
        format!("-d {pods} -j ACCEPT"),
        // For connections from outside to backends in the network of another host.
        format!("-m mark --mark {MASQUERADE_MARK}/{MASQUERADE_MARK} -j ACCEPT"),
        "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT".to_owned(),
    ]
}

/// Our rules for the chain INPUT, as iptables prints them.
fn received(pods: &IpRange, destinations: Option<&BTreeSet<HostDestination>>) -> Vec<String> {
    let icmp = match pods.family() {
        IpFamily::V4 => "icmp",
        IpFamily::V6 => "ipv6-icmp",
    };

    let mut rules = vec![
        format!("-s {pods} -m conntrack --ctstate RELATED,ESTABLISHED,DNAT -j ACCEPT"),
        format!("-s {pods} -p {icmp} -j ACCEPT"),
    ];

    for destination in HostDestination::all(destinations, pods.family()) {
        let mut rule = format!("-s {pods}");

        if let Some(addresses) = destination.addresses {
            rule += &format!(" -d {addresses}");
        }

        match destination.ports {
            // A kernel without the module for the ports of SCTP would refuse all rules.
            Some(ports) if ports.protocol == "sctp" => rule += " -p sctp",
            Some(ports) => rule += &format!(" -p {0} -m {0} --dport {1}", ports.protocol, ports.text(':')),
            None => {}
        }

        rules.push(rule + " -j ACCEPT");
    }

    rules.extend(
        PORTS.map(|(protocol, port)| format!("-p {protocol} -m {protocol} --dport {port} -j {HOSTS}")),
    );
    rules
}

fn rules<'a>(listed: &'a str, chain: &str) -> Vec<&'a str> {
    let prefix = format!("-A {chain} ");

    listed
        .lines()
        .filter_map(|line| line.strip_prefix(&prefix))
        .collect()
}

/// Whether a rule refuses all remaining packets, or begins the part in which ufw logs and refuses them.
fn takes_the_rest(rule: &str) -> bool {
    let rule = match rule.strip_prefix("-m comment --comment ") {
        Some(quoted) if quoted.starts_with('"') => quoted.split_once("\" ").map_or("", |(_, rest)| rest),
        Some(word) => word.split_once(' ').map_or("", |(_, rest)| rest),
        None => rule,
    };

    let target = rule
        .strip_prefix("-j ")
        .and_then(|rest| rest.split(' ').next())
        .unwrap_or_default();

    matches!(target, "DROP" | "REJECT")
        || target.starts_with("ufw-after-")
        || target.starts_with("ufw6-after-")
}

fn transaction(script: &str) -> Option<String> {
    (!script.is_empty()).then(|| format!("*filter\n{script}COMMIT\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `rules` are those of the chain INPUT, and `place` is the number that our jump gets.
    fn check(policy: &str, rules: &[&str], place: Option<usize>) {
        let listed: String = rules.iter().map(|rule| format!("-A INPUT {rule}\n")).collect();
        let pods = IpRange::parse("10.244.0.0/16").expect("a range");

        let own: String = received(&pods, None)
            .iter()
            .map(|rule| format!("-A KONTIKI-INPUT {rule}\n"))
            .collect();

        let listed = format!("-P INPUT {policy}\n{listed}{own}");
        let script = opening(&listed, &pods, None, None).unwrap_or_default();

        let inserted = script
            .lines()
            .find(|line| line.starts_with("-I"))
            .map(str::to_owned);

        assert_eq!(
            inserted,
            place.map(|place| format!("-I INPUT {place} -j KONTIKI-INPUT")),
            "{listed}"
        );
    }

    #[test]
    fn the_jump_follows_all_rules_that_select_packets() {
        let ssh = "-p tcp -m tcp --dport 22 -j DROP";
        let own = "-j KONTIKI-INPUT";
        check("ACCEPT", &[ssh], None);
        check("DROP", &[ssh], Some(2));
        check("DROP", &[ssh, own], None);
        check("DROP", &[own, ssh], Some(2));

        check(
            "ACCEPT",
            &[ssh, "-j REJECT --reject-with icmp-host-prohibited", own],
            Some(2),
        );

        check(
            "ACCEPT",
            &["-m comment --comment \"999 drop -j all\" -j DROP"],
            Some(1),
        );

        check(
            "ACCEPT",
            &["-m comment --comment old -m conntrack --ctstate INVALID -j DROP"],
            None,
        );

        check(
            "DROP",
            &["-j ufw-before-input", "-j ufw-after-input", "-j ufw-reject-input"],
            Some(2),
        );
    }
}
