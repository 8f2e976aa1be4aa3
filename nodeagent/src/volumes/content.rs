//! Selects the keys of an object and writes them as files, for all volumes with generated content.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::KeyToPath;

use super::budget::{FileProjection, PayloadBudget, VolumePayload};
use super::error::VolumeContentError;
use super::{VolumeError, VolumeSetupRequest, atomic, empty_dir, mounts, nested, ownership};
use crate::model::spec;

/// Mode of files for which the volume gives none.
const DEFAULT_MODE: i32 = 0o644;

/// Where the files of a volume are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeMedium {
    Disk,
    /// For secrets and tokens, which must never reach a disk.
    Memory,
}

/// The keys of an object that become files.
#[derive(Debug, Clone, Copy)]
pub struct ProjectedKeys<'a> {
    /// Chosen keys; none or an empty list chooses all.
    chosen: Option<&'a [KeyToPath]>,
    /// A missing object or key is not an error.
    optional: bool,
    mode: i32,
}

impl<'a> ProjectedKeys<'a> {
    pub fn new(chosen: Option<&'a [KeyToPath]>, optional: Option<bool>, mode: i32) -> Self {
        ProjectedKeys {
            chosen,
            optional: optional == Some(true),
            mode,
        }
    }

    /// The payload of an object that does not exist.
    pub fn without_object(
        &self,
        kind: &'static str,
        name: &str,
    ) -> Result<VolumePayload, VolumeContentError> {
        if self.optional {
            Ok(VolumePayload::default())
        } else {
            Err(VolumeContentError::ObjectNotFound {
                kind,
                name: name.to_owned(),
            })
        }
    }

    /// The payload of an object with these keys. `kind` names the object in upstream's error.
    pub fn of(
        &self,
        budget: &PayloadBudget<'_>,
        all: BTreeMap<String, Vec<u8>>,
        kind: &'static str,
    ) -> Result<VolumePayload, VolumeContentError> {
        let mut payload = VolumePayload::default();

        let Some(chosen) = self.chosen.filter(|chosen| !chosen.is_empty()) else {
            for (key, data) in all {
                payload.insert(budget, &key, file(data, self.mode))?;
            }

            return Ok(payload);
        };

        for item in chosen {
            match all.get(&item.key) {
                Some(data) => {
                    let mode = item.mode.unwrap_or(self.mode);
                    payload.insert(budget, &item.path, file(data.clone(), mode))?;
                }
                None if self.optional => {}
                None => {
                    return Err(VolumeContentError::KeyNotFound {
                        kind,
                        key: item.key.clone(),
                    });
                }
            }
        }

        Ok(payload)
    }
}

/// The mode of a volume's files.
pub fn mode(default_mode: Option<i32>) -> i32 {
    default_mode.unwrap_or(DEFAULT_MODE)
}

pub fn file(data: Vec<u8>, mode: i32) -> FileProjection {
    FileProjection {
        data,
        mode: u32::try_from(mode).unwrap_or(0o644) & 0o777,
        owner: None,
    }
}

/// Makes the volume hold exactly `payload`, readable for the pod's fsGroup.
pub fn write(
    request: VolumeSetupRequest<'_>,
    medium: VolumeMedium,
    payload: &VolumePayload,
) -> Result<(), VolumeError> {
    let path = request.path;
    empty_dir::directory(path)?;

    if medium == VolumeMedium::Memory {
        mounts::tmpfs(path, None)?;
    }

    let change_group = || match spec::fs_group(request.pod) {
        Some(group) => ownership::change_group(path, group, ownership::GroupAccess::ReadOnly),
        None => Ok(()),
    };

    let pod = request.pod;
    let name = &request.volume.name;
    nested::create(pod, name, path, payload).map_err(VolumeError::io("create the mount points in", path))?;

    let written = atomic::write(
        path,
        payload,
        &nested::points(pod, name),
        request.context.now,
        change_group,
    );

    // The links are created after the files.
    written
        .and_then(|_| change_group())
        .map_err(VolumeError::io("write", path))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[test]
    fn items_and_volumes_that_repeat_a_key_are_limited() {
        let files = |used: &AtomicUsize, count: usize, path: &str, bytes: usize| {
            let item = |at| KeyToPath {
                key: "k".into(),
                path: format!("{path}{at}"),
                mode: None,
            };

            let chosen: Vec<KeyToPath> = (0..count).map(item).collect();
            let all = [("k".to_owned(), vec![0; bytes])].into();

            let payload =
                ProjectedKeys::new(Some(&chosen), None, 0o644).of(&PayloadBudget::new(used), all, "secret");

            payload
                .map(|payload| payload.len())
                .map_err(|error| error.to_string())
        };

        let refusal = files(&AtomicUsize::new(0), 50_000, "", 1 << 20);

        assert_eq!(
            refusal,
            Err("the files of the volume exceed 64 MiB; select fewer keys".into())
        );

        let used = AtomicUsize::new(0);

        let volumes = (0..1000)
            .take_while(|_| files(&used, 1, "", 1 << 20) == Ok(1))
            .count();

        assert_eq!(volumes, 255);
        let directories = files(&AtomicUsize::new(0), 100, &"a/".repeat(2000), 0);
        assert!(directories.is_err_and(|text| text.contains("exceed 256 MiB")));
    }

    #[test]
    fn items_select_keys_and_modes_and_only_optional_ones_may_be_missing() {
        let files = |keys: &[&str], optional: bool| {
            let item = |key: &&str| KeyToPath {
                key: (*key).into(),
                path: format!("x/{key}"),
                mode: Some(0o400),
            };

            let chosen: Vec<KeyToPath> = keys.iter().map(item).collect();
            let all = [("a".to_owned(), vec![1]), ("b".to_owned(), vec![2])].into();
            let items = ProjectedKeys::new(Some(&chosen), Some(optional), 0o644);
            assert_eq!(items.without_object("secret", "s").is_ok(), optional);

            match items.of(&PayloadBudget::new(&AtomicUsize::new(0)), all, "secret") {
                Ok(files) => files
                    .iter()
                    .map(|(path, file)| format!("{path} {:o}", file.mode))
                    .collect::<Vec<_>>()
                    .join(", "),
                Err(error) => error.to_string(),
            }
        };

        assert_eq!(files(&[], false), "a 644, b 644");
        assert_eq!(files(&["a", "c"], true), "x/a 400");
        assert_eq!(files(&["a", "c"], false), "references non-existent secret key: c");
    }
}
