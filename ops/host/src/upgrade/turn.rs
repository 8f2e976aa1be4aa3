//! Decides when a Job of system-upgrade-controller may upgrade its host. Pure.
//!
//! The controller selects nodes in a random order. The Plan therefore lets it start the Jobs of all nodes at once, and each Job
//! waits for the hosts before its own: the servers and then the worker nodes, each by name. A node stays in `status.applying` of
//! the Plan until its Job has succeeded, so a failure holds back all later hosts.

use api_objects::releases::is_older;
use command::failure::{Failure, FailureCode};
use json_tree::Value;
use netproxy::views::{items, text};

use super::hosts::UpgradeHost;
use crate::role::ServiceRole;

/// What a Job needs to know of its Plan.
pub struct PlanProgress {
    /// Changes with the version, and when the Plan is created again.
    pub attempt: String,
    /// The controller's digest of the version.
    hash: String,
    /// The labels `kubernetes.io/hostname` of the nodes whose Jobs have not succeeded yet.
    applying: Vec<String>,
}

impl PlanProgress {
    /// Reads a Plan.
    pub fn of(plan: &Value) -> Self {
        let hash = text(&plan["status"]["latestHash"]).to_owned();
        let applying = items(&plan["status"]["applying"]).iter();

        Self {
            attempt: format!("{}-{hash}", text(&plan["metadata"]["uid"])),
            hash,
            applying: applying.map(|name| text(name).to_owned()).collect(),
        }
    }

    /// Whether the Plan has a Job for this host that has not succeeded.
    pub fn is_applying(&self, host: &UpgradeHost) -> bool {
        host.hostname
            .as_ref()
            .is_some_and(|name| self.applying.contains(name))
    }

    /// The last unfinished host before `own`, or `None` if it is its turn. `hash` is that for which the Job was created.
    ///
    /// # Errors
    /// The Plan no longer wants this Job.
    pub fn awaited<'a>(
        &self,
        hosts: &'a [UpgradeHost],
        own: &UpgradeHost,
        hash: &str,
    ) -> Result<Option<&'a UpgradeHost>, Failure> {
        if self.hash != hash || !self.is_applying(own) {
            return Err(
                Failure::new(FailureCode::Conflict, "this Job is obsolete").why(format!(
                    "the Plan has another version, or no longer selects {}",
                    own.label()
                )),
            );
        }

        let unfinished = hosts.iter().filter(|host| self.is_applying(host));
        let earlier = unfinished.filter(|host| position(host) < position(own));

        Ok(earlier.max_by_key(|host| position(host)))
    }
}

/// Refuses to install `version` on a host that is newer, or on a worker node before all servers have it.
///
/// # Errors
/// The host must keep its version.
pub fn check_version(hosts: &[UpgradeHost], own: &UpgradeHost, version: &str) -> Result<(), Failure> {
    if let Some(present) = &own.version
        && is_older(version, present)
    {
        let what = format!(
            "{} runs kontiki {present}, which is newer than {version}",
            own.label()
        );

        return Err(Failure::new(FailureCode::Skew, what)
            .fix("set the version of the Plan; to return to an older one, run `kontiki upgrade rollback`"));
    }

    if own.role == ServiceRole::Server {
        return Ok(());
    }

    let mut servers = hosts.iter().filter(|host| host.role == ServiceRole::Server);

    let Some(old) = servers.find(|host| host.version.as_deref() != Some(version)) else {
        return Ok(());
    };

    let fix = if old.is_down {
        "start that server"
    } else if old.node.is_none() {
        "it has no node, so no Job reaches it; install the release there yourself"
    } else {
        "let the Plan select all servers, and give it a concurrency above the number of nodes"
    };

    Err(Failure::new(
        FailureCode::Skew,
        format!("{} does not run kontiki {version}", old.label()),
    )
    .why("no node may be newer than a server")
    .fix(fix))
}

/// Whether the upgrade that gave `own` its version has reached all hosts. If not, `own` must keep the program before that one,
/// so that all hosts roll back to the same version.
pub fn has_reached_all(hosts: &[UpgradeHost], own: &UpgradeHost) -> bool {
    let Some(present) = &own.version else {
        return false;
    };

    let mut versions = hosts.iter().filter_map(|host| host.version.as_deref());
    !versions.any(|version| is_older(version, present))
}

