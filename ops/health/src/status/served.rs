//! The findings about nodes, volumes, workloads and whatever the cluster serves. They come from the stored objects, so every
//! server has the same ones. Only `reach` connects to nodes.
//!
//! Each check runs as a task of its own. A check that fails or takes too long gives an unknown finding, and hides no other.

mod autoscalers;
mod availability;
mod backends;
mod budget;
mod certificates;
mod changes;
mod claims;
mod cordons;
mod definitions;
mod deleted_data;
mod dns;
mod drains;
mod extensions;
mod gateways;
mod helm_charts;
mod images;
mod ingresses;
mod jobs;
mod listing;
mod memory;
mod namespace;
mod nodes;
mod outcome;
mod past;
mod pods;
mod pressure;
pub(super) mod problems;
mod progress;
mod pulls;
mod reach;
mod releases;
mod requests;
mod restarts;
mod services;
mod sources;
mod symptoms;
mod volumes;
mod workloads;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, join_all};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use super::finding::HealthFinding;
use super::planned::PlannedWork;
use budget::UnreadObjects;
use memory::{NamespaceMemories, VersionMemory};
use outcome::{CheckOutput, VolumeBackupCoverage, capped, incomplete, named};
pub use outcome::{UnhealthyObject, age};
use reach::AgentProbes;
pub use sources::{CheckAccess, CheckContext};
use sources::{CheckError, CheckSources};

/// How long a status waits for a check. The check continues, and a later status uses its result.
const WAIT_MAX: Duration = Duration::from_secs(8);
const RUN_MAX: Duration = Duration::from_secs(60);
/// A check is expensive if it takes longer, in a status that reads more. The answers of a small cluster are always new, also on a
/// busy host.
const CHEAP_MAX: Duration = Duration::from_millis(500);
const CHEAP_BYTES_MAX: usize = 4 << 20;
/// The result of an expensive check is reused for this many times as long as it took, so that the viewers of the page take only
/// a share of a thread, but not for so long that a finding would come more than a minute late.
const REUSE_FACTOR: u32 = 10;
const REUSE_MAX: Duration = Duration::from_secs(20);
/// How long the result of a check that is slower than [`WAIT_MAX`] stands in for the next one.
const SLOW_REUSE_MAX: Duration = Duration::from_secs(180);

type ObjectCheck = for<'a> fn(&'a CheckSources) -> BoxFuture<'a, ObjectCheckResult>;
type ObjectCheckResult = Result<CheckOutput, CheckError>;

/// The subject of the finding for a cause that has failed more than one check.
pub(super) const SEVERAL_CHECKS: &str = "check/objects";

const NODES: &str = "nodes";
const RUNNING_PODS: &str = "running-pods";

const CLUSTER_CHECKS: &[(&str, ObjectCheck)] = &[
    (NODES, |sources| nodes::check(sources).boxed()),
    ("leases", |sources| nodes::check_leases(sources).boxed()),
    ("deleted-data", |sources| deleted_data::check(sources).boxed()),
    ("images", |sources| images::check(sources).boxed()),
    ("api-services", |sources| {
        extensions::check_api_services(sources).boxed()
    }),
    ("webhooks", |sources| extensions::check_webhooks(sources).boxed()),
    ("namespaces", |sources| {
        extensions::check_namespaces(sources).boxed()
    }),
    ("definitions", |sources| definitions::check(sources).boxed()),
    ("helm-charts", |sources| helm_charts::check(sources).boxed()),
    ("dns-settings", |sources| dns::check(sources).boxed()),
    ("cordons", |sources| cordons::check(sources).boxed()),
];

/// These also run for a single [`namespace`], with sources that have only what its reader may list.
const NAMESPACE_CHECKS: &[(&str, ObjectCheck)] = &[
    ("pending-pods", |sources| pods::check_pending(sources).boxed()),
    (RUNNING_PODS, |sources| pods::check_running(sources).boxed()),
    ("workloads", |sources| workloads::check(sources).boxed()),
    ("availability", |sources| availability::check(sources).boxed()),
    ("volumes", |sources| volumes::check(sources).boxed()),
    ("claims", |sources| claims::check(sources).boxed()),
    ("claim-requests", |sources| requests::check(sources).boxed()),
    ("services", |sources| services::check(sources).boxed()),
    ("ingresses", |sources| ingresses::check(sources).boxed()),
    ("gateways", |sources| gateways::check(sources).boxed()),
    ("backends", |sources| backends::check(sources).boxed()),
    ("jobs", |sources| jobs::check(sources).boxed()),
    ("autoscalers", |sources| autoscalers::check(sources).boxed()),
    ("releases", |sources| releases::check(sources).boxed()),
];

/// Runs the checks when it is asked. Clones share the results that are reused.
#[derive(Clone, Default)]
pub struct ObjectInspector {
    runs: Arc<Mutex<BTreeMap<&'static str, CheckRuns>>>,
    probes: Arc<AgentProbes>,
    memory: Arc<VersionMemory>,
    of_namespaces: Arc<NamespaceMemories>,
}

