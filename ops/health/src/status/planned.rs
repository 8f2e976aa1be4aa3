//! Lowers the warnings that follow from planned work on a host to `info`, so that no notification is sent. Pure.
//!
//! Their health stays. A script that waits for `healthy` must not take down a second server while the first one is away.

use std::collections::BTreeSet;

use jiff::SignedDuration;
use kontiki_cluster::peers::ListedMember;

use super::catalog::{FindingName, FindingSeverity};
use super::finding::{HealthFinding, namespace};

/// It is enough for the reboot of a physical server with updates of its system.
pub(super) const WORK_MAX: SignedDuration = SignedDuration::from_mins(15);

/// What a host that is switched off causes, with its node or its server as the subject.
const OF_ABSENCE: &[FindingName] = &[
    FindingName::NodeSilent,
    FindingName::NodeNotReady,
    FindingName::NodeUnreachable,
    FindingName::VolumeLost,
    FindingName::ServerUnreachable,
    FindingName::ServerNotChecked,
];

/// What it causes while it shuts down or starts. These are faults if its node is Ready.
const OF_RESTART: &[FindingName] = &[
    FindingName::NodeRuntimeDown,
    FindingName::ServerNotReady,
    FindingName::ServerLagging,
    FindingName::ServerLinkDown,
    FindingName::ServerCheckIncomplete,
];

/// The findings about workloads whose pods may wait for a host.
const OF_WORKLOADS: &[FindingName] = &[
    FindingName::WorkloadDown,
    FindingName::RolloutStalled,
    FindingName::ReplicasMissing,
];

/// The nodes on which work is under way, by name.
#[derive(Debug, Default)]
pub struct PlannedWork {
    /// They are drained, and have not been away for [`WORK_MAX`].
    pub(super) drained: BTreeSet<String>,
    /// Those of them that are not Ready.
    pub(super) unready: BTreeSet<String>,
    /// They were uncordoned a moment ago.
    pub(super) returning: BTreeSet<String>,
    /// Whether one was drained or restarted so recently that pods may wait for it.
    pub(super) displaces_pods: bool,
}

impl PlannedWork {
    pub(super) fn is_none(&self) -> bool {
        self.drained.is_empty() && self.returning.is_empty()
    }

    /// `findings` have their causes, and each symptom follows its cause.
    pub(super) fn quieten(&self, findings: &mut [HealthFinding], members: &[ListedMember]) {
        let unscheduled: BTreeSet<String> = findings
            .iter()
            .filter(|finding| finding.is(FindingName::PodUnschedulable))
            .flat_map(HealthFinding::subjects)
            .map(str::to_owned)
            .collect();

        let mut is_cause_planned = false;

        for finding in findings {
            let is_planned =
                self.explains_host(finding, members) || self.explains_pods(finding, &unscheduled);

            if finding.cause.is_none() {
                is_cause_planned = is_planned;
            }

            // A Service or a route fails with its workload.
            let follows = is_cause_planned && namespace(&finding.subject).is_some();

            if finding.severity == FindingSeverity::Warning && (is_planned || follows) {
                finding.severity = FindingSeverity::Info;
                finding.fix = "finish the work on the drained host, and then uncordon its node".to_owned();
            }
        }
    }

    fn explains_host(&self, finding: &HealthFinding, members: &[ListedMember]) -> bool {
        let Some((kind @ ("node" | "server"), host)) = finding.subject.split_once('/') else {
            return false;
        };

        if self.unready.contains(host) {
            return is_one_of(finding, OF_ABSENCE) || is_one_of(finding, OF_RESTART);
        }

        // A node in another process stays Ready for as long as its server is down.
        let has_just_left = members.iter().any(|member| {
            member.name.as_deref() == Some(host)
                && member
                    .silent_seconds
                    .is_some_and(|seconds| seconds < WORK_MAX.as_secs().unsigned_abs())
        });

        self.drained.contains(host) && is_one_of(finding, OF_ABSENCE) && (kind == "node" || has_just_left)
    }

