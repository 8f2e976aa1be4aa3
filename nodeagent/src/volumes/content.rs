//! Selects the keys of an object and writes them as files, for all volumes with generated content.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use k8s_openapi::api::core::v1::KeyToPath;

use super::atomic::{self, File, Payload};
use super::{Request, VolumeError, empty_dir, mounts, ownership};
use crate::pod::spec;

/// Mode of files for which the volume gives none.
const DEFAULT_MODE: i32 = 0o644;

/// Content of the generated files of one volume, which the agent holds in memory. An item can repeat a key of 1 MiB.
const VOLUME_BYTES_MAX: usize = 64 << 20;
/// Space for the generated files of all volumes of a pod. It counts against none of the pod's limits.
const POD_BYTES_MAX: usize = 256 << 20;
/// Space that each file and directory takes besides its content.
const BLOCK_BYTES: usize = 4096;

/// The reason why the files of a volume cannot be generated.
#[derive(Debug, thiserror::Error)]
pub enum ContentError {
    /// The request for a ConfigMap or a Secret has failed.
    #[error("{0}")]
    Read(Box<kube::Error>),
    #[error("{kind} {name:?} not found")]
    ObjectNotFound { kind: &'static str, name: String },
    #[error("references non-existent {kind} key: {key}")]
    KeyNotFound { kind: &'static str, key: String },
    #[error("failed to fetch token: {0}")]
    Token(Box<kube::Error>),
    /// A field or a resource of the downward API is unknown. The text is upstream's.
    #[error("{0}")]
    DownwardApi(String),
    #[error("a source of the projected volume has a type that this node does not support")]
    UnsupportedProjection,
    #[error("the files of the volume exceed {} MiB; select fewer keys", VOLUME_BYTES_MAX >> 20)]
    VolumeTooLarge,
    #[error(
        "the pod's files from ConfigMaps, Secrets and the downward API exceed {} MiB; select fewer keys",
        POD_BYTES_MAX >> 20
    )]
    PodTooLarge,
}

/// The bytes of generated files so far, in one volume and in its pod. Tokens are exempt, so that they are always renewed.
pub struct Budget<'a> {
    volume: AtomicUsize,
    pod: &'a AtomicUsize,
}

impl<'a> Budget<'a> {
    pub fn new(pod: &'a AtomicUsize) -> Self {
        Budget { volume: AtomicUsize::new(0), pod }
    }

    /// Accounts for a file, before its content is copied.
    pub fn spend(&self, path: &str, bytes: usize) -> Result<(), ContentError> {
        let space = bytes + path.split('/').count() * BLOCK_BYTES;
        if self.volume.fetch_add(bytes, Relaxed) + bytes > VOLUME_BYTES_MAX {
            Err(ContentError::VolumeTooLarge)
        } else if self.pod.fetch_add(space, Relaxed) + space > POD_BYTES_MAX {
            Err(ContentError::PodTooLarge)
        } else {
            Ok(())
        }
    }
}

/// Where the files of a volume are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Medium {
    Disk,
    /// For secrets and tokens, which must never reach a disk.
    Memory,
}

/// The keys of an object that become files.
#[derive(Debug, Clone, Copy)]
pub struct Items<'a> {
    /// Chosen keys; none or an empty list chooses all.
    chosen: Option<&'a [KeyToPath]>,
    /// A missing object or key is not an error.
    optional: bool,
    mode: i32,
}

impl<'a> Items<'a> {
    pub fn new(chosen: Option<&'a [KeyToPath]>, optional: Option<bool>, mode: i32) -> Self {
        Items { chosen, optional: optional == Some(true), mode }
    }

    /// The payload of an object that does not exist.
    pub fn without_object(&self, kind: &'static str, name: &str) -> Result<Payload, ContentError> {
        if self.optional {
            Ok(Payload::new())
        } else {
            Err(ContentError::ObjectNotFound { kind, name: name.to_owned() })
        }
    }

