//! Finds the pods that are pending or keep failing, and why. A single pod does not change the health.

use std::collections::{BTreeMap, BTreeSet};

use api_objects::unschedulable::UnschedulableReason;
use controller_runtime::{ObjectKey, ObjectMetadata, ResourceType};
use jiff::{SignedDuration, Timestamp};
use json_tree::Value;
use netproxy::views::{UntypedObject, items, text};
use serde::Deserialize;
use values::command_line;

use super::claims::VOLUMES;
use super::outcome::{CheckOutput, FindingObject, GRACE, SHORT_GRACE, UnhealthyObject, quoted, word};
use super::pressure::PodConstraints;
use super::pulls::{OF_PULLS, failed_pull};
use super::restarts::{CrashLoop, containers, last_end};
use super::sources::{CheckError, CheckSources, WarningEvent, condition, has_lasted, is_ready, said, time};
use super::symptoms::{CREATING, STARTING, Symptom};
use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;

const PODS: ResourceType = ResourceType::namespaced("", "v1", "pods", "Pod");

const ATTACHMENTS: ResourceType =
    ResourceType::cluster("storage.k8s.io", "v1", "volumeattachments", "VolumeAttachment");

/// Late attachments for one status. Each takes a request, and the pods of further ones are reported without this cause.
const LATE_ATTACHMENTS_MAX: usize = 200;

const ATTACH_FIX: &str =
    "start the controller of its driver, or stop the other user of the volume: kubectl get volumeattachments";

/// The first attempts to mount a volume fail while it is being attached.
const VOLUME_GRACE: SignedDuration = SignedDuration::from_secs(20);
/// The grace period of a pod that shows no error.
const START_GRACE: SignedDuration = SignedDuration::from_secs(45);

/// The state of a container that has failed, and is not restarted.
const ENDED: &str = "Failed";
/// The newest pods of a Job that are read.
const JOB_PODS_MAX: usize = 5;

/// A pod without its containers.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Pod {
    metadata: ObjectMetadata,
    spec: PodSpec,
    status: Value,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PodSpec {
    node_name: String,
    node_selector: BTreeMap<String, String>,
    scheduler_name: String,
    scheduling_gates: Value,
    volumes: Vec<Volume>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Volume {
    name: String,
    persistent_volume_claim: Value,
    ephemeral: Value,
}

/// Why volumes are not attached, by their node and their claim.
type AttachFailures = BTreeMap<(String, ObjectKey), String>;

/// Why a pod is pending.
struct PendingCause {
    name: FindingName,
    reason: String,
    fix: String,
    grace: SignedDuration,
}

/// A pod of a workload that may be failing.
#[derive(Clone)]
pub(super) struct WorkloadPod {
    pub(super) metadata: ObjectMetadata,
    pub(super) is_ready: bool,
    /// When it was created, or its readiness last changed.
    pub(super) changed: Option<Timestamp>,
    /// When the last run of a container began that has ended. It has read the settings of that time.
    pub(super) last_run: Option<Timestamp>,
    /// The time at which it was like this.
    pub(super) seen: Timestamp,
    pub(super) symptom: Symptom,
    /// Set if it [keeps crashing](CrashLoop::probation).
    pub(super) probation: Option<SignedDuration>,
    pub(super) claims: Vec<String>,
    /// Names the pod, its node and the reason.
    pub(super) why: String,
    pub(super) fix: String,
    pub(super) needs: Vec<String>,
    pub(super) has_lost_node: bool,
    /// Set if taints keep the pod from a node.
    pub(super) placement: Option<PodConstraints>,
}

/// A container that keeps failing.
struct FailingContainer<'a> {
    container: &'a str,
    state: &'a str,
    reason: String,
}

