//! Namespaces: the label with the name, the finalizer that keeps a namespace until it is empty, and the
//! phase.
//!
//! Upstream: `pkg/registry/core/namespace`, `pkg/apis/core/validation`.

use json_tree::{Value, json};

use crate::columns::{self, TableColumn};
use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::meta::{self, validate_label_name, validate_legacy_finalizer};
use crate::names::label_rule;
use crate::tree::{at, carry_over, set, set_default, str_at, strings_at};
use crate::{ResourceDescriptor, Strategy, Subresource};

/// The label with the namespace's name, which the server sets.
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// The finalizer that is removed when the namespace is empty.
const CONTENT_FINALIZER: &str = "kubernetes";

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Status", "Active or Terminating."),
    TableColumn::AGE,
];

pub(super) struct NamespaceStrategy;

impl Strategy for NamespaceStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("", "v1", "namespaces")
    }

    fn default(&self, obj: &mut Value) {
        label(obj);

        if str_at(obj, "status.phase").is_empty() {
            set(obj, "status.phase", "Active");
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        label(obj);
        set(obj, "status", json!({"phase": "Active"}));
        let mut finalizers = strings_at(obj, "spec.finalizers");

        if !finalizers.contains(&CONTENT_FINALIZER) {
            finalizers.push(CONTENT_FINALIZER);
        }

        let finalizers = json!(finalizers);
        set(obj, "spec.finalizers", finalizers);
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Value, old: &Value) {
        match sub {
            Subresource::Status => carry_over(new, old, "spec"),
            Subresource::Finalize => carry_over(new, old, "status"),
            _ => {
                carry_over(new, old, "spec.finalizers");
                carry_over(new, old, "status");
            }
        }

        set_default(new, "spec", json!({}));
        label(new);
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, false, label_rule);
        let path = FieldPath::new("spec.finalizers");

        for finalizer in strings_at(obj, "spec.finalizers") {
            errors.extend(validate_finalizer(finalizer, &path));
        }

        errors
    }

    fn validate_update(&self, sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        match sub {
            Subresource::Status => {
                let mut errors = meta::validate_update(new, old);
                errors.extend(validate_phase(new));
                errors
            }
            Subresource::Finalize => {
                let mut errors = meta::validate_update(new, old);
                let path = FieldPath::new("spec.finalizers");

                for (index, finalizer) in strings_at(new, "spec.finalizers").into_iter().enumerate() {
                    errors.extend(validate_finalizer(finalizer, &path.index(index)));
                }

                errors
            }
            _ => {
                let mut errors = self.validate(new);
                errors.extend(meta::validate_update(new, old));
                errors
            }
        }
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        vec![
            columns::name(obj),
            json!(str_at(obj, "status.phase")),
            columns::age(obj, now),
        ]
    }

    fn selectable(&self) -> &'static [&'static str] {
        &["status.phase"]
    }

    fn attributes(&self, obj: &Value) -> Vec<(&'static str, String)> {
        vec![("status.phase", str_at(obj, "status.phase").to_owned())]
    }

    fn returns_deleted_object(&self) -> bool {
        true
    }
}

/// Sets the label with the namespace's name, unless the name has not been generated yet.
fn label(obj: &mut Value) {
    let name = str_at(obj, "metadata.name").to_owned();

    if name.is_empty() {
        return;
    }

    set_default(obj, "metadata.labels", json!({}));
    obj["metadata"]["labels"][NAME_LABEL] = json!(name);
}

fn validate_finalizer(finalizer: &str, path: &FieldPath) -> FieldErrors {
    let mut errors = validate_label_name(finalizer, path);
    errors.extend(validate_legacy_finalizer(finalizer, path));
    errors
}

fn validate_phase(new: &Value) -> Option<FieldError> {
    let phase = str_at(new, "status.phase");

    let (expected, text) = if at(new, "metadata.deletionTimestamp").is_none() {
        ("Active", "may only be 'Active' if `deletionTimestamp` is empty")
    } else {
        (
            "Terminating",
            "may only be 'Terminating' if `deletionTimestamp` is not empty",
        )
    };

    (phase != expected).then(|| field::invalid(&FieldPath::new("status.Phase"), phase, text))
}
