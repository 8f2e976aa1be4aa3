//! Finds the workloads that were available and have no ready pod.
//!
//! Their status does not say since when, and a pod that crashes is ready for a moment at each start. So the check reads the
//! history of those without a ready pod. Every server has it, and a new leader therefore neither forgets nor repeats an outage.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::ops::ControlFlow;

use controller_runtime::{ObjectMetadata, ResourceType};
use jiff::{SignedDuration, Timestamp};
use json_tree::Value;
use netproxy::views::{UntypedObject, text};
use raft_store::history::HistoryReader;

use super::outcome::{CheckOutput, FindingObject, age};
use super::pods::{self, UnreadyPod};
use super::pressure;
use super::sources::{CheckError, CheckSources, condition, has_lasted, is_ready, time};
use crate::status::catalog::FindingName;
use crate::status::finding::{HealthFinding, in_turns};

static KINDS: [ResourceType; 3] = [
    ResourceType::namespaced("apps", "v1", "deployments", "Deployment"),
    ResourceType::namespaced("apps", "v1", "statefulsets", "StatefulSet"),
    ResourceType::namespaced("apps", "v1", "daemonsets", "DaemonSet"),
];

/// Replacing the only pod takes less, also with the pull of an image. With the delay of the notification it stays below 5 minutes.
const DOWN_GRACE: SignedDuration = SignedDuration::from_mins(3);
/// A shorter time with a ready pod does not end an outage.
const STABLE: SignedDuration = SignedDuration::from_secs(30);
/// The workloads whose history one status reads, and the changes of each.
const WORKLOADS_MAX: usize = 250;
const CHANGES_MAX: usize = 200;

/// A workload without a ready pod.
struct UnreadyWorkload {
    subject: String,
    kind: String,
    resource: &'static ResourceType,
    object: UntypedObject,
}

/// What a version of a workload says about its pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PodReadiness {
    /// It does not exist, or is scaled to zero.
    Unwanted,
    NoneReady,
    Ready,
}

/// Follows the changes of a workload back in time.
#[derive(Default)]
struct OutageSearch {
    /// The end of the earliest time with a ready pod so far.
    since: Option<Timestamp>,
    /// Whether the version after the last visited change is in that time.
    is_inside: bool,
}

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let mut candidates = Vec::new();

    for resource in &KINDS {
        let kind = resource.kind.to_lowercase();

        let keep = |object: UntypedObject| {
            let is_down = PodReadiness::of(&object.spec, &object.status) == PodReadiness::NoneReady
                && !object.metadata.deleting();

            let subject = is_down.then(|| FindingObject::new(&kind, &object.metadata).subject())?;

            Some(UnreadyWorkload {
                subject,
                kind: kind.clone(),
                resource,
                object,
            })
        };

        candidates.extend(sources.list(resource, "", "", keep).await?);
    }

    if candidates.is_empty() {
        return Ok(CheckOutput::default());
    }

    let has_lost_node = !sources.nodes().await?.iter().all(is_ready);
    let mut of_namespace = BTreeMap::<String, Vec<UnreadyPod>>::new();
    let mut findings = Vec::new();

    for (candidate, since) in outages(sources, candidates).await? {
        let is_due = has_lasted(Some(since), DOWN_GRACE, sources.now());

        if !is_due && !has_lost_node {
            continue;
        }

        let namespace = &candidate.object.metadata.namespace;

        let all = match of_namespace.entry(namespace.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => place.insert(pods::reasons(sources, namespace).await?),
        };

        let own: Vec<_> = all.iter().filter(|pod| candidate.owns(&pod.metadata)).collect();

        // The lost node is reported in any case, and should be so together with what it has taken down.
        if is_due || own.iter().any(|pod| pod.has_lost_node) {
            findings.push(candidate.finding(sources, since, &own).await?);
        }
    }

    Ok(CheckOutput::of(findings))
}

