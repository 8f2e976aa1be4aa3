//! Decides which hosts an upgrade changes, in which order, and whether a host may be changed.
//!
//! An address or an SSH destination may lead to another machine than the intended one. The machine must therefore identify
//! itself before its binary is replaced: a server by its member id, a witness by its certificate, and a worker node by the
//! boot id in its Node.

use std::collections::BTreeMap;
use std::net::IpAddr;

use command::failure::{Failure, FailureCode};
use json_tree::Value;
use kontiki_cluster::peers::{ListedMember, MemberList, MemberRole};
use netproxy::views::{host_addresses, items, text};

use crate::files::BINARY;
use crate::role::ServiceRole;

/// The binary of the .deb and the .rpm.
const PACKAGED: &str = "/usr/bin/kontiki";
/// Log entries that a server may lack when the next one stops. Under load, no server has all of them.
const BEHIND_MAX: u64 = 1000;

/// A server or a worker node that an upgrade may change.
#[derive(Clone, Debug)]
pub struct UpgradeHost {
    /// The name by which the user selects it.
    pub name: String,
    /// Whether it is a server or a worker node.
    pub role: ServiceRole,
    /// The number of the server, or the uid of the Node.
    pub id: String,
    /// The address of the host in the cluster, without a port.
    pub address: Option<String>,
    /// The name of its Node; `None` for a witness, and for a server without a node.
    pub node: Option<String>,
    /// The label `kubernetes.io/hostname` of that Node, or else its name.
    pub hostname: Option<String>,
    /// The version of Kontiki. A worker node without one runs another kubelet.
    pub version: Option<String>,
    /// Whether it is a server that does not answer.
    pub is_down: bool,
    boot: String,
}

/// What the step `inspect` of `steps.sh` has found.
pub struct HostInspection(BTreeMap<String, String>);

/// The servers and then the worker nodes. A server that is down comes first, and the leader last, so that the quorum stays
/// and the leadership changes once.
pub fn list(servers: &MemberList, nodes: &[Value]) -> Vec<UpgradeHost> {
    let mut workers: Vec<UpgradeHost> = nodes.iter().map(UpgradeHost::of_node).collect();
    let mut members: Vec<&ListedMember> = servers.members.iter().collect();

    members.sort_by_key(|one| {
        (
            one.reachable != Some(false),
            one.role == MemberRole::Leader,
            !one.is_witness,
            &one.address,
        )
    });

    let server = |member: &ListedMember| {
        let address = member
            .address
            .rsplit_once(':')
            .map(|(host, _)| host.trim_matches(['[', ']']).to_owned());

        // A server that has just joined has not published its name yet.
        let is_own = |node: &UpgradeHost| {
            member
                .name
                .as_ref()
                .map_or(node.address == address, |name| *name == node.name)
        };

        let node = workers
            .iter()
            .position(is_own)
            .filter(|_| !member.is_witness)
            .map(|index| workers.remove(index));

        let hostname = node.as_ref().and_then(|node| node.hostname.clone());
        let node = node.map(|node| node.name);
        let name = node.clone().unwrap_or_else(|| servers.handle(member).to_owned());
        let id = member.id.clone();
        let version = member.version.clone();

        UpgradeHost {
            name,
            role: if member.is_witness {
                ServiceRole::Witness
            } else {
                ServiceRole::Server
            },
            id,
            address,
            node,
            hostname,
            version,
            is_down: member.reachable == Some(false),
            boot: String::new(),
        }
    };

    let mut hosts: Vec<UpgradeHost> = members.into_iter().map(server).collect();
    hosts.append(&mut workers);
    hosts
}

/// Says why the servers other than `except` cannot carry the cluster.
pub fn unhealthy(servers: &MemberList, except: Option<&UpgradeHost>) -> Option<String> {
    let mut others = servers
        .members
        .iter()
        .filter(|member| except.is_none_or(|host| host.id != member.id));

    others.find_map(|member| match (member.reachable, member.behind) {
        (Some(false), _) => Some(format!("{} {} does not answer", member.noun(), member.label())),
        _ if !member.replicates() => Some(format!(
            "{} {} does not receive the log",
            member.noun(),
            member.label()
        )),
        (_, Some(behind)) if behind > BEHIND_MAX => Some(format!(
            "{} {} lacks {behind} log entries",
            member.noun(),
            member.label()
        )),
        _ => None,
    })
}

/// Whether a Node object has the condition Ready.
pub fn is_ready(node: &Value) -> bool {
    items(&node["status"]["conditions"])
        .iter()
        .any(|one| one["type"] == "Ready" && one["status"] == "True")
}