pub(super) async fn check_pending(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let mut outcome = CheckOutput::default();
    let mut unattached = None;

    for pod in sources
        .list(&PODS, "", "status.phase=Pending", Some::<Pod>)
        .await?
    {
        let is_bound = !pod.spec.node_name.is_empty();

        let mut cause = match is_bound {
            true => on_node(&pod, sources.warning(&pod.metadata.uid, &[]).await),
            false => unscheduled(&pod),
        };

        // The event about a volume that is not attached comes only after minutes.
        if cause.reason == CREATING && claims(&pod).next().is_some() {
            if unattached.is_none() {
                unattached = Some(read_unattached(sources).await?);
            }

            let why =
                claims(&pod).find_map(|claim| unattached.as_ref()?.get(&(pod.spec.node_name.clone(), claim)));

            cause = why.cloned().map_or(cause, not_attached);
        }

        outcome
            .pending_pods
            .push(UnhealthyObject::new(&pod.metadata, &cause.reason));

        if let Some(failing) = failing(&pod, sources.now()) {
            outcome.append(failing);
            continue;
        }

        let bound = time(&condition(&pod.status, "PodScheduled")["lastTransitionTime"]).filter(|_| is_bound);

        if !pod.metadata.deleting()
            && has_lasted(
                pod.metadata.creation_timestamp.max(bound),
                cause.grace,
                sources.now(),
            )
        {
            let state = format!("is pending: {}", quoted(&cause.reason));
            let finding = FindingObject::new("pod", &pod.metadata).finding(cause.name, state, cause.fix);

            // A pod that has its node and its volumes is pending for a reason of its own.
            let waits = matches!(
                cause.name,
                FindingName::PodUnschedulable | FindingName::PodVolumeNotMounted
            );

            let needs = needs(&pod)
                .filter(|subject| waits || subject.starts_with("node/"))
                .collect();

            outcome.findings.push(HealthFinding { needs, ..finding });
        }
    }

    Ok(outcome)
}

/// The pods of a namespace that have not ended, each with the reason why it would not be ready.
pub(super) async fn reasons(sources: &CheckSources, namespace: &str) -> Result<Vec<WorkloadPod>, CheckError> {
    let away: BTreeSet<_> = sources
        .nodes()
        .await?
        .iter()
        .filter(|node| !is_ready(node))
        .map(|node| &node.metadata.name)
        .collect();

    let fields = "status.phase!=Succeeded,status.phase!=Failed";
    let mut all = Vec::new();

    for pod in sources.list(&PODS, namespace, fields, Some::<Pod>).await? {
        let has_lost_node = away.contains(&pod.spec.node_name);
        all.push(WorkloadPod::read(sources, pod, has_lost_node, sources.now()).await);
    }

    Ok(all)
}

/// The newest pods of a Job that have not succeeded.
pub(super) async fn of_job(
    sources: &CheckSources,
    job: &ObjectMetadata,
) -> Result<Vec<WorkloadPod>, CheckError> {
    let mut all = Vec::new();

    for key in sources.owned(job, &PODS).await?.iter().take(JOB_PODS_MAX) {
        if let Some(pod) = sources.get::<Pod>(&PODS, key).await?
            && pod.status["phase"] != "Succeeded"
        {
            all.push(WorkloadPod::read(sources, pod, false, sources.now()).await);
        }
    }

    Ok(all)
}

/// The last version of a pod before its deletion.
pub(super) async fn replaced(sources: &CheckSources, pod: Value, deleted: Timestamp) -> Option<WorkloadPod> {
    let pod = json_tree::from_value(pod).ok()?;
    Some(WorkloadPod::read(sources, pod, false, deleted).await)
}

impl WorkloadPod {
    /// The pod of a lost node counts as ready for a while, and so does one between two crashes.
    pub(super) fn is_unwell(&self) -> bool {
        !self.is_ready || self.has_lost_node || self.probation.is_some()
    }

    async fn read(sources: &CheckSources, pod: Pod, has_lost_node: bool, seen: Timestamp) -> Self {
        let uid = &pod.metadata.uid;

        // The latest warning of a crash loop is only about its back-off.
        let warning = if CrashLoop::of_pod(&pod.status, seen).is_some() {
            sources.warning(uid, &["Unhealthy"]).await
        } else if condition(&pod.status, "Ready")["status"] != "True" {
            sources.warning(uid, &[]).await
        } else {
            None
        };

        Self::new(pod, warning, has_lost_node, seen)
    }

