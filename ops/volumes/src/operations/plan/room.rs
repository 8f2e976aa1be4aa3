//! Chooses a larger size for a claim whose data has not fitted into its new volume.
//!
//! The servers cannot know that in advance. After a restore of the objects, a volume can be larger than its claim, and the length
//! of the files in a backup includes their holes.

use api_objects::tree::{list_at, str_at};
use json_tree::Value;

use crate::operations::objects::{CLAIMS, ObjectLookup};
use crate::operations::record::{ClaimEntry, OperationRecord};

/// What the file system takes of a small volume, at most.
const FILE_SYSTEM_BYTES: u64 = 32 << 20;

/// The size for the next attempt; `None` if the namespace may not have a claim of that size. `data_bytes` is 0 if the attempt has
/// failed before the data was measured.
pub(super) fn larger_size(
    objects: &dyn ObjectLookup,
    record: &OperationRecord,
    claim: &ClaimEntry,
    data_bytes: u64,
) -> Option<u64> {
    let estimate = if data_bytes > claim.bytes {
        data_bytes.checked_add(data_bytes / 4)?
    } else {
        claim.bytes.checked_mul(2)?
    };

    let bytes = estimate
        .checked_add(FILE_SYSTEM_BYTES)?
        .checked_next_multiple_of(1 << 20)?;

    is_permitted(objects, record, claim, bytes).then_some(bytes)
}

/// The switch passes no admission. With reflinks, a tenant can make a clone need far more room than its original has.
fn is_permitted(
    objects: &dyn ObjectLookup,
    record: &OperationRecord,
    claim: &ClaimEntry,
    bytes: u64,
) -> bool {
    let namespace = &record.namespace;
    let object = objects.get(CLAIMS, namespace, &claim.name).unwrap_or_default();
    let class = str_at(&object, "spec.storageClassName");

    let growth = record.claims.iter().fold(0, |sum: u64, one| {
        let size = if one.name == claim.name { bytes } else { one.bytes };
        sum.saturating_add(size.saturating_sub(one.present_bytes()))
    });

    let names = [
        "requests.storage".to_owned(),
        format!("{class}.storageclass.storage.k8s.io/requests.storage"),
    ];

    let has_room = |quota: &Value| {
        names.iter().all(|name| {
            let used = size(&quota["status"]["used"][name.as_str()]);

            size(&quota["spec"]["hard"][name.as_str()])
                .is_none_or(|hard| used.is_some_and(|used| used.saturating_add(growth) <= hard))
        })
    };

    let has_range = |range: &Value| {
        list_at(range, "spec.limits")
            .iter()
            .filter(|limit| limit["type"] == "PersistentVolumeClaim")
            .filter_map(|limit| size(&limit["max"]["storage"]))
            .all(|max| bytes <= max)
    };

    objects.list("resourcequotas", namespace, "").iter().all(has_room)
        && objects.list("limitranges", namespace, "").iter().all(has_range)
}

/// A quantity that is no number of bytes permits none.
fn size(quantity: &Value) -> Option<u64> {
    let bytes = values::quantity::whole(quantity.as_str()?);
    Some(bytes.and_then(|bytes| u64::try_from(bytes).ok()).unwrap_or(0))
}
