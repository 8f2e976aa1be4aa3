//! Recognizes a disk, for which several PersistentVolumes may exist, for example after a restore into another namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_objects::tree::{int_at, str_at, strings_at};
use json_tree::Value;
use parking_lot::{Mutex, MutexGuard};
use values::csi;

/// Annotation of a VolumeAttachment: the [`names`] of its disk, one in each line. The attachment may outlive its volume.
pub(super) const NAMES: &str = "kontiki.local/disk";

/// The names of the disk of a volume; none if it is never attached. Volumes that share a name are the same disk.
///
/// The first is the name that nodes use. For iscsi and fc it comes from the name of the volume, and the addresses of the disk
/// follow. A target may be reached through any portal, so these are left out.
pub(super) fn names(volume: &Value) -> Vec<String> {
    let spec = &volume["spec"];

    if spec["csi"].is_object() {
        return vec![csi::unique_name(
            str_at(spec, "csi.driver"),
            str_at(spec, "csi.volumeHandle"),
        )];
    }

    let address = |kind: &str, target: &str| {
        format!(
            "{kind}/{}/{}",
            target.to_lowercase(),
            int_at(&spec[kind], "lun").unwrap_or(0)
        )
    };

    let mut names = vec![csi::unique_name(csi::DISKS, str_at(volume, "metadata.name"))];

    names.extend(
        spec["iscsi"]["iqn"]
            .as_str()
            .map(|target| address("iscsi", target)),
    );

    names.extend(
        strings_at(spec, "fc.targetWWNs")
            .into_iter()
            .map(|port| address("fc", port)),
    );

    names.extend(
        strings_at(spec, "fc.wwids")
            .into_iter()
            .map(|id| format!("wwid/{}", id.to_lowercase())),
    );

    if names.len() == 1 { Vec::new() } else { names }
}

/// The names that an attachment has recorded. Those that earlier releases created have none.
pub(super) fn recorded(attachment: &Value) -> Vec<String> {
    let names = attachment["metadata"]["annotations"][NAMES]
        .as_str()
        .unwrap_or_default();

    names.lines().map(str::to_owned).collect()
}

/// The driver and the handle in the first of the [`names`].
pub(super) fn ends(id: &str) -> Option<(&str, &str)> {
    id.strip_prefix("kubernetes.io/csi/")?.split_once('^')
}

/// Whether only one node at a time may have the volume.
pub(super) fn is_exclusive(volume: &Value) -> bool {
    !strings_at(volume, "spec.accessModes")
        .iter()
        .any(|mode| mode.ends_with("Many"))
}

/// What is known by the names of disks. Clones share it.
#[derive(Clone, Default)]
pub(super) struct DiskRegistry(Arc<Mutex<DiskRegistryState>>);

#[derive(Default)]
struct DiskRegistryState {
    volumes: BTreeMap<String, BTreeSet<String>>,
    busy: BTreeSet<String>,
    /// The disks that Node objects list as attached, each with the name of the node.
    listed: BTreeSet<(String, String)>,
}

/// The right to attach a disk. It ends when it is dropped.
pub(super) struct AttachPermit<'a>(&'a DiskRegistry, &'a BTreeSet<String>);

impl DiskRegistry {
    /// Follows a change of a volume.
    pub(super) fn update(&self, old: Option<&Value>, new: Option<&Value>) {
        let mut state = self.lock();

        if let Some(old) = old {
            for name in names(old) {
                let volumes = state.volumes.entry(name.clone()).or_default();
                volumes.remove(str_at(old, "metadata.name"));

                if volumes.is_empty() {
                    state.volumes.remove(&name);
                }
            }
        }

        if let Some(new) = new {
            for name in names(new) {
                state
                    .volumes
                    .entry(name)
                    .or_default()
                    .insert(str_at(new, "metadata.name").to_owned());
            }
        }
    }

    /// Follows a change of the disks that a Node object lists.
    pub(super) fn update_listed(&self, node: &str, old: &BTreeSet<String>, new: &BTreeSet<String>) {
        let mut state = self.lock();

        for id in old.difference(new) {
            state.listed.remove(&(id.clone(), node.to_owned()));
        }

        state
            .listed
            .extend(new.difference(old).map(|id| (id.clone(), node.to_owned())));
    }

    /// The nodes that list a disk as attached.
    pub(super) fn listing(&self, id: &str) -> Vec<String> {
        let state = self.lock();
        let from = state.listed.range((id.to_owned(), String::new())..);

        from.take_while(|(listed, _)| listed == id)
            .map(|(_, node)| node.clone())
            .collect()
    }

    /// The volumes whose disk has one of these names.
    pub(super) fn volumes<'a>(&self, names: impl IntoIterator<Item = &'a String>) -> BTreeSet<String> {
        let state = self.lock();

        names
            .into_iter()
            .filter_map(|name| state.volumes.get(name))
            .flatten()
            .cloned()
            .collect()
    }

    /// `None` while another worker has the turn for one of the names.
    pub(super) fn turn<'a>(&'a self, names: &'a BTreeSet<String>) -> Option<AttachPermit<'a>> {
        let mut state = self.lock();

        if !state.busy.is_disjoint(names) {
            return None;
        }

        state.busy.extend(names.iter().cloned());
        Some(AttachPermit(self, names))
    }

    fn lock(&self) -> MutexGuard<'_, DiskRegistryState> {
        self.0.lock()
    }
}

impl Drop for AttachPermit<'_> {
    fn drop(&mut self) {
        self.0.lock().busy.retain(|name| !self.1.contains(name));
    }
}