/// What the checks have found.
#[derive(Debug, Default)]
pub struct ObjectInspection {
    /// `None` if the nodes were not listed.
    pub workers: Option<WorkerSummary>,
    /// What the API has answered in the place of the nodes.
    pub refusal: Option<String>,
    /// `None` without built-in volumes that were used.
    pub volume_backups: Option<VolumeBackupCoverage>,
    /// The findings of all checks.
    pub findings: Vec<HealthFinding>,
    /// It is empty if it could not be read, so that no warning is lost.
    pub planned: PlannedWork,
}

/// The nodes of a cluster, and the nodes and pods that need attention. These lists have no grace periods.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct WorkerSummary {
    /// The number of Node objects.
    pub nodes: usize,
    unready_nodes: Vec<UnhealthyObject>,
    pending_pods: Vec<UnhealthyObject>,
    /// The pods with a container that keeps failing; `None` if they were not listed in time.
    failing_pods: Option<Vec<UnhealthyObject>>,
    /// The workloads without a ready pod. The reason is their kind.
    unready_workloads: Vec<UnhealthyObject>,
}

/// The run of a check that has not ended, and the last one that has succeeded.
#[derive(Default)]
struct CheckRuns {
    running: Option<Shared<BoxFuture<'static, ObjectCheckResult>>>,
    last: Option<FinishedCheck>,
}

struct FinishedCheck {
    outcome: CheckOutput,
    /// What its status had left out when it ended.
    unread: UnreadObjects,
    took: Duration,
    is_expensive: bool,
    ended: Instant,
}

impl ObjectInspector {
    /// Checks the cluster.
    pub fn inspect(
        &self,
        access: CheckAccess,
        circumstances: CheckContext,
    ) -> BoxFuture<'_, ObjectInspection> {
        Box::pin(async move {
            let sources = Arc::new(CheckSources::new(access, self.memory.clone(), circumstances));

            let results = join_all(all_checks().map(|(name, check)| self.result(name, *check, &sources)));

            let probing = tokio::time::timeout(WAIT_MAX, reach::check(&sources, &self.probes));
            let (results, probed) = tokio::join!(results, probing);
            let of_agents = ("node-agents", probed.unwrap_or(Err(CheckError::TimedOut)));
            let results = all_checks().map(|(name, _)| *name).zip(results);
            let mut inspection = merged(results.chain([of_agents]), &self.unread());

            if inspection.workers.is_some() {
                let finding = tokio::time::timeout(WAIT_MAX, drains::find(&sources, &inspection.findings));

                if let Ok(Ok(planned)) = finding.await {
                    inspection.planned = planned;
                }
            }

            inspection
        })
    }

    /// What the results of the checks lack. Some of them may be from earlier statuses.
    fn unread(&self) -> UnreadObjects {
        let mut unread = UnreadObjects::default();

        for last in self.runs().values().filter_map(|runs| runs.last.as_ref()) {
            unread.append(&last.unread);
        }

        unread
    }

    async fn result(
        &self,
        name: &'static str,
        check: ObjectCheck,
        sources: &Arc<CheckSources>,
    ) -> ObjectCheckResult {
        let running = {
            let mut all = self.runs();
            let runs = all.entry(name).or_default();

            if let Some(last) = runs.last.as_ref().filter(|last| last.is_fresh()) {
                return Ok(last.outcome.clone());
            }

            runs.running
                .get_or_insert_with(|| self.start(name, check, sources.clone()))
                .clone()
        };

        tokio::time::timeout(WAIT_MAX, running).await.unwrap_or_else(|_| {
            let all = self.runs();
            let last = all.get(name).and_then(|runs| runs.last.as_ref());

            last.filter(|last| last.stands_in())
                .map(|last| last.outcome.clone())
                .ok_or(CheckError::TimedOut)
        })
    }

    /// The run ends and is recorded also if its request has given up.
    fn start(
        &self,
        name: &'static str,
        check: ObjectCheck,
        sources: Arc<CheckSources>,
    ) -> Shared<BoxFuture<'static, ObjectCheckResult>> {
        let inspector = self.clone();

        let task = tasks::spawn(async move {
            let began = Instant::now();

            let checking = controller_runtime::panics::contained(
                "status",
                name,
                tokio::time::timeout(RUN_MAX, check(&sources)),
            );

            let checked = checking.await.map_or(Err(CheckError::Panicked), |ended| {
                ended.unwrap_or(Err(CheckError::TimedOut))
            });

            let took = began.elapsed();
            let is_expensive = took > CHEAP_MAX && sources.read_bytes() > CHEAP_BYTES_MAX;

            let finished = |outcome| FinishedCheck {
                outcome,
                unread: sources.objects.unread(),
                took,
                is_expensive,
                ended: Instant::now(),
            };

            inspector.runs().insert(
                name,
                CheckRuns {
                    running: None,
                    last: checked.clone().ok().map(finished),
                },
            );

            checked
        });

        task.map(|ended| ended.unwrap_or(Err(CheckError::TimedOut)))
            .boxed()
            .shared()
    }

    fn runs(&self) -> MutexGuard<'_, BTreeMap<&'static str, CheckRuns>> {
        self.runs.lock()
    }
}