    fn new(pod: Pod, warning: Option<&WarningEvent>, has_lost_node: bool, seen: Timestamp) -> Self {
        let node = &pod.spec.node_name;
        let ready = condition(&pod.status, "Ready");
        let describe = FindingObject::new("pod", &pod.metadata).describe();
        let crash_loop = CrashLoop::of_pod(&pod.status, seen);
        let of_probe = warning.filter(|warning| warning.reason == "Unhealthy");

        let (reason, fix) = match failure(&pod.status, seen).or_else(|| final_failure(&pod.status)) {
            _ if has_lost_node => (
                "its node is not Ready".to_owned(),
                command_line!("kubectl describe node {}", word(node)).into(),
            ),
            Some(failure) => {
                let reason = match of_probe.filter(|warning| !warning.message.starts_with("Readiness")) {
                    Some(warning) => format!("{}; {}", failure.reason, warning.message),
                    None => failure.reason.clone(),
                };

                (reason, of_failure(&pod, &failure).fix)
            }
            None if pod.status["phase"] == "Pending" => {
                let PendingCause { reason, fix, .. } = match node.is_empty() {
                    true => unscheduled(&pod),
                    false => on_node(&pod, warning),
                };

                (reason, fix)
            }
            None => {
                let reason = of_probe.map(|warning| &*warning.message).or(said(ready));
                (reason.unwrap_or("it is not ready").to_owned(), describe)
            }
        };

        let why = match containers(&pod.status).find_map(failed_pull) {
            Some(cause) if !has_lost_node => quoted(&cause),
            _ if node.is_empty() => format!("pod {}: {}", pod.metadata.name, quoted(&reason)),
            _ => format!("pod {} on {node}: {}", pod.metadata.name, quoted(&reason)),
        };

        let placement =
            (node.is_empty() && UnschedulableReason::Taints.is_in(&reason)).then(|| PodConstraints {
                selector: pod.spec.node_selector.clone(),
                claims: claims(&pod).collect(),
            });

        Self {
            needs: needs(&pod).collect(),
            claims: claims(&pod).map(|claim| claim.name).collect(),
            symptom: Symptom::of_pod(&pod.status, warning, crash_loop.as_ref()),
            probation: crash_loop.map(|found| found.probation),
            last_run: containers(&pod.status)
                .filter_map(|container| time(&last_end(container)?["startedAt"]))
                .max(),
            seen,
            is_ready: ready["status"] == "True",
            changed: time(&ready["lastTransitionTime"]).max(pod.metadata.creation_timestamp),
            metadata: pod.metadata,
            why,
            fix,
            has_lost_node,
            placement,
        }
    }
}

/// The subjects of its node and its claims.
fn needs(pod: &Pod) -> impl Iterator<Item = String> {
    let node = Some(&pod.spec.node_name)
        .filter(|name| !name.is_empty())
        .map(|name| format!("node/{name}"));

    node.into_iter()
        .chain(claims(pod).map(|claim| format!("persistentvolumeclaim/{claim}")))
}

fn claims(pod: &Pod) -> impl Iterator<Item = ObjectKey> {
    pod.spec.volumes.iter().filter_map(|volume| {
        let generated = volume
            .ephemeral
            .is_object()
            .then(|| format!("{}-{}", pod.metadata.name, volume.name));

        let name = volume.persistent_volume_claim["claimName"]
            .as_str()
            .or(generated.as_deref())?;

        Some(ObjectKey::new(&pod.metadata.namespace, name))
    })
}

async fn read_unattached(sources: &CheckSources) -> Result<AttachFailures, CheckError> {
    let late =
        |attachment: UntypedObject| lateness(&attachment, sources.now()).map(|why| (attachment.spec, why));

    let mut unattached = AttachFailures::new();

    for (spec, why) in sources
        .list(&ATTACHMENTS, "", "", late)
        .await?
        .into_iter()
        .take(LATE_ATTACHMENTS_MAX)
    {
        let key = ObjectKey::new("", text(&spec["source"]["persistentVolumeName"]));

        if let Some(volume) = sources.get::<UntypedObject>(&VOLUMES, &key).await? {
            let claim = &volume.spec["claimRef"];
            let claim = ObjectKey::new(text(&claim["namespace"]), text(&claim["name"]));
            unattached.insert((text(&spec["nodeName"]).to_owned(), claim), why);
        }
    }

    Ok(unattached)
}

