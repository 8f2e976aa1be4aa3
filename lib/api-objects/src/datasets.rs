//! Where the data of a built-in volume is, and who may use it.
//!
//! Each set of data on a node is a [`Dataset`] with an id of its own. The PersistentVolume names one set on one node, and only
//! that one is served to pods. A move, a restore and a clone fill a new set, and then change the volume in one write, so that a
//! crash leaves either the old data or the new. Data that no volume names is removed only on an explicit volume command.

use json_tree::{Value, json};
use serde::{Deserialize, Serialize};
use values::quantity::{Quantity, QuantityFormat};

use crate::directories::{self, HOSTNAME, ROOT, annotation};
use crate::ids::{DatasetId, VolumeName};
use crate::tree::{remove, set, str_at};

/// Annotation of a Node, a [`VolumeSpace`] in JSON. Only a node that has it can hold datasets and execute volume commands.
pub const SPACE: &str = "kontiki.local/volume-space";
/// Annotation of a Node: the volumes that are directories and hold more than their size, as `NAME=BYTES` separated by commas.
pub const OVERSIZED: &str = "kontiki.local/oversized-volumes";
/// Annotation of a Node: the volume files in which writes fail or are about to, as `NAME=bytes:SIZE` or `NAME=inodes:SIZE`
/// separated by commas.
pub const FULL: &str = "kontiki.local/full-volumes";
/// Annotation of a Node: the complete datasets that it keeps although their volume names another dataset or node, or is gone, as
/// results of [`Dataset::directory`] separated by commas.
pub const STRAY: &str = "kontiki.local/stray-copies";
/// Annotation of a Node, `NAME/BYTES`: the volume that was enlarged last. A node cannot watch claims, so a change makes it look.
pub const RESIZED: &str = "kontiki.local/resized-volume";
/// The prefix of the ConfigMaps in kube-system that are operations on volumes. The id of the operation follows.
pub const OPERATION: &str = "kontiki-volume-operation-";
/// The header in which a server names the node that it wants a stream to. No proxy of a server passes it on.
pub const SERVER_HEADER: &str = "kontiki-relay";
/// Annotation of a volume: the id of the operation that has stopped its pods. No node mounts the volume for a further pod,
/// and the scheduler places none.
pub const LOCK: &str = "kontiki.local/locked-by";
/// Parameter of a StorageClass: `true` starts the volumes of a node with the taint `out-of-service` elsewhere, from their backups.
pub const RECOVER: &str = "recoverFromBackup";
/// Parameter of a StorageClass, and annotation of its volumes with the prefix `kontiki.local/`: `ext4`, `xfs` or `directory`.
pub const FILE_SYSTEM: (&str, &str) = ("fsType", "kontiki.local/fs-type");

/// The id of the dataset that a volume gets when it is provisioned.
pub const FIRST: &str = "first";
/// The files of a dataset, below its directory.
const FILES: &str = "mount/data";

/// One set of data of a volume on a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Dataset {
    /// The name of the PersistentVolume.
    pub volume: VolumeName,
    /// The id of the dataset. `None` is the directory of a volume of the type hostPath, all of which belongs to its pods.
    #[serde(rename = "copy")]
    pub dataset_id: Option<DatasetId>,
}

/// The room for volumes on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeSpace {
    /// The sum of sizes that the volumes of the node may have, including those that exist. It changes only when other files
    /// take or free a considerable part of the disk.
    pub bytes: u64,
    /// Whether the node can mount volume files. Otherwise its datasets are directories without a limit.
    #[serde(rename = "hasImages")]
    pub has_volume_files: bool,
}

impl Dataset {
    /// The data that a volume names, if it is one of the built-in provisioner.
    pub fn of(volume: &Value) -> Option<Self> {
        let name = str_at(volume, "metadata.name");

        if directories::directory(volume).is_some() {
            return Some(Self {
                volume: VolumeName::new(name),
                dataset_id: None,
            });
        }

        let below = str_at(volume, "spec.local.path")
            .strip_prefix(ROOT)?
            .strip_prefix('/')?;

        let place = Self::parse(below.strip_suffix(FILES)?.strip_suffix('/')?)?;
        (directories::is_own(volume) && *place.volume == *name && place.dataset_id.is_some()).then_some(place)
    }