/// The candidates that were available, each with the end of that.
async fn outages(
    sources: &CheckSources,
    candidates: Vec<UnreadyWorkload>,
) -> Result<Vec<(UnreadyWorkload, Timestamp)>, CheckError> {
    let store = sources.store.clone();
    let candidates = in_turns(candidates, |candidate| &candidate.subject);

    let reading = tokio::task::spawn_blocking(move || {
        let mut history = store.history().reader();

        let dated = |candidate: UnreadyWorkload| {
            Ok(candidate
                .down_since(&mut history)?
                .map(|since| (candidate, since)))
        };

        candidates
            .into_iter()
            .take(WORKLOADS_MAX)
            .map(dated)
            .filter_map(io::Result::transpose)
            .collect::<io::Result<_>>()
    });

    let unread = |error: io::Error| CheckError::Refused {
        resource: "the history".to_owned(),
        code: 0,
        message: error.to_string(),
    };

    reading.await.map_err(|_| CheckError::Panicked)?.map_err(unread)
}

impl UnreadyWorkload {
    fn down_since(&self, history: &mut HistoryReader) -> io::Result<Option<Timestamp>> {
        let UntypedObject { metadata, status, .. } = &self.object;

        let key = raft_store::Key::new(
            format!("{}.apps", self.resource.plural),
            &*metadata.namespace,
            &*metadata.name,
        );

        let mut outage = OutageSearch::default();
        let mut is_decided = false;
        let mut changes = 0;
        let mut earliest = Timestamp::from_microsecond(history.oldest().time_us).unwrap_or_default();

        history.changes_of(&key, &mut |change| {
            let decode = |entry: std::sync::Arc<raft_store::Entry>| {
                serde_json::from_slice::<Value>(&entry.object.bytes.read())
            };

            let before = change.previous()?.map(decode).transpose()?;

            let before = before.map_or(PodReadiness::Unwanted, |object| {
                PodReadiness::of(&object["spec"], &object["status"])
            });

            let time = Timestamp::from_microsecond(change.time_us).unwrap_or_default();
            is_decided = outage.visit(time, before).is_break();
            changes += 1;
            earliest = if changes == CHANGES_MAX { time } else { earliest };
            Ok(!is_decided && changes < CHANGES_MAX)
        })?;

        if is_decided || outage.since.is_some() {
            return Ok(outage.since);
        }

        // It has been down for as long as the history reaches. Only a Deployment shows that it never was available.
        let changed = time(&condition(status, "Available")["lastTransitionTime"]);

        let was_never_up =
            changed.is_some_and(|changed| !has_lasted(metadata.creation_timestamp, STABLE, changed));

        Ok((!was_never_up).then(|| changed.map_or(earliest, |changed| changed.min(earliest))))
    }

    fn owns(&self, pod: &ObjectMetadata) -> bool {
        let own = &self.object.metadata;

        let of_deployment = pod
            .labels
            .get("pod-template-hash")
            .map(|hash| format!("{}-{hash}", own.name));

        pod.owner_references.iter().any(|owner| {
            owner.uid == own.uid || (self.kind == "deployment" && Some(&owner.name) == of_deployment.as_ref())
        })
    }