/// What is wrong with a VolumeAttachment that should have been attached by now.
fn lateness(
    UntypedObject {
        metadata,
        spec,
        status,
        ..
    }: &UntypedObject,
    now: Timestamp,
) -> Option<String> {
    let volume = spec["source"]["persistentVolumeName"]
        .as_str()
        .filter(|name| word(name) == *name)?;

    let is_late = status["attached"] != true && has_lasted(metadata.creation_timestamp, VOLUME_GRACE, now);

    let error = said(&status["attachError"])
        .map(|error| format!(": {error}"))
        .unwrap_or_default();

    is_late.then(|| {
        format!(
            "its volume {volume} is not attached by the driver {}{error}",
            text(&spec["attacher"])
        )
    })
}

fn not_attached(reason: String) -> PendingCause {
    PendingCause {
        name: FindingName::PodVolumeNotAttached,
        reason,
        fix: ATTACH_FIX.to_owned(),
        grace: VOLUME_GRACE,
    }
}

/// It reads all running pods, because no selector knows the state of containers.
pub(super) async fn check_running(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let mut outcome = CheckOutput::default();

    // The filter is remembered for each version, so it must not depend on the time. At the earliest one, no pod has recovered.
    let has_failed = |pod: Pod| {
        failure(&pod.status, Timestamp::UNIX_EPOCH)
            .is_some()
            .then_some(pod)
    };

    for pod in sources
        .list_rare(&PODS, "status.phase=Running", has_failed)
        .await?
    {
        outcome.append(failing(&pod, sources.now()).unwrap_or_default());
    }

    Ok(outcome)
}

fn failing(pod: &Pod, now: Timestamp) -> Option<CheckOutput> {
    if pod.metadata.deleting() {
        return None;
    }

    let failure = failure(&pod.status, now)?;
    let failing_pods = vec![UnhealthyObject::new(&pod.metadata, &failure.reason)];

    Some(CheckOutput {
        failing_pods,
        ..CheckOutput::of([of_failure(pod, &failure)])
    })
}

fn of_failure(
    pod: &Pod,
    FailingContainer {
        container,
        state,
        reason,
    }: &FailingContainer<'_>,
) -> HealthFinding {
    let about = FindingObject::new("pod", &pod.metadata);

    let (name, fix) = match *state {
        "CrashLoopBackOff" | ENDED => {
            let ObjectMetadata { namespace, name, .. } = &pod.metadata;
            let logs = command_line!(
                "kubectl -n {} logs {} -c {}",
                namespace,
                word(name),
                word(container)
            );

            (FindingName::PodCrashLooping, logs.into())
        }
        state if OF_PULLS.contains(&state) => (FindingName::PodImagePullFailing, about.describe()),
        _ => (FindingName::PodNotStarting, about.describe()),
    };

    about.finding(name, format!("keeps failing: {}", quoted(reason)), fix)
}

/// Why a container of a pod keeps failing. A pending pod whose containers have never run is only pending.
fn failure(status: &Value, now: Timestamp) -> Option<FailingContainer<'_>> {
    let looping = CrashLoop::of_pod(status, now).map(|found| found.container);

    containers(status).find_map(|container| {
        let state = &container["state"];
        let restarts = container["restartCount"].as_u64().unwrap_or(0);
        let waiting = text(&state["waiting"]["reason"]);

        let has_failed_again = restarts > 0
            && state["terminated"]["exitCode"]
                .as_i64()
                .is_some_and(|code| code != 0);

        let reason = match waiting {
            _ if has_failed_again => "CrashLoopBackOff",
            "CrashLoopBackOff" => waiting,
            _ if !STARTING.contains(&waiting) && status["phase"] == "Running" => waiting,
            _ if looping == Some(container) => "CrashLoopBackOff",
            _ => return None,
        };

        let last = last_end(container)
            .map(|end| format!(", last exit code {} ({})", end["exitCode"], text(&end["reason"])));
        let name = text(&container["name"]);

        let whole = format!(
            "{reason} in container {name}, {restarts} restarts{}",
            last.unwrap_or_default()
        );

        Some(FailingContainer {
            container: name,
            state: reason,
            reason: whole,
        })
    })
}

