//! Asks a driver to enlarge the file system of a volume after its controller has enlarged the volume.

use k8s_openapi::api::core::v1::Pod;
use proto::plugins::{Abilities, Expand, expand};
use tonic::Code;

use super::describe::{CsiVolume, NodeCapability};
use super::mount::secrets;
use super::record::driver;
use crate::context::AgentContext;
use crate::plugins::registry::PluginCallError;
use crate::volumes::error::{CsiError, ExpansionError, VolumeFailureKind};

pub(super) async fn grow(
    shared: &AgentContext,
    pod: &Pod,
    source: &CsiVolume,
    bytes: i64,
) -> Result<(), ExpansionError> {
    call(shared, pod, source, bytes).await.map_err(|error| {
        let kind = match &error {
            CsiError::Expand(PluginCallError::Rpc(error)) => match error.code {
                Code::FailedPrecondition => VolumeFailureKind::InUse,
                Code::InvalidArgument | Code::OutOfRange | Code::NotFound => VolumeFailureKind::Infeasible,
                Code::Cancelled
                | Code::DeadlineExceeded
                | Code::Unavailable
                | Code::ResourceExhausted
                | Code::Aborted => VolumeFailureKind::Uncertain,
                _ => VolumeFailureKind::Final,
            },
            CsiError::Secret { .. } => VolumeFailureKind::Final,
            _ => VolumeFailureKind::Uncertain,
        };

        ExpansionError::Failed {
            kind,
            message: error.to_string(),
        }
    })
}

async fn call(shared: &AgentContext, pod: &Pod, source: &CsiVolume, bytes: i64) -> Result<(), CsiError> {
    let socket = driver(shared, &source.driver).await?;

    let abilities: Abilities = socket
        .call("/csi.v1.Node/NodeGetCapabilities", &())
        .await
        .map_err(CsiError::Call)?;

    if !NodeCapability::Expand.is_in(&abilities) {
        return Ok(());
    }

    let request = Expand {
        handle: source.handle.clone(),
        target: source.target.display().to_string(),
        size: Some(expand::Size { bytes }),
        staging: source.staging(&abilities),
        usage: Some(source.usage(pod, &abilities)),
        secrets: secrets(shared, pod, source, "nodeExpandSecretRef").await?,
    };

    let guard = shared
        .locks
        .lock(&values::csi::unique_name(&source.driver, &source.handle))
        .await;

    let expanding = async move { socket.call("/csi.v1.Node/NodeExpandVolume", &request).await };
    guard.run_to_end(expanding).await.map_err(CsiError::Expand)
}
