//! Decides which volume a claim gets and what the state of both should be. Pure functions over JSON trees.
//!
//! A volume and a claim are bound when each refers to the other. The volume's reference is written first, so
//! that a claim never refers to a volume that another claim can still get.

use std::collections::BTreeSet;

use api_objects::directories::{PROVISIONED_BY, annotation};
use api_objects::provisioning::{self, SELECTED_NODE, reference, wants_data};
use api_objects::tree::{at, carry_over, map_at, remove, set, str_at, strings_at};
use controller_runtime::LabelSelector;
use json_tree::{Value, json};
use kinds::core::claims;
use values::quantity;

use super::event::{VolumeEvent, normal, warning};
use super::provision;
use crate::views::binding::COMPLETED;

/// Annotation of either: the controller chose the other side, not the author of the object.
const BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";

/// Annotations of a claim: the provisioner that is to create the volume.
const PROVISIONERS: [&str; 2] = [
    "volume.kubernetes.io/storage-provisioner",
    "volume.beta.kubernetes.io/storage-provisioner",
];

/// The next step for a claim.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum ClaimSyncAction {
    /// Bind the claim to the volume of this name.
    Bind(String),
    /// Update the claim, which gets a storage class or the name of a provisioner.
    Write(Value, Option<VolumeEvent>),
    /// The built-in provisioner provides the claim's volume on this node.
    Provision(String),
    /// The claim stays pending.
    Wait(Option<VolumeEvent>),
    /// The volume was deleted or belongs to another claim.
    Lost(VolumeEvent),
}

/// The objects that the step of a claim depends on.
pub(super) struct ClaimView<'a> {
    pub(super) volumes: &'a [&'a Value],
    pub(super) classes: &'a [Value],
    /// The names of the pods of the claim that wait for a node.
    pub(super) unscheduled: &'a [String],
}

impl ClaimView<'_> {
    fn volume(&self, name: &str) -> Option<&Value> {
        self.volumes
            .iter()
            .copied()
            .find(|volume| str_at(volume, "metadata.name") == name)
    }

    fn class(&self, name: &str) -> Option<&Value> {
        self.classes
            .iter()
            .find(|class| str_at(class, "metadata.name") == name)
    }
}

pub(super) fn claim_step(claim: &Value, objects: &ClaimView<'_>) -> ClaimSyncAction {
    let name = str_at(claim, "spec.volumeName");

    match (annotation(claim, COMPLETED).is_some(), name.is_empty()) {
        (true, _) => bound_claim(claim, objects),
        (false, true) => free_claim(claim, objects),
        (false, false) => claim_for(claim, objects.volume(name)),
    }
}

/// A claim whose binding was completed before.
fn bound_claim(claim: &Value, objects: &ClaimView<'_>) -> ClaimSyncAction {
    let name = str_at(claim, "spec.volumeName");
    let lost = |what: &str| ClaimSyncAction::Lost(warning("ClaimLost", what));

    if name.is_empty() {
        return lost("Bound claim has lost reference to PersistentVolume. Data on the volume is lost!");
    }

    let Some(volume) = objects.volume(name) else {
        return lost("Bound claim has lost its PersistentVolume. Data on the volume is lost!");
    };

    let uid = str_at(volume, "spec.claimRef.uid");

    if at(volume, "spec.claimRef").is_none() || uid == str_at(claim, "metadata.uid") {
        return ClaimSyncAction::Bind(name.to_owned());
    }

    let text = "Two claims are bound to the same volume, this one is bound incorrectly";
    ClaimSyncAction::Lost(warning("ClaimMisbound", text))
}

/// A claim whose author chose the volume.
fn claim_for(claim: &Value, volume: Option<&Value>) -> ClaimSyncAction {
    let Some(volume) = volume else {
        return ClaimSyncAction::Wait(None);
    };

    let name = str_at(volume, "metadata.name");

    if is_bound_to(volume, claim) {
        return ClaimSyncAction::Bind(name.to_owned());
    }

    if at(volume, "spec.claimRef").is_some() {
        let text = format!("volume {name:?} already bound to a different claim.");
        return ClaimSyncAction::Wait(Some(warning("FailedBinding", text)));
    }

    match mismatch(volume, claim) {
        None => ClaimSyncAction::Bind(name.to_owned()),
        Some(why) => {
            let text = format!("Cannot bind to requested volume {name:?}: {why}");
            ClaimSyncAction::Wait(Some(warning("VolumeMismatch", text)))
        }
    }
}

