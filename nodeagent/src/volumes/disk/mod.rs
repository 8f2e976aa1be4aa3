//! iscsi and fc: a disk of a storage network. `iscsi` opens the session, and `device` finds and mounts the disk.
//!
//! Several pods may use one disk, and all disks of an iSCSI target share its sessions. The agent therefore records each use
//! before it logs in, and decides from these records whether the end of a pod removes a disk or ends a session.
//!
//! Upstream: `pkg/volume/iscsi`, `pkg/volume/fc`.

mod blank;
mod device;
mod iscsi;
mod multi_mount;

use std::path::{Path, PathBuf};

use api_objects::tree::{int_at, str_at, strings_at};
use futures::future::BoxFuture;
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::Volume as Spec;
use serde::{Deserialize, Serialize};

pub(super) use self::device::judge_check;
use self::iscsi::IscsiTarget;
use super::error::DiskError;
use super::{
    VolumeError, VolumePlugin, VolumeSetupRequest, empty_dir, layout, mounts, pending_group, volumes_dir,
};
use crate::context::AgentContext;
use crate::model::spec;
use crate::state::StateRecord;

pub struct DiskVolume;

impl VolumePlugin for DiskVolume {
    fn matches(&self, volume: &Spec) -> bool {
        volume.iscsi.is_some() || volume.fc.is_some()
    }

    fn directory(&self) -> &'static str {
        layout::EARLIER_DISKS
    }

    fn path(&self, pod_dir: &Path, volume: &Spec) -> PathBuf {
        layout::inline(pod_dir, self.directory(), &json!(volume))
    }

    fn convert(&self, pod_dir: &Path, volume: &Spec) {
        let _ = std::fs::remove_dir(volumes_dir(pod_dir, self.directory()).join(&volume.name));
    }

    fn set_up<'a>(&'a self, request: VolumeSetupRequest<'a>) -> BoxFuture<'a, Result<(), VolumeError>> {
        Box::pin(
            async move { mount(request, &json!(request.volume), self.is_read_only(request.volume)).await },
        )
    }

    fn is_read_only(&self, volume: &Spec) -> bool {
        let iscsi = volume.iscsi.as_ref().and_then(|source| source.read_only);
        iscsi.or(volume.fc.as_ref().and_then(|source| source.read_only)) == Some(true)
    }
}

/// A disk that a pod has asked for. The key is `POD-UID/VOLUME`.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct DiskRecord {
    target: Option<IscsiTarget>,
    /// The names of its links in /dev/disk.
    links: Vec<String>,
}

impl StateRecord for DiskRecord {
    const KIND: &'static str = "disk";
}

impl DiskRecord {
    fn of(volume: &Value) -> DiskRecord {
        if let Some(source) = volume.get("iscsi") {
            let target = IscsiTarget::of(source);

            return DiskRecord {
                links: target.links(source),
                target: Some(target),
            };
        }

        let lun = int_at(volume, "fc.lun").unwrap_or(0);
        let ports = strings_at(volume, "fc.targetWWNs").into_iter();
        let ports = ports.map(|port| format!("fc-0x{}-lun-{lun}", port.to_lowercase()));

        let ids = strings_at(volume, "fc.wwids")
            .into_iter()
            .map(|id| format!("scsi-{}", id.replace(' ', "_")));

        DiskRecord {
            target: None,
            links: ports.chain(ids).collect(),
        }
    }

    /// Returns the name of the lock that orders the operations on this disk.
    fn lock_name(&self) -> &str {
        self.target.as_ref().map_or("fc", |target| &target.name)
    }
}

/// The field `iscsi` or `fc` of a volume, or of the specification of a persistent one.
pub(super) fn source(volume: &Value) -> Option<&Value> {
    volume.get("iscsi").or(volume.get("fc"))
}

/// The names of the disk of a volume; none if it has another type.
pub(super) fn links(volume: &Value) -> Vec<String> {
    DiskRecord::of(volume).links
}

