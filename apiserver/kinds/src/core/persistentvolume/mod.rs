//! PersistentVolumes.
//!
//! Upstream: `pkg/registry/core/persistentvolume`, `pkg/apis/core/validation`.

mod sources;
pub(crate) mod spec;

use json_tree::{Value, json};

use super::claims::{self, BETA_CLASS};
use super::pod::defaults::{round_quantities, volumes};
use super::pod::internal;
use super::pod::validate::scheduling::has_invalid_node_value;
use super::pod::{diff, warnings};
use crate::columns::{self, TableColumn};
use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::meta::{self, annotation};
use crate::names::subdomain_rule;
use crate::tree::{at, at_mut, carry_over, list_at, list_at_mut, same, same_at, set, set_default, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource};

/// The object that contains the spec of a volume.
#[derive(Debug, Clone, Copy)]
pub(crate) enum VolumeSpecOwner<'a> {
    /// A PersistentVolume.
    Volume {
        name: &'a str,
        /// Accept any text as a value in the node affinity, because the stored volume already contains an
        /// invalid value.
        any_values: bool,
    },
    /// A VolumeAttachment, whose inline spec may only contain the CSI source and a few other fields.
    Inline,
}

const MOUNT_OPTIONS: &str = "volume.beta.kubernetes.io/mount-options";

/// Deprecated annotations that a field has replaced.
const OLD_ANNOTATIONS: [(&str, &str); 2] = [
    (
        BETA_CLASS,
        r#"deprecated since v1.8; use "storageClassName" attribute instead"#,
    ),
    (
        MOUNT_OPTIONS,
        r#"deprecated since v1.31; use "mountOptions" attribute instead"#,
    ),
];

/// Deprecated volume types: the JSON name, the name in the warning, and the text.
const OLD_SOURCES: [(&str, &str, &str); 6] = [
    (
        "cephfs",
        "cephfs",
        "deprecated in v1.28, non-functional in v1.31+",
    ),
    (
        "photonPersistentDisk",
        "photonPersistentDisk",
        "deprecated in v1.11, non-functional in v1.16+",
    ),
    (
        "scaleIO",
        "scaleIO",
        "deprecated in v1.16, non-functional in v1.22+",
    ),
    (
        "storageos",
        "storageOS",
        "deprecated in v1.22, non-functional in v1.25+",
    ),
    (
        "glusterfs",
        "glusterfs",
        "deprecated in v1.25, non-functional in v1.26+",
    ),
    ("rbd", "rbd", "deprecated in v1.28, non-functional in v1.31+"),
];

const OLD_RECYCLE: &str = "spec.persistentVolumeReclaimPolicy: The Recycle reclaim policy is deprecated. Instead, the recommended approach is to use dynamic provisioning.";

/// Volume types that support the annotation with mount options.
const MOUNTED: [&str; 13] = [
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "glusterfs",
    "nfs",
    "rbd",
    "quobyte",
    "iscsi",
    "cinder",
    "cephfs",
    "azureFile",
    "vsphereVolume",
    "azureDisk",
    "photonPersistentDisk",
];

/// Deprecated node labels and their current names, which an update may use instead in a volume's affinity.
const RENAMED_LABELS: [(&str, &str); 5] = [
    (
        "failure-domain.beta.kubernetes.io/zone",
        "topology.kubernetes.io/zone",
    ),
    (
        "failure-domain.beta.kubernetes.io/region",
        "topology.kubernetes.io/region",
    ),
    ("beta.kubernetes.io/os", "kubernetes.io/os"),
    ("beta.kubernetes.io/arch", "kubernetes.io/arch"),
    (
        "beta.kubernetes.io/instance-type",
        "node.kubernetes.io/instance-type",
    ),
];

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Capacity", "Size of the volume."),
    TableColumn::text("Access Modes", "Access modes that the volume supports."),
    TableColumn::text(
        "Reclaim Policy",
        "What happens to the volume when its claim is deleted.",
    ),
    TableColumn::text(
        "Status",
        "Phase of the volume, such as Available, Bound or Released.",
    ),
    TableColumn::text("Claim", "Claim that the volume is bound to."),
    TableColumn::text("StorageClass", "Storage class of the volume."),
    TableColumn::text(
        "VolumeAttributesClass",
        "Class of the volume's mutable parameters.",
    ),
    TableColumn::text("Reason", "Reason for the phase."),
    TableColumn::AGE,
    TableColumn::text("VolumeMode", "Whether the volume is a file system or a device.").wide(),
];

