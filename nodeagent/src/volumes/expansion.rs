//! Decides when the node enlarges a mounted volume, and reports the progress in its claim.
//!
//! A claim has one status for all nodes, but a volume with ReadWriteMany may have to grow on each of them. The agent
//! therefore keeps the size that such a volume has on this node in a file, and enlarges the volume even if another node has
//! already reported the expansion as complete.
//!
//! Upstream: `pkg/volume/util/operationexecutor`.

use ::controller_runtime::{PatchKind, ResourceType};
use api_objects::datasets::Dataset;
use api_objects::directories::{self, annotation};
use api_objects::tree::{list_at, str_at, strings_at};
use controller_runtime::ObjectPath;
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use values::quantity;

use super::datasets::DatasetLock;
use super::error::{DatasetError, ExpansionError, VolumeFailureKind};
use super::{VolumeError, VolumeSetupRequest, datasets, empty_dir};
use crate::context::AgentContext;
use crate::events::EventType;
use crate::model::spec;
use crate::request::{LONG, within};

/// How long after its grace period a pod may keep its successor waiting.
const ENDING_MAX: SignedDuration = SignedDuration::from_mins(1);
const ERROR: &str = "NodeResizeError";

/// The conditions of a claim that end with the expansion.
const CONDITIONS: [&str; 4] = [
    "FileSystemResizePending",
    "Resizing",
    "ControllerResizeError",
    ERROR,
];

/// Annotation of a claim: its driver has nothing to do on the nodes.
const NOT_REQUIRED: &str = "volume.kubernetes.io/node-expansion-not-required";
/// The directory of a pod with a file for each volume with ReadWriteMany: the size in bytes that it has on this node.
const SIZES: &str = "volume-sizes";

/// The size to which this node must enlarge a volume, and whether it reports the result in the claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PendingExpansion<'a> {
    size: &'a str,
    /// False if another node has completed the expansion in the claim.
    is_reported: bool,
}

/// Calls `grow` with the new size in bytes if the volume has to grow. A failure keeps a pod only from its first start.
pub(super) async fn if_due<F: Future<Output = Result<(), ExpansionError>>>(
    request: VolumeSetupRequest<'_>,
    (claim, volume): (&Value, &Value),
    grow: impl FnOnce(i64) -> F,
) -> Result<(), VolumeError> {
    let is_shared = strings_at(claim, "spec.accessModes").contains(&"ReadWriteMany");
    let directory = request.context.pod_dir.join(SIZES);
    let file = directory.join(&request.volume.name);

    let known = std::fs::read_to_string(&file)
        .ok()
        .and_then(|text| text.parse::<i64>().ok());

    let mut size = known.or_else(|| quantity::whole(str_at(claim, "status.capacity.storage")));
    let mut result = Ok(());

    if let Some(due) = due(claim, volume, known.filter(|_| is_shared)) {
        result = expand(request, claim, due, grow).await;
        size = quantity::whole(due.size).filter(|_| result.is_ok()).or(size);
    }

    if let Some(size) = size.filter(|_| is_shared && size != known) {
        empty_dir::directory(&directory)?;
        std::fs::write(&file, size.to_string()).map_err(VolumeError::io("write", &file))?;
    }

    let Err(error) = result else { return Ok(()) };

    let is_in_use = matches!(
        error,
        ExpansionError::Failed {
            kind: VolumeFailureKind::InUse,
            ..
        }
    );

    if !is_in_use && request.path.symlink_metadata().is_err() {
        return Err(error.into());
    }

    let name = str_at(claim, "spec.volumeName");
    let text = format!("NodeExpandVolume.NodeExpandVolume failed for volume {name:?} : {error}");

    request
        .context
        .shared
        .recorder
        .pod(request.pod, EventType::Warning, "VolumeResizeFailed", text);

    Ok(())
}

