//! The tags of a snapshot, by which a user finds it with restic and the retention knows its own.

use api_objects::ids::{DatasetId, VolumeName};
use restore_plan::{BackupCandidate, BackupKind};
use volume_data::volume_commands::{ResticSnapshot, SIZE_TAG};

use crate::inventory::BuiltInVolume;

/// The tag of the snapshots of a kind.
pub fn kind_tag(kind: BackupKind) -> &'static str {
    match kind {
        BackupKind::Scheduled => "scheduled",
        BackupKind::Manual(_) => "manual",
    }
}

/// What the tags of a snapshot say. Those that a user has added with restic are manual.
pub fn described(snapshot: &ResticSnapshot) -> BackupCandidate {
    let kind = match snapshot
        .tags
        .iter()
        .any(|tag| tag == kind_tag(BackupKind::Scheduled))
    {
        true => BackupKind::Scheduled,
        false => BackupKind::Manual(tag(snapshot, "objects").and_then(|time| time.parse().ok())),
    };

    let partners = snapshot
        .tags
        .iter()
        .filter_map(|tag| tag.strip_prefix("with="))
        .map(VolumeName::new);

    let dataset_id = tag(snapshot, "copy").map(DatasetId::new);

    BackupCandidate {
        id: snapshot.id.clone(),
        time: snapshot.time,
        kind,
        dataset_id,
        partners: partners.collect(),
    }
}

/// The value of the tag `namespace`, `claim`, `node`, `copy` or `size`.
pub fn tag<'a>(snapshot: &'a ResticSnapshot, name: &str) -> Option<&'a str> {
    snapshot
        .tags
        .iter()
        .find_map(|tag| tag.strip_prefix(name)?.strip_prefix('='))
}

/// The tags of a new snapshot.
pub(super) fn tags(volume: &BuiltInVolume, node: &str, kind: BackupKind) -> Vec<String> {
    let bytes = volume.bytes().to_string();

    let named = [
        ("namespace", &*volume.namespace),
        ("claim", &*volume.claim),
        ("node", node),
        (SIZE_TAG, &*bytes),
    ];

    let named = named.into_iter().chain(
        volume
            .place
            .dataset_id
            .as_deref()
            .map(|dataset_id| ("copy", dataset_id)),
    );

    let of_objects = if let BackupKind::Manual(Some(time)) = kind {
        Some(format!("objects={time}"))
    } else {
        None
    };

    named
        .map(|(name, value)| format!("{name}={value}"))
        .chain([kind_tag(kind).to_owned()])
        .chain(of_objects)
        .collect()
}
