//! The `scale` subresource: the replicas of an object in a form that is the same for every kind.

use json_tree::{Value, json};

use crate::columns::{self, TableColumn};
use crate::field::{self, FieldErrors, FieldPath};
use crate::meta::{self, NOT_NEGATIVE};
use crate::names::subdomain_rule;
use crate::tree::{at, int_at, set, str_at};

/// Kind and group in the Status of an invalid scale.
pub const ERROR_KIND: (&str, &str) = ("Scale", "autoscaling");

/// Columns of a Scale's Table.
pub const COLUMNS: &[TableColumn] = &[
    TableColumn {
        format: "",
        ..TableColumn::NAME
    },
    TableColumn::integer("Desired", "Desired number of replicas."),
    TableColumn::integer("Available", "Current number of replicas."),
    TableColumn::AGE,
];

/// The cells of one Table row.
pub fn row(scale: &Value, now: jiff::Timestamp) -> Vec<Value> {
    let count = |path: &str| json!(int_at(scale, path).unwrap_or(0));

    vec![
        columns::name(scale),
        count("spec.replicas"),
        count("status.replicas"),
        columns::age(scale, now),
    ]
}

/// Returns the scale of a built-in object. `selector` is in selector syntax.
pub fn of(parent: &Value, selector: &str) -> Value {
    of_fields(parent, "spec.replicas", "status.replicas", selector)
}

/// Returns the scale of an object: its identity, the wanted and the present number of replicas at these paths, and its
/// selector.
pub fn of_fields(parent: &Value, wanted: &str, present: &str, selector: &str) -> Value {
    let mut metadata = json_tree::Map::new();

    for name in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        if let Some(value) = at(parent, &format!("metadata.{name}")) {
            metadata.insert(name.to_owned(), value.clone());
        }
    }

    let mut scale = json!({
        "kind": "Scale",
        "apiVersion": "autoscaling/v1",
        "metadata": metadata,
        "spec": {},
        "status": {"replicas": int_at(parent, present).unwrap_or(0)},
    });

    // Upstream omits the field when it is zero.
    let replicas = int_at(parent, wanted).unwrap_or(0);

    if replicas != 0 {
        set(&mut scale, "spec.replicas", replicas);
    }

    if !selector.is_empty() {
        set(&mut scale, "status.selector", selector);
    }

    scale
}

/// Sets the replicas of `parent`, which are at the path `wanted`, to those of its scale.
pub fn apply(scale: &Value, parent: &mut Value, wanted: &str) {
    set(parent, wanted, int_at(scale, "spec.replicas").unwrap_or(0));
    let version = str_at(scale, "metadata.resourceVersion");

    if !version.is_empty() {
        set(parent, "metadata.resourceVersion", version);
    }
}

/// Validates a scale.
pub fn validate(scale: &Value) -> FieldErrors {
    let mut errors = meta::validate(scale, true, subdomain_rule);
    let replicas = int_at(scale, "spec.replicas").unwrap_or(0);

    if replicas < 0 {
        errors.push(field::invalid(
            &FieldPath::new("spec.replicas"),
            replicas,
            NOT_NEGATIVE,
        ));
    }

    errors
}
