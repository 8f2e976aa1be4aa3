//! The names by which controllers, node agents and drivers refer to a CSI volume.
//!
//! Upstream: `pkg/volume/csi`.

use sha2::{Digest as _, Sha256};

/// The attacher of the persistent volumes of the types iscsi and fc, whose handle is their name. No program acts on their
/// VolumeAttachments, which only keep a disk from being mounted on two nodes.
pub const DISKS: &str = "disks.kontiki.local";

/// The name in `volumesInUse` and `volumesAttached` of a Node.
pub fn unique_name(driver: &str, handle: &str) -> String {
    format!("kubernetes.io/csi/{driver}^{handle}")
}

/// The name of the VolumeAttachment.
pub fn attachment_name(driver: &str, handle: &str, node: &str) -> String {
    format!("csi-{}", digest(&format!("{handle}{driver}{node}")))
}

/// A form of any text that is valid in names of objects and files.
pub fn digest(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}
