//! Bounds the size of the files that the agent generates for the volumes of a pod.
//!
//! These files count against none of the pod's limits, and each item can repeat a key of 1 MiB. Without a bound, one small pod
//! could exhaust the memory of the agent or of the node.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::error::VolumeContentError;

/// Content of the generated files of one volume, which the agent holds in memory. An item can repeat a key of 1 MiB.
const VOLUME_BYTES_MAX: usize = 64 << 20;
/// Space for the generated files of all volumes of a pod. It counts against none of the pod's limits.
const POD_BYTES_MAX: usize = 256 << 20;
/// Space that each file and directory takes besides its content.
const BLOCK_BYTES: usize = 4096;

/// The bytes of generated files so far, in one volume and in its pod. Tokens are exempt, so that they are always renewed.
pub struct PayloadBudget<'a> {
    volume: AtomicUsize,
    pod: &'a AtomicUsize,
}

impl<'a> PayloadBudget<'a> {
    pub fn new(pod: &'a AtomicUsize) -> Self {
        PayloadBudget {
            volume: AtomicUsize::new(0),
            pod,
        }
    }

    /// Accounts for a file, before its content is copied.
    pub fn spend(&self, path: &str, bytes: usize) -> Result<(), VolumeContentError> {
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