fn mismatch(volume: &Value, claim: &Value) -> Option<String> {
    if at(volume, "metadata.deletionTimestamp").is_some() {
        return Some(format!(
            "the volume is marked for deletion {:?}",
            str_at(volume, "metadata.name")
        ));
    }

    let reasons = [
        (
            size(volume) < claims::requested(claim),
            "requested PV is too small",
        ),
        (
            class_of(volume) != class_of(claim),
            "storageClassName does not match",
        ),
        (
            attributes_class(volume) != attributes_class(claim),
            "volumeAttributesClassName does not match",
        ),
        (mode(volume) != mode(claim), "incompatible volumeMode"),
        (!allows(volume, claim), "incompatible accessMode"),
    ];

    reasons
        .into_iter()
        .find(|(wrong, _)| *wrong)
        .map(|(_, text)| text.to_owned())
}

/// A claim that accepts any matching volume.
fn free_claim(claim: &Value, objects: &ClaimView<'_>) -> ClaimSyncAction {
    let class = objects.class(class_of(claim));

    let waits_for_pod =
        class.is_some_and(|class| str_at(class, "volumeBindingMode") == "WaitForFirstConsumer");

    if let Some(volume) = best_match(claim, objects.volumes, waits_for_pod) {
        return ClaimSyncAction::Bind(str_at(volume, "metadata.name").to_owned());
    }

    if let (None, Some(default)) = (
        claims::class(claim),
        kinds::storage::storageclass::choose_default(objects.classes),
    ) {
        let mut claim = claim.clone();

        set(
            &mut claim,
            "spec.storageClassName",
            str_at(default, "metadata.name"),
        );

        return ClaimSyncAction::Write(claim, None);
    }

    if waits_for_pod && annotation(claim, SELECTED_NODE).is_none() {
        return ClaimSyncAction::Wait(Some(match objects.unscheduled {
            [] => normal(
                "WaitForFirstConsumer",
                "waiting for first consumer to be created before binding",
            ),
            [pod] => normal(
                "WaitForPodScheduled",
                format!("waiting for pod {pod} to be scheduled"),
            ),
            pods => normal(
                "WaitForPodScheduled",
                format!("waiting for pods {} to be scheduled", pods.join(",")),
            ),
        }));
    }

    match class_of(claim) {
        "" => {
            let text = "no persistent volumes available for this claim and no storage class is set";
            ClaimSyncAction::Wait(Some(normal("FailedBinding", text)))
        }
        name => provision(claim, name, class),
    }
}

/// Writes the provisioner into the claim. The provisioner, which is an external component, creates the
/// volume.
fn provision(claim: &Value, name: &str, class: Option<&Value>) -> ClaimSyncAction {
    let failed = |text: String| ClaimSyncAction::Wait(Some(warning("ProvisioningFailed", text)));

    let Some(class) = class else {
        let fix = if name == "local-path" {
            "; `kontiki config set k3s-classes=true` adds it"
        } else {
            ""
        };

        return failed(format!("storageclass.storage.k8s.io {name:?} not found{fix}"));
    };

    if let Some(node) = provision::node_of(claim, class) {
        return match provisioning::refusal(claim, class) {
            Some(why) => failed(format!(
                "failed to provision volume with StorageClass {name:?}: {why}"
            )),
            None => ClaimSyncAction::Provision(node.to_owned()),
        };
    }

    let provisioner = str_at(class, "provisioner");

    if provisioner.starts_with("kubernetes.io/") {
        return failed(format!("no volume plugin matched name: {provisioner}"));
    }

    let note = normal(
        "ExternalProvisioning",
        format!(
            "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the system administrator. If volume creation is delayed, please verify that the provisioner is running and correctly registered."
        ),
    );

    if PROVISIONERS
        .iter()
        .all(|key| annotation(claim, key) == Some(provisioner))
    {
        return ClaimSyncAction::Wait(Some(note));
    }

    let mut claim = claim.clone();

    PROVISIONERS
        .iter()
        .for_each(|key| annotate(&mut claim, key, provisioner));

    ClaimSyncAction::Write(claim, Some(note))
}