    /// Reads a result of [`Self::directory`].
    pub fn parse(directory: &str) -> Option<Self> {
        let (volume, dataset_id) = directory
            .split_once('_')
            .map_or((directory, None), |(a, b)| (a, Some(b)));

        Some(Self {
            volume: VolumeName::new(volume),
            dataset_id: dataset_id.map(DatasetId::new),
        })
        .filter(Self::is_valid)
    }

    /// Whether [`Self::directory`] is one plain file name.
    pub fn is_valid(&self) -> bool {
        directories::is_name(&self.volume) && self.dataset_id.as_deref().is_none_or(directories::is_plain)
    }

    /// The name of its directory in [`ROOT`].
    pub fn directory(&self) -> String {
        self.dataset_id.as_ref().map_or_else(
            || self.volume.to_string(),
            |dataset_id| format!("{}_{dataset_id}", self.volume),
        )
    }

    /// The directory that pods see, relative to [`ROOT`].
    pub fn files(&self) -> String {
        if self.dataset_id.is_some() {
            format!("{}/{FILES}", self.directory())
        } else {
            self.directory()
        }
    }

    /// Makes a volume name this dataset on the node with this value of the host name label.
    pub fn assign(&self, volume: &mut Value, hostname: &str) {
        let path = format!("{ROOT}/{}", self.files());

        let (other, field, source) = match self.dataset_id {
            Some(_) => ("spec.hostPath", "spec.local", json!({ "path": path })),
            None => (
                "spec.local",
                "spec.hostPath",
                json!({ "path": path, "type": "DirectoryOrCreate" }),
            ),
        };

        remove(volume, other);
        set(volume, field, source);
        let is_there = json!({ "key": HOSTNAME, "operator": "In", "values": [hostname] });
        let affinity = json!({ "required": { "nodeSelectorTerms": [{ "matchExpressions": [is_there] }] } });
        set(volume, "spec.nodeAffinity", affinity);
    }
}

impl VolumeSpace {
    /// What a node reports.
    pub fn of(node: &Value) -> Option<Self> {
        Self::parse(annotation(node, SPACE)?)
    }

    /// Reads a value of [`SPACE`].
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    /// What is left if the volumes of the node have this size together.
    pub fn free(self, taken: u64) -> u64 {
        self.bytes.saturating_sub(taken)
    }
}

/// The size of a volume.
pub fn bytes(volume: &Value) -> u64 {
    let size = values::quantity::whole(str_at(volume, "spec.capacity.storage"));
    size.and_then(|size| u64::try_from(size).ok()).unwrap_or(0)
}

/// A size for a message, as a claim could request it. It is rounded down to whole mebibytes, unless it has none.
pub fn quantity(bytes: u64) -> String {
    let rounded = if bytes < 1 << 20 { bytes } else { bytes >> 20 << 20 };

    Quantity::new(
        i64::try_from(rounded).unwrap_or(i64::MAX),
        QuantityFormat::BinarySi,
    )
    .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directories::{PROVISIONED_BY, PROVISIONER};

    #[test]
    fn a_volume_names_the_copy_that_it_was_assigned() {
        let mut volume = json!({"metadata": {"name": "pvc-u", "annotations": {PROVISIONED_BY: PROVISIONER}}});

        for dataset_id in [None, Some("first"), Some("a1"), None] {
            let place = Dataset {
                volume: VolumeName::new("pvc-u"),
                dataset_id: dataset_id.map(DatasetId::new),
            };

            place.assign(&mut volume, "host");
            assert_eq!(Dataset::of(&volume), Some(place));
            assert_eq!(directories::hostname(&volume), "host");
        }

        for foreign in ["pvc-other_a", "pvc-u", "pvc-u_..", "pvc-u_a/../pvc-v_a"] {
            volume["spec"] = json!({"local": {"path": format!("{ROOT}/{foreign}/{FILES}")}});
            assert_eq!(Dataset::of(&volume), None, "{foreign}");
        }
    }
}