    async fn finding(
        &self,
        sources: &CheckSources,
        since: Timestamp,
        pods: &[&UnreadyPod],
    ) -> Result<HealthFinding, CheckError> {
        let about = FindingObject::new(&self.kind, &self.object.metadata);

        // A replacement that cannot start says more than the pod that it replaces.
        let first = pods.iter().min_by_key(|pod| pod.metadata.deleting());

        let (why, fix) = first.map_or(("it has no pods", about.describe()), |pod| {
            (&*pod.why, pod.fix.clone())
        });

        let state = format!("has had no ready pod for {}: {why}", age(since, sources.now()));
        let labels = &self.object.spec["template"]["metadata"]["labels"];

        let selects = |service: &&UntypedObject| {
            let selector = service.spec["selector"]
                .as_object()
                .filter(|selector| !selector.is_empty());

            service.metadata.namespace == self.object.metadata.namespace
                && selector.is_some_and(|selector| {
                    selector
                        .iter()
                        .all(|(name, value)| text(&labels[name.as_str()]) == text(value))
                })
        };

        let services = sources.services().await?.values().filter(selects);
        let services = services.map(|service| FindingObject::new("service", &service.metadata).subject());

        let room = match first.and_then(|pod| pod.placement.as_ref()) {
            Some(placement) => pressure::need(sources, placement).await?,
            None => None,
        };

        Ok(HealthFinding {
            needs: pods
                .iter()
                .flat_map(|pod| pod.needs.iter().cloned())
                .chain(room)
                .collect(),
            explains: pods
                .iter()
                .map(|pod| FindingObject::new("pod", &pod.metadata).subject())
                .chain(services)
                .collect(),
            ..about.finding(FindingName::WorkloadDown, state, fix)
        })
    }
}

impl PodReadiness {
    fn of(spec: &Value, status: &Value) -> Self {
        let wanted = spec["replicas"]
            .as_u64()
            .or(status["desiredNumberScheduled"].as_u64());

        match (
            wanted.unwrap_or(0),
            status["readyReplicas"]
                .as_u64()
                .or(status["numberReady"].as_u64())
                .unwrap_or(0),
        ) {
            (0, _) => Self::Unwanted,
            (_, 0) => Self::NoneReady,
            _ => Self::Ready,
        }
    }
}

impl OutageSearch {
    /// Takes a change with the state before it. Breaks when earlier changes do not matter.
    fn visit(&mut self, time: Timestamp, before: PodReadiness) -> ControlFlow<()> {
        let was_stable = self.is_inside && self.since.is_some_and(|end| end.duration_since(time) >= STABLE);

        if was_stable || before == PodReadiness::Unwanted {
            return ControlFlow::Break(());
        }

        if before == PodReadiness::Ready && !self.is_inside {
            self.since = Some(time);
        }

        self.is_inside = before == PodReadiness::Ready;
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    use super::PodReadiness::{NoneReady, Ready, Unwanted};
    use super::*;

    #[test]
    fn an_outage_begins_at_the_end_of_the_last_stable_time() {
        /// The second of each change and the state before it, the oldest first.
        type Changes = &'static [(i64, PodReadiness)];

        let cases: [(Changes, Option<i64>); 6] = [
            (&[(0, Unwanted), (1, NoneReady)], None),
            (&[(0, Unwanted), (5, NoneReady), (7, Ready)], Some(7)),
            (
                &[
                    (0, Unwanted),
                    (5, NoneReady),
                    (50, Ready),
                    (90, Ready),
                    (200, NoneReady),
                ],
                Some(90),
            ),
            // It crashes after each start.
            (
                &[
                    (0, Unwanted),
                    (5, NoneReady),
                    (90, Ready),
                    (100, NoneReady),
                    (102, Ready),
                    (140, NoneReady),
                    (141, Ready),
                ],
                Some(90),
            ),
            (
                &[
                    (0, Unwanted),
                    (5, NoneReady),
                    (90, Ready),
                    (100, NoneReady),
                    (140, Ready),
                ],
                Some(140),
            ),
            // It was scaled to zero, and has not come up since.
            (
                &[(0, Unwanted), (5, NoneReady), (90, Ready), (900, Unwanted)],
                None,
            ),
        ];

        for (changes, expected) in cases {
            let mut outage = OutageSearch::default();

            let visit = |(second, before): &(i64, PodReadiness)| {
                outage.visit(Timestamp::constant(*second, 0), *before)
            };

            assert!(changes.iter().rev().try_for_each(visit).is_break());
            assert_eq!(outage.since.map(Timestamp::as_second), expected, "{changes:?}");
        }
    }
}
