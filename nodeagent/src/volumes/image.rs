//! image: the files of a container image or another artifact, read-only.
//!
//! The image is pulled, and its files are mounted, when the first container starts that uses the volume. They stay the
//! same for the life of the pod.
//!
//! Upstream: `pkg/volume/image`.

use std::path::Path;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Volume as Spec;
use proto::containerd::FileSystem;

use super::{VolumeError, VolumePlugin, VolumeSetupRequest, mounts, volumes_dir};
use crate::runtime::{ContainerRuntime, RuntimeError};

/// Name of the directory with a pod's image volumes.
const DIRECTORY: &str = "kubernetes.io~image";

pub struct ImageVolume;

impl VolumePlugin for ImageVolume {
    fn matches(&self, volume: &Spec) -> bool {
        volume.image.is_some()
    }

    fn directory(&self) -> &'static str {
        DIRECTORY
    }

    fn set_up<'a>(&'a self, request: VolumeSetupRequest<'a>) -> BoxFuture<'a, Result<(), VolumeError>> {
        let created = std::fs::create_dir_all(request.path);

        Box::pin(std::future::ready(
            created.map_err(VolumeError::io("create", request.path)),
        ))
    }

    fn is_read_only(&self, _volume: &Spec) -> bool {
        true
    }
}

/// Whether the files of the volume at `path` are mounted.
pub fn is_mounted(path: &Path) -> Result<bool, VolumeError> {
    mounts::is_mounted(path).map_err(VolumeError::io("read the mounts of", path))
}

/// Returns the name under which the runtime keeps the files of a volume.
pub fn key(pod_uid: &str, volume: &str) -> String {
    format!("kontiki-{pod_uid}-{volume}")
}

/// Mounts the files of an image as the runtime describes it.
pub fn mount(path: &Path, layers: &[FileSystem]) -> Result<(), VolumeError> {
    let mounted = layers.iter().try_for_each(|layer| mounts::read_only(path, layer));
    mounted.map_err(VolumeError::io("mount an image on", path))
}

/// Tells the runtime that a pod no longer uses the files of its image volumes, which have been unmounted.
pub async fn release(
    runtime: &dyn ContainerRuntime,
    pod_dir: &Path,
    pod_uid: &str,
) -> Result<(), RuntimeError> {
    let volumes = std::fs::read_dir(volumes_dir(pod_dir, DIRECTORY));

    for volume in volumes.into_iter().flatten().flatten() {
        runtime
            .release_files(key(pod_uid, &volume.file_name().to_string_lossy()))
            .await?;
    }

    Ok(())
}
