//! The volumes of a pod on this node.
//!
//! Each volume type implements [`VolumePlugin`] in a file of its own and has a row in [`TYPES`]. Setting up is idempotent and
//! may be repeated while the pod runs. A volume of any other type is an error that names the type, never a silent empty
//! directory.
//!
//! Upstream: `pkg/kubelet/volumemanager`, `pkg/volume`.

mod atomic;
mod budget;
mod claim;
mod config_map;
mod content;
mod csi;
pub mod datasets;
mod disk;
mod downward_api;
mod empty_dir;
mod error;
mod expansion;
mod flex;
mod freezing;
mod hanging;
mod holders;
mod host_path;
pub mod image;
pub mod labels;
mod layout;
mod mounts;
pub mod nested;
mod nfs;
mod ownership;
mod pending_group;
mod program;
mod projected;
pub mod reclaim;
mod secret;
mod secret_ref;
pub mod subpath;
#[cfg(test)]
pub mod testing;
mod volume;

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicUsize;

use k8s_openapi::api::core::v1::{Pod, Volume as Spec};
use tokio_util::sync::CancellationToken;

use self::budget::PayloadBudget;
pub use self::claim::{check_node, claim_name, groups, place, pods_with, source_name};
pub use self::csi::{in_use, report as report_in_use, unstage_left};
pub use self::error::VolumeError;
use self::error::{ClaimError, CsiError};
pub use self::hanging::may_hang;
pub use self::volume::VolumeSetupContext;
use self::volume::{VolumePlugin, VolumeSetupRequest, is_generated, volumes_dir};
use crate::context::AgentContext;
use crate::locks::KeyedGuard;
use crate::model::spec;

/// The supported volume types. A volume has exactly one source, so the order does not matter.
const TYPES: [&dyn VolumePlugin; 12] = [
    &csi::InlineCsiVolume,
    &nfs::NfsVolume,
    &disk::DiskVolume,
    &flex::FlexVolume,
    &empty_dir::EmptyDirVolume,
    &host_path::HostPathVolume,
    &config_map::ConfigMapVolume,
    &secret::SecretVolume,
    &downward_api::DownwardApiVolume,
    &projected::ProjectedVolume,
    &image::ImageVolume,
    &claim::ClaimVolume,
];

/// The volumes that an update covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeUpdateScope {
    /// Those whose files the agent generates from API objects.
    Generated,
    /// Also those of claims and storage drivers, which need requests.
    All,
}

/// A volume that could not be set up, in the words of upstream's event.
#[derive(Debug, thiserror::Error)]
#[error("MountVolume.SetUp failed for volume {name:?} : {error}")]
pub struct MountFailure {
    name: String,
    error: VolumeError,
}

impl MountFailure {
    /// Whether the pod has to fail, because the node cannot attach another volume of the driver.
    pub fn is_attach_limit(&self) -> bool {
        matches!(self.error, VolumeError::Csi(CsiError::AttachLimit { .. }))
    }

    /// Whether the pod only waits for the end of a move or a restore.
    pub fn is_locked(&self) -> bool {
        matches!(
            self.error,
            VolumeError::Claim(ClaimError::Locked { .. } | ClaimError::Replaced)
        )
    }
}

/// Path on the node of a volume; `None` if its type is not supported.
pub fn path(pod_dir: &Path, volume: &Spec) -> Option<PathBuf> {
    Some(type_of(volume)?.path(pod_dir, volume))
}

/// Whether no container can write to the volume.
pub fn is_read_only(volume: &Spec) -> bool {
    type_of(volume).is_some_and(|plugin| plugin.is_read_only(volume))
}

/// Whether the files of the volume may be on a file server, because the agent neither writes them nor provides the volume.
pub fn is_external(pod_dir: &Path, volume: &Spec) -> bool {
    volume.empty_dir.is_none() && !is_generated(volume) && place(pod_dir, &volume.name).is_none()
}

/// Sets up the volumes that the pod needs. Returns the first failure.
pub async fn set_up(context: VolumeSetupContext<'_>, pod: &Pod) -> Result<(), MountFailure> {
    let _guard = lock(context.shared, spec::uid(pod)).await;

    let mut volumes: Vec<&Spec> = spec::needed_volumes(pod)
        .filter(|volume| !claim::ClaimVolume.matches(volume))
        .collect();

    // The source of a claim decides whether it is set up although no container mounts it.
    for volume in spec::spec(pod).volumes.iter().flatten() {
        if claim::ClaimVolume.matches(volume) {
            volumes.push(volume);
        }
    }

    let is_update = false;
    set_up_each(context, pod, volumes, is_update).await
}