    fn explains_pods(&self, finding: &HealthFinding, unscheduled: &BTreeSet<String>) -> bool {
        let nodes: Vec<_> = finding
            .needs
            .iter()
            .filter_map(|subject| subject.strip_prefix("node/"))
            .collect();

        if finding.is(FindingName::ImageLost) || finding.is(FindingName::ImageHasOneCopy) {
            return !nodes.is_empty() && nodes.iter().all(|node| self.unready.contains(*node));
        }

        // A bad change is reported also during the work.
        if !is_of_workload(finding) || finding.changes.iter().any(|change| change.repair.is_some()) {
            return false;
        }

        if nodes.is_empty() {
            return self.displaces_pods && finding.explains.iter().any(|pod| unscheduled.contains(pod));
        }

        // The pods of DaemonSets start only after their node is Ready.
        let is_restarted = |node: &str| self.displaces_pods && self.drained.contains(node);

        nodes
            .iter()
            .all(|node| self.unready.contains(*node) || self.returning.contains(*node) || is_restarted(node))
    }
}

pub(super) fn is_of_workload(finding: &HealthFinding) -> bool {
    is_one_of(finding, OF_WORKLOADS)
}

fn is_one_of(finding: &HealthFinding, names: &[FindingName]) -> bool {
    names.iter().any(|name| finding.is(*name))
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;
    use crate::status::catalog::ClusterHealth;
    use crate::status::incidents::arranged;

    fn finding(name: FindingName, subject: &str, needs: &str, explains: &str) -> HealthFinding {
        let [needs, explains] =
            [needs, explains].map(|all| all.split_whitespace().map(str::to_owned).collect());

        HealthFinding {
            needs,
            explains,
            ..HealthFinding::new(name, subject, "", "")
        }
    }

    /// The warnings that remain while the host `a` is away, and its server has been silent for so many seconds.
    fn warnings(work: &PlannedWork, silent_seconds: u64) -> Vec<String> {
        let member =
            json!({"id": "1", "name": "a", "address": "", "role": "voter", "silentSeconds": silent_seconds});

        let mut findings = arranged(vec![
            finding(FindingName::NodeNotReady, "node/a", "", ""),
            finding(FindingName::VolumeLost, "node/a", "", ""),
            finding(FindingName::ServerUnreachable, "server/a", "", ""),
            finding(
                FindingName::WorkloadDown,
                "statefulset/shop/db",
                "",
                "pod/shop/db-0",
            ),
            finding(FindingName::PodUnschedulable, "pod/shop/db-0", "", ""),
            finding(FindingName::NodeDiskFull, "node/a", "", ""),
            finding(FindingName::WorkloadDown, "deployment/shop/web", "node/b", ""),
        ]);

        work.quieten(&mut findings, &[json_tree::from_value(member).expect("a member")]);
        findings.retain(|finding| !finding.is(FindingName::PodUnschedulable));
        assert!(
            findings
                .iter()
                .all(|finding| finding.health == ClusterHealth::Degraded)
        );

        let warnings = findings
            .into_iter()
            .filter(|finding| finding.severity == FindingSeverity::Warning);
        let mut warnings: Vec<_> = warnings
            .map(|finding| format!("{} {}", finding.name, finding.subject))
            .collect();
        warnings.sort();
        warnings
    }

    #[test]
    fn only_what_follows_from_the_work_is_quiet() {
        let only = |name: &str| BTreeSet::from([name.to_owned()]);
        let mut work = PlannedWork::default();
        assert_eq!(warnings(&work, 60).len(), 6);

        work.drained = only("a");
        work.displaces_pods = true;
        let others = ["NodeDiskFull node/a", "WorkloadDown deployment/shop/web"];
        assert_eq!(warnings(&work, 60), others);
        assert_eq!(
            warnings(&work, 3600),
            [others[0], "ServerUnreachable server/a", others[1]]
        );

        work.returning = only("b");
        assert_eq!(warnings(&work, 60), others[..1]);

        work.displaces_pods = false;
        assert_eq!(
            warnings(&work, 60),
            [others[0], "WorkloadDown statefulset/shop/db"]
        );
    }
}