/// Why a pod has failed whose containers are not restarted.
fn final_failure(status: &Value) -> Option<FailingContainer<'_>> {
    if status["phase"] != "Failed" {
        return None;
    }

    containers(status).find_map(|container| {
        let end = &container["state"]["terminated"];
        let code = end["exitCode"].as_i64().filter(|code| *code != 0)?;
        let name = text(&container["name"]);

        Some(FailingContainer {
            container: name,
            state: ENDED,
            reason: format!(
                "container {name} has ended with exit code {code} ({})",
                text(&end["reason"])
            ),
        })
    })
}

fn unscheduled(pod: &Pod) -> PendingCause {
    let about = FindingObject::new("pod", &pod.metadata);

    let gates: Vec<_> = items(&pod.spec.scheduling_gates)
        .iter()
        .map(|gate| text(&gate["name"]))
        .collect();

    if !gates.is_empty() {
        let reason = format!("it has the scheduling gates {}", gates.join(", "));

        let fix = format!(
            "start the controller that removes them, or remove them: {}",
            about.kubectl("edit")
        );

        return PendingCause {
            name: FindingName::PodGated,
            reason,
            fix,
            grace: SHORT_GRACE,
        };
    }

    let scheduled = condition(&pod.status, "PodScheduled");

    let Some(reason) = said(scheduled).filter(|_| scheduled["reason"] != "SchedulingGated") else {
        let reason = format!("its scheduler {} has not looked at it", pod.spec.scheduler_name);

        let fix = match pod.spec.scheduler_name.as_str() {
            "default-scheduler" => "restart the servers without --no-controllers or --disable scheduler",
            _ => "start that scheduler, or create the pod again without spec.schedulerName",
        };

        let fix = fix.to_owned();

        return PendingCause {
            name: FindingName::PodWithoutScheduler,
            reason,
            fix,
            grace: GRACE,
        };
    };

    let claim = pod
        .spec
        .volumes
        .iter()
        .find_map(|volume| volume.persistent_volume_claim["claimName"].as_str());

    let has = |obstacle: UnschedulableReason| obstacle.is_in(reason);

    let fix = match claim {
        Some(claim) if has(UnschedulableReason::VolumeAffinity) => format!(
            "bring back or uncordon the node of its volume; a built-in one can move: {}",
            command_line!(
                "kontiki volume move -n {} {}",
                pod.metadata.namespace,
                word(claim)
            )
        ),
        Some(_) if has(UnschedulableReason::Claim) => {
            command_line!("kubectl -n {} describe pvc", pod.metadata.namespace).into()
        }
        _ if has(UnschedulableReason::Labels) => "kubectl get nodes --show-labels".to_owned(),
        _ if has(UnschedulableReason::Resources) || has(UnschedulableReason::Taints) => {
            "kubectl describe nodes".to_owned()
        }
        _ => about.describe(),
    };

    // A claim is bound, and a new node loses its taint, within the longer period.
    let grace = if has(UnschedulableReason::Resources) {
        SHORT_GRACE
    } else {
        VOLUME_GRACE
    };

    PendingCause {
        name: FindingName::PodUnschedulable,
        reason: reason.to_owned(),
        fix,
        grace,
    }
}