/// Updates the volumes whose content changes, unless `stop` is cancelled. Returns the first failure.
pub async fn update(
    context: VolumeSetupContext<'_>,
    pod: &Pod,
    scope: VolumeUpdateScope,
    stop: &CancellationToken,
) -> Result<(), MountFailure> {
    let _guard = lock(context.shared, spec::uid(pod)).await;

    // The volumes may have been released while this task waited for the lock.
    if stop.is_cancelled() {
        return Ok(());
    }

    let is_due = |volume: &&Spec| {
        type_of(volume).is_some_and(VolumePlugin::changes)
            && (scope == VolumeUpdateScope::All || is_generated(volume))
    };

    let volumes = spec::needed_volumes(pod).filter(is_due).collect();
    let is_update = true;
    set_up_each(context, pod, volumes, is_update).await
}

/// Releases every volume that has a directory, whether or not the pod's object still names it.
pub async fn tear_down(shared: &AgentContext, pod_uid: &str) -> Result<(), VolumeError> {
    let _guard = lock(shared, pod_uid).await;
    let pod_dir = &shared.options.pod_dir(pod_uid);

    // Mounts of subPaths hold files of the volumes open, so they are removed first.
    unmount_in(&subpath::directory(pod_dir))?;
    flex::release(shared, pod_uid).await?;

    // A disk is unmounted before another node may have it, and before its session ends.
    for kind in [layout::ISCSI, layout::FC, layout::EARLIER_DISKS, layout::LOCAL] {
        unmount_in(&volumes_dir(pod_dir, kind))?;

        // Removing a mount point also ends the copies of its mount in other mount namespaces.
        for point in entries(&volumes_dir(pod_dir, kind)) {
            let _ = std::fs::remove_dir(point.path());
        }
    }

    disk::release(shared, pod_uid).await?;
    csi::release(shared, pod_uid).await?;

    for plugin in TYPES {
        for volume in entries(&volumes_dir(pod_dir, plugin.directory())) {
            plugin.tear_down(&volume.path())?;
        }
    }

    unmount_below(pod_dir)?;
    layout::release(pod_dir)?;
    holders::release(shared, pod_uid).await?;

    // The object of an evicted pod remains, but its space is needed. What is left is removed with the pod's directory.
    let scratch = volumes_dir(pod_dir, empty_dir::EmptyDirVolume.directory());
    let _ = tasks::spawn_blocking(move || crate::tree::remove(&scratch)).await;
    Ok(())
}

/// Removes the pod's directory. Fails while anything is mounted below it, because deleting would then destroy data that
/// does not belong to the pod.
pub fn remove(pod_dir: &Path) -> Result<(), VolumeError> {
    unmount_below(pod_dir)?;
    crate::tree::remove(pod_dir).map_err(VolumeError::io("remove", pod_dir))
}

/// Yields nothing for a directory that cannot be read. Most pods lack the directories of most volume types.
fn entries(directory: &Path) -> impl Iterator<Item = std::fs::DirEntry> + use<> {
    std::fs::read_dir(directory).into_iter().flatten().flatten()
}

fn type_of(volume: &Spec) -> Option<&'static dyn VolumePlugin> {
    TYPES.into_iter().find(|plugin| plugin.matches(volume))
}

/// Orders the set-up, the updates and the release of the volumes of a pod.
async fn lock(shared: &AgentContext, pod_uid: &str) -> KeyedGuard {
    shared.locks.lock(&format!("volumes/{pod_uid}")).await
}

/// Returns the first failure, but goes on with the other volumes.
async fn set_up_each(
    context: VolumeSetupContext<'_>,
    pod: &Pod,
    mut volumes: Vec<&Spec>,
    is_update: bool,
) -> Result<(), MountFailure> {
    // A volume that waits or uses up the budget must not keep a token from being renewed.
    volumes.sort_by_key(|spec| (!is_generated(spec), !volume::has_credentials(spec)));

    let mut result = Ok(());
    let used = AtomicUsize::new(0);

    for volume in volumes {
        let budget = PayloadBudget::new(&used);

        match set_up_one(context, pod, volume, &budget, is_update).await {
            Err(failure) if failure.is_attach_limit() && !is_update => return Err(failure),
            other => result = result.and(other),
        }
    }

    result
}