impl FinishedCheck {
    fn is_fresh(&self) -> bool {
        self.is_expensive && self.ended.elapsed() < (self.took * REUSE_FACTOR).min(REUSE_MAX)
    }

    fn stands_in(&self) -> bool {
        self.is_expensive && self.took > WAIT_MAX / 2 && self.ended.elapsed() < SLOW_REUSE_MAX
    }
}

fn all_checks() -> impl Iterator<Item = &'static (&'static str, ObjectCheck)> {
    CLUSTER_CHECKS.iter().chain(NAMESPACE_CHECKS)
}

fn merged(
    results: impl Iterator<Item = (&'static str, ObjectCheckResult)>,
    unread: &UnreadObjects,
) -> ObjectInspection {
    let mut inspection = ObjectInspection::default();
    let mut all = CheckOutput::of(unread.findings());
    let mut failed = Vec::new();
    let mut has_failing = true;

    for (name, checked) in results {
        match checked {
            Ok(outcome) => all.append(outcome),
            Err(gap) => {
                has_failing &= name != RUNNING_PODS;

                if name == NODES && gap != CheckError::TimedOut {
                    inspection.refusal = Some(gap.to_string());
                }

                failed.push((name, gap));
            }
        }
    }

    all.findings.extend(of_failures(failed));

    let CheckOutput {
        findings,
        nodes,
        unready_nodes,
        pending_pods,
        failing_pods,
        unready_workloads,
        volume_backups,
    } = all;

    inspection.volume_backups = volume_backups;
    let failing_pods = has_failing.then_some(failing_pods);

    inspection.workers = nodes.map(|nodes| WorkerSummary {
        nodes,
        unready_nodes,
        pending_pods,
        failing_pods,
        unready_workloads,
    });

    inspection.findings = capped(findings);
    inspection
}

/// One finding for each cause. The cause that has failed the list of nodes has its own: the API is unavailable.
fn of_failures(failed: Vec<(&'static str, CheckError)>) -> Vec<HealthFinding> {
    let mut causes = Vec::<(CheckError, Vec<&str>)>::new();

    for (name, gap) in failed {
        match causes.iter_mut().find(|(cause, _)| cause.has_cause_of(&gap)) {
            Some((_, names)) => names.push(name),
            None => causes.push((gap, vec![name])),
        }
    }

    let finding = |(cause, names): (CheckError, Vec<&str>)| {
        if let [only] = names[..] {
            return HealthFinding::unchecked(only, &cause, cause.fix());
        }

        let names = named(names.into_iter().map(str::to_owned)).unwrap_or_default();
        incomplete(
            SEVERAL_CHECKS.to_owned(),
            format!("cannot check the {names}: {cause}"),
            cause.fix(),
        )
    };

    causes
        .into_iter()
        .filter(|(_, names)| !names.contains(&NODES))
        .map(finding)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::catalog::ClusterHealth;

    fn listed() -> ObjectCheckResult {
        Ok(CheckOutput {
            nodes: Some(2),
            ..CheckOutput::default()
        })
    }

    fn refused(resource: &str) -> ObjectCheckResult {
        Err(CheckError::Refused {
            resource: resource.to_owned(),
            code: 500,
            message: format!("no {resource}"),
        })
    }

    #[test]
    fn a_check_that_was_not_made_is_unknown_and_hides_no_other() {
        let results = [
            (NODES, listed()),
            (RUNNING_PODS, Err(CheckError::TimedOut)),
            ("volumes", refused("persistentvolumes")),
        ];

        let ObjectInspection {
            workers,
            refusal,
            findings,
            ..
        } = merged(results.into_iter(), &UnreadObjects::default());

        let found: Vec<_> = findings
            .iter()
            .map(|finding| (finding.subject.as_str(), finding.health))
            .collect();

        assert_eq!(
            found,
            [
                ("check/running-pods", ClusterHealth::Unknown),
                ("check/volumes", ClusterHealth::Unknown)
            ]
        );

        assert!(workers.is_some_and(|workers| workers.nodes == 2 && workers.failing_pods.is_none()));
        assert_eq!(refusal, None);
    }

    #[test]
    fn one_cause_gives_one_finding() {
        let inspection = |of_nodes: ObjectCheckResult| {
            let others = all_checks().skip(1).map(|(name, _)| (*name, refused(name)));
            merged(
                [(NODES, of_nodes)].into_iter().chain(others),
                &UnreadObjects::default(),
            )
        };

        let findings = inspection(listed()).findings;
        assert_eq!(findings.len(), 1, "{findings:?}");
        assert_eq!(findings[0].subject, "check/objects");
        assert!(
            findings[0]
                .what
                .starts_with("cannot check the leases, deleted-data, ")
        );
        assert!(findings[0].what.ends_with(" more: cannot read leases: no leases"));

        let without_api = inspection(refused(NODES));
        assert_eq!(
            without_api.refusal.as_deref(),
            Some("cannot read nodes: no nodes")
        );
        assert_eq!(without_api.findings, []);
    }
}