/// Enlarges the dataset of a built-in volume that a pod has mounted, if that is due. The caller does not hold its lock.
pub(super) async fn of_copy(
    request: VolumeSetupRequest<'_>,
    claim: &Value,
    volume: &Value,
) -> Result<(), VolumeError> {
    let Some(place) = Dataset::of(volume).filter(|place| place.dataset_id.is_some()) else {
        return Ok(());
    };

    if_due(request, (claim, volume), |bytes| {
        grow_dataset(request.context.shared, &place, volume, bytes)
    })
    .await
}

/// Some hosts enlarge ext4 only while no pod has it. A new pod therefore does not take the mount over from pods that are ending,
/// as the replacement of a deleted pod would.
pub(super) async fn await_ending_pods(
    request: &VolumeSetupRequest<'_>,
    lock: &DatasetLock<'_>,
    volume: &Value,
    has_mounted: impl Fn(&Pod) -> bool,
) -> Result<(), VolumeError> {
    let bytes = api_objects::datasets::bytes(volume);

    if !lock.grows_only_without_its_pods(bytes).await {
        return Ok(());
    }

    let shared = request.context.shared;
    let own = format!("spec.nodeName={}", shared.options.node_name);
    let resource = ResourceType::of::<Pod>();
    let namespace = spec::namespace(request.pod);

    let listed = shared
        .objects
        .client()
        .list::<Pod>(&resource, namespace, &[("fieldSelector", &own)])
        .await;

    let Ok(pods) = listed else { return Ok(()) };
    let holders: Vec<_> = pods.items.iter().filter(|pod| has_mounted(pod)).collect();

    let is_ending = |pod: &&Pod| {
        pod.metadata
            .deletion_timestamp
            .as_ref()
            .is_some_and(|end| Timestamp::now() - ENDING_MAX < end.0)
    };

    if !holders.is_empty() && holders.iter().all(is_ending) {
        Err(DatasetError::AwaitsPods.into())
    } else {
        Ok(())
    }
}

/// The same as [`of_copy`] without a pod. A node may read only the claims of its pods, and the others grow with their next mount.
pub(super) async fn of_requested(
    shared: &AgentContext,
    place: &Dataset,
    volume: &Value,
) -> Result<(), VolumeError> {
    let [namespace, name] =
        ["spec.claimRef.namespace", "spec.claimRef.name"].map(|path| str_at(volume, path));

    let claim = shared
        .objects
        .required(&ResourceType::of::<PersistentVolumeClaim>(), namespace, name)
        .await?;

    let is_bound = str_at(&claim, "metadata.uid") == directories::claim_uid(volume);

    let Some(due) = due(&claim, volume, None).filter(|_| is_bound) else {
        return Ok(());
    };

    grow_dataset(
        shared,
        place,
        volume,
        quantity::whole(due.size).unwrap_or_default(),
    )
    .await?;

    Ok(report(shared, &claim, completed(&claim, due)).await.map(drop)?)
}

async fn grow_dataset(
    shared: &AgentContext,
    place: &Dataset,
    volume: &Value,
    bytes: i64,
) -> Result<(), ExpansionError> {
    // A pod can work with the present size, so no failure keeps it from starting.
    let failed = |message| ExpansionError::Failed {
        kind: VolumeFailureKind::InUse,
        message,
    };

    let bytes = u64::try_from(bytes).unwrap_or(0);

    if bytes > api_objects::datasets::bytes(volume) {
        return Err(failed("the volume does not have the new size yet".to_owned()));
    }

    datasets::lock(shared, place)
        .await
        .grow(bytes)
        .await
        .map_err(|error| failed(error.to_string()))
}

