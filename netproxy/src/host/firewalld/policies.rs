//! Computes the policies for firewalld, and reads what `firewall-cmd` prints. Pure.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;

use super::super::destinations::HostDestination;
use super::super::members::PORTS;
use crate::model::{IpFamily, IpRange};

/// The name of each policy, and the zone of the packets' destination.
pub(super) const POLICIES: [(&str, &str); 2] = [("kontiki-input", "HOST"), ("kontiki-forward", "ANY")];

/// A rich rule that accepts packets.
pub(super) struct RichRule {
    family: IpFamily,
    /// The elements that select packets, in the order in which firewalld prints them.
    matches: Vec<String>,
}

/// The rules of each of [`POLICIES`]. firewalld itself accepts answers, and connections that a Service has redirected.
pub(super) fn rules(
    pods: &[IpRange],
    hosts: &BTreeSet<IpAddr>,
    destinations: Option<&BTreeSet<HostDestination>>,
) -> [Vec<RichRule>; 2] {
    let mut input = Vec::new();
    let mut forward = Vec::new();

    for range in pods {
        let family = range.family();

        for destination in HostDestination::all(destinations, family) {
            let mut matches = vec![address("source", range)];
            matches.extend(destination.addresses.map(|to| address("destination", to)));
            matches.extend(
                destination
                    .ports
                    .map(|ports| port(ports.protocol, ports.text('-'))),
            );
            input.push(RichRule { family, matches });
        }

        forward.extend(["source", "destination"].map(|end| RichRule {
            family,
            matches: vec![address(end, range)],
        }));
    }

    for host in hosts {
        input.extend(PORTS.map(|(protocol, number)| RichRule {
            family: IpFamily::of(*host),
            matches: vec![address("source", host), port(protocol, number)],
        }));
    }

    [input, forward]
}

fn address(end: &str, address: impl Display) -> String {
    format!("{end} address=\"{address}\"")
}

fn port(protocol: &str, ports: impl Display) -> String {
    format!("port port=\"{ports}\" protocol=\"{protocol}\"")
}

impl RichRule {
    fn parts(&self) -> (&'static str, Vec<String>) {
        let family = match self.family {
            IpFamily::V4 => "ipv4",
            IpFamily::V6 => "ipv6",
        };

        let mut parts = self.matches.clone();
        parts.push("accept".to_owned());
        (family, parts)
    }

    /// As `firewall-cmd` prints it.
    pub(super) fn text(&self) -> String {
        let (family, parts) = self.parts();
        format!("rule family=\"{family}\" {}", parts.join(" "))
    }
}

/// The file of a policy. With a positive priority, it follows the rules of all zones, so that their restrictions hold.
pub(super) fn file(egress: &str, rules: &[RichRule]) -> String {
    let element = |rule: &RichRule| {
        let (family, parts) = rule.parts();
        format!("  <rule family=\"{family}\"><{}/></rule>\n", parts.join("/><"))
    };

    format!(
        r#"<?xml version="1.0" encoding="utf-8"?>
<policy priority="30000" target="CONTINUE">
  <description>Packets of the Kubernetes cluster. Kontiki overwrites changes.</description>
  <ingress-zone name="ANY"/>
  <egress-zone name="{egress}"/>
{}</policy>
"#,
        rules.iter().map(element).collect::<String>()
    )
}

/// The hosts in the file of a policy.
pub(super) fn hosts(file: &str) -> BTreeSet<IpAddr> {
    file.split('"').filter_map(|value| value.parse().ok()).collect()
}

/// Each setting in a list of zones or policies, as the name of its zone, its key and one value. Ours are left out.
pub(super) fn settings(listed: &str) -> BTreeSet<(&str, &str, &str)> {
    let mut settings = BTreeSet::new();
    let mut zone = "";
    let mut key = "";

    for line in listed.lines().filter(|line| !line.trim().is_empty()) {
        if line.starts_with('\t') {
            settings.insert((zone, key, line.trim()));
        } else if let Some((name, values)) = line.strip_prefix("  ").and_then(|line| line.split_once(':')) {
            key = name;
            settings.extend(values.split_whitespace().map(|value| (zone, key, value)));
        } else {
            zone = line.split(" (").next().unwrap_or(line);
        }
    }

    settings.retain(|(zone, ..)| POLICIES.iter().all(|(own, _)| own != zone));
    settings
}

/// A setting that a reload would change. Interfaces are assigned again afterwards.
pub(super) fn difference(running: &str, permanent: &str) -> Option<String> {
    let running = settings(running);
    let permanent = settings(permanent);

    let (zone, key, value) = running
        .symmetric_difference(&permanent)
        .find(|(_, key, _)| *key != "interfaces")?;

    Some(format!("{key} of {zone}: {value}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_remembers_the_hosts() {
        let pods = ["10.244.0.0/16", "fd00:244::/56"].map(|range| IpRange::parse(range).expect("a range"));

        let wanted = ["10.0.0.1", "fd00::1"]
            .map(|host| host.parse().expect("an address"))
            .into();

        let published = [HostDestination::tcp(
            "10.0.0.7".parse().expect("an address"),
            9100,
        )]
        .into();
        let [input, forward] = rules(&pods, &wanted, Some(&published));
        assert_eq!(hosts(&file("HOST", &input)), wanted);
        let rule = r#"rule family="ipv4" source address="10.0.0.1" port port="10250" protocol="tcp" accept"#;
        assert!(input.iter().any(|found| found.text() == rule));

        assert_eq!(
            input[5].text(),
            r#"rule family="ipv4" source address="10.244.0.0/16" destination address="10.0.0.7/32" port port="9100" protocol="tcp" accept"#
        );

        assert_eq!(
            forward[3].text(),
            r#"rule family="ipv6" destination address="fd00:244::/56" accept"#
        );
    }

    #[test]
    fn only_interfaces_and_our_policies_may_differ() {
        let zone = |head: &str, interfaces: &str, ports: &str, rule: &str| {
            format!("{head}\n  interfaces: {interfaces}\n  ports: {ports}\n  rich rules: \n\t{rule}\n\n")
        };

        let permanent =
            zone("public", "", "22/tcp 80/tcp", "rule a") + &zone("kontiki-input", "", "", "rule b");

        let differs =
            |ports, rule| difference(&zone("public (default, active)", "eth0", ports, rule), &permanent);

        assert_eq!(differs("80/tcp 22/tcp", "rule a"), None);

        assert_eq!(
            differs("22/tcp", "rule a").as_deref(),
            Some("ports of public: 80/tcp")
        );

        assert_eq!(
            differs("22/tcp 80/tcp", "rule 1").as_deref(),
            Some("rich rules of public: rule 1")
        );
    }
}
