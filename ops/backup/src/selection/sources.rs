//! Chooses for each claim between its backups and the copy that its node keeps.
//!
//! A kept copy wins if it is the one that the volume named at the moment, and no file in it has changed since: it is then the
//! exact data of the moment, which no backup can improve on. An undo takes that copy also with later changes, because the pods
//! kept writing to it until the restore that is undone stopped them.

use std::collections::BTreeSet;

use api_objects::copies::Place;
use api_objects::tree::{list_at, str_at};
use api_objects::{directories, kept};
use jiff::Timestamp;
use json_tree::Value;
use raft_store::Key;

use super::volumes::{CLAIMS, VOLUMES, node_of, tree};
use super::{DataSource, KeptCopy, Plan, RestoredClaim, States};

/// The states of the data that a restore may take from a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bound {
    /// No later change is restored.
    pub(crate) time: Timestamp,
    /// The revision that the user has named.
    pub(crate) revision: Option<u64>,
}

/// The volume of a claim that has the same one after the restore as at the moment.
struct Versions {
    then: Value,
    after: Value,
    is_deleted: bool,
}

impl Plan {
    pub(crate) fn choose_sources(&mut self, namespace: &str, bound: Bound, states: States<'_>) {
        let all = Vec::from_iter(self.claims.iter().map(|claim| self.versions(namespace, claim, states)));
        let is_replaced =
            |own: &&Versions| bound.revision.is_some_and(|revision| kept::is_undo(&own.after, revision));
        let is_undo = all.iter().flatten().any(|own| is_replaced(&own));
        for (claim, versions) in self.claims.iter_mut().zip(&all) {
            claim.source = match (is_undo, versions) {
                (false, Some(own)) => own.source(bound.time, states),
                (false, None) => DataSource::Backup,
                (true, Some(own)) if is_replaced(&own) && !own.has_same_copy() => {
                    own.source(Timestamp::MAX, states)
                }
                (true, _) => DataSource::Present,
            };
        }
        keep_together(&mut self.claims, &claims_of_pods(namespace, states));
        for claim in self.claims.iter().filter(|claim| is_undo && claim.source == DataSource::Backup) {
            self.warnings.push(format!(
                "{CLAIMS}/{} gets a backup, because its node does not keep all data that the earlier restore has replaced",
                claim.name
            ));
        }
    }

    fn versions(&self, namespace: &str, claim: &RestoredClaim, states: States<'_>) -> Option<Versions> {
        let key = Key::new(CLAIMS, namespace, &*claim.name);
        let volume = Key::new(VOLUMES, "", claim.volume.as_deref()?);
        let then = tree(states, states.then, &volume)?;
        let present = tree(states, states.now, &volume);
        let is_deleted = present.is_none();
        let is_bound = |volume: &Value| {
            states.now.entry(&key).is_some_and(|entry| *entry.object.uid == *directories::claim_uid(volume))
        };
        let after = self.returning.get(&key).cloned().or(present.filter(is_bound))?;
        Some(Versions { then, after, is_deleted })
    }
}

impl Versions {
    fn has_same_copy(&self) -> bool {
        Place::of(&self.then) == Place::of(&self.after)
    }

    fn source(&self, until: Timestamp, states: States<'_>) -> DataSource {
        let kept = || {
            let (place, host) = (Place::of(&self.then)?, directories::hostname(&self.then));
            // A restore does not take a volume back to a node that a move has emptied.
            let node = node_of(host, states).filter(|_| host == directories::hostname(&self.after))?;
            let changed = kept::last_change(&node, &place).filter(|changed| *changed <= until)?;
            Some(KeptCopy { copy: place.copy, changed })
        };
        match kept() {
            Some(kept) if !self.has_same_copy() => DataSource::Kept(kept),
            // A pod may write to the copy of an existing volume while its node still lists it.
            Some(kept) if self.is_deleted => DataSource::Returning(kept.changed),
            _ => DataSource::Backup,
        }
    }
}

/// The names of the claims of each pod at the moment.
fn claims_of_pods(namespace: &str, states: States<'_>) -> Vec<BTreeSet<String>> {
    let pods =
        states.then.list("pods", Some(namespace), None).filter_map(|entry| (states.open)(&entry.object));
    let name = |volume: &Value| str_at(volume, "persistentVolumeClaim.claimName").to_owned();
    pods.map(|pod| list_at(&pod, "spec.volumes").iter().map(name).collect()).collect()
}

/// The volumes of a pod must show one instant, so all of them get their backups if one does.
fn keep_together(claims: &mut [RestoredClaim], pods: &[BTreeSet<String>]) {
    let gets_backup = |claim: &&RestoredClaim| claim.volume.is_some() && claim.source == DataSource::Backup;
    let mut open = Vec::from_iter(claims.iter().filter(gets_backup).map(|claim| claim.name.clone()));
    while let Some(name) = open.pop() {
        let partners = BTreeSet::from_iter(pods.iter().filter(|own| own.contains(&name)).flatten());
        for claim in claims.iter_mut().filter(|claim| partners.contains(&claim.name)) {
            if matches!(claim.source, DataSource::Kept(_) | DataSource::Returning(_)) {
                claim.source = DataSource::Backup;
                open.push(claim.name.clone());
            }
        }
    }
}
