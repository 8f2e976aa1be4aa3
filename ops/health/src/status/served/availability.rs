//! Finds the workloads that were available and have no ready pod, those whose rollout has stalled, and those that lack replicas.
//! It reads the history only for workloads that are incomplete, or have just changed.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `workload` | what a workload says about itself, and which pods it has |
//! | `outage` | since when it has lacked ready pods |
//! | `refusals` | since when its pods have been refused |
//! | `replaced` | how the pods were doing that it has just lost |
//! | `witness` | which pod shows why |
//! | `verdict` | whether it is reported, and the next step |

mod outage;
mod refusals;
mod replaced;
mod verdict;
mod witness;
mod workload;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use controller_runtime::{ObjectKey, ResourceType};
use jiff::Timestamp;
use json_tree::Value;
use netproxy::views::{UntypedObject, text};

use super::changes::{self, FoundChanges};
use super::outcome::{CheckOutput, FindingObject, GRACE, UnhealthyObject};
use super::past::BudgetedHistory;
use super::restarts::{PROBATION_MAX, STABLE};
use super::sources::{CheckError, CheckSources};
use super::{past, pods, pressure};
use crate::status::finding::{HealthFinding, in_turns};
use outage::Outages;
use refusals::Refusals;
use verdict::FailingWorkload;
use witness::WorkloadPods;
use workload::{DEPLOYMENT, KINDS, PodsByOwner, Workload};

const REPLICA_SETS: ResourceType = ResourceType::namespaced("apps", "v1", "replicasets", "ReplicaSet");
const REVISION: &str = "deployment.kubernetes.io/revision";

/// The workloads that one status examines, and the further ones that have just become complete.
const WORKLOADS_MAX: usize = 250;
const RECOVERED_MAX: usize = 50;
/// The objects of a workload that are searched for its ReplicaSets.
const OWNED_MAX: usize = 100;
/// The Services of a namespace that are compared with each of them, and the labels of their selectors.
const SERVICES_MAX: usize = 500;
const SELECTOR_LABELS_MAX: usize = 16;

struct Candidate {
    workload: Workload,
    pods: WorkloadPods,
    /// The time of the verdict, and the present one. The former can be [ahead](CheckSources::ahead).
    now: Timestamp,
    present: Timestamp,
}

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let mut output = CheckOutput::default();
    let mut incomplete = Vec::new();

    for kind in &KINDS {
        let objects = sources.list_rare(&kind.resource, "", kind.keep).await?;
        incomplete.extend(objects.into_iter().map(|object| Workload::new(kind, object)));
    }

    for workload in incomplete.iter().filter(|workload| workload.is_down()) {
        let listed = UnhealthyObject::new(&workload.object.metadata, workload.kind.name);
        output.unready_workloads.push(listed);
    }

    let recovered = recovered(sources, &incomplete).await?;

    // Rollouts are normal, so they take neither the places nor the budget of the workloads that are down.
    incomplete.sort_by_key(|workload| !workload.is_down());
    let mut incomplete = in_turns(incomplete, |workload| &workload.subject);
    incomplete.truncate(WORKLOADS_MAX);

    let (down, mut others): (Vec<_>, Vec<_>) = incomplete.into_iter().partition(Workload::is_down);
    others.extend(recovered);

    let mut of_namespace = BTreeMap::new();
    let mut failing = Vec::new();

    for workloads in [down, others] {
        let candidates = with_pods(sources, &mut of_namespace, workloads).await?;
        failing.extend(with_history(sources, candidates).await?);
    }

    let searched = past::read_each(
        sources,
        failing,
        |failing| failing.workload.namespace(),
        |history, failing| match failing.has_lost_node() {
            true => FoundChanges::default(),
            false => changes::find(history, &failing.failure()),
        },
    );

    for (failing, found) in searched.await? {
        if let Some(finding) = failing.finding(found, sources.now()) {
            output.findings.push(linked(sources, &failing, finding).await?);
        }
    }

    Ok(output)
}

/// The workloads whose pods have just become ready after an outage. They may only be between two crashes.
async fn recovered(sources: &CheckSources, incomplete: &[Workload]) -> Result<Vec<Workload>, CheckError> {
    let now = sources.circumstances.now;
    let known: BTreeSet<_> = incomplete.iter().map(|workload| &workload.subject).collect();
    let horizon = past::revision_at(sources, now - PROBATION_MAX).await?;
    let mut changed = Vec::new();

    for kind in &KINDS {
        for key in sources.changed_since(&kind.resource, horizon).await? {
            changed.push((format!("{}/{key}", kind.name), kind, key));
        }
    }

    changed.retain(|(subject, ..)| !known.contains(subject));
    let mut workloads = Vec::new();

    for (_, kind, key) in in_turns(changed, |(subject, ..)| subject)
        .into_iter()
        .take(RECOVERED_MAX)
    {
        let object = sources.get::<UntypedObject>(&kind.resource, &key).await?;
        let alive = object.filter(|object| !object.metadata.deleting());
        workloads.extend(alive.map(|object| (Workload::new(kind, object), now)));
    }

    let dated = past::read_each(
        sources,
        workloads,
        |(workload, _)| workload.namespace(),
        |history, (workload, now)| Outages::read(history, workload, PROBATION_MAX, *now).of_some,
    );

    let mut dated = dated.await?;
    dated.retain(|(_, shortage)| shortage.is_some_and(|shortage| shortage.length() >= GRACE));

    Ok(dated.into_iter().map(|((workload, _), _)| workload).collect())
}