pub(super) struct PersistentVolumeStrategy;

impl Strategy for PersistentVolumeStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("", "v1", "persistentvolumes")
    }

    fn default(&self, obj: &mut Value) {
        if str_at(obj, "status.phase").is_empty() {
            set(obj, "status.phase", "Pending");
        }

        if str_at(obj, "spec.persistentVolumeReclaimPolicy").is_empty() {
            set(obj, "spec.persistentVolumeReclaimPolicy", "Retain");
        }

        set_default(obj, "spec.volumeMode", "Filesystem");

        if let Some(capacity) = at_mut(obj, "spec.capacity") {
            round_quantities(capacity);
        }

        if let Some(spec) = at_mut(obj, "spec") {
            volumes::persistent(spec);
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        set(obj, "status", json!({"phase": "Pending"}));
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Value, old: &Value) {
        carry_over(
            new,
            old,
            if sub == Subresource::Status {
                "spec"
            } else {
                "status"
            },
        );
    }

    fn stamp(&self, sub: Subresource, new: &mut Value, old: Option<&Value>, now: &str) {
        const TIME: &str = "status.lastPhaseTransitionTime";

        let Some(old) = old else {
            return set(new, TIME, now);
        };

        if sub != Subresource::Status {
            return;
        }

        let changed = str_at(new, "status.phase") != str_at(old, "status.phase");

        match at(new, TIME) {
            None if !changed => carry_over(new, old, TIME),
            time if changed && (time.is_none() || time == at(old, TIME)) => set(new, TIME, now),
            _ => {}
        }
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta_and_spec(obj, false);
        errors.extend(mount_options(obj));
        errors
    }

    fn validate_update(&self, sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        if sub == Subresource::Status {
            return meta::validate_update(new, old);
        }

        let any_values = has_invalid_node_value(old, "spec.nodeAffinity.required");
        let mut errors = meta_and_spec(new, any_values);
        errors.extend(mount_options(new));
        errors.extend(meta_and_spec(new, any_values));
        errors.extend(fixed_source(new, old));

        if !same_at(new, old, "spec.volumeMode") {
            let path = FieldPath::new("volumeMode");
            errors.push(field::invalid(&path, at(new, "spec.volumeMode"), meta::IMMUTABLE));
        }

        errors.extend(fixed_affinity(new, old));
        let class = "spec.volumeAttributesClassName";

        if at(old, class).is_some() && at(new, class).is_none() {
            errors.push(field::forbidden(
                &FieldPath::new(class),
                "update from non-nil value to nil is forbidden",
            ));
        }

        errors
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let annotations = FieldPath::new("metadata.annotations");

        let mut warnings: Vec<String> = OLD_ANNOTATIONS
            .iter()
            .filter(|(name, _)| annotation(new, name).is_some())
            .map(|(name, text)| format!("{}: {text}", annotations.key(name)))
            .collect();

        if str_at(new, "spec.persistentVolumeReclaimPolicy") == "Recycle" {
            warnings.push(OLD_RECYCLE.to_owned());
        }

        let terms = "spec.nodeAffinity.required.nodeSelectorTerms";
        let path = FieldPath::new(terms);

        for (index, term) in list_at(new, terms).iter().enumerate() {
            warnings.extend(warnings::node_term(term, false, &path.index(index)));
        }

        let old = OLD_SOURCES
            .iter()
            .filter(|(name, ..)| at(new, &format!("spec.{name}")).is_some());

        warnings.extend(old.map(|(_, printed, text)| format!("spec.{printed}: {text}")));
        warnings
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        let claim = at(obj, "spec.claimRef").map_or_else(String::new, |claim| {
            format!("{}/{}", str_at(claim, "namespace"), str_at(claim, "name"))
        });

        vec![
            columns::name(obj),
            json!(claims::storage(obj, "spec.capacity").to_string()),
            json!(claims::short_modes(obj, "spec.accessModes")),
            json!(str_at(obj, "spec.persistentVolumeReclaimPolicy")),
            json!(claims::phase(obj)),
            json!(claim),
            json!(claims::class(obj).unwrap_or("")),
            json!(claims::or_unset(obj, "spec.volumeAttributesClassName")),
            json!(str_at(obj, "status.reason")),
            columns::age(obj, now),
            json!(claims::or_unset(obj, "spec.volumeMode")),
        ]
    }

    fn returns_deleted_object(&self) -> bool {
        true
    }
}