/// Makes the disk of a volume available, and returns its device.
pub(super) async fn connect(request: VolumeSetupRequest<'_>, volume: &Value) -> Result<PathBuf, VolumeError> {
    let shared = request.context.shared;
    let record = DiskRecord::of(volume);
    let _guard = shared.locks.lock(record.lock_name()).await;

    shared
        .state
        .put(
            &format!("{}/{}", spec::uid(request.pod), request.volume.name),
            Some(&record),
        )
        .await?;

    if let Some(target) = &record.target {
        let secret =
            super::secret_ref::referenced_secret(shared, request.pod, &volume["iscsi"]["secretRef"]).await?;

        let entries = secret.and_then(|secret| secret.data).into_iter().flatten();
        let entries = entries.map(|(key, value)| (key, String::from_utf8_lossy(&value.0).into_owned()));
        target.log_in(&volume["iscsi"], &entries.collect()).await?;
    }

    Ok(device::wait(&record.links, record.target.is_none()).await?)
}

/// Mounts the disk of a volume, unless something is mounted at the path.
pub(super) async fn mount(
    request: VolumeSetupRequest<'_>,
    volume: &Value,
    is_read_only: bool,
) -> Result<(), VolumeError> {
    let path = request.path;
    let source = source(volume).unwrap_or(volume);

    if mounts::is_mounted(path).map_err(VolumeError::io("read the mounts of", path))? {
        return Ok(());
    }

    let device = connect(request, volume).await?;
    mount_device(request, &device, (volume, source), is_read_only).await
}

/// Mounts the file system of a device. `source` is the field of `volume` that has the type of the file system.
pub(super) async fn mount_device(
    request: VolumeSetupRequest<'_>,
    device: &Path,
    (volume, source): (&Value, &Value),
    is_read_only: bool,
) -> Result<(), VolumeError> {
    let path = request.path;
    let is_read_only = is_read_only || source["readOnly"] == true;
    let mut options = strings_at(volume, "mountOptions");
    options.extend(is_read_only.then_some("ro"));
    empty_dir::directory(path)?;

    let mut flags = options.iter().flat_map(|option| option.split(','));
    let is_writable = flags.all(|flag| flag != "ro");

    if is_writable {
        pending_group::note(&request)?;
    }

    let system = device::FileSystemChoice {
        name: file_system(source),
        is_shared: self::source(volume).is_some(),
    };

    // Two pods must not both find the disk empty.
    let guard = request.context.shared.locks.lock(&device.to_string_lossy()).await;
    device::mount(&guard, device, system, &options, path).await?;

    if is_writable {
        return Ok(());
    }

    mounts::restrict(path, &["ro"])
}

/// Enlarges the mounted file system of a device.
pub(super) async fn grow(device: &Path, source: &Value, path: &Path) -> Result<(), DiskError> {
    device::grow(device, file_system(source), path).await
}

fn file_system(source: &Value) -> &str {
    Some(str_at(source, "fsType"))
        .filter(|name| !name.is_empty())
        .unwrap_or("ext4")
}

/// Removes the disks and ends the sessions that only this pod has used. Its volumes must be unmounted.
pub(super) async fn release(shared: &AgentContext, pod_uid: &str) -> Result<(), VolumeError> {
    for (key, record) in shared.state.all::<DiskRecord>(&format!("{pod_uid}/"))? {
        let _guard = shared.locks.lock(record.lock_name()).await;
        let mut others = shared.state.all::<DiskRecord>("")?;
        others.retain(|(other_key, other)| *other_key != key && other.lock_name() == record.lock_name());

        if !others
            .iter()
            .any(|(_, other)| other.links.iter().any(|link| record.links.contains(link)))
        {
            device::remove(&record.links).await?;
        }

        if let Some(target) = record.target.as_ref().filter(|_| others.is_empty()) {
            // A session that stays open is no reason to keep the pod, for example on a node without iscsiadm.
            if let Err(error) = target.log_out().await {
                tracing::warn!(
                    target = target.name,
                    error = error.to_string(),
                    "failed to end the sessions of an iSCSI target"
                );
            }
        }

        shared.state.put::<DiskRecord>(&key, None).await?;
    }

    Ok(())
}
