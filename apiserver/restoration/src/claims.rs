//! The policies that delete the data of volumes. A backup of objects contains no files, so a claim that a controller deletes
//! afterwards is lost. The policy Retain therefore stays, and each other deletion is announced.

use std::ops::Range;

use api_objects::tree::{list_at, set, str_at};
use json_tree::Value;
use mvcc::Key;

use crate::state::{PODS, STATEFUL_SETS, VOLUMES, shown};
use crate::{ObjectDraft, RestorationObstacle, RestorationPlanner};

const WHEN_DELETED: &str = "spec.persistentVolumeClaimRetentionPolicy.whenDeleted";
const WHEN_SCALED: &str = "spec.persistentVolumeClaimRetentionPolicy.whenScaled";

/// The policies that stay `Retain`, by resource. With an earlier value, a controller could delete a volume at once.
const RETAINING: [(&str, &str); 3] = [
    (VOLUMES, "spec.persistentVolumeReclaimPolicy"),
    (STATEFUL_SETS, WHEN_DELETED),
    (STATEFUL_SETS, WHEN_SCALED),
];

/// Whether a claim has a name that this StatefulSet gives. Such claims come back with their set, whose controller would replace them
/// with empty ones.
pub fn is_claim_of(set: &Value, claim: &str) -> bool {
    list_at(set, "spec.volumeClaimTemplates").iter().any(|template| {
        let prefix = format!(
            "{}-{}-",
            str_at(template, "metadata.name"),
            str_at(set, "metadata.name")
        );

        claim
            .strip_prefix(&prefix)
            .is_some_and(|ordinal| ordinal.parse::<u32>().is_ok())
    })
}

/// The paths of the policies by which an object keeps the data of volumes.
pub(crate) fn retained<'a>(resource: &'a str, object: &'a Value) -> impl Iterator<Item = &'static str> + 'a {
    let own = RETAINING.into_iter().filter(move |(name, _)| *name == resource);

    own.map(|(_, path)| path)
        .filter(move |path| str_at(object, path) == "Retain")
}

impl RestorationPlanner<'_> {
    pub(crate) fn spare_claims(
        &mut self,
        ObjectDraft {
            key, object, present, ..
        }: &ObjectDraft<'_>,
        earlier: &Value,
    ) {
        let Some(present) = present else { return };

        if retained(&key.resource, present).any(|path| !["Retain", ""].contains(&str_at(earlier, path))) {
            self.warn(
                key,
                "had another policy, but the policy Retain is kept, because the earlier one deletes the data of volumes; change it with kubectl",
            );
        }

        if has_claims(key, present) && str_at(object, WHEN_SCALED) == "Delete" && loses_pods(present, object)
        {
            self.remark(key, "loses pods, and its policy deletes their claims");
        }
    }

    /// A set deletes a pod that it does not need, and with it the claims that it has retained so far.
    pub(crate) fn check_member(&self, key: &Key) -> Result<(), RestorationObstacle> {
        let Some((name, ordinal)) = key.name.rsplit_once('-').filter(|_| &*key.resource == PODS) else {
            return Ok(());
        };

        let owner = Key::new(STATEFUL_SETS, key.namespace.clone(), name);
        let ordinal = ordinal.parse::<u64>().ok();

        let deletes = self.after(&owner).zip(ordinal).is_some_and(|(set, ordinal)| {
            has_claims(&owner, &set)
                && str_at(&set, WHEN_SCALED) == "Delete"
                && !ordinals(&set).contains(&ordinal)
        });

        match deletes {
            true => Err(RestorationObstacle::new(
                format!("{} would delete it together with its claims", shown(&owner)),
                "scale that up instead",
            )),
            false => Ok(()),
        }
    }

    /// A set that returns adopts the pods that a later one has left behind, and deletes those that it does not need.
    pub(crate) fn spare_adopted_claims(&mut self, draft: &mut ObjectDraft<'_>) {
        let key = draft.key;

        if draft.is_continued
            || !has_claims(key, &draft.object)
            || str_at(&draft.object, WHEN_SCALED) != "Delete"
        {
            return;
        }

        let kept = ordinals(&draft.object);
        let prefix = format!("{}-", key.name);

        let has_surplus = self.request.now.objects(PODS, Some(&key.namespace)).any(|pod| {
            let ordinal = pod
                .key
                .name
                .strip_prefix(prefix.as_str())
                .and_then(|rest| rest.parse::<u64>().ok());

            pod.owners.is_empty() && ordinal.is_some_and(|ordinal| !kept.contains(&ordinal))
        });

        if has_surplus {
            set(&mut draft.object, WHEN_SCALED, "Retain");

            self.warn(
                key,
                "adopts more pods than it needs and deletes them; it gets whenScaled: Retain, because its earlier policy deletes their claims",
            );
        }
    }

    pub(crate) fn announce_lost_claims(&mut self, key: &Key) {
        let present = (&*key.resource == STATEFUL_SETS && self.goes(key)).then(|| self.request.now.get(key));

        if present
            .flatten()
            .is_some_and(|set| has_claims(key, &set) && str_at(&set, WHEN_DELETED) == "Delete")
        {
            self.warn(
                key,
                "is deleted, and its policy deletes its claims that did not exist then",
            );
        }
    }
}

fn has_claims(key: &Key, set: &Value) -> bool {
    &*key.resource == STATEFUL_SETS && !list_at(set, "spec.volumeClaimTemplates").is_empty()
}

/// Pods of an unfinished scale-down count too.
fn loses_pods(present: &Value, earlier: &Value) -> bool {
    let mut own = ordinals(present);
    let kept = ordinals(earlier);

    own.end = own
        .end
        .max(own.start + present["status"]["replicas"].as_u64().unwrap_or(0));

    !own.is_empty() && (own.start < kept.start || own.end > kept.end)
}

pub(crate) fn ordinals(set: &Value) -> Range<u64> {
    let start = set["spec"]["ordinals"]["start"].as_u64().unwrap_or(0);
    start..start + set["spec"]["replicas"].as_u64().unwrap_or(1)
}