/// The volume that refers to the claim, or else the best free one: it has the fewest access modes, and then
/// the smallest size.
fn best_match<'a>(claim: &Value, volumes: &[&'a Value], waits_for_pod: bool) -> Option<&'a Value> {
    let best = matching(claim, volumes.iter().copied(), |volume| volume)
        .into_iter()
        .next()?;

    (!waits_for_pod || is_bound_to(best, claim)).then_some(best)
}

/// The volumes that a claim can be bound to: those that refer to it, and then the free ones, best first. `tree`
/// returns the object of a volume.
pub(crate) fn matching<'a, V: ?Sized>(
    claim: &Value,
    volumes: impl Iterator<Item = &'a V>,
    tree: impl Fn(&'a V) -> &'a Value,
) -> Vec<&'a V> {
    let selector: Option<LabelSelector> =
        at(claim, "spec.selector").and_then(|selector| json_tree::from_value(selector.clone()).ok());

    let fits = |volume: &Value| {
        size(volume) >= claims::requested(claim)
            && mode(volume) == mode(claim)
            && attributes_class(volume) == attributes_class(claim)
            && at(volume, "metadata.deletionTimestamp").is_none()
            && allows(volume, claim)
    };

    let free = |volume: &Value| {
        at(volume, "spec.claimRef").is_none()
            && !wants_data(claim)
            && str_at(volume, "status.phase") == "Available"
            && class_of(volume) == class_of(claim)
            && selector
                .as_ref()
                .is_none_or(|selector| selector.matches(&labels(volume)))
    };

    let mut found: Vec<&V> = volumes
        .filter(|&volume| {
            let volume = tree(volume);
            (is_bound_to(volume, claim) || free(volume)) && fits(volume)
        })
        .collect();

    found.sort_by_cached_key(|&volume| {
        let volume = tree(volume);
        let modes = strings_at(volume, "spec.accessModes").len();
        let name = str_at(volume, "metadata.name").to_owned();
        (!is_bound_to(volume, claim), modes, size(volume), name)
    });

    found
}

fn labels(object: &Value) -> std::collections::BTreeMap<String, String> {
    let entries = map_at(object, "metadata.labels").into_iter().flatten();

    entries
        .map(|(key, value)| (key.clone(), value.as_str().unwrap_or("").to_owned()))
        .collect()
}

fn size(volume: &Value) -> kinds::quota::QuotaAmount {
    claims::capacity(volume)
}

pub(crate) fn class_of(object: &Value) -> &str {
    claims::class(object).unwrap_or("")
}

fn attributes_class(object: &Value) -> &str {
    str_at(object, "spec.volumeAttributesClassName")
}

fn mode(object: &Value) -> &str {
    at(object, "spec.volumeMode")
        .and_then(Value::as_str)
        .unwrap_or("Filesystem")
}

fn allows(volume: &Value, claim: &Value) -> bool {
    let modes: BTreeSet<&str> = strings_at(volume, "spec.accessModes").into_iter().collect();

    strings_at(claim, "spec.accessModes")
        .iter()
        .all(|mode| modes.contains(mode))
}

/// Whether the volume refers to this claim. A reference without a uid matches by name.
fn is_bound_to(volume: &Value, claim: &Value) -> bool {
    let same = |path: &str| {
        str_at(volume, &format!("spec.claimRef.{path}")) == str_at(claim, &format!("metadata.{path}"))
    };

    at(volume, "spec.claimRef").is_some()
        && same("name")
        && same("namespace")
        && (str_at(volume, "spec.claimRef.uid").is_empty() || same("uid"))
}

