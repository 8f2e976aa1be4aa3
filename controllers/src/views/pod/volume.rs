//! The volumes of a pod that depend on other objects or restrict its node.

use serde::{Deserialize, Deserializer};

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Volume {
    pub(crate) name: String,
    pub(crate) persistent_volume_claim: Option<ClaimVolumeSource>,
    pub(crate) ephemeral: Option<serde::de::IgnoredAny>,
    image: Option<Box<ImageVolumeSource>>,
    iscsi: Option<Box<InlineDisk>>,
    rbd: Option<Box<InlineDisk>>,
    gce_persistent_disk: Option<Box<InlineDisk>>,
    aws_elastic_block_store: Option<Box<InlineDisk>>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ClaimVolumeSource {
    pub(crate) claim_name: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct ImageVolumeSource {
    reference: String,
}

/// The fields that identify a disk which a pod names without a claim. Each type has only some of them.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct InlineDisk {
    #[serde(alias = "iqn", alias = "image", alias = "pdName", alias = "volumeID")]
    name: String,
    lun: i32,
    pool: String,
    monitors: Vec<String>,
    read_only: bool,
}

impl Volume {
    pub(crate) fn has_claim(&self) -> bool {
        self.persistent_volume_claim.is_some() || self.ephemeral.is_some()
    }

    pub(super) fn image(&self) -> Option<&String> {
        Some(&self.image.as_ref()?.reference)
    }

    pub(crate) fn is_disk(&self) -> bool {
        self.disks().iter().any(Option::is_some)
    }

    /// Whether both volumes name one disk, and cannot share it on a node. Even readers cannot share an EBS volume.
    pub(crate) fn conflicts(&self, other: &Volume) -> bool {
        let mut pairs = self
            .disks()
            .into_iter()
            .zip(other.disks())
            .filter_map(|(one, other)| one.zip(other));

        pairs.any(|(mine, theirs)| {
            (&mine.name, mine.lun, &mine.pool) == (&theirs.name, theirs.lun, &theirs.pool)
                && (self.rbd.is_none() || mine.monitors.iter().any(|one| theirs.monitors.contains(one)))
                && !(mine.read_only && theirs.read_only && self.aws_elastic_block_store.is_none())
        })
    }

    fn disks(&self) -> [Option<&InlineDisk>; 4] {
        [
            &self.iscsi,
            &self.rbd,
            &self.gce_persistent_disk,
            &self.aws_elastic_block_store,
        ]
        .map(Option::as_deref)
    }
}

/// Reads only the volumes with a claim, an image or a disk.
pub(super) fn relevant<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<[Volume]>, D::Error> {
    let all = Option::<Vec<Volume>>::deserialize(deserializer)?
        .into_iter()
        .flatten();

    Ok(all
        .filter(|volume| volume.has_claim() || volume.image.is_some() || volume.is_disk())
        .collect())
}