fn meta_and_spec(obj: &Value, any_values: bool) -> FieldErrors {
    let mut errors = meta::validate(obj, false, subdomain_rule);

    let owner = VolumeSpecOwner::Volume {
        name: str_at(obj, "metadata.name"),
        any_values,
    };

    let null = Value::Null;

    errors.extend(spec::validate(
        at(obj, "spec").unwrap_or(&null),
        owner,
        &FieldPath::new("spec"),
    ));

    errors
}

fn mount_options(obj: &Value) -> Option<FieldError> {
    annotation(obj, MOUNT_OPTIONS)?;

    let mounted = MOUNTED
        .iter()
        .any(|name| at(obj, &format!("spec.{name}")).is_some());

    let path = FieldPath::new("metadata.annotations");
    let path = path.child(MOUNT_OPTIONS);
    (!mounted).then(|| field::forbidden(&path, "may not specify mount options for this volume type"))
}

/// The source of a volume is immutable, except that a missing secret for expanding the volume can be added.
fn fixed_source(new: &Value, old: &Value) -> Option<FieldError> {
    const SECRET: &str = "csi.controllerExpandSecretRef";
    let mut new = sources::of(new);
    let old = sources::of(old);

    if at(&old, "csi").is_some() && at(&old, SECRET).is_none() {
        crate::tree::remove(&mut new, SECRET);
    }

    if same(Some(&new), Some(&old)) {
        return None;
    }

    let pretty = |source| internal::pretty("PersistentVolumeSource", source);
    let path = FieldPath::new("spec.persistentvolumesource");
    let diff = diff::unified(&pretty(&old), &pretty(&new));

    Some(field::forbidden(
        &path,
        format!("{path} is immutable after creation\n{diff}"),
    ))
}

/// The node affinity is immutable once it is set, except that deprecated label names can be replaced by the
/// current ones.
fn fixed_affinity(new: &Value, old: &Value) -> Option<FieldError> {
    let mut before = at(old, "spec.nodeAffinity")?.clone();
    let now = at(new, "spec.nodeAffinity");
    let newer = |now: Option<&Value>| now.cloned().unwrap_or_default();
    let terms = "required.nodeSelectorTerms";

    for (before, now) in list_at_mut(&mut before, terms)
        .iter_mut()
        .zip(list_at(&newer(now), terms))
    {
        let expressions = list_at_mut(before, "matchExpressions").iter_mut();

        for (before, now) in expressions.zip(list_at(now, "matchExpressions")) {
            let renamed = (str_at(before, "key"), str_at(now, "key"));

            // As upstream, an empty key is accepted as the new name of any label that was not renamed.
            if renamed.1.is_empty() || RENAMED_LABELS.contains(&renamed) {
                carry_over(before, now, "key");
            }
        }
    }

    let text = format!("{}, except for updating from beta label to GA", meta::IMMUTABLE);
    let value = || internal::bad_value("*VolumeNodeAffinity", now);
    (!same(now, Some(&before))).then(|| field::invalid(&FieldPath::new("nodeAffinity"), value(), text))
}
