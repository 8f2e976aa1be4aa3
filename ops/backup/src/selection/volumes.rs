//! Brings the volumes of restored claims back with them, or says why their data cannot come back.
//!
//! This restore writes no files. The node of a built-in volume returns the data that it has kept when the volume exists again, and
//! refuses to start a pod without it. An operation of the servers restores the data from a backup afterwards, if the user wants it.

use std::collections::{BTreeMap, BTreeSet};

use api_objects::datasets::Dataset;
use api_objects::directories::{self, DeletedDataState, HOSTNAME, PROVISIONED_BY, ROOT, USED};
use api_objects::kept::{DatasetLineage, FORMER};
use api_objects::provisioning;
use api_objects::volume_backups::{STATUS, VolumeBackupStatus};
use command::failure::Failure;
use json_tree::Value;
use raft_store::{Entry, Key, Precondition, View, WriteOperation};
use restoration::{ObjectDecision, shown};
use values::command_line;

use super::{RestoreEffect, RestoreStates, RestoredClaim, SelectionPlan, refused};
use crate::server_history::ServerHistory;

pub(super) const CLAIMS: &str = "persistentvolumeclaims";
pub(super) const VOLUMES: &str = "persistentvolumes";
const SETS: &str = "statefulsets.apps";
/// The next step for a claim that has lost its volume.
const ANEW: &str = "delete the claim and its pods, and create it again; a StatefulSet does that by itself";
/// The same if the volume has backups.
const FROM_BACKUP: &str = "repeat the command with --volumes to get the data from its backup";

/// What a restored claim needs.
enum ClaimRepair {
    /// The volume exists, and must refer to the restored claim.
    Binding,
    /// The same, but the controller is about to delete the volume. A write makes it decide again.
    Rescue,
    /// The volume as it was.
    Volume,
}

/// Adds the claims of a single StatefulSet that are gone. Its controller would replace them with empty ones.
pub(super) fn with_claims(mut keys: BTreeSet<Key>, states: RestoreStates<'_>) -> BTreeSet<Key> {
    let set = keys
        .first()
        .filter(|key| keys.len() == 1 && &*key.resource == SETS)
        .cloned();

    let Some(key) = set else { return keys };
    let set = tree(states, states.then, &key).unwrap_or_default();

    let claims = states
        .then
        .list(CLAIMS, Some(&key.namespace), None)
        .map(|entry| &entry.object.key);

    let is_gone =
        |claim: &&Key| restoration::is_claim_of(&set, &claim.name) && states.now.entry(claim).is_none();

    keys.extend(claims.filter(is_gone).cloned());
    keys
}

impl SelectionPlan {
    pub(super) fn add_volumes(
        &mut self,
        keys: &BTreeSet<Key>,
        with_data: bool,
        states: RestoreStates<'_>,
        server_history: &dyn ServerHistory,
    ) -> Result<(), Failure> {
        let mut untouched = 0;

        for key in keys {
            match (&*key.resource, tree(states, states.then, key)) {
                (CLAIMS, Some(claim)) => {
                    let Some(was) = volume_of(&claim, states) else {
                        continue;
                    };

                    let place = Dataset::of(&was);
                    let before = self.warnings.len();
                    self.add_volume_of((key, &claim), &was, states, server_history)?;
                    untouched += usize::from(place.is_some() && states.now.entry(key).is_some());

                    // The claim of an ephemeral volume lives no longer than its pod.
                    let mut owners = claim["metadata"]["ownerReferences"]
                        .as_array()
                        .into_iter()
                        .flatten();

                    if owners.any(|owner| owner["kind"] == "Pod") {
                        continue;
                    }

                    if with_data && place.is_some() {
                        check_home(key, &was, states, server_history)?;

                        // They are about missing data, which the backup replaces.
                        self.warnings.truncate(before);
                    }

                    self.claims.push(RestoredClaim {
                        name: key.name.to_string(),
                        volume: place.map(|place| place.volume),
                        spec: claim["spec"].clone(),
                        then: DatasetLineage::of(&was),
                        partners: Vec::new(),
                        data: None,
                    });
                }
                (VOLUMES, Some(volume))
                    if states.now.entry(key).is_none() && is_deleted_with_claim(&volume) =>
                {
                    let claim = &volume["spec"]["claimRef"];
                    let [namespace, name] = ["namespace", "name"].map(|part| text(&claim[part]));
                    let claim = states.now.find(CLAIMS, namespace, name);

                    if claim.is_none_or(|claim| *claim.object.uid != *directories::claim_uid(&volume)) {
                        let command = command_line!(
                            "kontiki restore -n {} {}/{} --at rev:{}",
                            namespace,
                            CLAIMS,
                            name,
                            states.then.revision().0
                        );

                        self.warnings.push(format!(
                            "{} will be deleted again, because its claim is gone; restore both with: {command}",
                            shown(key)
                        ));
                    }
                }
                _ => {}
            }
        }

        if untouched > 0 && !with_data {
            let claims = if untouched == 1 {
                "1 claim".to_owned()
            } else {
                format!("{untouched} claims")
            };

            self.warnings.push(format!(
                "the data in {claims} stays as it is now; --volumes restores it too"
            ));
        }

        Ok(())
    }

