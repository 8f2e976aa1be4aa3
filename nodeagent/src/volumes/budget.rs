//! Bounds the size of the files that the agent generates for the volumes of a pod.
//!
//! These files count against none of the pod's limits, and each item can repeat a key of 1 MiB. Without a bound, one small pod
//! could exhaust the memory of the agent or of the node.
//!
//! Only a [`VolumePayload`] can be written into a volume, and a file gets into one only by spending the budget. A new source of
//! files therefore cannot skip the bound.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::error::VolumeContentError;

/// Content of the generated files of one volume, which the agent holds in memory. An item can repeat a key of 1 MiB.
const VOLUME_BYTES_MAX: usize = 64 << 20;
/// Space for the generated files of all volumes of a pod. It counts against none of the pod's limits.
const POD_BYTES_MAX: usize = 256 << 20;
/// Space that each file and directory takes besides its content.
const BLOCK_BYTES: usize = 4096;

/// The bytes of generated files so far, in one volume and in its pod.
pub struct PayloadBudget<'a> {
    volume: AtomicUsize,
    pod: &'a AtomicUsize,
}

/// One file of a payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileProjection {
    pub data: Vec<u8>,
    pub mode: u32,
    /// User id of the owner; root if `None`.
    pub owner: Option<u32>,
}

/// Files by their path relative to the volume. Each has been counted against the budget.
#[derive(Debug, Default)]
pub struct VolumePayload(BTreeMap<String, FileProjection>);

impl VolumePayload {
    /// Adds a file, or replaces the one at this path.
    pub fn insert(
        &mut self,
        budget: &PayloadBudget<'_>,
        path: &str,
        file: FileProjection,
    ) -> Result<(), VolumeContentError> {
        budget.spend(path, file.data.len())?;
        self.0.insert(path.to_owned(), file);
        Ok(())
    }

    /// Adds the files of a further source.
    pub fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }
}

impl Deref for VolumePayload {
    type Target = BTreeMap<String, FileProjection>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<'a> PayloadBudget<'a> {
    pub fn new(pod: &'a AtomicUsize) -> Self {
        PayloadBudget {
            volume: AtomicUsize::new(0),
            pod,
        }
    }

    fn spend(&self, path: &str, bytes: usize) -> Result<(), VolumeContentError> {
        let space = bytes + path.split('/').count() * BLOCK_BYTES;

        if self.volume.fetch_add(bytes, Relaxed) + bytes > VOLUME_BYTES_MAX {
            Err(VolumeContentError::VolumeTooLarge {
                bytes_max: VOLUME_BYTES_MAX,
            })
        } else if self.pod.fetch_add(space, Relaxed) + space > POD_BYTES_MAX {
            Err(VolumeContentError::PodTooLarge {
                bytes_max: POD_BYTES_MAX,
            })
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
impl FromIterator<(String, FileProjection)> for VolumePayload {
    fn from_iter<T: IntoIterator<Item = (String, FileProjection)>>(files: T) -> Self {
        Self(files.into_iter().collect())
    }
}