/// The volume with a reference to the claim. `None` if it has one.
pub(crate) fn volume_side(volume: &Value, claim: &Value) -> Option<Value> {
    let mut bound = volume.clone();

    if !is_bound_to(volume, claim) && annotation(volume, BY_CONTROLLER).is_none() {
        annotate(&mut bound, BY_CONTROLLER, "yes");
    }

    if !is_bound_to(volume, claim) || str_at(volume, "spec.claimRef.uid").is_empty() {
        set(&mut bound, "spec.claimRef", reference(claim));
    }

    (bound != *volume).then_some(bound)
}

/// The claim with a reference to the volume. `None` if it has one.
pub(super) fn claim_side(claim: &Value, volume: &Value) -> Option<Value> {
    let mut bound = claim.clone();
    let name = str_at(volume, "metadata.name");

    if str_at(claim, "spec.volumeName") != name {
        set(&mut bound, "spec.volumeName", name);

        if annotation(claim, BY_CONTROLLER).is_none() {
            annotate(&mut bound, BY_CONTROLLER, "yes");
        }
    }

    if annotation(claim, COMPLETED).is_none() {
        annotate(&mut bound, COMPLETED, "yes");
    }

    // A tool that copies the claim, such as Velero, would create one that waits for an operation which has long ended.
    if annotation(claim, provisioning::FILLED_BY).is_some()
        && let Some(annotations) = bound["metadata"]["annotations"].as_object_mut()
    {
        annotations.remove(provisioning::FILLED_BY);
    }

    (bound != *claim).then_some(bound)
}

/// The claim with the status that belongs to a phase. `None` if nothing changes.
pub(super) fn claim_status(claim: &Value, phase: &str, volume: Option<&Value>) -> Option<Value> {
    let mut wanted = claim.clone();
    let before = str_at(claim, "status.phase");
    set(&mut wanted, "status.phase", phase);

    match volume {
        None => {
            for name in ["accessModes", "capacity", "currentVolumeAttributesClassName"] {
                remove(&mut wanted, &format!("status.{name}"));
            }
        }
        Some(volume) => {
            set(
                &mut wanted,
                "status.accessModes",
                json!(strings_at(volume, "spec.accessModes")),
            );

            // The capacity of a bound claim changes only when the volume is resized.
            if before != phase {
                set(
                    &mut wanted,
                    "status.capacity",
                    at(volume, "spec.capacity").cloned().unwrap_or_default(),
                );
            }

            if before == "Pending" && phase == "Bound" && !attributes_class(volume).is_empty() {
                set(
                    &mut wanted,
                    "status.currentVolumeAttributesClassName",
                    attributes_class(volume),
                );
            }
        }
    }

    (wanted != *claim).then_some(wanted)
}

/// The size that a bound claim requests, if its volume is smaller.
pub(super) fn growth(claim: &Value) -> Option<String> {
    let wanted = str_at(claim, "spec.resources.requests.storage");
    let current = quantity::whole(str_at(claim, "status.capacity.storage"))?;
    (quantity::whole(wanted)? > current).then(|| wanted.to_owned())
}

/// The next step for a volume.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum VolumeSyncAction {
    /// Set the phase, with an event if there is one.
    Phase(&'static str, Option<VolumeEvent>),
    /// Update the volume, which no longer refers to the claim, or only by its name.
    Unbind(Value),
    /// Reconcile the claim.
    QueueClaim,
    /// The claim for which the volume is reserved has another volumeMode. The events are for the volume and the claim.
    Mismatch([VolumeEvent; 2]),
    Nothing,
}