    /// The payload of an object with these keys. `kind` names the object in upstream's error.
    pub fn of(
        &self,
        budget: &Budget<'_>,
        all: BTreeMap<String, Vec<u8>>,
        kind: &'static str,
    ) -> Result<Payload, ContentError> {
        let Some(chosen) = self.chosen.filter(|chosen| !chosen.is_empty()) else {
            all.iter().try_for_each(|(key, data)| budget.spend(key, data.len()))?;
            return Ok(all.into_iter().map(|(key, data)| (key, file(data, self.mode))).collect());
        };
        let mut payload = Payload::new();
        for item in chosen {
            match all.get(&item.key) {
                Some(data) => {
                    budget.spend(&item.path, data.len())?;
                    payload.insert(item.path.clone(), file(data.clone(), item.mode.unwrap_or(self.mode)));
                }
                None if self.optional => {}
                None => return Err(ContentError::KeyNotFound { kind, key: item.key.clone() }),
            }
        }
        Ok(payload)
    }
}

/// The mode of a volume's files.
pub fn mode(default_mode: Option<i32>) -> i32 {
    default_mode.unwrap_or(DEFAULT_MODE)
}

pub fn file(data: Vec<u8>, mode: i32) -> File {
    File { data, mode: u32::try_from(mode).unwrap_or(0o644) & 0o777, owner: None }
}

/// Makes the volume hold exactly `payload`, readable for the pod's fsGroup.
pub fn write(request: Request<'_>, medium: Medium, payload: &Payload) -> Result<(), VolumeError> {
    let path = request.path;
    empty_dir::directory(path)?;
    if medium == Medium::Memory {
        mounts::tmpfs(path, None)?;
    }
    let change_group = || match spec::fs_group(request.pod) {
        Some(group) => ownership::change_group(path, group, ownership::Access::ReadOnly),
        None => Ok(()),
    };
    let written = atomic::write(path, payload, request.context.now, change_group);
    // The links are created after the files.
    written.and_then(|_| change_group()).map_err(VolumeError::io("write", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_and_volumes_that_repeat_a_key_are_limited() {
        let files = |used: &AtomicUsize, count: usize, path: &str, bytes: usize| {
            let item = |at| KeyToPath { key: "k".into(), path: format!("{path}{at}"), mode: None };
            let chosen: Vec<KeyToPath> = (0..count).map(item).collect();
            let all = [("k".to_owned(), vec![0; bytes])].into();
            let payload = Items::new(Some(&chosen), None, 0o644).of(&Budget::new(used), all, "secret");
            payload.map(|payload| payload.len()).map_err(|error| error.to_string())
        };
        let refusal = files(&AtomicUsize::new(0), 50_000, "", 1 << 20);
        assert_eq!(refusal, Err("the files of the volume exceed 64 MiB; select fewer keys".into()));
        let used = AtomicUsize::new(0);
        let volumes = (0..1000).take_while(|_| files(&used, 1, "", 1 << 20) == Ok(1)).count();
        assert_eq!(volumes, 255);
        let directories = files(&AtomicUsize::new(0), 100, &"a/".repeat(2000), 0);
        assert!(directories.is_err_and(|text| text.contains("exceed 256 MiB")));
    }

    #[test]
    fn items_select_keys_and_modes_and_only_optional_ones_may_be_missing() {
        let files = |keys: &[&str], optional: bool| {
            let item =
                |key: &&str| KeyToPath { key: (*key).into(), path: format!("x/{key}"), mode: Some(0o400) };
            let chosen: Vec<KeyToPath> = keys.iter().map(item).collect();
            let all = [("a".to_owned(), vec![1]), ("b".to_owned(), vec![2])].into();
            let items = Items::new(Some(&chosen), Some(optional), 0o644);
            assert_eq!(items.without_object("secret", "s").is_ok(), optional);
            match items.of(&Budget::new(&AtomicUsize::new(0)), all, "secret") {
                Ok(files) => {
                    Vec::from_iter(files.iter().map(|(path, file)| format!("{path} {:o}", file.mode)))
                        .join(", ")
                }
                Err(error) => error.to_string(),
            }
        };
        assert_eq!(files(&[], false), "a 644, b 644");
        assert_eq!(files(&["a", "c"], true), "x/a 400");
        assert_eq!(files(&["a", "c"], false), "references non-existent secret key: c");
    }
}
