//! Finds the workloads that were available and have no ready pod, and those whose rollout has stalled. Only for these, it reads
//! the history.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `workload` | what a workload says about itself, and which pods it has |
//! | `outage` | since when it has been down |
//! | `verdict` | whether it is reported, and the next step |

mod outage;
mod verdict;
mod workload;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use controller_runtime::ObjectKey;
use jiff::Timestamp;
use netproxy::views::{UntypedObject, text};

use super::changes::{self, FoundChanges};
use super::outcome::{CheckOutput, FindingObject, UnhealthyObject};
use super::sources::{CheckError, CheckSources};
use super::{past, pods, pressure};
use crate::status::finding::{HealthFinding, in_turns};
use verdict::FailingWorkload;
use workload::{KINDS, PodsByOwner, Workload};

/// The workloads that one status examines.
const WORKLOADS_MAX: usize = 250;
/// The objects of a workload that are searched for its ReplicaSets.
const OWNED_MAX: usize = 100;
/// The Services of a namespace that are compared with each of them, and the labels of their selectors.
const SERVICES_MAX: usize = 500;
const SELECTOR_LABELS_MAX: usize = 16;

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let mut output = CheckOutput::default();
    let mut candidates = Vec::new();

    for kind in &KINDS {
        let objects = sources.list_rare(&kind.resource, "", kind.keep).await?;
        candidates.extend(objects.into_iter().map(|object| Workload::new(kind, object)));
    }

    for workload in candidates.iter().filter(|workload| workload.is_down()) {
        let listed = UnhealthyObject::new(&workload.object.metadata, workload.kind.name);
        output.unready_workloads.push(listed);
    }

    // Rollouts are normal, so they do not take the places of the workloads that are down.
    candidates.sort_by_key(|workload| !workload.is_down());
    let mut candidates = in_turns(candidates, |workload| &workload.subject);
    candidates.truncate(WORKLOADS_MAX);

    let (down, rolling): (Vec<_>, Vec<_>) = candidates.into_iter().partition(Workload::is_down);

    let mut dated = past::read_each(sources, down, Workload::namespace, |history, workload| {
        outage::down_since(history, &workload.key(), &workload.object)
    })
    .await?;

    dated.extend(rolling.into_iter().map(|workload| (workload, None)));

    let failing = with_pods(sources, dated).await?;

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

/// The workloads that may be reported, given since when each has been down.
async fn with_pods(
    sources: &CheckSources,
    workloads: Vec<(Workload, Option<Timestamp>)>,
) -> Result<Vec<FailingWorkload>, CheckError> {
    let mut of_namespace = BTreeMap::<String, PodsByOwner>::new();
    let mut failing = Vec::new();

    for (workload, down_since) in workloads {
        // The findings of its pods describe a workload that has never come up.
        if workload.is_down() && down_since.is_none() && !workload.has_missed_deadline() {
            continue;
        }

        let pods = match of_namespace.entry(workload.namespace().to_owned()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => place.insert(PodsByOwner::new(
                pods::reasons(sources, workload.namespace()).await?,
            )),
        };

        let own = pods.take(&workload);
        let warning = sources
            .warning(&workload.object.metadata.uid, &["FailedCreate"])
            .await;
        let candidate = FailingWorkload::new(workload, down_since, own, warning);

        if candidate.has_outlasted_start(sources.now()) {
            failing.push(candidate);
        }
    }

    Ok(failing)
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