/// `on_node` is the size in bytes that a volume with ReadWriteMany has on this node.
fn due<'a>(claim: &'a Value, volume: &'a Value, on_node: Option<i64>) -> Option<PendingExpansion<'a>> {
    let [reported, allocated] =
        ["status.capacity.storage", "status.allocatedResources.storage"].map(|path| str_at(claim, path));

    let capacity = str_at(volume, "spec.capacity.storage");
    let size = if allocated.is_empty() { capacity } else { allocated };

    match phase(claim) {
        "NodeResizePending" | "NodeResizeInProgress" => Some(PendingExpansion {
            size,
            is_reported: true,
        }),
        // Earlier resizers, and an administrator who edits a volume, set neither a phase nor an allocated size.
        "" if allocated.is_empty() && quantity::whole(reported)? < quantity::whole(capacity)? => {
            Some(PendingExpansion {
                size,
                is_reported: true,
            })
        }
        "" if on_node? < quantity::whole(reported)? && annotation(claim, NOT_REQUIRED).is_none() => {
            Some(PendingExpansion {
                size: reported,
                is_reported: false,
            })
        }
        _ => None,
    }
}

async fn expand<F: Future<Output = Result<(), ExpansionError>>>(
    request: VolumeSetupRequest<'_>,
    claim: &Value,
    due: PendingExpansion<'_>,
    grow: impl FnOnce(i64) -> F,
) -> Result<(), ExpansionError> {
    let mut claim = claim.clone();

    if phase(&claim) == "NodeResizePending" {
        let status = json!({ "allocatedResourceStatuses": { "storage": "NodeResizeInProgress" } });
        claim["metadata"]["resourceVersion"] = report(request.context.shared, &claim, status).await?.into();
    }

    if let Err(error) = grow(quantity::whole(due.size).unwrap_or_default()).await {
        if let Some(status) = failed(&claim, due, &error, &Time(request.context.now)) {
            report(request.context.shared, &claim, status).await?;
        }

        return Err(error);
    }

    if due.is_reported {
        report(request.context.shared, &claim, completed(&claim, due)).await?;
    }

    let text = format!(
        "MountVolume.NodeExpandVolume succeeded for volume {:?}",
        str_at(&claim, "spec.volumeName")
    );

    request
        .context
        .shared
        .recorder
        .pod(request.pod, EventType::Normal, "FileSystemResizeSuccessful", text);

    Ok(())
}

fn completed(claim: &Value, due: PendingExpansion<'_>) -> Value {
    let others = conditions_without(claim, &CONDITIONS);
    json!({ "capacity": { "storage": due.size }, "conditions": others, "allocatedResourceStatuses": null })
}

/// The change of the claim's status after a failure. `None` if it has nothing new to say.
fn failed(claim: &Value, due: PendingExpansion<'_>, error: &ExpansionError, now: &Time) -> Option<Value> {
    let ExpansionError::Failed { kind, message } = error else {
        return None;
    };

    if *kind == VolumeFailureKind::Uncertain || phase(claim).is_empty() {
        return None;
    }

    let earlier = list_at(claim, "status.conditions")
        .iter()
        .find(|condition| condition["type"] == ERROR);

    // The resizer takes up a changed request only after the node has given up.
    let is_outdated =
        quantity::whole(str_at(claim, "spec.resources.requests.storage")) != quantity::whole(due.size);

    let is_infeasible = *kind == VolumeFailureKind::Infeasible || (is_outdated && earlier.is_some());
    let message = format!("failed to expand pvc with {message}");

    if !is_infeasible && earlier.is_some_and(|condition| condition["message"] == message) {
        return None;
    }

    let condition = json!({ "type": ERROR, "status": "True", "lastTransitionTime": now, "message": message });
    let mut conditions = conditions_without(claim, &[ERROR]);
    conditions.push(&condition);

    let phase = if is_infeasible {
        "NodeResizeInfeasible"
    } else {
        "NodeResizeInProgress"
    };

    Some(json!({ "conditions": conditions, "allocatedResourceStatuses": { "storage": phase } }))
}

fn phase(claim: &Value) -> &str {
    str_at(claim, "status.allocatedResourceStatuses.storage")
}

