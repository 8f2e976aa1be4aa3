//! StorageClasses: the provisioner of volumes and its parameters, and the choice of the default class.
//!
//! Upstream: `pkg/registry/storage/storageclass`, `pkg/apis/storage/validation`.

use std::collections::{BTreeMap, BTreeSet};

use json_tree::{Value, json};

use super::parameters::{self, EmptyParameters};
use crate::columns::{self, TableColumn};
use crate::core::pod::warnings::old_node_label;
use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::meta::{self, validate_immutable, validate_label_name};
use crate::names::subdomain_rule;
use crate::tree::{at, bool_at, list_at, set_default, str_at, strings_at};
use crate::{ResourceDescriptor, Strategy, Subresource};

/// Annotations that mark the default class, the current one first.
const DEFAULT_ANNOTATIONS: [&str; 2] = [
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
];

/// The name under which default classes are indexed with the value `true`.
pub const IS_DEFAULT: &str = "isDefault";

/// The immutable fields.
const FIXED: [&str; 4] = ["parameters", "provisioner", "reclaimPolicy", "volumeBindingMode"];

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Provisioner", "Driver that provisions the volumes."),
    TableColumn::text(
        "ReclaimPolicy",
        "What happens to a volume when its claim is deleted.",
    ),
    TableColumn::text("VolumeBindingMode", "When a claim is bound to a volume."),
    TableColumn::text("AllowVolumeExpansion", "Whether claims can be expanded."),
    TableColumn::AGE,
];

pub(super) struct StorageClassStrategy;

impl Strategy for StorageClassStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("storage.k8s.io", "v1", "storageclasses")
    }

    fn default(&self, obj: &mut Value) {
        set_default(obj, "reclaimPolicy", "Delete");
        set_default(obj, "volumeBindingMode", "Immediate");
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, false, subdomain_rule);

        errors.extend(parameters::provisioner(
            str_at(obj, "provisioner"),
            &FieldPath::new("provisioner"),
        ));

        errors.extend(parameters::validate(obj, EmptyParameters::Allowed));
        let policy = str_at(obj, "reclaimPolicy");

        if !matches!(policy, "" | "Delete" | "Retain") {
            errors.push(field::not_supported(
                &FieldPath::new("reclaimPolicy"),
                policy,
                &["Delete", "Retain"],
            ));
        }

        errors.extend(binding_mode(obj));
        errors.extend(allowed_topologies(obj));
        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = self.validate(new);
        errors.extend(meta::validate_update(new, old));
        errors.extend(FIXED.iter().filter_map(|name| validate_immutable(new, old, name)));
        errors
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let mut warnings = Vec::new();

        for (index, term) in list_at(new, "allowedTopologies").iter().enumerate() {
            let path = FieldPath::new("allowedTopologies");
            let path = path.index(index);
            let path = path.child("matchLabelExpressions");

            for (index, expression) in list_at(term, "matchLabelExpressions").iter().enumerate() {
                if let Some(text) = old_node_label(str_at(expression, "key")) {
                    warnings.push(format!("{}: {text}", path.index(index).child("key")));
                }
            }
        }

        warnings
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        let mark = if is_default(obj) { " (default)" } else { "" };

        let or = |name: &str, default: &'static str| match at(obj, name) {
            Some(value) => value.clone(),
            None => json!(default),
        };

        vec![
            json!(format!("{}{mark}", str_at(obj, "metadata.name"))),
            json!(str_at(obj, "provisioner")),
            or("reclaimPolicy", "Delete"),
            or("volumeBindingMode", "Immediate"),
            json!(bool_at(obj, "allowVolumeExpansion").unwrap_or(false)),
            columns::age(obj, now),
        ]
    }

    fn attributes(&self, obj: &Value) -> Vec<(&'static str, String)> {
        if is_default(obj) {
            vec![(IS_DEFAULT, "true".to_owned())]
        } else {
            Vec::new()
        }
    }

    fn returns_deleted_object(&self) -> bool {
        true
    }
}

/// Whether this is the default class for claims.
pub fn is_default(class: &Value) -> bool {
    DEFAULT_ANNOTATIONS
        .iter()
        .any(|name| meta::annotation(class, name) == Some("true"))
}

/// Chooses the newest default class. If several have the same age, the first by name is chosen.
pub fn choose_default(classes: &[Value]) -> Option<&Value> {
    let age = |class: &&Value| {
        let created = str_at(class, "metadata.creationTimestamp").to_owned();

        (
            std::cmp::Reverse(created),
            str_at(class, "metadata.name").to_owned(),
        )
    };

    classes.iter().filter(|class| is_default(class)).min_by_key(age)
}

fn binding_mode(obj: &Value) -> Option<FieldError> {
    let path = FieldPath::new("volumeBindingMode");

    match at(obj, "volumeBindingMode").and_then(Value::as_str) {
        None => Some(field::required(&path, "")),
        Some("Immediate" | "WaitForFirstConsumer") => None,
        Some(mode) => Some(field::not_supported(
            &path,
            mode,
            &["Immediate", "WaitForFirstConsumer"],
        )),
    }
}

/// The allowed values for each key of a term.
type AllowedValues<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Maximum number of errors about duplicate terms. It would otherwise grow with the square of the number of
/// terms, and a request body of 3 MiB can contain a million of them.
const REPEATS_MAX: usize = 10_000;

fn allowed_topologies(obj: &Value) -> FieldErrors {
    let terms = list_at(obj, "allowedTopologies");

    // Upstream compares each term with as many additional empty terms as there are terms, so a term without
    // expressions has that many duplicates.
    let mut seen: BTreeMap<AllowedValues<'_>, usize> = BTreeMap::from([(AllowedValues::new(), terms.len())]);
    let mut left = REPEATS_MAX;
    let mut errors = FieldErrors::new();

    for (index, term) in terms.iter().enumerate() {
        let path = FieldPath::new("allowedTopologies");
        let path = path.index(index);
        let path = path.child("matchLabelExpressions");
        let (allowed, own) = topology_term(term, &path);
        errors.extend(own);
        let times = seen.entry(allowed).or_default();
        let count = left.min(*times);
        errors.extend((0..count).map(|_| field::duplicate(&path, "")));
        left -= count;
        *times += 1;
    }

    errors
}

fn topology_term<'a>(term: &'a Value, path: &FieldPath) -> (AllowedValues<'a>, FieldErrors) {
    let mut allowed = AllowedValues::new();
    let mut errors = FieldErrors::new();

    for (index, expression) in list_at(term, "matchLabelExpressions").iter().enumerate() {
        let path = path.index(index);
        let key = str_at(expression, "key");
        let listed = strings_at(expression, "values");
        let mut values = BTreeSet::new();

        if listed.is_empty() {
            errors.push(field::required(&path.child("values"), ""));
        }

        for (index, value) in listed.into_iter().enumerate() {
            if !values.insert(value) {
                errors.push(field::duplicate(&path.child("values").index(index), value));
            }
        }

        errors.extend(validate_label_name(key, &path.child("key")));

        if allowed.insert(key, values).is_some() {
            errors.push(field::duplicate(&path.child("key"), key));
        }
    }

    (allowed, errors)
}
