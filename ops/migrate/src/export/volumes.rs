//! Tells the user of an export what becomes of the data in built-in volumes.

use api_objects::datasets::{Dataset, LOCK};
use api_objects::directories::{ROOT, annotation};
use json_tree::Value;

/// The warnings for the PersistentVolumes of a cluster.
pub(super) fn warnings(volumes: impl Iterator<Item = Value>) -> Vec<String> {
    let mut all = 0_usize;
    let mut copies = 0_usize;
    let mut locked = 0_usize;

    for volume in volumes {
        let Some(place) = Dataset::of(&volume) else {
            continue;
        };

        all += 1;
        copies += usize::from(place.dataset_id.is_some());
        locked += usize::from(annotation(&volume, LOCK).is_some());
    }

    let texts = [
        (
            all,
            format!(
                "The data of the built-in volumes ({all}) is not in the export. It stays in {ROOT} of their nodes, which must keep \
             their host names. Upstream does not create, enlarge, back up or delete these volumes: install another provisioner."
            ),
        ),
        (
            copies,
            format!(
                "Upstream's kubelet does not mount the images of the volumes of the type local ({copies}). Before it starts, add this \
             line to /etc/fstab for each directory DIR in {ROOT} that a volume names and that has a file image, and run mount -a: \
             DIR/image DIR/mount auto loop,nodev 0 0"
            ),
        ),
        (
            locked,
            format!(
                "An operation had locked some volumes ({locked}), and is not exported. They name their data from before it. Remove \
             their annotation {LOCK} before you import them into Kontiki again."
            ),
        ),
    ];

    texts
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(_, text)| text)
        .collect()
}

#[cfg(test)]
mod tests {
    use api_objects::provisioning;
    use json_tree::json;

    use super::*;

    #[test]
    fn only_copies_need_a_mount() {
        let volume = |copy| provisioning::volume(&json!({"metadata": {"uid": "u"}}), &json!({}), "h", copy);
        assert!(warnings([json!({})].into_iter()).is_empty());
        assert_eq!(warnings([volume(None)].into_iter()).len(), 1);
        let both = warnings([volume(None), volume(Some("first"))].into_iter());

        assert!(
            both[0].contains("volumes (2)") && both[1].contains("local (1)"),
            "{both:?}"
        );
    }
}
