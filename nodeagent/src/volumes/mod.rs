//! The volumes of a pod on this node.
//!
//! Each volume type implements [`Volume`] in a file of its own and has a row in [`TYPES`]. Setting up is idempotent and
//! may be repeated while the pod runs. A volume of any other type is an error that names the type, never a silent empty
//! directory.
//!
//! Upstream: `pkg/kubelet/volumemanager`, `pkg/volume`.

mod atomic;
mod claim;
mod config_map;
mod content;
mod csi;
mod disk;
mod downward_api;
mod empty_dir;
mod expansion;
mod flex;
mod holders;
mod host_path;
pub mod image;
pub mod labels;
mod mounts;
mod nfs;
mod ownership;
mod program;
mod projected;
pub mod reclaim;
mod secret;
pub mod subpath;
#[cfg(test)]
mod testing;

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicUsize;

use ::runtime::failure;
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Secret, Volume as Spec};
use tokio_util::sync::CancellationToken;

pub use self::claim::{claim_name, groups};
use self::content::Budget;
pub use self::csi::{in_use, report as report_in_use, unstage_left};
use crate::container::downward::DownwardValues;
use crate::locks::KeyedGuard;
use crate::objects::ReadError;
use crate::pod::spec;
use crate::shared::Shared;
use crate::state::StateError;

/// The supported volume types. A volume has exactly one source, so the order does not matter.
const TYPES: [&dyn Volume; 12] = [
    &csi::Inline,
    &nfs::Nfs,
    &disk::Disk,
    &flex::Flex,
    &empty_dir::EmptyDir,
    &host_path::HostPath,
    &config_map::ConfigMapVolume,
    &secret::SecretVolume,
    &downward_api::DownwardApi,
    &projected::Projected,
    &image::ImageVolume,
    &claim::Claim,
];

/// A volume type.
trait Volume: Sync {
    /// Whether `volume` has a source of this type.
    fn matches(&self, volume: &Spec) -> bool;

    /// Name of the directory that holds the pod's volumes of this type. Other tools expect the names of upstream.
    fn directory(&self) -> &'static str;

    /// Path on the node that containers mount.
    fn path(&self, pod_dir: &Path, volume: &Spec) -> PathBuf {
        volumes_dir(pod_dir, self.directory()).join(&volume.name)
    }

    /// Makes the volume available at `request.path`. Called again after a failure, after a restart of the agent and, if
    /// the content changes, for every update.
    fn set_up<'a>(&'a self, request: Request<'a>) -> BoxFuture<'a, Result<(), VolumeError>>;

    /// Whether the volume has to follow API objects while the pod runs.
    fn changes(&self) -> bool {
        false
    }

    /// Whether containers can never write to the volume, whatever their `volumeMounts` say.
    fn is_read_only(&self, _volume: &Spec) -> bool {
        self.changes()
    }

    /// Releases the volume at `path`. The pod's object may no longer exist, so the path is all there is.
    fn tear_down(&self, path: &Path) -> Result<(), VolumeError> {
        mounts::detach(path).map_err(VolumeError::io("unmount", path))
    }
}

/// The inputs for setting up volumes, besides the pod.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    pub shared: &'a Shared,
    pub pod_dir: &'a Path,
    /// The values for downwardAPI.
    pub downward_values: &'a DownwardValues,
    pub now: Timestamp,
}

/// The volumes that an update covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Those whose files the agent generates from API objects.
    Generated,
    /// Also those of claims and storage drivers, which need requests.
    All,
}

/// One volume to set up.
#[derive(Clone, Copy)]
struct Request<'a> {
    context: Context<'a>,
    pod: &'a Pod,
    volume: &'a Spec,
    path: &'a Path,
    budget: &'a Budget<'a>,
    /// Whether the pod has its volumes already, so that no container waits for this request.
    is_update: bool,
}