    fn add_volume_of(
        &mut self,
        (key, claim): (&Key, &Value),
        was: &Value,
        states: RestoreStates<'_>,
        server_history: &dyn ServerHistory,
    ) -> Result<(), Failure> {
        let RestoreStates { now, then, .. } = states;
        let volume = Key::new(VOLUMES, "", text(&claim["spec"]["volumeName"]));
        let uid = &claim["metadata"]["uid"];

        if let Some(present) = tree(states, now, key) {
            if present["spec"]["volumeName"] != claim["spec"]["volumeName"] {
                self.warnings.push(format!(
                    "{} no longer has {}; to get that back, stop its workload, delete the claim, and repeat the command",
                    shown(key),
                    shown(&volume)
                ));
            }

            if present["metadata"]["uid"] != *uid || now.entry(&volume).is_some() {
                return Ok(());
            }
        }

        let is_at_home = is_at_home(key, states, server_history);
        let present = tree(states, now, &volume);

        let last = present
            .clone()
            .or_else(|| (states.open)(&server_history.last_version(&volume)?.object));

        let after = last.map_or_else(|| was.clone(), |last| with_data_of(was, &last));

        let (need, warning) = match &present {
            Some(present) => of_present(was, present),
            None => of_deleted(&after, is_at_home, states),
        };

        self.warnings
            .extend(warning.map(|text| format!("{}: {} {text}", shown(key), shown(&volume))));

        let Some(need) = need else { return Ok(()) };

        if !is_at_home {
            return Err(of_earlier_namespace(key));
        }

        let [present, earlier]: [Option<&Entry>; 2] =
            [now, then].map(|view| view.entry(&volume).map(AsRef::as_ref));

        match (need, present) {
            (ClaimRepair::Rescue, Some(entry)) => self.rewrite(entry),
            (ClaimRepair::Volume, _) if after != *was => {
                self.rewritten
                    .insert(volume, ObjectDecision::Write(Some(after.clone())));
            }
            (ClaimRepair::Volume, _) => {
                self.effects.insert(
                    shown(&volume),
                    present.map_or(RestoreEffect::Created, |_| RestoreEffect::Updated),
                );

                self.write(&volume, present, earlier.map(|entry| &entry.object));
            }
            _ => self.write(&volume, present, present.map(|entry| &entry.object)),
        }

        self.returning.insert(key.clone(), after);
        Ok(())
    }

    /// Writes the claims of each StatefulSet that changes or goes once more, as they are. Its controller may be about to give
    /// them an owner that takes them along, and that update then fails with a conflict.
    pub(super) fn outdate_claim_updates(&mut self, states: RestoreStates<'_>) {
        let operations = self.transaction.operations.iter();
        let mut written: BTreeSet<Key> = operations.map(|one| one.key().clone()).collect();
        let sets: Vec<Key> = written
            .iter()
            .filter(|key| &*key.resource == SETS)
            .cloned()
            .collect();

        for key in sets {
            let Some(set) = tree(states, states.now, &key) else {
                continue;
            };

            for claim in states.now.list(CLAIMS, Some(&key.namespace), None) {
                let key = &claim.object.key;

                if restoration::is_claim_of(&set, &key.name) && written.insert(key.clone()) {
                    self.rewrite(claim);
                }
            }
        }
    }

