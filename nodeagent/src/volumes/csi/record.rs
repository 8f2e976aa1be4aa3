//! Remembers each step before a driver is asked for it, and undoes the steps when the pod ends. The pod and its volumes may
//! no longer be in the API by then, and a call without an answer may have succeeded.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use ::controller_runtime::{PatchKind, ResourceType};
use controller_runtime::ObjectPath;
use json_tree::json;
use k8s_openapi::api::core::v1::Node;
use proto::plugins::Unmount;
use serde::{Deserialize, Serialize};

use super::describe::DATA_FILE;
use crate::context::AgentContext;
use crate::plugins::registry::{PluginSocket, STORAGE};
use crate::request::{LONG, within};
use crate::state::{StateError, StateRecord};
use crate::volumes::VolumeError;
use crate::volumes::error::CsiError;

/// Takes the place of a pod's uid in the key of a volume that its driver has failed to unstage.
const LEFT: &str = "unstage";
/// The shortest and the longest pause between two attempts to unstage such a volume.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_mins(2);

/// The last step that has begun.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd, Serialize, Deserialize)]
pub(super) enum MountPhase {
    /// The volume is no longer in use, which the Node object may not say yet.
    Released,
    Attaching,
    Staging,
    Publishing,
    Ready,
}

/// A volume of a pod. The key is `POD-UID/UNIQUE-NAME`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct MountRecord {
    pub(super) driver: String,
    pub(super) handle: String,
    pub(super) target: String,
    /// Empty if the volume is not staged.
    pub(super) staging: String,
    pub(super) is_attached: bool,
    /// Whether the driver wants to publish the volume periodically.
    pub(super) repeats: bool,
    pub(super) step: MountPhase,
}

impl StateRecord for MountRecord {
    const KIND: &'static str = "csi";
}

impl MountRecord {
    pub(super) fn unique_name(&self) -> String {
        values::csi::unique_name(&self.driver, &self.handle)
    }

    pub(super) fn left_key(&self) -> String {
        format!("{LEFT}/{}", self.unique_name())
    }

    /// A restart of the machine ends all mounts.
    pub(super) fn is_ready(&self) -> bool {
        self.step == MountPhase::Ready
            && crate::volumes::mounts::is_mounted(Path::new(&self.target)).unwrap_or(false)
    }

    /// The uses of the same volume by other pods.
    pub(super) fn others(&self, shared: &AgentContext) -> Result<Vec<MountRecord>, StateError> {
        let all = shared
            .state
            .all::<MountRecord>("")?
            .into_iter()
            .map(|(_, other)| other);

        Ok(all
            .filter(|other| {
                other.driver == self.driver && other.handle == self.handle && other.target != self.target
            })
            .collect())
    }
}

pub(super) async fn driver(shared: &AgentContext, name: &str) -> Result<PluginSocket, CsiError> {
    let plugin = shared.plugins.find(STORAGE, name).await;

    Ok(plugin
        .ok_or_else(|| CsiError::NotRegistered {
            driver: name.to_owned(),
        })?
        .socket)
}

/// The volumes that must not be detached, in order.
pub fn in_use(shared: &AgentContext) -> Result<Vec<String>, StateError> {
    let all = shared.state.all::<MountRecord>("")?;

    let used = all
        .iter()
        .filter(|(_, one)| one.is_attached && one.step > MountPhase::Released);

    Ok(used
        .map(|(_, one)| one.unique_name())
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect::<Vec<_>>())
}

/// Lists the volumes that must not be detached in the Node object.
pub async fn report(shared: &AgentContext) -> Result<(), VolumeError> {
    let _guard = shared.locks.lock("volumesInUse").await;
    let used = in_use(shared)?;
    let path = ObjectPath::cluster(&shared.options.node_name).status();
    let patch = json!({ "status": { "volumesInUse": used } });

    let written = within(
        LONG,
        shared
            .objects
            .client()
            .patch(&ResourceType::of::<Node>(), path, PatchKind::Merge, &patch),
    )
    .await;

    written
        .map(drop)
        .map_err(|error| CsiError::ReportInUse(Box::new(error)).into())
}

/// Unpublishes the volumes of a pod, and unstages those that no other pod uses. A driver that fails keeps no other volume.
pub async fn release(shared: &AgentContext, pod_uid: &str) -> Result<(), VolumeError> {
    let mut result = Ok(());

    for (key, mounted) in shared.state.all::<MountRecord>(&format!("{pod_uid}/"))? {
        result = result.and(release_one(shared, &key, &mounted.unique_name()).await);
    }

    result
}

/// Unstages the volumes that have outlived their pods. Runs until it is dropped.
pub async fn unstage_left(shared: &AgentContext) {
    let mut pause = PAUSE_MIN;

    loop {
        tokio::time::sleep(pause).await;

        pause = match release(shared, LEFT).await {
            Ok(()) => PAUSE_MIN,
            Err(error) => {
                tracing::warn!(%error, "failed to unstage a volume, retrying");
                PAUSE_MAX.min(pause * 2)
            }
        };
    }
}

async fn release_one(shared: &AgentContext, key: &str, unique_name: &str) -> Result<(), VolumeError> {
    let _guard = shared.locks.lock(unique_name).await;

    // A new pod may have taken over a volume that was left.
    let Some(mut mounted) = shared.state.get::<MountRecord>(key)? else {
        return Ok(());
    };

    if mounted.step >= MountPhase::Publishing {
        unmount(
            shared,
            &mounted,
            "/csi.v1.Node/NodeUnpublishVolume",
            &mounted.target,
        )
        .await?;
    }

    let is_last = mounted
        .others(shared)?
        .iter()
        .all(|other| other.step < MountPhase::Staging);

    if mounted.step >= MountPhase::Staging
        && is_last
        && !mounted.staging.is_empty()
        && let Err(error) = unmount(
            shared,
            &mounted,
            "/csi.v1.Node/NodeUnstageVolume",
            &mounted.staging,
        )
        .await
    {
        if key == mounted.left_key() {
            return Err(error.into());
        }

        // The pod no longer has the volume, and may end. The node still reports the volume as in use.
        let left = MountRecord {
            step: MountPhase::Staging,
            target: String::new(),
            ..mounted
        };

        shared.state.put(&left.left_key(), Some(&left)).await?;
        return Ok(shared.state.put::<MountRecord>(key, None).await?);
    }

    if mounted.is_attached {
        mounted.step = MountPhase::Released;
        shared.state.put(key, Some(&mounted)).await?;
        report(shared).await?;
    }

    Ok(shared.state.put::<MountRecord>(key, None).await?)
}

async fn unmount(
    shared: &AgentContext,
    mounted: &MountRecord,
    method: &'static str,
    path: &str,
) -> Result<(), CsiError> {
    let request = Unmount {
        handle: mounted.handle.clone(),
        path: path.to_owned(),
    };

    driver(shared, &mounted.driver)
        .await?
        .call::<()>(method, &request)
        .await
        .map_err(CsiError::Call)?;

    // Only what is empty is removed. The driver may have done so, and other pods may use the parent.
    let _ = std::fs::remove_file(path);
    let _ = std::fs::remove_file(Path::new(path).with_file_name(DATA_FILE));

    for directory in Path::new(path).ancestors().take(2) {
        let _ = std::fs::remove_dir(directory);
    }

    Ok(())
}
