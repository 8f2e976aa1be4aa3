//! Computes the policies for firewalld, and reads what `firewall-cmd` prints. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::super::members::PORTS;
use crate::model::{IpFamily, IpRange};

/// The name of each policy, and the zone of the packets' destination.
pub(super) const POLICIES: [(&str, &str); 2] = [("kontiki-input", "HOST"), ("kontiki-forward", "ANY")];

/// A rich rule that accepts packets.
pub(super) struct RichRule {
    family: IpFamily,
    /// `source` or `destination`.
    end: &'static str,
    address: String,
    port: Option<(&'static str, u16)>,
}

/// The rules of each of [`POLICIES`].
pub(super) fn rules(pods: &[IpRange], hosts: &BTreeSet<IpAddr>) -> [Vec<RichRule>; 2] {
    let of_pods = |end| {
        pods.iter().map(move |range| RichRule {
            family: range.family(),
            end,
            address: range.to_string(),
            port: None,
        })
    };

    let of_hosts = hosts.iter().flat_map(|host| {
        PORTS.map(|port| RichRule {
            family: IpFamily::of(*host),
            end: "source",
            address: host.to_string(),
            port: Some(port),
        })
    });

    [
        of_pods("source").chain(of_hosts).collect(),
        of_pods("source").chain(of_pods("destination")).collect(),
    ]
}

impl RichRule {
    fn parts(&self) -> (&'static str, Vec<String>) {
        let mut parts = vec![format!("{} address=\"{}\"", self.end, self.address)];

        parts.extend(
            self.port
                .map(|(protocol, port)| format!("port port=\"{port}\" protocol=\"{protocol}\"")),
        );

        parts.push("accept".to_owned());

        (
            if self.family == IpFamily::V4 {
                "ipv4"
            } else {
                "ipv6"
            },
            parts,
        )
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

        let [input, forward] = rules(&pods, &wanted);
        assert_eq!(hosts(&file("HOST", &input)), wanted);
        let rule = r#"rule family="ipv4" source address="10.0.0.1" port port="10250" protocol="tcp" accept"#;
        assert_eq!(input[2].text(), rule);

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