fn conditions_without<'a>(claim: &'a Value, kinds: &[&str]) -> Vec<&'a Value> {
    list_at(claim, "status.conditions")
        .iter()
        .filter(|one| !kinds.contains(&str_at(one, "type")))
        .collect()
}

/// Changes the status of a claim unless another client has changed the claim. Returns its new resource version.
async fn report(shared: &AgentContext, claim: &Value, status: Value) -> Result<String, ExpansionError> {
    let patch =
        json!({ "metadata": { "resourceVersion": claim["metadata"]["resourceVersion"] }, "status": status });

    let path = ObjectPath::namespaced(
        str_at(claim, "metadata.namespace"),
        str_at(claim, "metadata.name"),
    )
    .status();

    let client = shared.objects.client();
    let claims = ResourceType::of::<PersistentVolumeClaim>();
    let written = within(LONG, client.patch(&claims, path, PatchKind::Merge, &patch)).await;

    written
        .map(|claim| claim.metadata.resource_version)
        .map_err(|error| ExpansionError::Report(Box::new(error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(reported: &str, allocated: &str, phase: &str) -> Value {
        json!({
            "spec": { "resources": { "requests": { "storage": "5" } } },
            "status": {
                "capacity": { "storage": reported },
                "allocatedResources": { "storage": allocated },
                "allocatedResourceStatuses": { "storage": phase },
            },
        })
    }

    #[test]
    fn the_phase_of_the_claim_and_the_sizes_decide_about_an_expansion() {
        let volume = json!({ "spec": { "capacity": { "storage": "9" } } });

        for (claim, on_node, expected) in [
            (claim("9", "", ""), None, None),
            (claim("1", "", ""), None, Some(("9", true))),
            (claim("1", "5", ""), None, None),
            (claim("1", "5", "ControllerResizeInProgress"), Some(0), None),
            (claim("1", "5", "NodeResizePending"), None, Some(("5", true))),
            (claim("1", "5", "NodeResizeInProgress"), None, Some(("5", true))),
            (claim("1", "5", "NodeResizeInfeasible"), None, None),
            (claim("9", "9", ""), Some(1), Some(("9", false))),
            (claim("9", "9", ""), Some(9), None),
        ] {
            let found = due(&claim, &volume, on_node).map(|due| (due.size, due.is_reported));
            assert_eq!(found, expected, "{claim} {on_node:?}");
        }

        let mut done = claim("9", "9", "");
        done["metadata"]["annotations"][NOT_REQUIRED] = "true".into();
        assert_eq!(due(&done, &volume, Some(1)), None);
    }

    #[test]
    fn a_final_failure_is_reported_once_and_becomes_infeasible_when_the_request_changes() {
        let status = |claim: &Value, size, kind| {
            let error = ExpansionError::Failed {
                kind,
                message: "no".into(),
            };

            failed(
                claim,
                PendingExpansion {
                    size,
                    is_reported: true,
                },
                &error,
                &Time(jiff::Timestamp::UNIX_EPOCH),
            )
        };

        let phase =
            |status: Option<Value>| status.expect("a change")["allocatedResourceStatuses"]["storage"].take();

        let mut claim = claim("1", "5", "NodeResizeInProgress");
        assert_eq!(status(&claim, "5", VolumeFailureKind::Uncertain), None);

        assert_eq!(
            phase(status(&claim, "5", VolumeFailureKind::Infeasible)),
            "NodeResizeInfeasible"
        );

        assert_eq!(
            phase(status(&claim, "9", VolumeFailureKind::Final)),
            "NodeResizeInProgress"
        );

        claim["status"]["conditions"] =
            status(&claim, "5", VolumeFailureKind::Final).expect("a change")["conditions"].take();

        assert_eq!(claim["status"]["conditions"][0]["type"], ERROR);
        assert_eq!(status(&claim, "5", VolumeFailureKind::Final), None);

        assert_eq!(
            phase(status(&claim, "9", VolumeFailureKind::Final)),
            "NodeResizeInfeasible"
        );
    }
}
