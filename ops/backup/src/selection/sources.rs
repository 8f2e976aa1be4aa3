//! Describes the volumes and the pushed images of a restore to the crate `restore-plan`, and notes its choices.
//!
//! This server knows the data that nodes keep, but not the backups of volumes that other servers have. So it decides only where
//! those cannot be better, and leaves the rest to the operation that restores the data.

use std::collections::BTreeMap;
use std::path::PathBuf;

use api_objects::directories;
use api_objects::images::PushedImageRecord;
use api_objects::kept::DatasetLineage;
use api_objects::tree::{list_at, str_at};
use json_tree::Value;
use raft_store::Key;
use restore_plan::{
    CurrentVolume, DataChoice, ImageChoice, RestoreCommand, RestoreInventory, RestorePoint, RestoreRequest,
    RestoreScope, VolumeStates,
};

use super::volumes::{CLAIMS, VOLUMES, is_at_home, node_of, tree};
use super::{NAMESPACES, RestoreSelection, RestoreStates, RestoredClaim, SelectionPlan, images};
use crate::server_history::ServerHistory;

/// What a restore can read besides the two states.
pub(crate) struct RestoreSources<'a> {
    pub(crate) moment: RestorePoint,
    pub(crate) server_history: &'a dyn ServerHistory,
    /// The directory or URL of backups that have all blobs of an image.
    pub(crate) backup_of: &'a dyn Fn(&PushedImageRecord) -> Option<PathBuf>,
}

impl SelectionPlan {
    /// Returns the choices for the images, each with the key of its record.
    pub(super) fn choose_sources(
        &mut self,
        selection: &RestoreSelection,
        named: Option<&Key>,
        sources: &RestoreSources<'_>,
        states: RestoreStates<'_>,
    ) -> Vec<(Key, ImageChoice)> {
        let namespace = selection.namespace.as_str();

        let request = RestoreRequest {
            command: if selection.with_data {
                RestoreCommand::RestoreData
            } else {
                RestoreCommand::RestoreObjects
            },
            scope: if named.is_some() {
                RestoreScope::Object
            } else {
                RestoreScope::Whole
            },
            moment: sources.moment,
        };

        // A later namespace of that name may belong to another tenant.
        let is_at_home = is_at_home(
            &Key::new(NAMESPACES, namespace, ""),
            states,
            sources.server_history,
        );
        let mut found = images::states(namespace, named, is_at_home, sources.backup_of, states);
        let own_images = found.len();

        if named.is_none() && namespace == images::SYSTEM {
            found.extend(images::states(images::ALL, None, true, sources.backup_of, states));
        } else if named.is_none() {
            self.warnings.extend(images::later_shared(namespace, states));
        }

        let (keys, images): (Vec<Key>, _) = found.into_iter().unzip();

        let inventory = RestoreInventory {
            objects: Vec::new(),
            volumes: self.volume_states(namespace, states),
            images,
        };

        let plan = restore_plan::plan(&request, &inventory);
        let mut chosen: BTreeMap<_, _> = plan.volumes.into_iter().collect();

        for claim in &mut self.claims {
            claim.data = chosen.remove(&claim.name);

            // The datasets count only for a time. Of an undo that is done, `--into` must not take them for one that is due.
            let is_undone = plan.is_undo && matches!(claim.data, Some(DataChoice::Left { .. }));

            if is_undone || sources.moment.at.is_none() || sources.moment.named.is_some() {
                claim.then = None;
            }
        }

        self.is_undo = plan.is_undo;
        self.report_volumes(namespace, sources.moment, states);

        // The listed claims get their data back, so a restore of only the objects lists none.
        self.claims.retain(|_| selection.with_data);

        for (index, image) in plan.images.iter().enumerate() {
            let owner = if index < own_images {
                namespace
            } else {
                images::ALL
            };
            self.parts.push(image.part(owner));
            self.warnings
                .extend(image.warning(owner, states.then.revision().0));

            self.replaces_image |= image.replaces.is_some();
        }

        keys.into_iter().zip(plan.images).collect()
    }

    /// The built-in volumes, in the groups that the pods of the moment make.
    pub(super) fn volume_states(
        &mut self,
        namespace: &str,
        states: RestoreStates<'_>,
    ) -> Vec<Vec<VolumeStates>> {
        let all = self
            .claims
            .iter()
            .filter_map(|claim| self.states_of(namespace, claim, states));

        let mut all: BTreeMap<_, _> = all.map(|one| (one.claim.clone(), one)).collect();

        let pods = if all.len() > 1 {
            claims_of_pods(namespace, states)
        } else {
            Vec::new()
        };

        let groups = restore_plan::groups(&pods, &all.keys().cloned().collect::<Vec<_>>());

        let group_of: BTreeMap<_, _> = groups
            .iter()
            .flat_map(|group| group.iter().map(move |name| (name, group)))
            .collect();

        for claim in &mut self.claims {
            let group = group_of.get(&claim.name).into_iter().copied().flatten();
            claim.partners = group.filter(|other| **other != claim.name).cloned().collect();
        }

        groups
            .iter()
            .map(|group| group.iter().filter_map(|name| all.remove(name)).collect())
            .collect()
    }

    fn states_of(
        &self,
        namespace: &str,
        claim: &RestoredClaim,
        states: RestoreStates<'_>,
    ) -> Option<VolumeStates> {
        let key = Key::new(CLAIMS, namespace, &*claim.name);
        let name = claim.volume.clone()?;
        let existing = tree(states, states.now, &Key::new(VOLUMES, "", name.as_str()));

        let is_bound = |volume: &&Value| {
            states
                .now
                .entry(&key)
                .is_some_and(|entry| *entry.object.uid == *directories::claim_uid(volume))
        };

        let after = self.returning.get(&key).or(existing.as_ref().filter(is_bound));

        let present = match after.and_then(DatasetLineage::of) {
            Some(lineage) if existing.is_some() => CurrentVolume::Same(lineage),
            Some(lineage) => CurrentVolume::Deleted(lineage),
            None => CurrentVolume::Other,
        };

        let then = claim.then.clone();
        let claim = claim.name.clone();

        let own = VolumeStates {
            claim,
            name,
            then,
            present,
            held: Vec::new(),
            backups: None,
        };

        Some(own.with_kept_datasets(&|host| node_of(host, states)))
    }

    fn report_volumes(&mut self, namespace: &str, moment: RestorePoint, states: RestoreStates<'_>) {
        for RestoredClaim { name, data, .. } in &self.claims {
            let has_claim = states.now.find(CLAIMS, namespace, name).is_some();

            let Some(data @ (DataChoice::Left { at, .. } | DataChoice::Unchanged { at, .. })) = data else {
                continue;
            };

            self.parts
                .push(data.part(namespace, name, has_claim.then_some(&at.host)));

            if !self.is_undo
                && let Some(at) = moment.at
                && let Some(text) = data.later_than(at, namespace, name)
            {
                self.warnings.push(format!("{CLAIMS}/{name} {text}"));
            }
        }
    }
}

/// The names of the claims of each pod at the moment.
fn claims_of_pods(namespace: &str, states: RestoreStates<'_>) -> Vec<Vec<String>> {
    let pods = states
        .then
        .list("pods", Some(namespace), None)
        .filter_map(|entry| (states.open)(&entry.object));

    let name = |volume: &Value| str_at(volume, "persistentVolumeClaim.claimName").to_owned();

    pods.map(|pod| list_at(&pod, "spec.volumes").iter().map(name).collect())
        .collect()
}
