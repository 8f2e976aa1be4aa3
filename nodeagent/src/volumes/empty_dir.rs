//! emptyDir: scratch space that exists as long as its pod.
//!
//! Upstream: `pkg/volume/emptydir`.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod, Volume as Spec};
use values::quantity;

use super::error::MediumError;
use super::{VolumeError, VolumePlugin, VolumeSetupRequest, mounts, ownership};
use crate::model::{resources, spec};

pub struct EmptyDirVolume;

impl VolumePlugin for EmptyDirVolume {
    fn matches(&self, volume: &Spec) -> bool {
        volume.empty_dir.is_some()
    }

    fn directory(&self) -> &'static str {
        "kubernetes.io~empty-dir"
    }

    fn set_up<'a>(&'a self, request: VolumeSetupRequest<'a>) -> BoxFuture<'a, Result<(), VolumeError>> {
        let source = request
            .volume
            .empty_dir
            .as_ref()
            .expect("the volume matches this type");

        Box::pin(std::future::ready(create(request, source)))
    }
}

/// Creates the directory, on disk or in memory.
fn create(request: VolumeSetupRequest<'_>, source: &EmptyDirVolumeSource) -> Result<(), VolumeError> {
    let VolumeSetupRequest { path, pod, .. } = request;
    let is_new = is_new(path, source)?;
    directory(path)?;

    match source.medium.as_deref() {
        None | Some("") => {}
        // A new tmpfs is open to all users, with the sticky bit.
        Some("Memory") => {
            mounts::tmpfs(
                path,
                memory_size(source, pod, request.context.downward_values.allocatable_memory),
            )?;
        }
        Some(medium) if medium.starts_with("HugePages") => {
            mounts::huge_pages(path, page_size(medium, pod)?)?;
            allow_all(path)?;
        }
        Some(other) => {
            return Err(MediumError::Unknown {
                medium: other.to_owned(),
            }
            .into());
        }
    }

    // Only a new directory: later, containers may have changed the ownership of their files on purpose.
    match spec::fs_group(pod).filter(|_| is_new) {
        Some(group) => ownership::change_group(path, group, ownership::GroupAccess::ReadWrite)
            .map_err(VolumeError::io("change the group of", path)),
        None => Ok(()),
    }
}

/// The directory of a volume in memory outlasts a restart of the host, and its content does not.
fn is_new(path: &Path, source: &EmptyDirVolumeSource) -> Result<bool, VolumeError> {
    if !path.exists() || source.medium.as_deref().is_none_or(str::is_empty) {
        return Ok(!path.exists());
    }

    Ok(!mounts::is_mount_point(path).map_err(VolumeError::io("read the metadata of", path))?)
}

/// The least of the volume's limit, the pod's memory limit and the node's allocatable memory, in bytes.
fn memory_size(source: &EmptyDirVolumeSource, pod: &Pod, allocatable: i128) -> Option<u64> {
    let own = source
        .size_limit
        .as_ref()
        .and_then(|size| quantity::whole(&size.0))
        .map(i128::from);

    let limits = [own, resources::totals(pod).memory_limit, Some(allocatable)];

    limits
        .into_iter()
        .flatten()
        .filter_map(|size| u64::try_from(size).ok())
        .filter(|size| *size > 0)
        .min()
}

/// The size in a medium such as `HugePages-2Mi`, or the only one that the pod requests.
fn page_size(medium: &str, pod: &Pod) -> Result<i64, MediumError> {
    let named = medium.strip_prefix("HugePages-").map(quantity::whole);
    let requests = resources::summary(pod).requests.unwrap_or_default();

    let sizes = requests
        .keys()
        .filter_map(|name| quantity::whole(name.strip_prefix("hugepages-")?));

    match sizes
        .filter(|size| named.is_none_or(|named| named == Some(*size)))
        .collect::<Vec<_>>()[..]
    {
        [size] => Ok(size),
        _ => Err(MediumError::PageSize {
            medium: medium.to_owned(),
        }),
    }
}

/// Creates a directory that every user of the pod may use.
pub fn directory(path: &Path) -> Result<(), VolumeError> {
    if path.is_dir() {
        return Ok(());
    }

    std::fs::create_dir_all(path).map_err(VolumeError::io("create", path))?;
    allow_all(path)
}

fn allow_all(path: &Path) -> Result<(), VolumeError> {
    std::fs::set_permissions(path, Permissions::from_mode(0o777))
        .map_err(VolumeError::io("change the mode of", path))
}

#[cfg(test)]
mod tests {
    use json_tree::{Value, json};

    use super::*;

    fn pod(resources: Value) -> Pod {
        json_tree::from_value(json!({"spec": {"containers": [{"name": "a", "resources": resources}]}}))
            .expect("a pod")
    }

    #[test]
    fn a_volume_in_memory_has_the_least_of_three_sizes() {
        let size = |own: Option<&str>, limits: Value| {
            let source = json_tree::from_value(json!({"sizeLimit": own})).expect("a source");
            memory_size(&source, &pod(json!({"limits": limits})), 8192)
        };

        assert_eq!(size(None, json!({})), Some(8192));
        assert_eq!(size(Some("0"), json!({"memory": "4Ki"})), Some(4096));
        assert_eq!(size(Some("2Ki"), json!({"memory": "4Ki"})), Some(2048));
        assert_eq!(size(Some("1Gi"), json!({"memory": "1Mi"})), Some(8192));
    }

    #[test]
    fn a_directory_is_open_to_all_and_new_once_unless_its_memory_is_gone() {
        let folder = tempfile::tempdir().expect("a directory");
        let path = folder.path().join("a/b");

        let are_new = || {
            ["", "Memory"].map(|medium| {
                let source = EmptyDirVolumeSource {
                    medium: Some(medium.into()),
                    size_limit: None,
                };

                is_new(&path, &source).expect("readable")
            })
        };

        assert_eq!(are_new(), [true, true]);
        directory(&path).expect("created");

        assert_eq!(
            path.metadata().expect("it exists").permissions().mode() & 0o777,
            0o777
        );

        assert_eq!(are_new(), [false, true]);
    }

    #[test]
    fn huge_pages_need_exactly_one_matching_size() {
        let one = pod(json!({"requests": {"hugepages-2Mi": "4Mi"}}));
        let two = pod(json!({"requests": {"hugepages-2Mi": "4Mi", "hugepages-1Gi": "1Gi"}}));
        let sizes = |pod: &Pod| ["HugePages", "HugePages-1Gi"].map(|medium| page_size(medium, pod).ok());
        assert_eq!(sizes(&one), [Some(2 << 20), None]);
        assert_eq!(sizes(&two), [None, Some(1 << 30)]);
        assert_eq!(sizes(&pod(json!({}))), [None, None]);
    }
}
