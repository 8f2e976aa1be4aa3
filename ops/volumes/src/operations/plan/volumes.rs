//! Finds the built-in volumes of claims and of nodes.

use std::collections::BTreeMap;

use api_objects::datasets::Dataset;
use api_objects::directories::{self, PROVISIONER, replicating_owner};
use api_objects::tree::{list_at, str_at};
use json_tree::Value;

use crate::operations::objects::{self, CLAIMS, CLASSES, ObjectLookup, VOLUMES};
use crate::operations::record::DatasetPlacement;

/// The names of the claims whose built-in volumes are on a host, or on any, by namespace. Ephemeral ones are left out.
pub fn claims_on(objects: &dyn ObjectLookup, host: Option<&str>) -> BTreeMap<String, Vec<String>> {
    let mut found = BTreeMap::<String, Vec<String>>::new();

    for volume in objects.list(VOLUMES, "", host.unwrap_or(PROVISIONER)) {
        let is_there =
            Dataset::of(&volume).is_some() && host.is_none_or(|host| directories::hostname(&volume) == host);

        let namespace = str_at(&volume, "spec.claimRef.namespace");
        let name = str_at(&volume, "spec.claimRef.name");
        let is_its = |claim: &Value| is_bound(claim, &volume) && !goes_with_pod(claim);

        if is_there && objects.get(CLAIMS, namespace, name).as_ref().is_some_and(is_its) {
            found
                .entry(namespace.to_owned())
                .or_default()
                .push(name.to_owned());
        }
    }

    found
}

/// A volume of a host that [`claims_on`] leaves out.
#[derive(Debug)]
pub struct SkippedVolume {
    /// The name of the volume, why it is left behind, and the next step for the user.
    pub text: String,
    /// Whether its data stays after a drain of the node.
    pub is_lasting: bool,
}

/// The volumes that are tied to a host, and that no operation can take from it.
pub fn left_on(objects: &dyn ObjectLookup, host: &str) -> Vec<SkippedVolume> {
    let left = |volume: &Value| {
        let [namespace, name] =
            ["spec.claimRef.namespace", "spec.claimRef.name"].map(|path| str_at(volume, path));

        let (why, is_lasting) = match objects
            .get(CLAIMS, namespace, name)
            .filter(|claim| is_bound(claim, volume))
        {
            Some(claim) if goes_with_pod(&claim) => ("it is ephemeral, and ends with its pod", false),
            _ if Dataset::of(volume).is_none() => (
                "it is no built-in volume; use the tools of its storage driver",
                true,
            ),
            Some(_) => return None,
            None if directories::goes_with_claim(volume) && str_at(volume, "status.phase") == "Released" => {
                ("it is being deleted", false)
            }
            None => (
                "no claim is bound to it; undelete its claim or bind another, and repeat the command",
                true,
            ),
        };

        Some(SkippedVolume {
            text: format!("{VOLUMES}/{} stays on {host}: {why}", objects::name(volume)),
            is_lasting,
        })
    };

    objects
        .list(VOLUMES, "", host)
        .iter()
        .filter(|volume| directories::hostname(volume) == host)
        .filter_map(left)
        .collect()
}

/// Removes the claims of a lost host whose [`replicating_owner`] has volumes on other hosts, and describes them. Its
/// other instances have newer data than a backup, and the only nodes left for the recovered one often have such an instance.
pub fn leave_replicas(
    objects: &dyn ObjectLookup,
    host: &str,
    claims: &mut BTreeMap<String, Vec<String>>,
) -> Vec<SkippedVolume> {
    let mut left = Vec::new();

    for (namespace, names) in claims.iter_mut() {
        names.retain(|name| {
            let Some(owner) = objects.get(CLAIMS, namespace, name).as_ref().and_then(replicating_owner).cloned() else { return true };

            let is_sibling = |claim: &Value| {
                replicating_owner(claim).is_some_and(|other| other["uid"] == owner["uid"])
                    && bound(objects, namespace, objects::name(claim)).is_some_and(|volume| directories::hostname(&volume) != host)
            };

            let is_replica = objects.list(CLAIMS, namespace, str_at(&owner, "uid")).iter().any(is_sibling);

            left.extend(is_replica.then(|| SkippedVolume {
                text: format!(
                    "{namespace}/{name} stays on {host}: its {} {} has volumes on other nodes, and may have newer data there; \
                    to recover it from its backup anyway, add --to NODE",
                    str_at(&owner, "kind"),
                    str_at(&owner, "name")
                ),
                is_lasting: false,
            }));

            !is_replica
        });
    }

    claims.retain(|_, names| !names.is_empty());
    left
}

/// Whether a claim is deleted together with a pod. Any pod among its owners counts, not only the controller of an ephemeral
/// volume, because an operation deletes the pods of its claims.
pub(super) fn goes_with_pod(claim: &Value) -> bool {
    list_at(claim, "metadata.ownerReferences")
        .iter()
        .any(|owner| owner["kind"] == "Pod")
}

/// The built-in volume that the claim with this name is bound to.
pub(crate) fn bound(objects: &dyn ObjectLookup, namespace: &str, name: &str) -> Option<Value> {
    let claim = objects.get(CLAIMS, namespace, name)?;
    let volume = objects.get(VOLUMES, "", str_at(&claim, "spec.volumeName"))?;
    (is_bound(&claim, &volume) && Dataset::of(&volume).is_some()).then_some(volume)
}

fn is_bound(claim: &Value, volume: &Value) -> bool {
    directories::claim_uid(volume) == objects::uid(claim)
        && str_at(claim, "spec.volumeName") == objects::name(volume)
}

/// Whether a volume names this dataset.
pub(super) fn names(volume: &Value, location: &DatasetPlacement) -> bool {
    directories::hostname(volume) == location.host
        && Dataset::of(volume).is_some_and(|place| place.dataset_id == location.dataset_id)
}

/// The class of a claim or of a volume.
pub(super) fn class(objects: &dyn ObjectLookup, object: &Value) -> Option<Value> {
    objects.get(CLASSES, "", str_at(object, "spec.storageClassName"))
}

/// The size that a claim asks for.
pub(super) fn requested(claim: &Value) -> u64 {
    let size = values::quantity::whole(str_at(claim, "spec.resources.requests.storage"));
    size.and_then(|size| u64::try_from(size).ok()).unwrap_or(0)
}

/// A size for a message, rounded up.
pub(super) fn size(bytes: u64) -> String {
    match bytes.div_ceil(1 << 20) {
        mebibytes @ 0..10_240 => format!("{mebibytes}Mi"),
        mebibytes => format!("{}Gi", mebibytes.div_ceil(1 << 10)),
    }
}
