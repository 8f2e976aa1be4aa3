//! Plans the upgrade of a cluster to the version of this program: what must be right before, and the order of the hosts.
//!
//! The plan is computed from facts that the caller has collected, so it can be shown and tested without touching a host.

pub mod changes;
pub mod hosts;
pub mod login;
pub mod pod;
pub mod release;
pub mod signature;
pub mod turn;

use std::collections::BTreeMap;

use api_objects::releases;
use apiserver::VersionSupport;
use command::failure::Failure;
use jiff::Timestamp;
use kontiki_backup::folder::Backup;
use kontiki_cluster::peers::{ListedMember, MemberList, MemberRole};
use serde::Serialize;

use crate::finding::{HostCheckResult, HostFinding};
use changes::EarlierCluster;

/// A backup without an archive is too old to return to after this time.
const BACKUP_AGE_MAX: jiff::SignedDuration = jiff::SignedDuration::from_hours(1);
/// The space for a snapshot beside the last one, the log and the reserve, besides the size of the objects.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// What is known about the cluster.
#[derive(Default)]
pub struct UpgradeFacts {
    /// The servers, with their versions.
    pub servers: MemberList,
    /// The feature level that the cluster uses.
    pub level: u32,
    /// The servers, witnesses and nodes that run a release before the previous one.
    pub outdated: Vec<String>,
    /// The reason why a version in the cluster does not fit this one.
    pub skews: Vec<String>,
    /// The nodes that are no servers.
    pub agents: Vec<String>,
    /// The objects that were last written in a version without full support, by the support and `RESOURCE VERSION`.
    pub old_apis: BTreeMap<(bool, String), Vec<String>>,
    /// The newest backup, if there is one.
    pub backup: Option<Backup>,
    /// Whether the changes since that backup are archived.
    pub is_archived: bool,
    /// The free space and the size of the objects on the asked server.
    pub disk: Option<(u64, u64)>,
    /// The result of [`of_operations`].
    pub operations: Option<HostFinding>,
    /// Upgrade from 0.5.0: the objects of a cluster whose defaults change with this version.
    pub earlier: Option<EarlierCluster>,
}

/// The result of `kontiki upgrade plan`.
#[derive(Serialize)]
pub struct UpgradePlan {
    /// The version of this binary.
    pub to: &'static str,
    /// The results of the checks before the upgrade.
    pub findings: Vec<HostFinding>,
    /// What the user has to do, in order.
    pub steps: Vec<String>,
}

/// Warns of the unfinished operations on volumes, given by kind and id. One outlasts the restart of a server, but not that of its nodes.
pub fn of_operations(listed: Result<Vec<(String, String)>, Failure>) -> Option<HostFinding> {
    let fix = "run `kontiki volume wait` first, or repeat the operation afterwards";

    let open = match listed {
        Ok(open) => open,
        Err(failure) => {
            // The failure may quote the answer of a server.
            let why = command::terminal::line(&failure.summary());
            let what = format!("cannot tell whether a volume is being moved or restored: {why}");
            return Some(HostFinding::warn("volumes", what, fix));
        }
    };

    let (kind, id) = open.first()?;

    let more = if open.len() > 1 {
        format!(" with {} other operations", open.len() - 1)
    } else {
        String::new()
    };

    Some(HostFinding::warn(
        "volumes",
        format!(
            "the {kind} {id} is under way{more}; if one of its nodes restarts, it fails, and its pods keep the old data"
        ),
        fix,
    ))
}

impl UpgradeFacts {
    /// Records that an object was written in an API version.
    pub fn note_api(&mut self, support: VersionSupport, resource: &str, version: &str, object: String) {
        if support != VersionSupport::Served {
            let objects = self
                .old_apis
                .entry((
                    support == VersionSupport::Removed,
                    format!("{resource} {version}"),
                ))
                .or_default();

            if objects.last() != Some(&object) {
                objects.push(object);
            }
        }
    }

    /// Checks whether the cluster can be upgraded to this version, and lists the steps.
    pub fn plan(&self, now: Timestamp) -> UpgradePlan {
        let mut findings = vec![self.of_servers(), self.of_versions()];
        findings.extend(self.of_apis());
        findings.extend([self.of_backup(now), self.of_disk()]);
        findings.extend(self.operations.clone());

        if let Some(earlier) = &self.earlier {
            findings.extend(earlier.changes(self.is_archived));
        }

        UpgradePlan {
            to: env!("CARGO_PKG_VERSION"),
            findings,
            steps: self.steps(),
        }
    }