/// The reason why a volume could not be set up or released.
///
/// The text becomes an event, so it includes the cause. It is upstream's where upstream has one.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error("volumes of type {} are not supported by this node", .kind)]
    UnsupportedType { kind: String },
    #[error("cannot {operation} {path}: {error}")]
    Io { operation: &'static str, path: PathBuf, error: std::io::Error },
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    SecretRef(#[from] SecretRefError),
    #[error(transparent)]
    Content(#[from] content::ContentError),
    #[error(transparent)]
    Medium(#[from] empty_dir::MediumError),
    #[error(transparent)]
    HostPath(#[from] host_path::HostPathError),
    #[error(transparent)]
    SubPath(#[from] subpath::SubPathError),
    #[error(transparent)]
    Claim(#[from] claim::ClaimError),
    #[error("volume uses the ReadWriteOncePod access mode and is already in use by another pod")]
    InUse,
    /// The agent cannot tell whether another pod uses the volume.
    #[error("cannot list the pods of the node: {}", failure::message(.0))]
    ListPods(Box<kube::Error>),
    #[error(transparent)]
    Csi(#[from] csi::CsiError),
    #[error(transparent)]
    Disk(#[from] disk::DiskError),
    #[error(transparent)]
    Expansion(#[from] expansion::ExpansionError),
    #[error(transparent)]
    Flex(#[from] flex::FlexError),
    #[error(transparent)]
    Nfs(#[from] nfs::NfsError),
}

/// The reason why the Secret that a volume refers to is not available.
#[derive(Debug, thiserror::Error)]
pub enum SecretRefError {
    #[error("{}", failure::message(.0))]
    Read(Box<kube::Error>),
    #[error("the Secret {namespace}/{name} does not exist")]
    NotFound { namespace: String, name: String },
}

impl VolumeError {
    /// Returns a function that adds operation and path to an I/O error.
    fn io<E: Into<std::io::Error>>(operation: &'static str, path: &Path) -> impl FnOnce(E) -> Self {
        let path = path.to_owned();
        move |error| VolumeError::Io { operation, path, error: error.into() }
    }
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
        matches!(self.error, VolumeError::Csi(csi::CsiError::AttachLimit { .. }))
    }
}

/// Path on the node of a volume; `None` if its type is not supported.
pub fn path(pod_dir: &Path, volume: &Spec) -> Option<PathBuf> {
    Some(type_of(volume)?.path(pod_dir, volume))
}

/// Whether no container can write to the volume.
pub fn is_read_only(volume: &Spec) -> bool {
    type_of(volume).is_some_and(|kind| kind.is_read_only(volume))
}

/// Sets up the volumes that the pod needs. Returns the first failure.
pub async fn set_up(context: Context<'_>, pod: &Pod) -> Result<(), MountFailure> {
    let _guard = lock(context.shared, spec::uid(pod)).await;
    let mut volumes: Vec<&Spec> = spec::needed_volumes(pod).collect();
    volumes.retain(|volume| !claim::Claim.matches(volume));
    // The source of a claim decides whether it is set up although no container mounts it.
    volumes.extend(spec::spec(pod).volumes.iter().flatten().filter(|volume| claim::Claim.matches(volume)));
    set_up_each(context, pod, volumes, false).await
}

/// Updates the volumes whose content changes, unless `stop` is cancelled. Returns the first failure.
pub async fn update(
    context: Context<'_>,
    pod: &Pod,
    scope: Scope,
    stop: &CancellationToken,
) -> Result<(), MountFailure> {
    let _guard = lock(context.shared, spec::uid(pod)).await;
    // The volumes may have been released while this task waited for the lock.
    if stop.is_cancelled() {
        return Ok(());
    }
    let is_due = |volume: &&Spec| {
        type_of(volume).is_some_and(Volume::changes) && (scope == Scope::All || is_generated(volume))
    };
    set_up_each(context, pod, spec::needed_volumes(pod).filter(is_due).collect(), true).await
}

/// Releases every volume that has a directory, whether or not the pod's object still names it.
pub async fn tear_down(shared: &Shared, pod_uid: &str) -> Result<(), VolumeError> {
    let _guard = lock(shared, pod_uid).await;
    let pod_dir = &shared.options.pod_dir(pod_uid);
    // Mounts of subPaths hold files of the volumes open, so they are removed first.
    unmount_below(&subpath::directory(pod_dir))?;
    flex::release(shared, pod_uid).await?;
    // A disk is unmounted before another node may have it, and before its session ends.
    for kind in [disk::Disk.directory(), claim::Claim.directory()] {
        unmount_below(&volumes_dir(pod_dir, kind))?;
        // Removing a mount point also ends the copies of its mount in other mount namespaces.
        for point in std::fs::read_dir(volumes_dir(pod_dir, kind)).into_iter().flatten().flatten() {
            let _ = std::fs::remove_dir(point.path());
        }
    }
    disk::release(shared, pod_uid).await?;
    csi::release(shared, pod_uid).await?;
    for kind in TYPES {
        let volumes = std::fs::read_dir(volumes_dir(pod_dir, kind.directory()));
        for volume in volumes.into_iter().flatten().flatten() {
            kind.tear_down(&volume.path())?;
        }
    }
    unmount_below(pod_dir)?;
    claim::release(pod_dir)?;
    holders::release(shared, pod_uid).await?;
    // The object of an evicted pod remains, but its space is needed. What is left is removed with the pod's directory.
    let scratch = volumes_dir(pod_dir, empty_dir::EmptyDir.directory());
    let _ = tokio::task::spawn_blocking(move || crate::tree::remove(&scratch)).await;
    Ok(())
}

/// Removes the pod's directory. Fails while anything is mounted below it, because deleting would then destroy data that
/// does not belong to the pod.
pub fn remove(pod_dir: &Path) -> Result<(), VolumeError> {
    unmount_below(pod_dir)?;
    crate::tree::remove(pod_dir).map_err(VolumeError::io("remove", pod_dir))
}

/// The Secret that a source names, if it names one. Only a persistent volume can name another namespace.
async fn referenced_secret(
    shared: &Shared,
    pod: &Pod,
    reference: &json_tree::Value,
) -> Result<Option<Secret>, SecretRefError> {
    let Some(name) = reference["name"].as_str() else { return Ok(None) };
    let namespace = reference["namespace"].as_str().unwrap_or(spec::namespace(pod));
    let secret = shared
        .objects
        .secret(namespace, name)
        .await
        .map_err(|error| SecretRefError::Read(Box::new(error)))?;
    secret
        .map(Some)
        .ok_or_else(|| SecretRefError::NotFound { namespace: namespace.to_owned(), name: name.to_owned() })
}

fn type_of(volume: &Spec) -> Option<&'static dyn Volume> {
    TYPES.into_iter().find(|kind| kind.matches(volume))
}

fn is_generated(volume: &Spec) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.downward_api.is_some()
        || volume.projected.is_some()
}

/// Orders the set-up, the updates and the release of the volumes of a pod.
async fn lock(shared: &Shared, pod_uid: &str) -> KeyedGuard {
    shared.locks.lock(&format!("volumes/{pod_uid}")).await
}

/// A volume that fails or waits must not keep a token from being renewed.
async fn set_up_each(
    context: Context<'_>,
    pod: &Pod,
    mut volumes: Vec<&Spec>,
    is_update: bool,
) -> Result<(), MountFailure> {
    volumes.sort_by_key(|volume| !is_generated(volume));
    let (mut result, used) = (Ok(()), AtomicUsize::new(0));
    for volume in volumes {
        match set_up_one(context, pod, volume, &Budget::new(&used), is_update).await {
            Err(failure) if failure.is_attach_limit() && !is_update => return Err(failure),
            other => result = result.and(other),
        }
    }
    result
}

async fn set_up_one(
    context: Context<'_>,
    pod: &Pod,
    volume: &Spec,
    budget: &Budget<'_>,
    is_update: bool,
) -> Result<(), MountFailure> {
    let result = match type_of(volume) {
        Some(kind) => {
            let path = kind.path(context.pod_dir, volume);
            kind.set_up(Request { context, pod, volume, path: &path, budget, is_update }).await
        }
        None => Err(unsupported(volume)),
    };
    result.map_err(|error| MountFailure { name: volume.name.clone(), error })
}

/// Names the first source of the volume that is set.
fn unsupported(volume: &Spec) -> VolumeError {
    let tree = json_tree::to_value(volume).unwrap_or_default();
    let kind = tree.as_object().and_then(|map| map.keys().find(|key| *key != "name").cloned());
    VolumeError::UnsupportedType { kind: kind.unwrap_or_else(|| "unknown".into()) }
}

fn volumes_dir(pod_dir: &Path, directory: &str) -> PathBuf {
    pod_dir.join("volumes").join(directory)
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
        tree.as_object_mut().expect("a map").extend(source.as_object().expect("a map").clone());
        json_tree::from_value(tree).expect("a volume")
    }

    /// Every type is found by its source and by no other one.
    #[test]
    fn paths() {
        let cases = [
            (json!({"emptyDir": {}}), "/pod/volumes/kubernetes.io~empty-dir/v"),
            (json!({"hostPath": {"path": "/data"}}), "/data"),
            (json!({"configMap": {"name": "x"}}), "/pod/volumes/kubernetes.io~configmap/v"),
            (json!({"secret": {"secretName": "x"}}), "/pod/volumes/kubernetes.io~secret/v"),
            (json!({"downwardAPI": {}}), "/pod/volumes/kubernetes.io~downward-api/v"),
            (json!({"projected": {}}), "/pod/volumes/kubernetes.io~projected/v"),
            (json!({"image": {"reference": "x"}}), "/pod/volumes/kubernetes.io~image/v"),
            (
                json!({"persistentVolumeClaim": {"claimName": "x"}}),
                "/pod/volumes/kubernetes.io~local-volume/v",
            ),
        ];
        for (source, expected) in cases {
            let volume = volume(source);
            assert_eq!(path(Path::new("/pod"), &volume), Some(PathBuf::from(expected)));
            assert_eq!(TYPES.iter().filter(|kind| kind.matches(&volume)).count(), 1, "{volume:?}");
        }
    }

    #[test]
    fn unsupported_types_are_named() {
        assert_eq!(path(Path::new("/pod"), &volume(json!({"gitRepo": {"repository": "/r"}}))), None);
        let volume = volume(json!({"glusterfs": {"endpoints": "a", "path": "b"}}));
        assert_eq!(path(Path::new("/pod"), &volume), None);
        assert_eq!(
            unsupported(&volume).to_string(),
            "volumes of type glusterfs are not supported by this node"
        );
    }
}