    /// Gives an object a new revision, and no other content.
    fn rewrite(&mut self, entry: &Entry) {
        let unchanged = Precondition::AtRevision(entry.object.key.clone(), entry.revision);
        self.transaction.preconditions.push(unchanged);
        self.transaction
            .operations
            .push(WriteOperation::Put(entry.object.clone()));
    }

    /// Adds the volumes to the decisions, and gives their claims the sizes that they have by now.
    pub(super) fn fit_claims(
        &mut self,
        decisions: &mut BTreeMap<Key, ObjectDecision>,
        states: RestoreStates<'_>,
    ) {
        decisions.append(&mut self.rewritten);

        for (key, volume) in &self.returning {
            if let Some(ObjectDecision::Write(written)) = decisions.get_mut(key)
                && let Some(mut claim) = written.clone().or_else(|| tree(states, states.then, key))
                && provisioning::take_size(&mut claim, volume)
            {
                *written = Some(claim);
            }
        }
    }
}

/// An earlier version of a built-in volume, with the place and the size of the data that it had last. A restore of objects
/// does not take data back, and the earlier version would name the data from before a move.
fn with_data_of(was: &Value, last: &Value) -> Value {
    let mut volume = was.clone();

    let Some(place) = Dataset::of(last).filter(|_| directories::owner(last) == directories::owner(was))
    else {
        return volume;
    };

    if Dataset::of(was).as_ref() != Some(&place) {
        place.assign(&mut volume, directories::hostname(last));
    }

    if last["spec"]["capacity"] != was["spec"]["capacity"] {
        volume["spec"]["capacity"] = last["spec"]["capacity"].clone();
    }

    for name in [USED, STATUS, FORMER] {
        if let Some(value) = directories::annotation(last, name) {
            volume["metadata"]["annotations"][name] = value.into();
        }
    }

    volume
}

/// The volume that a claim was bound to.
fn volume_of(claim: &Value, states: RestoreStates<'_>) -> Option<Value> {
    let volume = tree(
        states,
        states.then,
        &Key::new(VOLUMES, "", text(&claim["spec"]["volumeName"])),
    )?;

    (volume["spec"]["claimRef"]["uid"] == claim["metadata"]["uid"]).then_some(volume)
}

/// Whether the namespace of a claim is the one that it had. A later one with that name may belong to another tenant.
pub(super) fn is_at_home(
    claim: &Key,
    RestoreStates { now, then, .. }: RestoreStates<'_>,
    server_history: &dyn ServerHistory,
) -> bool {
    let uid = |view: &View| {
        view.find("namespaces", "", &claim.namespace)
            .map(|entry| entry.object.uid.clone())
    };

    uid(now).is_none()
        || uid(now) == uid(then)
        || uid(then).is_some_and(|uid| server_history.continues(&claim.namespace, &uid))
}

/// A backup may go into another namespace only if its volume has gone there too, as after an undelete.
fn check_home(
    claim: &Key,
    was: &Value,
    states: RestoreStates<'_>,
    server_history: &dyn ServerHistory,
) -> Result<(), Failure> {
    // A tenant can write any name into a claim, so the volume must name the claim too.
    let has_it = tree(states, states.now, claim).is_some_and(|now| {
        let volume = tree(
            states,
            states.now,
            &Key::new(VOLUMES, "", text(&was["metadata"]["name"])),
        );

        now["spec"]["volumeName"] == was["metadata"]["name"]
            && volume.is_some_and(|volume| directories::claim_uid(&volume) == text(&now["metadata"]["uid"]))
    });

    if has_it || is_at_home(claim, states, server_history) {
        Ok(())
    } else {
        Err(of_earlier_namespace(claim))
    }
}

fn of_earlier_namespace(claim: &Key) -> Failure {
    refused(
        format!(
            "the data of {} belongs to an earlier namespace {}",
            shown(claim),
            claim.namespace
        ),
        "delete the namespace and restore it whole; if it was undeleted, use `kontiki undelete` for the claim",
    )
}