    fn of_servers(&self) -> HostFinding {
        let silent: Vec<String> = self
            .servers
            .members
            .iter()
            .filter(|one| one.reachable == Some(false))
            .map(ListedMember::label)
            .collect();

        match self.servers.may_fail() {
            _ if !silent.is_empty() => HostFinding::fail(
                "servers",
                format!("these servers do not answer: {}", silent.join(", ")),
                "start or remove them first",
            ),
            Some(0) => HostFinding::warn(
                "servers",
                "the API pauses while a server restarts",
                "use three servers, or two and a witness; pods keep running anyway",
            ),
            _ => HostFinding::ok(
                "servers",
                format!("all {} servers answer", self.servers.members.len()),
            ),
        }
    }

    fn of_versions(&self) -> HostFinding {
        if self.level > raft_store::FEATURE_LEVEL_MAX {
            let message = format!(
                "the cluster uses feature level {}, which this version cannot read",
                self.level
            );

            return HostFinding::fail(
                "versions",
                message,
                "use at least the version that the servers run",
            );
        }

        if !self.outdated.is_empty() {
            let message = format!(
                "these hosts run a release before {}: {}",
                releases::PREVIOUS,
                self.outdated.join(", ")
            );
            return HostFinding::fail("versions", message, releases::REMEDY);
        }

        match self.skews.first() {
            Some(skew) => HostFinding::fail(
                "versions",
                skew,
                "upgrade one minor version of Kubernetes at a time, on all hosts",
            ),
            None => HostFinding::ok("versions", "all servers and nodes can run beside this version"),
        }
    }

    fn of_apis(&self) -> Vec<HostFinding> {
        let finding = |((is_removed, api), objects): (&(bool, String), &Vec<String>)| {
            let state = if *is_removed {
                "which this version does not serve"
            } else {
                "which is deprecated"
            };

            let message = format!(
                "{} objects were written as {api}, {state}; for example {}",
                objects.len(),
                objects[0]
            );

            HostFinding::warn(
                "apis",
                message,
                "the objects stay readable; change the manifests and programs that write them",
            )
        };

        let found: Vec<HostFinding> = self.old_apis.iter().map(finding).collect();

        if found.is_empty() {
            vec![HostFinding::ok(
                "apis",
                "no object was written in a deprecated version",
            )]
        } else {
            found
        }
    }

    fn of_backup(&self, now: Timestamp) -> HostFinding {
        match self
            .backup
            .as_ref()
            .filter(|last| self.is_archived || now.duration_since(last.time) < BACKUP_AGE_MAX)
        {
            None => HostFinding::warn(
                "backup",
                "there is no backup of the last hour",
                "kontiki backup create DIR",
            ),
            Some(last) if last.verified.is_none() => HostFinding::warn(
                "backup",
                format!("backup {} is not verified", last.name),
                "kontiki backup verify --boot DIR",
            ),
            Some(last) => HostFinding::ok("backup", format!("backup {} is verified", last.name)),
        }
    }

    fn of_disk(&self) -> HostFinding {
        let Some((free, objects)) = self.disk else {
            return HostFinding::warn(
                "disk",
                "the free space of the server is unknown",
                "run `kontiki check` on each server",
            );
        };

        let message = format!("{} MiB are free on this server", free >> 20);

        match FREE_BYTES_MIN + 2 * objects {
            needed if free < needed => {
                HostFinding::fail("disk", message, format!("make {} MiB free", needed >> 20))
            }
            _ => HostFinding::ok("disk", message),
        }
    }

