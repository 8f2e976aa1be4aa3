//! The volumes of the built-in provisioner, which are directories of a node. The controller, the node agent, undelete and
//! restore communicate through the annotations of this module.
//!
//! A volume is deleted in these steps. Until the last one, a new claim or another policy brings the directory back.
//!
//! 1. The controller marks the volume with [`RELEASED`], lists it in [`UNUSED`] of its node, and marks it with [`RECLAIMING`].
//! 2. The node reads the volume, renames the directory, and moves the name from [`UNUSED`] to [`KEPT`].
//! 3. The controller deletes the volume object.
//! 4. The node removes the files when the time in [`SETTING`] has passed and the server confirms that no such volume exists.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};
use json_tree::Value;

use crate::tree::{list_at, set, str_at};

/// Name of the provisioner in storage classes.
pub const PROVISIONER: &str = "kontiki.local/directory";
/// Annotation of a volume: the provisioner that created it.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// Directory of the volumes on each node.
pub const ROOT: &str = "/var/lib/kontiki/volumes";
/// The label that ties a volume to its node.
pub const HOSTNAME: &str = "kubernetes.io/hostname";
/// The setting of the cluster that says how long nodes keep deleted data, and its default.
pub const SETTING: (&str, &str) = ("deleted-volumes-age", "1d");

/// Annotation of a Node: the volumes to set aside, separated by commas.
pub const UNUSED: &str = "kontiki.local/unused-volumes";
/// Annotation of a Node: the deleted volumes whose data it has, as [`listing`] writes them.
pub const KEPT: &str = "kontiki.local/deleted-volumes";
/// Annotation of a volume, `NODE/UID`: the claim with this uid is gone. That node may set the data aside.
pub const RELEASED: &str = "kontiki.local/released";
/// Annotation of a volume: the uid of the Node object that was told. Volumes of earlier releases may have `yes`.
pub const RECLAIMING: &str = "kontiki.local/reclaiming";
/// Annotation of a volume: a pod has run with it, so a missing directory means lost data.
pub const USED: &str = "kontiki.local/used";
/// Annotation of a volume, `FIRST/LAST`: the claim with the uid `LAST` is that with the uid `FIRST`, or its undeleted form.
const OWNER: &str = "kontiki.local/owner";

/// Volumes in [`KEPT`]. They add about 8 KiB to the Node object.
const LISTED_MAX: usize = 200;
/// The last item of [`KEPT`] if the node has more.
const MORE: &str = "...";
/// Two of these and a number fit into the name of a file.
const WORD_BYTES_MAX: usize = 100;

/// The state of the data of a deleted volume, according to its Node object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeletedDataState {
    /// The node has it.
    Kept,
    /// The node has removed it, or never had it.
    Gone,
    /// The node has data that a later claim has written.
    Overwritten,
    /// The node has more deleted volumes than it lists.
    Unknown,
}

/// An annotation of an object.
pub fn annotation<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object["metadata"]["annotations"][key].as_str()
}

/// Whether this provisioner created the volume.
pub fn is_own(volume: &Value) -> bool {
    annotation(volume, PROVISIONED_BY) == Some(PROVISIONER)
}

/// Whether a text can be a part of the name of a file in [`ROOT`].
pub fn is_plain(text: &str) -> bool {
    (1..=WORD_BYTES_MAX).contains(&text.len())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
}

/// Whether this can be the name of a volume's directory.
pub fn is_name(name: &str) -> bool {
    name.starts_with("pvc-") && is_plain(name)
}

/// The name of the directory in [`ROOT`] of a volume of the type hostPath. `datasets::Dataset::of` accepts all built-in volumes.
pub fn directory(volume: &Value) -> Option<&str> {
    let name = str_at(volume, "metadata.name");
    let is_there = str_at(volume, "spec.hostPath.path") == format!("{ROOT}/{name}");
    (is_own(volume) && is_name(name) && is_there).then_some(name)
}

/// Value of the host name label of a volume's node.
pub fn hostname(volume: &Value) -> &str {
    let value = "/spec/nodeAffinity/required/nodeSelectorTerms/0/matchExpressions/0/values/0";
    volume.pointer(value).and_then(Value::as_str).unwrap_or("")
}

/// The uid of the volume's claim. It is empty while the volume is free or only reserved.
pub fn claim_uid(volume: &Value) -> &str {
    str_at(volume, "spec.claimRef.uid")
}

/// The reference to the controller of a claim, if that is known to keep the same data on each of its nodes. The claims of other
/// operators may be shards, or different parts of one application.
pub fn replicating_owner(claim: &Value) -> Option<&Value> {
    list_at(claim, "metadata.ownerReferences").iter().find(|owner| {
        owner["controller"] == true && str_at(owner, "apiVersion").starts_with("postgresql.cnpg.io/")
    })
}