/// `claim` is the claim that the volume refers to, if it exists.
pub(super) fn volume_step(volume: &Value, claim: Option<&Value>) -> VolumeSyncAction {
    let reference = at(volume, "spec.claimRef");
    let uid = str_at(volume, "spec.claimRef.uid");

    if reference.is_none() || uid.is_empty() {
        return VolumeSyncAction::Phase("Available", None);
    }

    let claim = claim.filter(|claim| str_at(claim, "metadata.uid") == uid);
    let name = str_at(volume, "metadata.name");

    match claim.map(|claim| (claim, str_at(claim, "spec.volumeName"))) {
        None => released(volume),
        Some((claim, "")) if mode(claim) != mode(volume) => {
            let claim = str_at(claim, "metadata.name");

            let ends = [
                format!("PersistentVolume to requested PersistentVolumeClaim {claim:?}"),
                format!("PersistentVolume {name:?} to requested PersistentVolumeClaim"),
            ];

            let event = |ends| {
                warning(
                    "VolumeMismatch",
                    format!("Cannot bind {ends} due to incompatible volumeMode."),
                )
            };

            VolumeSyncAction::Mismatch(ends.map(event))
        }
        Some((_, "")) => VolumeSyncAction::QueueClaim,
        Some((_, bound)) if bound == name => VolumeSyncAction::Phase("Bound", None),
        Some(_) if annotation(volume, PROVISIONED_BY).is_some() && policy(volume) == "Delete" => {
            released(volume)
        }
        Some(_) => VolumeSyncAction::Unbind(unbound(volume)),
    }
}

fn policy(volume: &Value) -> &str {
    str_at(volume, "spec.persistentVolumeReclaimPolicy")
}

/// The step for a volume whose claim was deleted. An external provisioner deletes the volumes that it
/// created, and those of its storage driver. Other volumes cannot be deleted or recycled, and fail if their policy requires that.
fn released(volume: &Value) -> VolumeSyncAction {
    let was = str_at(volume, "status.phase");

    if !matches!(was, "Released" | "Failed") {
        return VolumeSyncAction::Phase("Released", None);
    }

    let note = match policy(volume) {
        "Recycle" => warning("VolumeFailedRecycle", "No recycler plugin found for the volume!"),
        "Delete" if annotation(volume, PROVISIONED_BY).is_none() && at(volume, "spec.csi").is_none() => {
            let name = str_at(volume, "metadata.name");

            let text =
                format!("error getting deleter volume plugin for volume {name:?}: no volume plugin matched");

            warning("VolumeFailedDelete", text)
        }
        _ => return VolumeSyncAction::Nothing,
    };

    if was == "Failed" {
        VolumeSyncAction::Nothing
    } else {
        VolumeSyncAction::Phase("Failed", Some(note))
    }
}

fn unbound(volume: &Value) -> Value {
    let mut free = volume.clone();

    if annotation(volume, BY_CONTROLLER).is_some() {
        remove(&mut free, "spec.claimRef");

        free["metadata"]["annotations"]
            .as_object_mut()
            .map(|map| map.remove(BY_CONTROLLER));
    } else {
        remove(&mut free, "spec.claimRef.uid");
    }

    free
}

/// The volume with a phase and a message. `None` if it has the phase.
pub(super) fn volume_status(volume: &Value, phase: &str, note: Option<&VolumeEvent>) -> Option<Value> {
    if str_at(volume, "status.phase") == phase {
        return None;
    }

    let mut wanted = volume.clone();
    set(&mut wanted, "status.phase", phase);

    // The server sets the time of the change.
    carry_over(&mut wanted, volume, "status.lastPhaseTransitionTime");

    match note {
        Some(note) => set(&mut wanted, "status.message", note.message.as_str()),
        None => drop(remove(&mut wanted, "status.message")),
    }

    Some(wanted)
}

pub(crate) fn annotate(object: &mut Value, key: &str, value: &str) {
    if at(object, "metadata.annotations").is_none() {
        set(object, "metadata.annotations", json!({}));
    }

    object["metadata"]["annotations"][key] = json!(value);
}

/// Namespace and name of the claim that a volume refers to.
pub(super) fn claim_key(volume: &Value) -> Option<(String, String)> {
    let reference = at(volume, "spec.claimRef")?;

    Some((
        str_at(reference, "namespace").to_owned(),
        str_at(reference, "name").to_owned(),
    ))
}

/// Whether a claim waits for a volume.
pub(crate) fn is_waiting(claim: &Value) -> bool {
    annotation(claim, COMPLETED).is_none()
}

#[cfg(test)]
mod tests;