/// Unlike the order of `kontiki upgrade apply`, it ignores the leader, because all Jobs must agree on it at different times.
fn position(host: &UpgradeHost) -> (bool, &str) {
    (host.role != ServiceRole::Server, &host.name)
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::super::hosts;
    use super::*;

    /// The servers `t` and `s`, and the worker nodes `b` and `a`, with these versions. Each label differs from the name.
    fn cluster([t, s, b, a]: [&str; 4]) -> Vec<UpgradeHost> {
        let member = |name: &str, role: &str, version: &str| json!({"id": name, "name": name, "address": name, "role": role, "reachable": true, "version": version});

        let node = |name: &str, version: &str| {
            json!({
                "metadata": {"name": name, "labels": {"kubernetes.io/hostname": format!("host-{name}")}},
                "status": {"nodeInfo": {"kubeletVersion": format!("v1.36.1+kontiki.{version}")}},
            })
        };

        let members = json!({"members": [member("t", "voter", t), member("s", "leader", s)]});
        let nodes = [node("t", t), node("s", s), node("b", b), node("a", a)];
        hosts::list(&json_tree::from_value(members).unwrap(), &nodes)
    }

    fn named<'a>(hosts: &'a [UpgradeHost], name: &str) -> &'a UpgradeHost {
        hosts.iter().find(|host| host.name == name).unwrap()
    }

    fn plan(unfinished: &[&str]) -> PlanProgress {
        let applying: Vec<_> = unfinished.iter().map(|name| format!("host-{name}")).collect();
        PlanProgress::of(&json!({"status": {"latestHash": "new", "applying": applying}}))
    }

    #[test]
    fn only_the_first_unfinished_host_has_its_turn() {
        let hosts = cluster(["1.0.0"; 4]);
        let order = ["s", "t", "a", "b"];

        for first in 0..order.len() {
            let unfinished = &order[first..];

            for (index, name) in unfinished.iter().enumerate() {
                let awaited = plan(unfinished)
                    .awaited(&hosts, named(&hosts, name), "new")
                    .unwrap();
                let before = index.checked_sub(1).map(|before| unfinished[before]);
                assert_eq!(awaited.map(|host| host.name.as_str()), before);
            }
        }
    }

    #[test]
    fn a_job_of_another_version_or_of_a_node_that_is_not_selected_changes_nothing() {
        let hosts = cluster(["1.0.0"; 4]);
        assert!(plan(&["s"]).awaited(&hosts, named(&hosts, "s"), "old").is_err());
        assert!(plan(&["t"]).awaited(&hosts, named(&hosts, "s"), "new").is_err());
    }

    #[test]
    fn no_host_gets_an_older_version_and_no_worker_precedes_a_server() {
        for (versions, own, refusal) in [
            (["1.0.0", "1.0.0", "1.0.0", "1.0.0"], "s", ""),
            (
                ["1.0.0", "1.1.0", "1.0.0", "1.0.0"],
                "a",
                "server t does not run kontiki 1.1.0",
            ),
            (["1.1.0", "1.1.0", "1.0.0", "1.0.0"], "a", ""),
            (
                ["1.10.0", "1.10.0", "1.0.0", "1.0.0"],
                "s",
                "which is newer than 1.1.0",
            ),
            (
                ["1.1.0", "1.1.0", "1.0.0", "1.2.0"],
                "a",
                "which is newer than 1.1.0",
            ),
        ] {
            let hosts = cluster(versions);
            let result = check_version(&hosts, named(&hosts, own), "1.1.0");
            let said = result.err().map(|failure| failure.summary()).unwrap_or_default();

            assert_eq!(said.is_empty(), refusal.is_empty(), "{versions:?}: {said}");
            assert!(said.contains(refusal), "{versions:?}: {said}");
        }
    }

    #[test]
    fn an_upgrade_that_has_stopped_halfway_has_not_reached_all_hosts() {
        let halfway = cluster(["1.1.0", "1.2.0", "1.0.0", "1.0.0"]);
        assert!(!has_reached_all(&halfway, named(&halfway, "t")));

        let whole = cluster(["1.1.0", "1.2.0", "1.1.0", "1.1.0"]);
        assert!(has_reached_all(&whole, named(&whole, "t")));
    }
}