async fn with_pods(
    sources: &CheckSources,
    of_namespace: &mut BTreeMap<String, PodsByOwner>,
    workloads: Vec<Workload>,
) -> Result<Vec<Candidate>, CheckError> {
    let mut candidates = Vec::new();

    for mut workload in workloads {
        let pods = match of_namespace.entry(workload.namespace().to_owned()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => place.insert(PodsByOwner::new(
                pods::reasons(sources, workload.namespace()).await?,
            )),
        };

        if workload.kind.name == DEPLOYMENT {
            workload.template_id = template_hash(sources, &workload).await?;
        }

        candidates.push(Candidate {
            pods: WorkloadPods::new(pods.take(&workload)),
            workload,
            now: sources.now(),
            present: sources.circumstances.now,
        });
    }

    Ok(candidates)
}

/// The hash that the pods of the newest ReplicaSet of a Deployment have.
async fn template_hash(sources: &CheckSources, deployment: &Workload) -> Result<Option<String>, CheckError> {
    let metadata = &deployment.object.metadata;

    for key in sources
        .owned(metadata, &REPLICA_SETS)
        .await?
        .iter()
        .take(OWNED_MAX)
    {
        if let Some(set) = sources.get::<UntypedObject>(&REPLICA_SETS, key).await?
            && set.metadata.annotations.get(REVISION) == metadata.annotations.get(REVISION)
        {
            return Ok(set.metadata.labels.get(workload::TEMPLATE_HASH).cloned());
        }
    }

    Ok(None)
}

/// The workloads that may be reported.
async fn with_history(
    sources: &CheckSources,
    candidates: Vec<Candidate>,
) -> Result<Vec<FailingWorkload>, CheckError> {
    let read = past::read_each(
        sources,
        candidates,
        |candidate| candidate.workload.namespace(),
        |history, candidate| candidate.read_history(history),
    );

    let mut failing = Vec::new();

    for (
        Candidate {
            workload, mut pods, ..
        },
        (outages, refusals, replaced),
    ) in read.await?
    {
        // The findings of its pods describe a workload that has never come up.
        if workload.is_down() && outages.of_all.is_none() && !workload.has_missed_deadline() {
            continue;
        }

        for (pod, deleted) in replaced {
            pods.replaced.extend(pods::replaced(sources, pod, deleted).await);
        }

        let warning = sources
            .warning(&workload.object.metadata.uid, &["FailedCreate"])
            .await;

        let candidate = FailingWorkload::new(workload, outages, pods, refusals, warning, sources.now());

        if candidate.has_outlasted_start() {
            failing.push(candidate);
        }
    }

    Ok(failing)
}

impl Candidate {
    /// Its outages and refusals, and its replaced pods if the present ones do not say enough.
    fn read_history(
        &self,
        history: &mut BudgetedHistory,
    ) -> (Outages, Option<Refusals>, Vec<(Value, Timestamp)>) {
        let stable = self.pods.probation().unwrap_or(STABLE);
        let outages = Outages::read(history, &self.workload, stable, self.now);

        let lacks_new_pod = self.workload.is_rolling() && self.pods.wanted(&self.workload).next().is_none();

        let refusals = if lacks_new_pod {
            Refusals::read(history, &self.workload, self.present)
        } else {
            Refusals::of_version(&self.workload.object.status)
        };

        if self.pods.has_lasting_failure(&self.workload) {
            return (outages, refusals, Vec::new());
        }

        let replaced = replaced::recently(history, &self.workload, self.present);
        (outages, refusals, replaced.unwrap_or_default())
    }
}

/// Adds what the finding explains, and what would explain it.
async fn linked(
    sources: &CheckSources,
    failing: &FailingWorkload,
    mut finding: HealthFinding,
) -> Result<HealthFinding, CheckError> {
    let FailingWorkload {
        workload, unready, ..
    } = failing;

    for pod in unready {
        finding.needs.extend(pod.needs.iter().cloned());
        finding
            .explains
            .push(FindingObject::new("pod", &pod.metadata).subject());
    }

    let replica_sets = sources
        .view()
        .await?
        .by_owner(&workload.object.metadata.uid)
        .take(OWNED_MAX)
        .map(|entry| &entry.object.key)
        .filter(|key| &*key.resource == "replicasets.apps" && &*key.namespace == workload.namespace());

    finding
        .explains
        .extend(replica_sets.map(|key| format!("replicaset/{}/{}", key.namespace, key.name)));

    if let Some(placement) = unready.first().and_then(|pod| pod.placement.as_ref()) {
        finding.needs.extend(pressure::need(sources, placement).await?);
    }

    let labels = &workload.object.spec["template"]["metadata"]["labels"];

    let selects = |service: &&UntypedObject| {
        service.spec["selector"].as_object().is_some_and(|selector| {
            (1..=SELECTOR_LABELS_MAX).contains(&selector.len())
                && selector
                    .iter()
                    .all(|(name, value)| text(&labels[name.as_str()]) == text(value))
        })
    };

    let services = sources
        .services()
        .await?
        .range(ObjectKey::new(workload.namespace(), "")..)
        .map(|(_, service)| service)
        .take_while(|service| workload.is_down() && service.metadata.namespace == workload.namespace())
        .take(SERVICES_MAX)
        .filter(selects);

    finding
        .explains
        .extend(services.map(|service| FindingObject::new("service", &service.metadata).subject()));

    Ok(finding)
}
