//! Enlarges the file system of a volume after its driver's controller has enlarged the volume.

use ::runtime::{PatchKind, Resource};
use api_objects::tree::{list_at, str_at};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use proto::plugins::{Abilities, Expand, expand};
use serde_json::{Value, json};

use super::describe::{NodeCapability, Source};
use super::error::CsiError;
use super::mount::secrets;
use super::record::driver;
use crate::events::Severity;
use crate::shared::Shared;

const PENDING: &str = "FileSystemResizePending";
/// The conditions of a claim that end with the expansion.
const CONDITIONS: [&str; 4] = [PENDING, "Resizing", "ControllerResizeError", "NodeResizeError"];

pub(super) async fn if_due(
    shared: &Shared,
    pod: &Pod,
    source: &Source,
    claim: &Value,
) -> Result<(), CsiError> {
    let conditions = list_at(claim, "status.conditions");
    let is_due = conditions.iter().any(|condition| condition["type"] == PENDING)
        || matches!(
            str_at(claim, "status.allocatedResourceStatuses.storage"),
            "NodeResizePending" | "NodeResizeInProgress"
        );
    if !is_due || source.read_only {
        return Ok(());
    }
    let (socket, size) = (driver(shared, &source.driver).await?, str_at(&source.spec, "capacity.storage"));
    let abilities: Abilities =
        socket.call("/csi.v1.Node/NodeGetCapabilities", &()).await.map_err(CsiError::Call)?;
    if NodeCapability::Expand.is_in(&abilities) {
        let request = Expand {
            handle: source.handle.clone(),
            target: source.target.display().to_string(),
            size: values::quantity::whole(size).map(|bytes| expand::Size { bytes }),
            staging: source.staging(&abilities),
            usage: Some(source.usage(pod, &abilities)),
            secrets: secrets(shared, pod, source, "nodeExpandSecretRef").await?,
        };
        let _guard = shared.locks.lock(&values::csi::unique_name(&source.driver, &source.handle)).await;
        socket.call::<()>("/csi.v1.Node/NodeExpandVolume", &request).await.map_err(CsiError::Expand)?;
    }
    let others: Vec<&Value> =
        conditions.iter().filter(|condition| !CONDITIONS.contains(&str_at(condition, "type"))).collect();
    let patch = json!({
        "metadata": { "resourceVersion": claim["metadata"]["resourceVersion"] },
        "status": { "capacity": { "storage": size }, "conditions": others, "allocatedResourceStatuses": null },
    });
    let place = (str_at(claim, "metadata.namespace"), str_at(claim, "metadata.name"), "status");
    let written = shared
        .objects
        .client()
        .patch(&Resource::of::<PersistentVolumeClaim>(), place, PatchKind::Merge, &patch)
        .await;
    written.map_err(|error| CsiError::ReportSize(Box::new(error)))?;
    let text =
        format!("MountVolume.NodeExpandVolume succeeded for volume {:?}", str_at(claim, "spec.volumeName"));
    shared.recorder.pod(pod, Severity::Normal, "FileSystemResizeSuccessful", text);
    Ok(())
}
