//! What the status has to name for each fault. It follows from the fault and its victims alone, and uses the names of
//! docs/reference/findings.md. A new fault does not compile until it has a diagnosis, or a reason why it has none.

use crate::history::{ExpectedCause, ExpectedDiagnosis, FindingKey};
use crate::plan::ClusterFault;

const UNREACHABLE: &str = "ServerUnreachable";
const NO_QUORUM: &str = "NoQuorum";
/// A node is silent before it counts as not Ready.
const NODE_DOWN: [&str; 3] = ["NodeSilent", "NodeNotReady", "NodeUnreachable"];

/// The hosts that a fault has hit, by their names.
#[derive(Debug, Default)]
pub struct AffectedHosts {
    pub hosts: Vec<String>,
    /// The first server of a pair cannot call the second.
    pub cuts: Vec<(String, String)>,
}

/// The error is the reason why the fault needs no finding. The cluster still has to be healthy after it.
pub fn of(
    fault: ClusterFault,
    servers: &[&str],
    victims: &AffectedHosts,
) -> Result<ExpectedDiagnosis, &'static str> {
    let cluster = FaultedCluster { servers, victims };

    Ok(match fault {
        ClusterFault::PartitionMajority
        | ClusterFault::PartitionMinority
        | ClusterFault::PartitionBridge
        | ClusterFault::PartitionOneWay
        | ClusterFault::PartitionRing
        | ClusterFault::PartitionLeader => cluster.partition(),
        ClusterFault::Kill
        | ClusterFault::Pause
        | ClusterFault::LostWrites
        | ClusterFault::AgentKilled
        | ClusterFault::HostPowerCut => cluster.stopped(&[UNREACHABLE]),
        ClusterFault::RestartStorm => cluster.stopped(&["ServerRestarting", UNREACHABLE]),
        ClusterFault::HostCutOff => {
            let mut diagnosis = ExpectedDiagnosis {
                wrong: Vec::new(),
                ..cluster.stopped(&[UNREACHABLE])
            };

            diagnosis.causes.extend(cluster.indexes(true).map(no_quorum));
            diagnosis
        }
        ClusterFault::HostLost => {
            let mut diagnosis = cluster.stopped(&[UNREACHABLE]);

            diagnosis
                .causes
                .extend(cluster.of_each_victim("VolumeLost", "node").causes);

            diagnosis
        }
        ClusterFault::ClockJump | ClusterFault::ClockDrift => cluster.of_each_victim("ClockSkew", "server"),
        ClusterFault::SlowDisk => cluster.of_each_victim("DiskSlow", "server"),
        ClusterFault::FullDisk => cluster.of_each_victim("DiskFull", "server"),
        ClusterFault::FullVolumeDisk => cluster.of_each_victim("NodeDiskFull", "node"),
        // Both ends of a link measure it, so either may be named until the second link has been measured.
        ClusterFault::PacketDelay => ExpectedDiagnosis {
            wrong: Vec::new(),
            ..cluster.of_each_victim("ServerLinkSlow", "server")
        },
        ClusterFault::PacketLoss => ExpectedDiagnosis {
            wrong: Vec::new(),
            ..cluster.of_each_victim("ServerLinkLossy", "server")
        },
        ClusterFault::FullDestination => {
            let any_of = findings(&["BackupFailing", "BackupDiskSpaceLow"], "server", servers);

            let causes = (0..servers.len()).map(|server| ExpectedCause {
                server,
                any_of: any_of.clone(),
            });

            ExpectedDiagnosis {
                causes: causes.collect(),
                wrong: Vec::new(),
            }
        }
        ClusterFault::PartitionClients => {
            return Err(
                "the servers reach each other, and the agents use another server; only a client notices it",
            );
        }
        ClusterFault::ServerLost | ClusterFault::WitnessAhead => {
            return Err("it ends as soon as writes are back");
        }
        ClusterFault::AddressChanged => return Err("the cluster adopts the new address"),
        ClusterFault::Rollback => return Err("the server catches up at once"),
        ClusterFault::ContainerdKilled => return Err("the host starts containerd again at once"),
        ClusterFault::NodeDeleted => return Err("the host registers again at once"),
        ClusterFault::RollingRestart | ClusterFault::Membership | ClusterFault::Transfer => {
            return Err("it is an operation that ends by itself");
        }
    })
}