fn of_present(was: &Value, present: &Value) -> (Option<ClaimRepair>, Option<String>) {
    if present["spec"]["claimRef"].is_null() {
        return (Some(ClaimRepair::Binding), None);
    }

    if directories::owner(present) != directories::owner(was) {
        return (None, Some(format!("has been given to another claim; {ANEW}")));
    }

    let is_going = is_deleted_with_claim(present) && !directories::is_own(present);

    let warning = is_going
        .then(|| format!("may be deleted by its driver at any moment; if the claim becomes Lost, {ANEW}"));

    let need = match directories::claim_uid(present) == directories::claim_uid(was) {
        true if directories::goes_with_claim(present) => ClaimRepair::Rescue,
        true => ClaimRepair::Binding,
        // The claim was undeleted, and deleted again.
        false => ClaimRepair::Volume,
    };

    (Some(need), warning)
}

fn of_deleted(
    was: &Value,
    is_at_home: bool,
    states: RestoreStates<'_>,
) -> (Option<ClaimRepair>, Option<String>) {
    let has_backup = VolumeBackupStatus::of(was).last.is_some();

    let lost = |why: &str| match has_backup {
        true => (None, Some(format!("was deleted, and {why}; {FROM_BACKUP}"))),
        false => (
            None,
            Some(format!(
                "was deleted, {why}, and backups do not contain its data; {ANEW}"
            )),
        ),
    };

    let Some(place) = Dataset::of(was) else {
        if is_deleted_with_claim(was) {
            return lost("its driver has removed it");
        }

        let name = text(&was["metadata"]["name"]);
        let revision = states.then.revision();
        let step = command_line!("kontiki restore {}/{} --at rev:{}", VOLUMES, name, revision.0);

        return (
            None,
            Some(format!(
                "was deleted; if its storage still exists, restore it with: {step}"
            )),
        );
    };

    let host = directories::hostname(was);

    let Some(node) = node_of(host, states) else {
        let step = if has_backup { FROM_BACKUP } else { ANEW };

        let text =
            format!("is on the node {host}, which is not in the cluster; let that node join, or {step}");

        return (Some(ClaimRepair::Volume), Some(text));
    };

    let doubt = match directories::data(&node, was) {
        DeletedDataState::Kept => return (Some(ClaimRepair::Volume), None),
        DeletedDataState::Overwritten => return lost("another claim had it last"),
        DeletedDataState::Gone if !is_at_home => return lost("its node no longer keeps it"),
        DeletedDataState::Gone if directories::goes_with_claim(was) => "no longer has",
        DeletedDataState::Gone | DeletedDataState::Unknown => "may no longer have",
    };

    if has_backup {
        return (
            Some(ClaimRepair::Volume),
            Some(format!("{doubt} its data on the node {host}; {FROM_BACKUP}")),
        );
    }

    let name = &place.volume;

    let step = match directories::annotation(was, USED) {
        Some(_) if place.dataset_id.is_some() => format!("To continue with an empty volume, {ANEW}"),
        Some(_) => format!(
            "Copy the files to {ROOT}/{name} on that node, or continue with an empty directory: {}",
            command_line!("kubectl annotate pv {} {}-", name.as_str(), USED)
        ),
        None => "Its pods then get an empty directory; fill it from your own copy of the files".to_owned(),
    };

    (
        Some(ClaimRepair::Volume),
        Some(format!(
            "{doubt} its data on the node {host}, and backups do not contain it. {step}"
        )),
    )
}

/// The present node with this value of the host name label.
pub(super) fn node_of(host: &str, states: RestoreStates<'_>) -> Option<Value> {
    let mut nodes = states.now.list("nodes", None, None);

    (states.open)(
        &nodes
            .find(|node| node.object.label(HOSTNAME).is_some_and(|label| **label == *host))?
            .object,
    )
}

fn is_deleted_with_claim(volume: &Value) -> bool {
    volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
        && directories::annotation(volume, PROVISIONED_BY).is_some()
        && !directories::claim_uid(volume).is_empty()
}

pub(super) fn tree(states: RestoreStates<'_>, view: &View, key: &Key) -> Option<Value> {
    (states.open)(&view.entry(key)?.object)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests;