impl UpgradeHost {
    fn of_node(node: &Value) -> Self {
        let name = text(&node["metadata"]["name"]);
        let info = &node["status"]["nodeInfo"];

        // A node reports its addresses itself, so only an IP address is passed on to ssh.
        let mut addresses = host_addresses(&node["status"]);
        let address = addresses.find_map(|one| text(&one["address"]).parse::<IpAddr>().ok());
        let version = text(&info["kubeletVersion"]).split_once("+kontiki");
        let hostname = node["metadata"]["labels"]["kubernetes.io/hostname"].as_str();

        Self {
            name: name.to_owned(),
            role: ServiceRole::Agent,
            id: text(&node["metadata"]["uid"]).to_owned(),
            address: address.map(|address| address.to_string()),
            node: Some(name.to_owned()),
            hostname: Some(hostname.unwrap_or(name).to_owned()),
            version: version.map(|(_, own)| own.trim_start_matches('.').to_owned()),
            is_down: false,
            boot: text(&info["bootID"]).to_owned(),
        }
    }

    /// The host in a message: its role and its name.
    pub fn label(&self) -> String {
        match self.role {
            ServiceRole::Agent => format!("node {}", self.name),
            role => format!("{role} {}", self.name),
        }
    }

    /// Refuses a machine that is not this host, or whose program something else manages.
    pub fn check(&self, found: &HostInspection) -> Result<(), Failure> {
        let label = self.label();
        let name = &self.name;

        let unfit = |why: &str| {
            Failure::new(
                FailureCode::Unfit,
                format!("this command cannot replace the binary of {label}"),
            )
            .why(why)
            .fix(format!(
                "replace it yourself, and leave the host out with --skip {name}"
            ))
        };

        let role = match found.get("service").split_once(' ') {
            Some((BINARY, role @ ("server" | "agent" | "witness"))) => role,
            Some((PACKAGED, role @ ("server" | "agent" | "witness"))) => match found.package() {
                Some(_) => role,
                None => {
                    return Err(unfit(
                        "neither dpkg nor rpm has it as a file of the package kontiki",
                    ));
                }
            },
            _ => return Err(unfit("the machine has no service as `kontiki install` writes it")),
        };

        let is_confirmed = match self.role {
            ServiceRole::Agent => found.get("boot") == self.boot,
            ServiceRole::Witness => {
                let listed: Value = serde_json::from_str(found.get("certificates")).unwrap_or_default();
                let name = self.id.parse().map(access::pki::WitnessCertificate::name);
                name.is_ok_and(|name| items(&listed).iter().any(|one| text(&one["identity"]) == name))
            }
            ServiceRole::Server => {
                serde_json::from_str(found.get("members")).is_ok_and(|seen: MemberList| {
                    let is_asked =
                        |one: &&ListedMember| one.silent_seconds.is_none() && one.reachable != Some(false);

                    seen.members.iter().filter(is_asked).any(|one| one.id == self.id)
                })
            }
        };

        // The saved id identifies a host whose service is down.
        if role == self.role.to_string() && (is_confirmed || found.get("id") == self.id) {
            return Ok(());
        }

        Err(Failure::new(
            FailureCode::Conflict,
            format!("the machine that was reached does not identify itself as {label}"),
        )
        .why("it is another machine, or its service does not run")
        .fix(format!(
            "start the service, or name the right machine with --host {name}=DESTINATION"
        )))
    }

    /// Refuses to go back without a saved program that can read the data. `level` is the feature level of the cluster.
    pub fn check_rollback(&self, found: &HostInspection, level: u32) -> Result<(), Failure> {
        let refusal = Failure::new(
            FailureCode::Conflict,
            format!("{} cannot roll back", self.label()),
        );

        match found.get("level").parse::<u32>() {
            Ok(saved) if saved < level => Err(refusal
                .why(format!(
                    "the upgrade is committed: the feature level has risen from {saved} to {level}"
                ))
                .fix("to return anyway, restore the backup from before the upgrade into a new cluster")),
            // A host without a recorded result is in the middle of an upgrade.
            Ok(_) if found.get("installed") != "other" || found.get("recorded").is_empty() => Ok(()),
            _ => Err(refusal
                .why("`kontiki upgrade apply` has not installed its present program")
                .fix(format!(
                    "install the previous version there yourself, and add --skip {}",
                    self.name
                ))),
        }
    }
}

impl HostInspection {
    /// Reads the lines `NAME=VALUE` that the step prints.
    pub fn parse(output: &str) -> Self {
        let pairs = output.lines().filter_map(|line| line.split_once('='));

        Self(
            pairs
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        )
    }

    /// The format of the package that has installed the binary of the service: `deb` or `rpm`.
    pub fn package(&self) -> Option<&str> {
        Some(self.get("package")).filter(|format| matches!(*format, "deb" | "rpm"))
    }