    /// The leader comes last, so that the leadership changes once.
    fn steps(&self) -> Vec<String> {
        let mut servers: Vec<&ListedMember> = self.servers.members.iter().collect();

        servers.sort_by_key(|server| {
            (
                server.role == MemberRole::Leader,
                !server.is_witness,
                &server.address,
            )
        });

        let server = |server: &&ListedMember| {
            let version = server
                .version
                .as_deref()
                .unwrap_or("unreachable, version unknown");

            format!(
                "{} {} ({version}): replace the binary, restart it, wait until `kontiki status` is healthy or unknown",
                server.noun(),
                server
                    .name
                    .as_ref()
                    .filter(|name| self.servers.handle(server) == *name)
                    .unwrap_or(&server.address)
            )
        };

        let agents = (!self.agents.is_empty())
            .then(|| format!("worker nodes, one at a time: {}", self.agents.join(", ")));

        let commit =
            "kontiki upgrade commit; until then, each host can roll back to its previous version".to_owned();

        servers.iter().map(server).chain(agents).chain([commit]).collect()
    }
}

impl UpgradePlan {
    /// Whether a check has failed.
    pub fn is_blocked(&self) -> bool {
        self.findings
            .iter()
            .any(|finding| finding.result == HostCheckResult::Fail)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts() -> UpgradeFacts {
        let server = |address: &str, role| {
            json_tree::from_value(
                json_tree::json!({"id": "1", "address": address, "role": role, "reachable": true, "version": "0.5.0"}),
            )
            .unwrap()
        };

        let members = vec![server("a", "leader"), server("c", "voter"), server("b", "voter")];

        UpgradeFacts {
            servers: MemberList { members },
            disk: Some((1 << 30, 1 << 20)),
            ..UpgradeFacts::default()
        }
    }

    #[test]
    fn the_leader_is_the_last_server() {
        let plan = facts().plan(Timestamp::UNIX_EPOCH);

        assert_eq!(
            plan.steps.iter().map(|step| &step[..8]).collect::<Vec<_>>(),
            ["server b", "server c", "server a", "kontiki "]
        );

        assert!(!plan.is_blocked());
    }

    #[test]
    fn an_unfinished_move_is_a_warning() {
        let operations = of_operations(Ok(vec![("move".into(), "ab".into())]));

        let plan = UpgradeFacts {
            operations,
            ..facts()
        }
        .plan(Timestamp::UNIX_EPOCH);

        assert!(
            plan.findings
                .iter()
                .any(|one| one.message.starts_with("the move ab is under way"))
        );

        assert!(!plan.is_blocked());
        assert!(of_operations(Ok(Vec::new())).is_none());

        let forbidden = Failure::new(command::failure::FailureCode::Permission, "forbidden");
        let unknown = of_operations(Err(forbidden)).unwrap();
        assert_eq!(unknown.result, HostCheckResult::Warn);
        assert!(unknown.message.ends_with("moved or restored: forbidden"));
    }

    #[test]
    fn the_version_of_an_unreachable_server_is_unknown() {
        let mut facts = facts();
        let silent = &mut facts.servers.members[2];
        silent.id = "2".into();
        silent.name = Some("second".into());
        silent.reachable = Some(false);
        silent.version = None;
        let steps = facts.plan(Timestamp::UNIX_EPOCH).steps;

        assert!(
            steps[0].starts_with("server second (unreachable, version unknown)"),
            "{steps:?}"
        );

        assert!(steps[1].starts_with("server c (0.5.0)"), "{steps:?}");
    }

    #[test]
    fn a_host_from_before_the_previous_release_blocks_the_upgrade() {
        let outdated = vec!["node worker".to_owned()];
        let plan = UpgradeFacts { outdated, ..facts() }.plan(Timestamp::UNIX_EPOCH);
        let said = plan.findings[1].to_string();

        assert!(plan.is_blocked());
        assert!(said.contains("a release before 0.5.0: node worker"), "{said}");
        assert!(
            said.contains("stop all servers and start the new version"),
            "{said}"
        );
    }

    #[test]
    fn a_silent_server_a_newer_cluster_and_a_full_disk_block_the_upgrade() {
        let mut silent = facts();
        silent.servers.members[1].reachable = Some(false);

        let newer = UpgradeFacts {
            level: raft_store::FEATURE_LEVEL_MAX + 1,
            ..facts()
        };

        for facts in [
            silent,
            newer,
            UpgradeFacts {
                skews: vec!["old".into()],
                ..facts()
            },
            UpgradeFacts {
                disk: Some((1 << 30, 1 << 29)),
                ..facts()
            },
        ] {
            assert!(facts.plan(Timestamp::UNIX_EPOCH).is_blocked());
        }
    }
}
