//! Volumes of storage drivers (CSI): inline in a pod, or persistent.
//!
//! A persistent volume is attached to the node by a controller, staged once on the node, and published for each pod.
//! `describe` computes the requests, `mount` sends them, `expand` enlarges a mounted volume, and `record` remembers what must
//! be undone.
//!
//! Upstream: `pkg/volume/csi`.

mod describe;
mod expand;
mod mount;
mod record;
mod stats;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use json_tree::Value;
use k8s_openapi::api::core::v1::Volume as Spec;

use self::describe::CsiVolume;
pub(super) use self::mount::acquire;
pub use self::record::{in_use, release, report, unstage_left};
use super::{VolumeError, VolumePlugin, VolumeSetupRequest, expansion};

pub struct InlineCsiVolume;

impl VolumePlugin for InlineCsiVolume {
    fn matches(&self, volume: &Spec) -> bool {
        volume.csi.is_some()
    }

    fn directory(&self) -> &'static str {
        describe::DIRECTORY
    }

    fn path(&self, pod_dir: &Path, volume: &Spec) -> PathBuf {
        describe::target(pod_dir, &volume.name)
    }

    fn set_up<'a>(&'a self, request: VolumeSetupRequest<'a>) -> BoxFuture<'a, Result<(), VolumeError>> {
        Box::pin(async move {
            let source = CsiVolume::inline(request.pod, request.volume, request.context.pod_dir);
            mount::ensure(request.context.shared, request.pod, &source).await?;

            if request.is_update {
                stats::collect(request.context.shared, &source).await;
            }

            Ok(())
        })
    }

    fn changes(&self) -> bool {
        true
    }

    fn is_read_only(&self, volume: &Spec) -> bool {
        volume
            .csi
            .as_ref()
            .is_some_and(|source| source.read_only == Some(true))
    }
}

/// Mounts a persistent volume, enlarges it if its claim waits for that, and returns its path.
pub(super) async fn persistent(
    request: VolumeSetupRequest<'_>,
    claim: &Value,
    volume: &Value,
) -> Result<PathBuf, VolumeError> {
    let shared = request.context.shared;
    let pod = request.pod;
    let mut source = CsiVolume::persistent(pod, volume, &shared.options);

    // The paths contain the name of the volume, and the node may already have the disk through another one.
    let own = format!("{}/", crate::model::spec::uid(pod));

    for (key, known) in shared.state.all::<record::MountRecord>("")? {
        if known.driver == source.driver && known.handle == source.handle {
            source.staging = Some(known.staging)
                .filter(|path| !path.is_empty())
                .map(PathBuf::from)
                .or(source.staging);

            if key.starts_with(&own) {
                source.target = known.target.into();
            }
        }
    }

    mount::ensure(shared, pod, &source).await?;

    if !source.read_only {
        expansion::if_due(request, (claim, volume), |bytes| {
            expand::grow(shared, pod, &source, bytes)
        })
        .await?;
    }

    if request.is_update {
        stats::collect(shared, &source).await;
    }

    Ok(source.target)
}