/// The findings with which a notification can begin. For an application, a server that is away is a node that is down.
pub fn of_outage(diagnosis: ExpectedDiagnosis) -> Vec<FindingKey> {
    let as_node = |finding: FindingKey| match finding.subject.strip_prefix("server/") {
        Some(host) if finding.name == UNREACHABLE => findings(&NODE_DOWN, "node", &[host]),
        _ => vec![finding],
    };

    diagnosis
        .causes
        .into_iter()
        .flat_map(|cause| cause.any_of)
        .flat_map(as_node)
        .collect()
}

struct FaultedCluster<'a> {
    servers: &'a [&'a str],
    victims: &'a AffectedHosts,
}

impl FaultedCluster<'_> {
    /// Every server names each victim, and no other server.
    fn of_each_victim(&self, name: &str, kind: &str) -> ExpectedDiagnosis {
        let causes = self.victims.hosts.iter().flat_map(|victim| {
            (0..self.servers.len()).map(move |server| ExpectedCause {
                server,
                any_of: findings(&[name], kind, &[victim]),
            })
        });

        ExpectedDiagnosis {
            causes: causes.collect(),
            wrong: findings(&[name], kind, &self.spared()),
        }
    }

    /// The servers that still run name each victim, and say so if they are no majority.
    fn stopped(&self, names: &[&str]) -> ExpectedDiagnosis {
        let mut causes = Vec::new();

        for victim in &self.victims.hosts {
            let any_of = match self.servers.contains(&&**victim) {
                true => findings(names, "server", &[victim]),
                false => findings(&NODE_DOWN, "node", &[victim]),
            };

            causes.extend(self.indexes(false).map(|server| ExpectedCause {
                server,
                any_of: any_of.clone(),
            }));
        }

        // Servers that restart give the others a quorum in between.
        if names == [UNREACHABLE] && !self.is_majority(self.spared().len()) {
            causes.extend(self.indexes(false).map(no_quorum));
        }

        ExpectedDiagnosis {
            causes,
            wrong: findings(names, "server", &self.spared()),
        }
    }

    /// A server without any contact to a majority says so. The others name a server that most of the cuts affect, also if
    /// their own calls work.
    fn partition(&self) -> ExpectedDiagnosis {
        let cuts = &self.victims.cuts;
        let is_cut = |from: &str, to: &str| cuts.iter().any(|cut| cut.0 == from && cut.1 == to);

        let count = |server: &str| {
            cuts.iter()
                .filter(|cut| cut.0 == server || cut.1 == server)
                .count()
        };

        let most = self.servers.iter().map(|server| count(server)).max();

        let ends: Vec<&str> = self
            .servers
            .iter()
            .copied()
            .filter(|server| Some(count(server)) == most)
            .collect();

        let cause = |(server, own): (usize, &&str)| {
            let calls = self.servers.iter().filter(|other| !is_cut(own, other)).count();

            let hears = self
                .servers
                .iter()
                .filter(|other| !is_cut(own, other) || !is_cut(other, own))
                .count();

            if !self.is_majority(hears) {
                return no_quorum(server);
            }

            let mut any_of = findings(&[UNREACHABLE, "ServerLinkDown"], "server", &ends);

            if !self.is_majority(calls) {
                any_of.extend(no_quorum(server).any_of);
            }

            ExpectedCause { server, any_of }
        };

        ExpectedDiagnosis {
            causes: self.servers.iter().enumerate().map(cause).collect(),
            wrong: Vec::new(),
        }
    }

    fn is_majority(&self, count: usize) -> bool {
        count > self.servers.len() / 2
    }

    fn indexes(&self, of_victims: bool) -> impl Iterator<Item = usize> {
        let is_victim = |index: usize| self.victims.hosts.iter().any(|host| host == self.servers[index]);
        (0..self.servers.len()).filter(move |index| is_victim(*index) == of_victims)
    }

    fn spared(&self) -> Vec<&str> {
        self.indexes(false).map(|index| self.servers[index]).collect()
    }
}

fn no_quorum(server: usize) -> ExpectedCause {
    ExpectedCause {
        server,
        any_of: vec![FindingKey {
            name: NO_QUORUM.to_owned(),
            subject: String::new(),
        }],
    }
}