/// Whether deleting the present claim deletes the data.
pub fn goes_with_claim(volume: &Value) -> bool {
    is_own(volume)
        && !claim_uid(volume).is_empty()
        && str_at(volume, "spec.persistentVolumeReclaimPolicy") == "Delete"
}

/// Whether the controller has begun to delete the volume, for the present claim or an earlier one.
pub fn is_marked(volume: &Value) -> bool {
    [RELEASED, RECLAIMING]
        .iter()
        .any(|key| annotation(volume, key).is_some())
}

/// Removes the annotations [`RELEASED`] and [`RECLAIMING`].
pub fn unmark(volume: &mut Value) {
    if let Some(all) = volume
        .pointer_mut("/metadata/annotations")
        .and_then(Value::as_object_mut)
    {
        all.retain(|key, _| key != RELEASED && key != RECLAIMING);
    }
}

/// The value of [`RELEASED`].
pub fn release(volume: &Value, node: &str) -> String {
    format!("{node}/{}", claim_uid(volume))
}

/// Whether the node may set the data aside: the policy is Delete now, and the claim that is gone is the present one.
pub fn is_released(volume: &Value, node: &str) -> bool {
    let by_earlier_version =
        || annotation(volume, RECLAIMING) == Some("yes") && str_at(volume, "status.phase") == "Released";

    goes_with_claim(volume)
        && annotation(volume, RELEASED).map_or_else(by_earlier_version, |mark| mark == release(volume, node))
}

/// Identifies the claim that the data belongs to: its uid, or the uid that it had before it was first undeleted.
pub fn owner(volume: &Value) -> &str {
    let present = claim_uid(volume);

    recorded_owner(volume)
        .filter(|(_, last)| *last == present)
        .map_or(present, |(first, _)| first)
}

fn recorded_owner(volume: &Value) -> Option<(&str, &str)> {
    annotation(volume, OWNER)?.split_once('/')
}

/// Records the owner, and that the claim with this uid continues it.
pub fn record_owner(volume: &mut Value, uid: &str) {
    let value = format!("{}/{uid}", owner(volume));
    volume["metadata"]["annotations"][OWNER] = value.into();
}

/// Binds a volume to the undeleted form of its claim.
pub fn pass_on(volume: &mut Value, uid: &str) {
    record_owner(volume, uid);
    set(volume, "spec.claimRef.uid", uid);
    crate::tree::remove(volume, "spec.claimRef.resourceVersion");
}

/// Whether the volume may have the deleted data of an owner. It may if it has been given to another claim together with that
/// data, but not if it is a restored version from before the owner had it.
pub fn may_have(volume: &Value, data_of: &str) -> bool {
    owner(volume) == data_of || recorded_owner(volume).is_some_and(|(first, _)| first == data_of)
}

/// The value of [`KEPT`] for pairs of name and owner, the newest first. The name of most volumes contains their owner.
pub fn listing<'a>(kept: impl Iterator<Item = (&'a str, &'a str)>) -> Option<String> {
    let item = |(name, owner): (&str, &str)| match name.strip_prefix("pvc-") == Some(owner) {
        true => name.to_owned(),
        false => format!("{name}/{owner}"),
    };

    let mut items: Vec<String> = kept.take(LISTED_MAX + 1).map(item).collect();

    if let Some(last) = items.get_mut(LISTED_MAX) {
        MORE.clone_into(last);
    }

    (!items.is_empty()).then(|| items.join(","))
}

/// Returns whether a node still has the data of a deleted volume.
pub fn data(node: &Value, volume: &Value) -> DeletedDataState {
    let listed = annotation(node, KEPT).unwrap_or("");
    let name = str_at(volume, "metadata.name");

    let pairs = listed
        .split(',')
        .filter_map(|item| item.split_once('/').or(Some(item).zip(item.strip_prefix("pvc-"))));

    let owners: Vec<&str> = pairs
        .filter(|(listed, _)| *listed == name)
        .map(|(_, owner)| owner)
        .collect();

    match owners.iter().any(|owner| may_have(volume, owner)) {
        true => DeletedDataState::Kept,
        false if !owners.is_empty() => DeletedDataState::Overwritten,
        false if listed.ends_with(MORE) => DeletedDataState::Unknown,
        false => DeletedDataState::Gone,
    }
}

/// Reads a value of [`SETTING`].
pub fn age(text: &str) -> Option<Duration> {
    let span = if text.trim() == "0" {
        Span::new()
    } else {
        text.trim().parse().ok()?
    };

    span.to_duration(SpanRelativeTo::days_are_24_hours())
        .ok()?
        .try_into()
        .ok()
}
