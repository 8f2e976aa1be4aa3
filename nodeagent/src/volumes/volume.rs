//! The interface that every volume type implements, and its inputs.

use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Volume as Spec};

use super::budget::PayloadBudget;
use super::error::VolumeError;
use super::mounts;
use crate::container::downward::DownwardValues;
use crate::context::AgentContext;

/// What the agent needs from one type of volume, such as `emptyDir` or `secret`.
pub(super) trait VolumePlugin: Sync {
    /// Whether `volume` has a source of this type.
    fn matches(&self, volume: &Spec) -> bool;

    /// Name of the directory that holds the pod's volumes of this type. Other tools expect the names of upstream. If that
    /// name depends on the source, this is the one that earlier versions have used for all sources.
    fn directory(&self) -> &'static str;

    /// Path on the node that containers mount.
    fn path(&self, pod_dir: &Path, volume: &Spec) -> PathBuf {
        volumes_dir(pod_dir, self.directory()).join(&volume.name)
    }

    /// Removes the mount point of an earlier version unless it is in use, so that the volume gets its present path.
    fn convert(&self, _pod_dir: &Path, _volume: &Spec) {}

    /// Makes the volume available at `request.path`. Called again after a failure, after a restart of the agent and, if
    /// the content changes, for every update.
    fn set_up<'a>(&'a self, request: VolumeSetupRequest<'a>) -> BoxFuture<'a, Result<(), VolumeError>>;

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
pub struct VolumeSetupContext<'a> {
    pub shared: &'a AgentContext,
    pub pod_dir: &'a Path,
    /// The values for downwardAPI.
    pub downward_values: &'a DownwardValues,
    pub now: Timestamp,
}

/// One volume to set up.
#[derive(Clone, Copy)]
pub(super) struct VolumeSetupRequest<'a> {
    pub(super) context: VolumeSetupContext<'a>,
    pub(super) pod: &'a Pod,
    pub(super) volume: &'a Spec,
    pub(super) path: &'a Path,
    pub(super) budget: &'a PayloadBudget<'a>,
    /// Whether the pod has its volumes already, so that no container waits for this request.
    pub(super) is_update: bool,
}

/// Whether the agent generates the files of the volume from API objects.
pub(super) fn is_generated(volume: &Spec) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.downward_api.is_some()
        || volume.projected.is_some()
}

/// Whether the volume has a token or a certificate, which expires unless the agent renews it.
pub(super) fn has_credentials(volume: &Spec) -> bool {
    let mut sources = volume
        .projected
        .iter()
        .flat_map(|projected| projected.sources.iter().flatten());
    sources.any(|source| source.service_account_token.is_some() || source.pod_certificate.is_some())
}

/// The directory that holds the pod's volumes of one type.
pub(super) fn volumes_dir(pod_dir: &Path, directory: &str) -> PathBuf {
    pod_dir.join("volumes").join(directory)
}
