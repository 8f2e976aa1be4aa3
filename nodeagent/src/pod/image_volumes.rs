//! The image volumes that a container mounts: pulls their images and mounts the files before the container is created.

use std::collections::BTreeMap;
use std::path::Path;

use k8s_openapi::api::core::v1::{Container, ImageVolumeSource};
use proto::cri::{Image, ImageSpec};

use super::pod_sync::PodSync;
use super::pull;
use crate::images::RequiredImage;
use crate::model::spec;
use crate::volumes::{self, image};

/// Images by the name of their volume.
pub type PulledImages = BTreeMap<String, Image>;
/// The images that the runtime has to mount itself, by the name of the volume.
pub type RuntimeMounts = BTreeMap<String, ImageSpec>;

/// Pulls the images of the container's volumes whose files are not mounted yet. Returns `None` if the container has to
/// wait; the worker then knows the reason.
pub async fn pull(pod_sync: &PodSync, container: &Container) -> Option<PulledImages> {
    let pod_dir = pod_sync.context.options.pod_dir(spec::uid(&pod_sync.pod));
    let mut pulled = PulledImages::new();

    for (volume, source) in used(pod_sync, container) {
        let is_mounted = volumes::path(&pod_dir, volume).is_some_and(|path| {
            // If the mounts cannot be read, mounting will fail and give the reason.
            image::is_mounted(&path).unwrap_or(false)
        });

        if is_mounted || pulled.contains_key(&volume.name) {
            continue;
        }

        let wanted = RequiredImage {
            pod: &pod_sync.pod,
            container: None,
            image: source.reference.as_deref().unwrap_or_default(),
            policy: source.pull_policy.as_deref(),
        };

        pulled.insert(
            volume.name.clone(),
            pull::ensure(pod_sync, container, wanted).await?,
        );
    }

    Some(pulled)
}

/// Mounts the files of pulled images in the pod's directory. Returns the images that the runtime mounts itself.
pub async fn mount(pod_sync: &PodSync, pulled: &PulledImages) -> Result<RuntimeMounts, String> {
    let pod_dir = pod_sync.context.options.pod_dir(spec::uid(&pod_sync.pod));
    let mut by_runtime = RuntimeMounts::new();
    let volumes = spec::spec(&pod_sync.pod).volumes.iter().flatten();

    for volume in volumes {
        let Some(pulled) = pulled.get(&volume.name) else {
            continue;
        };

        let path = volumes::path(&pod_dir, volume).expect("image volumes have a path");

        if !mount_one(pod_sync, &volume.name, pulled, &path).await? {
            let reference = volume.image.as_ref().and_then(|source| source.reference.clone());

            let image = ImageSpec {
                image: pulled.id.clone(),
                user_specified_image: reference.unwrap_or_default(),
                ..ImageSpec::default()
            };

            by_runtime.insert(volume.name.clone(), image);
        }
    }

    Ok(by_runtime)
}

/// Returns whether the files are mounted at `path`.
async fn mount_one(pod_sync: &PodSync, volume: &str, pulled: &Image, path: &Path) -> Result<bool, String> {
    let failed = |error: String| format!("ImageVolumeMountFailed: volume {volume:?}: {error}");
    let key = image::key(spec::uid(&pod_sync.pod), volume);
    let files = pod_sync.context.runtime.image_files(pulled.id.clone(), key).await;

    match files.map_err(|error| failed(error.message))? {
        Some(files) => image::mount(path, &files)
            .map(|()| true)
            .map_err(|error| failed(error.to_string())),
        None => Ok(false),
    }
}

fn used<'a>(
    pod_sync: &'a PodSync,
    container: &'a Container,
) -> impl Iterator<Item = (&'a k8s_openapi::api::core::v1::Volume, &'a ImageVolumeSource)> {
    let mounts = container.volume_mounts.as_deref().unwrap_or_default();
    let volumes = spec::spec(&pod_sync.pod).volumes.iter().flatten();

    volumes
        .filter(|volume| mounts.iter().any(|mount| mount.name == volume.name))
        .filter_map(|volume| Some((volume, volume.image.as_ref()?)))
}
