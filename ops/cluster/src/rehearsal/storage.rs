//! The volumes of a copy. It has only built-in ones, and none of them names a host or data of the original.
//!
//! Any other volume refers to storage that the original still uses, which the copy would mount and might delete together
//! with the claim. Such a volume is left out. Its claim is kept but unbound, so that it can get an empty volume.

use api_objects::datasets::{Dataset, LOCK};
use api_objects::directories::{self, HOSTNAME, annotation};
use api_objects::kept::FORMER;
use api_objects::provisioning::{FILLED_BY, SELECTED_NODE};
use api_objects::rehearsal::ALLOW;
use api_objects::tree::{at, remove, set, str_at};
use api_objects::volume_backups::{STATUS, is_ephemeral};
use json_tree::{Value, json};
use raft_store::Key;

use super::CopyVolumeMode;
use super::plan::{CopyDecision, CopyPlan};

/// The host of what was on a node of the original. A node of the copy may have the name of such a node.
pub const GONE: &str = "node-of-the-original";

const CLASSES: &str = "storageclasses.storage.k8s.io";

/// The annotations with which a claim is bound, or asks a provisioner for a volume.
const OF_BINDING: [&str; 5] = [
    FILLED_BY,
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/storage-provisioner",
];

impl CopyPlan<'_> {
    pub(super) fn class(&mut self, key: &Key, class: &mut Value) -> CopyDecision {
        let effect = format!("gets its volumes from {}", str_at(class, "provisioner"));
        self.confine(key, class, &effect);
        CopyDecision::Kept
    }

    /// Attachments and snapshots. A driver that runs in the copy would detach or delete what they name.
    pub(super) fn of_driver(&mut self, key: &Key, _: &mut Value) -> CopyDecision {
        self.change(key, "is left out: it belongs to a storage driver");
        self.effect(key, "is managed by its storage driver");
        CopyDecision::LeftOut
    }

    pub(super) fn volume(&mut self, key: &Key, volume: &mut Value) -> CopyDecision {
        let Some(place) = Dataset::of(volume) else {
            self.change(key, "is left out: it is not a built-in volume");
            let is_deleted = str_at(volume, "spec.persistentVolumeReclaimPolicy") == "Delete";

            let end = if is_deleted {
                ", and deleted together with its claim"
            } else {
                ""
            };

            self.effect(
                key,
                &format!("is not a built-in volume: its storage is mounted by pods{end}"),
            );

            return CopyDecision::LeftOut;
        };

        if self.obstacle(volume).is_some() {
            return CopyDecision::LeftOut;
        }

        // No pod gets the volume until the restore has given it data on a new node.
        place.assign(volume, GONE);

        if matches!(self.data, CopyVolumeMode::Simulated) {
            let term = json!({"matchExpressions": [{"key": HOSTNAME, "operator": "Exists"}]});

            set(
                volume,
                "spec.nodeAffinity.required.nodeSelectorTerms",
                json!([term]),
            );
        }

        directories::unmark(volume);
        unannotate(volume, &[FORMER, LOCK, STATUS]);
        self.volumes += 1;
        CopyDecision::Kept
    }

    pub(super) fn claim(&mut self, key: &Key, claim: &mut Value) -> CopyDecision {
        unannotate(claim, &[SELECTED_NODE]);
        let name = str_at(claim, "spec.volumeName");

        if !name.is_empty() {
            let why = match self.original.object("persistentvolumes", "", name) {
                None => "its volume does not exist",
                Some(volume) if Dataset::of(&volume).is_none() => "its volume is not a built-in one",
                Some(volume) if directories::claim_uid(&volume) != str_at(claim, "metadata.uid") => {
                    "its volume belongs to another claim"
                }
                Some(volume) => match self.obstacle(&volume) {
                    Some(why) => why,
                    None => return CopyDecision::Kept,
                },
            };

            let text = match self.lack_of_volume(claim) {
                None => format!("starts without its data: {why}"),
                Some(lack) => format!(
                    "stays Pending: {why}, and {lack}; create a PersistentVolume for it with the annotation {ALLOW}=true"
                ),
            };

            self.change(key, &text);

            for path in [
                "spec.volumeName",
                "spec.dataSource",
                "spec.dataSourceRef",
                "spec.selector",
            ] {
                remove(claim, path);
            }
        }

        unannotate(claim, &OF_BINDING);
        set(claim, "status", json!({"phase": "Pending"}));
        CopyDecision::Kept
    }

    /// Why an unbound claim gets no empty volume. Its class is not replaced, because a chart could not be applied again.
    fn lack_of_volume(&self, claim: &Value) -> Option<&'static str> {
        if str_at(claim, "spec.volumeMode") == "Block" {
            return Some("built-in volumes are no block devices");
        }

        let named = annotation(claim, "volume.beta.kubernetes.io/storage-class")
            .or(claim["spec"]["storageClassName"].as_str());

        let has_class = match named {
            Some(name) => self.original.view.find(CLASSES, "", name).is_some(),
            None => {
                let all = self.original.view.list(CLASSES, None, None);

                all.filter_map(|entry| self.original.decode(entry)).any(|class| {
                    annotation(&class, "storageclass.kubernetes.io/is-default-class") == Some("true")
                })
            }
        };

        (!has_class).then_some("it has no StorageClass")
    }

    /// Why the copy lacks a built-in volume.
    fn obstacle(&self, volume: &Value) -> Option<&'static str> {
        let name = str_at(volume, "metadata.name");
        let namespace = str_at(volume, "spec.claimRef.namespace");
        let claim = str_at(volume, "spec.claimRef.name");

        let is_its = |claim: &Value| {
            str_at(claim, "metadata.uid") == directories::claim_uid(volume)
                && str_at(claim, "spec.volumeName") == name
        };

        let Some(claim) = self
            .original
            .object("persistentvolumeclaims", namespace, claim)
            .filter(is_its)
        else {
            return Some("its volume is not bound");
        };

        if [volume, &claim]
            .iter()
            .any(|one| at(one, "metadata.deletionTimestamp").is_some())
        {
            return Some("it was being deleted");
        }

        match self.data {
            CopyVolumeMode::Simulated => None,
            CopyVolumeMode::Omitted(why) => Some(*why),
            CopyVolumeMode::Restored(_) if is_ephemeral(&claim) => Some("it belongs to an ephemeral volume"),
            CopyVolumeMode::Restored(names) if names.contains(name) => None,
            CopyVolumeMode::Restored(_) => Some("its volume has no backup of that time in this directory"),
        }
    }
}

fn unannotate(object: &mut Value, names: &[&str]) {
    if let Some(all) = object
        .pointer_mut("/metadata/annotations")
        .and_then(Value::as_object_mut)
    {
        all.retain(|name, _| !names.contains(&name.as_str()));
    }
}