    /// A value; empty if the step has printed none.
    pub fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    /// As the server `a` sees them.
    fn servers() -> Value {
        json!({"members": [
            {"id": "1", "name": "a", "address": "10.0.0.1:6444", "role": "leader", "reachable": true},
            {"id": "2", "address": "[fd00::2]:6444", "role": "voter", "reachable": true, "silentSeconds": 0},
            {"id": "3", "name": "c", "address": "z:6444", "role": "voter", "reachable": false},
        ]})
    }

    fn hosts() -> Vec<UpgradeHost> {
        let node = |name: &str, address: &str, version: &str| {
            json!({"metadata": {"name": name, "uid": "u"}, "status": {
                "addresses": [{"type": "InternalIP", "address": address}],
                "nodeInfo": {"kubeletVersion": version, "bootID": "b"},
            }})
        };

        let own = "v1.36.1+kontiki.0.1.0";

        let nodes = [
            node("a", "10.1.0.1", own),
            node("b", "fd00::2", own),
            node("w", "-oX", own),
            node("k", "10.0.0.1", "v1.35.0"),
        ];

        list(&json_tree::from_value(servers()).unwrap(), &nodes)
    }

    #[test]
    fn servers_come_first_and_the_leader_is_their_last() {
        let hosts = hosts();

        assert_eq!(
            hosts.iter().map(UpgradeHost::label).collect::<Vec<_>>(),
            ["server c", "server b", "server a", "node w", "node k"]
        );

        assert_eq!(
            (&hosts[3].address, hosts[3].version.as_deref(), &hosts[4].version),
            (&None, Some("0.1.0"), &None)
        );
    }

    #[test]
    fn a_witness_has_no_node_and_identifies_itself_by_its_certificate() {
        let mut members = servers();
        members["members"][1]["witness"] = true.into();
        let status = json!({"addresses": [{"type": "InternalIP", "address": "fd00::2"}]});
        let node = json!({"metadata": {"name": "b"}, "status": status});
        let hosts = list(&json_tree::from_value(members).unwrap(), &[node]);

        assert_eq!(
            hosts.iter().map(UpgradeHost::label).collect::<Vec<_>>(),
            ["server c", "witness 2", "server a", "node b"]
        );

        for (id, is_it) in [(2, true), (4, false)] {
            let certificates = json!([{"identity": format!("kontiki-witness:{id}")}]);

            let found =
                HostInspection::parse(&format!("service={BINARY} witness\ncertificates={certificates}"));

            assert_eq!(hosts[1].check(&found).is_ok(), is_it);
        }
    }

    #[test]
    fn only_the_server_that_is_down_may_be_stopped() {
        let mut servers: MemberList = json_tree::from_value(servers()).unwrap();
        let hosts = hosts();
        assert_eq!(unhealthy(&servers, Some(&hosts[0])), None);

        assert_eq!(
            unhealthy(&servers, Some(&hosts[1])).unwrap(),
            "server c (z:6444) does not answer"
        );

        servers.members[1].behind = Some(BEHIND_MAX + 1);
        assert!(unhealthy(&servers, Some(&hosts[0])).unwrap().contains("lacks"));
    }

    #[test]
    fn other_machines_and_unknown_installations_are_refused() {
        let on_a = format!("{BINARY} server\nmembers={}", servers());

        for (host, service, code) in [
            (2, &*on_a, 0),
            (1, &on_a, 7),
            (0, &on_a, 7),
            (0, "/usr/local/bin/kontiki server\nid=3", 0),
            (3, "/usr/local/bin/kontiki agent\nboot=b", 0),
            (3, "/usr/local/bin/kontiki agent\nboot=c", 7),
            (3, "/usr/local/bin/kontiki server\nboot=b", 7),
            (3, "/usr/local/bin/kontiki agent --max-pods 9\nboot=b", 4),
            (3, "/usr/bin/kontiki agent\nboot=b", 4),
            (3, "/usr/bin/kontiki agent\nboot=b\npackage=rpm", 0),
            (3, "", 4),
        ] {
            let result = hosts()[host].check(&HostInspection::parse(&format!("service={service}")));

            assert_eq!(
                result.map_or_else(|failure| failure.code(), |()| 0),
                code,
                "{host} {service}"
            );
        }
    }

    #[test]
    fn a_host_goes_back_until_the_commit() {
        for (found, may) in [
            ("level=2\ninstalled=new\nrecorded=new", true),
            ("level=2\ninstalled=other", true),
            ("level=1\ninstalled=new\nrecorded=new", false),
            ("level=2\ninstalled=other\nrecorded=new", false),
            ("installed=other", false),
        ] {
            assert_eq!(
                hosts()[0]
                    .check_rollback(&HostInspection::parse(found), 2)
                    .is_ok(),
                may,
                "{found}"
            );
        }
    }
}