/// Each name with each host.
fn findings(names: &[&str], kind: &str, hosts: &[&str]) -> Vec<FindingKey> {
    let finding = |name: &str, host: &str| FindingKey {
        name: name.to_owned(),
        subject: format!("{kind}/{host}"),
    };

    names
        .iter()
        .flat_map(|name| hosts.iter().map(move |host| finding(name, host)))
        .collect()
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    use super::*;

    /// The servers are a, b and c. A victim is one letter, and a cut two. Each cause is a line.
    fn causes(fault: ClusterFault, victims: &str) -> String {
        let (hosts, cuts): (Vec<&str>, Vec<&str>) = victims.split(' ').partition(|word| word.len() == 1);

        let victims = AffectedHosts {
            hosts: hosts.into_iter().map(str::to_owned).collect(),
            cuts: cuts
                .into_iter()
                .map(|cut| (cut[..1].to_owned(), cut[1..].to_owned()))
                .collect(),
        };

        let line = |ExpectedCause { server, any_of }| {
            let texts = any_of
                .into_iter()
                .map(|FindingKey { name, subject }| format!("{name} {subject}"));

            format!(
                "{server}: {}\n",
                texts.into_iter().collect::<Vec<_>>().join(", ").trim()
            )
        };

        of(fault, &["a", "b", "c"], &victims)
            .unwrap_or_default()
            .causes
            .into_iter()
            .map(line)
            .collect()
    }

    #[test]
    fn the_servers_that_run_name_those_that_do_not() {
        assert_eq!(
            causes(ClusterFault::Kill, "b"),
            "0: ServerUnreachable server/b\n2: ServerUnreachable server/b\n"
        );

        assert_eq!(
            causes(ClusterFault::Pause, "a b"),
            "2: ServerUnreachable server/a\n2: ServerUnreachable server/b\n2: NoQuorum\n"
        );

        assert!(
            causes(ClusterFault::HostCutOff, "b").ends_with("2: ServerUnreachable server/b\n1: NoQuorum\n")
        );

        assert_eq!(
            causes(ClusterFault::AgentKilled, "n")
                .matches("NodeNotReady node/n")
                .count(),
            3
        );
    }

    #[test]
    fn every_server_names_a_partition() {
        let link = "ServerUnreachable server/a, ServerLinkDown server/a";

        assert_eq!(
            causes(ClusterFault::PartitionLeader, "ab ba ac ca"),
            format!("0: NoQuorum\n1: {link}\n2: {link}\n")
        );

        assert_eq!(
            causes(ClusterFault::PartitionOneWay, "ba ca"),
            format!("0: {link}\n1: {link}\n2: {link}\n")
        );

        assert!(
            causes(ClusterFault::PartitionOneWay, "ab ac")
                .starts_with(&format!("0: {link}, NoQuorum\n1: {link}\n"))
        );

        let bridge = causes(ClusterFault::PartitionBridge, "ac ca");

        assert_eq!(
            (
                bridge.matches("ServerLinkDown server/c").count(),
                bridge.contains("server/b")
            ),
            (3, false)
        );
    }

    #[test]
    fn the_manual_has_each_name_and_each_fault_without_a_diagnosis() {
        let catalog = include_str!("../../../../docs/reference/findings.md");
        let page = include_str!("../../../../docs/internals/chaos.md");

        for (fault, host) in ClusterFault::value_variants()
            .iter()
            .flat_map(|fault| [(*fault, "a"), (*fault, "n")])
        {
            let victims = AffectedHosts {
                hosts: vec![host.into()],
                cuts: vec![("a".into(), "b".into())],
            };

            match of(fault, &["a", "b", "c"], &victims) {
                Ok(ExpectedDiagnosis { causes, .. }) => {
                    assert!(!causes.is_empty(), "{fault:?}");

                    for FindingKey { name, .. } in causes.into_iter().flat_map(|cause| cause.any_of) {
                        assert!(catalog.contains(&format!("| `{name}` |")), "{name}");
                    }
                }
                Err(_) => assert!(page.contains(&format!("`{}`", fault.name())), "{fault:?}"),
            }
        }
    }
}
