//! Reads and writes the records of the pushed images of a restore. They are in the transaction of the objects, so no pod
//! starts before the name of its image has a meaning.

use std::collections::BTreeSet;
use std::path::PathBuf;

use api_objects::images::{self, PushedImageRecord};
use command::failure::Failure;
use jiff::Timestamp;
use raft_store::{Key, View};
use restore_plan::{ImageChoice, ImageStates};
use values::command_line;

use super::volumes::tree;
use super::{NAMESPACES, RestoreEncoder, RestoreStates, SelectionPlan, new_uid};

/// The images for all namespaces go back with this one, which has their records.
pub(super) const SYSTEM: &str = "kube-system";
/// The namespace in the records of those images. Its uid is empty too.
pub(super) const ALL: &str = "";

/// What exists of the images that the namespace had; with `named`, of those that this object uses. A present namespace
/// that is not known to continue the earlier one gets only images that it has owned before, as after the restore of an older uid.
pub(super) fn states(
    namespace: &str,
    named: Option<&Key>,
    is_at_home: bool,
    backup_of: &dyn Fn(&PushedImageRecord) -> Option<PathBuf>,
    states: RestoreStates<'_>,
) -> Vec<(Key, ImageStates)> {
    let uid = |view: &View| match namespace {
        ALL => Some(String::new()),
        name => view
            .find(NAMESPACES, "", name)
            .map(|entry| entry.object.uid.to_string()),
    };

    let Some(uid_then) = uid(states.then) else {
        return Vec::new();
    };

    let uid_after = uid(states.now).unwrap_or_else(|| uid_then.clone());
    let used = named.map(|key| images::named_in(&tree(states, states.then, key).unwrap_or_default()));

    let [mut then, mut now] =
        [states.then, states.now].map(|view| crate::images::records(view, namespace, states.open));

    then.retain(|(_, record)| {
        record.belongs_to(&uid_then)
            && (is_at_home || record.belongs_to(&uid_after))
            && used.as_ref().is_none_or(|used| record.is_among(used))
    });

    now.retain(|(_, record)| record.belongs_to(&uid_after));

    let described = |(key, mut then): (Key, PushedImageRecord)| {
        if !then.belongs_to(&uid_after) {
            then.pass_to(&uid_after);
        }

        let others = now.iter().map(|(_, record)| record);

        let own = now
            .iter()
            .find(|(other, _)| *other == key)
            .map(|(_, record)| record.clone());

        let noted = then.backup.clone();
        let mut image = ImageStates::new(then, own, others, noted);

        // An image that nodes keep needs no request to the destination.
        if image.nodes.is_empty() {
            image.backup = backup_of(&image.then);
        }

        (key, image)
    };

    then.into_iter().map(described).collect()
}

/// A warning for each image for all namespaces that the pods of this namespace used, and that was pushed again or removed.
/// Its restore does not take them back, because other namespaces may use them too.
pub(super) fn later_shared(namespace: &str, states: RestoreStates<'_>) -> Vec<String> {
    let [mut then, now] =
        [states.then, states.now].map(|view| crate::images::records(view, ALL, states.open));

    then.retain(|(key, earlier)| {
        !now.iter()
            .any(|(other, later)| other == key && later.image.digest == earlier.image.digest)
    });

    if then.is_empty() {
        return Vec::new();
    }

    let pods = states.then.list("pods", Some(namespace), None);

    let mut used: BTreeSet<String> = pods
        .filter_map(|entry| (states.open)(&entry.object))
        .flat_map(|pod| images::named_in(&pod))
        .collect();

    // An image of the namespace itself comes first.
    for (_, own) in crate::images::records(states.then, namespace, states.open) {
        used.remove(&own.image.name);
    }

    let restore = command_line!(
        "kontiki restore -n {} --at rev:{}",
        SYSTEM,
        states.then.revision().0
    );

    then.iter()
        .filter(|(_, record)| record.is_among(&used))
        .map(|(_, record)| {
            format!(
                "namespaces/* no longer has the image {} of that moment; it comes back with the objects of {SYSTEM}: {restore}",
                record.image.name
            )
        })
        .collect()
}

impl SelectionPlan {
    pub(super) fn write_images(
        &mut self,
        images: &[(Key, ImageChoice)],
        time: Timestamp,
        encoder: &mut RestoreEncoder<'_>,
    ) -> Result<(), Failure> {
        let states = encoder.states;

        for (key, choice) in images {
            let stored = tree(states, states.now, key);
            let wanted = choice.record_at(time);

            let Some(record) = wanted
                .filter(|record| stored.as_ref().and_then(PushedImageRecord::of).as_ref() != Some(record))
            else {
                continue;
            };

            let mut map = record.config_map(&key.name);

            let [uid, created] = ["uid", "creationTimestamp"]
                .map(|field| stored.as_ref().map(|stored| stored["metadata"][field].clone()));

            map["metadata"]["uid"] = uid.unwrap_or_else(|| new_uid().into());
            map["metadata"]["creationTimestamp"] = created.unwrap_or_else(|| format!("{time:.0}").into());

            self.write(
                key,
                states.now.entry(key).map(AsRef::as_ref),
                Some(&encoder.encode(key, map)?),
            );
        }

        Ok(())
    }
}