async fn set_up_one(
    context: VolumeSetupContext<'_>,
    pod: &Pod,
    volume: &Spec,
    budget: &PayloadBudget<'_>,
    is_update: bool,
) -> Result<(), MountFailure> {
    let result = match type_of(volume) {
        Some(plugin) => {
            plugin.convert(context.pod_dir, volume);
            let path = plugin.path(context.pod_dir, volume);

            plugin
                .set_up(VolumeSetupRequest {
                    context,
                    pod,
                    volume,
                    path: &path,
                    budget,
                    is_update,
                })
                .await
        }
        None => Err(unsupported(volume)),
    };

    let result = match result {
        Ok(()) => pending_group::apply(context, pod, &volume.name).await,
        failed => failed,
    };

    result.map_err(|error| MountFailure {
        name: volume.name.clone(),
        error,
    })
}

/// Names the first source of the volume that is set.
fn unsupported(volume: &Spec) -> VolumeError {
    let tree = json_tree::to_value(volume).unwrap_or_default();

    let kind = tree
        .as_object()
        .and_then(|map| map.keys().find(|key| *key != "name").cloned());

    VolumeError::UnsupportedType {
        kind: kind.unwrap_or_else(|| "unknown".into()),
    }
}

/// For a directory that is no mount point itself, and that most pods lack. The table of mounts grows with the pods of the node.
fn unmount_in(dir: &Path) -> Result<(), VolumeError> {
    if dir.try_exists().is_ok_and(|exists| !exists) {
        Ok(())
    } else {
        unmount_below(dir)
    }
}

pub fn unmount_below(dir: &Path) -> Result<(), VolumeError> {
    mounts::unmount_below(dir).map_err(VolumeError::io("unmount", dir))
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    fn volume(source: json_tree::Value) -> Spec {
        let mut tree = json!({"name": "v"});

        tree.as_object_mut()
            .expect("a map")
            .extend(source.as_object().expect("a map").clone());

        json_tree::from_value(tree).expect("a volume")
    }

    /// Every type is found by its source and by no other one.
    #[test]
    fn paths() {
        let cases = [
            (json!({"emptyDir": {}}), "/pod/volumes/kubernetes.io~empty-dir/v"),
            (json!({"hostPath": {"path": "/data"}}), "/data"),
            (
                json!({"configMap": {"name": "x"}}),
                "/pod/volumes/kubernetes.io~configmap/v",
            ),
            (
                json!({"secret": {"secretName": "x"}}),
                "/pod/volumes/kubernetes.io~secret/v",
            ),
            (
                json!({"downwardAPI": {}}),
                "/pod/volumes/kubernetes.io~downward-api/v",
            ),
            (json!({"projected": {}}), "/pod/volumes/kubernetes.io~projected/v"),
            (
                json!({"image": {"reference": "x"}}),
                "/pod/volumes/kubernetes.io~image/v",
            ),
            (
                json!({"nfs": {"server": "s", "path": "/"}}),
                "/pod/volumes/kubernetes.io~nfs/v",
            ),
            (
                json!({"iscsi": {"iqn": "i", "lun": 0, "targetPortal": "p"}}),
                "/pod/volumes/kubernetes.io~iscsi/v",
            ),
            (json!({"fc": {}}), "/pod/volumes/kubernetes.io~fc/v"),
            (
                json!({"flexVolume": {"driver": "example.com/lvm"}}),
                "/pod/volumes/example.com~lvm/v",
            ),
            (
                json!({"csi": {"driver": "d"}}),
                "/pod/volumes/kubernetes.io~csi/v/mount",
            ),
        ];

        for (source, expected) in cases {
            let volume = volume(source);
            assert_eq!(path(Path::new("/pod"), &volume), Some(PathBuf::from(expected)));

            assert_eq!(
                TYPES.iter().filter(|plugin| plugin.matches(&volume)).count(),
                1,
                "{volume:?}"
            );
        }
    }

    #[test]
    fn unsupported_types_are_named() {
        assert_eq!(
            path(
                Path::new("/pod"),
                &volume(json!({"gitRepo": {"repository": "/r"}}))
            ),
            None
        );

        let volume = volume(json!({"glusterfs": {"endpoints": "a", "path": "b"}}));
        assert_eq!(path(Path::new("/pod"), &volume), None);

        assert_eq!(
            unsupported(&volume).to_string(),
            "volumes of type glusterfs are not supported by this node"
        );
    }
}