fn on_node(pod: &Pod, warning: Option<&WarningEvent>) -> PendingCause {
    let about = FindingObject::new("pod", &pod.metadata);

    let cause = |name, reason: String, grace| PendingCause {
        name,
        reason,
        fix: about.describe(),
        grace,
    };

    let is_stuck = |container: &&Value| !STARTING.contains(&text(&container["state"]["waiting"]["reason"]));

    if let Some(container) = containers(&pod.status).find(is_stuck) {
        let waiting = &container["state"]["waiting"];

        let (name, why) = match failed_pull(container) {
            Some(why) => (FindingName::PodImagePullFailing, why),
            None => (FindingName::PodNotStarting, text(&waiting["message"]).to_owned()),
        };

        return cause(name, format!("{}: {why}", text(&waiting["reason"])), SHORT_GRACE);
    }

    if let Some(running) = containers(&pod.status).find(|container| container["state"]["running"].is_object())
    {
        let reason = format!("it waits for its container {}", text(&running["name"]));
        return cause(FindingName::PodNotStarting, reason, START_GRACE);
    }

    // The warnings of a pod that has its volumes and its sandbox are those of earlier attempts.
    let is_prepared = condition(&pod.status, "PodReadyToStartContainers")["status"] == "True";

    let Some(WarningEvent { reason, message, .. }) =
        warning.filter(|one| !is_prepared && one.reason != "FailedScheduling")
    else {
        let reason = match containers(&pod.status).next() {
            Some(_) => CREATING.to_owned(),
            None => format!("its node {} has not started it", pod.spec.node_name),
        };

        return cause(FindingName::PodNotStarting, reason, START_GRACE);
    };

    let whole = format!("{reason}: {message}");

    // A node agent has the reason FailedMount for all troubles of volumes, so only the kind in its message tells this one.
    if reason == "FailedAttachVolume" || message.contains("VolumeAttachment") {
        return not_attached(whole);
    }

    cause(
        if reason == "FailedMount" {
            FindingName::PodVolumeNotMounted
        } else {
            FindingName::PodNotStarting
        },
        whole,
        VOLUME_GRACE,
    )
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn an_attachment_is_late_after_its_grace_period() {
        let late = "its volume disk is not attached by the driver test.io";

        for (status, seconds, expected) in [
            (json!({"attached": false}), 5, None),
            (json!({"attached": true}), 30, None),
            (json!({"attached": false}), 30, Some(late.to_owned())),
            (
                json!({"attachError": {"message": "busy"}}),
                30,
                Some(format!("{late}: busy")),
            ),
        ] {
            let spec = json!({"attacher": "test.io", "source": {"persistentVolumeName": "disk"}});

            let mut attachment = UntypedObject {
                spec,
                status,
                ..UntypedObject::default()
            };

            attachment.metadata.creation_timestamp = Some(Timestamp::UNIX_EPOCH);
            assert_eq!(lateness(&attachment, Timestamp::constant(seconds, 0)), expected);
        }
    }

    #[test]
    fn a_container_fails_in_each_state_between_two_starts() {
        let waiting = |reason: &str| json!({"waiting": {"reason": reason}});
        let ended = |code: u8| json!({"terminated": {"exitCode": code, "reason": "Error"}});

        for (phase, state, restarts, reason) in [
            (
                "Running",
                waiting("CrashLoopBackOff"),
                0,
                Some("CrashLoopBackOff in container c, 0 restarts"),
            ),
            (
                "Pending",
                waiting("CrashLoopBackOff"),
                2,
                Some("CrashLoopBackOff in container c, 2 restarts"),
            ),
            (
                "Running",
                ended(3),
                4,
                Some("CrashLoopBackOff in container c, 4 restarts, last exit code 3 (Error)"),
            ),
            (
                "Running",
                waiting("ImagePullBackOff"),
                1,
                Some("ImagePullBackOff in container c, 1 restarts"),
            ),
            ("Pending", waiting("ImagePullBackOff"), 0, None),
            ("Running", waiting("ContainerCreating"), 1, None),
            ("Running", ended(3), 0, None),
            ("Running", ended(0), 2, None),
            ("Running", json!({"running": {}}), 9, None),
        ] {
            for list in ["containerStatuses", "initContainerStatuses"] {
                let status =
                    json!({"phase": phase, list: [{"name": "c", "state": state, "restartCount": restarts}]});

                assert_eq!(
                    failure(&status, Timestamp::UNIX_EPOCH)
                        .map(|failure| failure.reason)
                        .as_deref(),
                    reason,
                    "{status}"
                );
            }
        }
    }
}
