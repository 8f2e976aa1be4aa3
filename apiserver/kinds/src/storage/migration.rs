//! StorageVersionMigrations: requests to write all objects of a resource in its storage version.
//!
//! Upstream: `pkg/registry/storagemigration/storagemigration`, `pkg/apis/storagemigration/validation`.

use json_tree::{Value, json};

use crate::columns::{self, TableColumn};
use crate::field::{self, BadValue, FieldErrors, FieldPath};
use crate::meta::IMMUTABLE;
use crate::names::{dns_1035_label, dns_subdomain, subdomain_rule};
use crate::tree::{carry_over, list_at, same_at, set, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, conditions, meta};

const COLUMNS: &[TableColumn] = &[
    TableColumn::text("Name", "Name of the migration."),
    TableColumn::text("Resource", "The resource whose objects are written."),
    TableColumn::text(
        "Status",
        "Whether the migration runs, has succeeded or has failed.",
    ),
];

pub(super) struct StorageMigrationStrategy;

impl Strategy for StorageMigrationStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("storagemigration.k8s.io", "v1beta1", "storageversionmigrations")
    }

    fn prepare_create(&self, obj: &mut Value) {
        set(obj, "status", json!({}));
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Value, old: &Value) {
        if sub == Subresource::Status {
            carry_over(new, old, "spec");
            meta::keep_for_status(new, old);
        } else {
            carry_over(new, old, "status");
        }
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, false, subdomain_rule);

        let check = |path: &str, rule: fn(&str) -> Vec<String>| {
            let text = str_at(obj, path);
            let faults = rule(str_at(obj, path));

            (!text.is_empty() && !faults.is_empty())
                .then(|| field::invalid(&FieldPath::new(path), text, faults.join(",")))
        };

        if str_at(obj, "spec.resource.resource").is_empty() {
            errors.push(field::required(
                &FieldPath::new("spec.resource.resource"),
                "resource is required to be set",
            ));
        }

        errors.extend(check("spec.resource.resource", dns_1035_label));
        errors.extend(check("spec.resource.group", dns_subdomain));
        errors
    }

    fn validate_update(&self, sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = if sub == Subresource::Status {
            FieldErrors::new()
        } else {
            self.validate(new)
        };

        errors.extend(meta::validate_update(new, old));

        if sub == Subresource::Status {
            errors.extend(validate_status(new, old));
        } else if !same_at(new, old, "spec") {
            let value = BadValue::Printed(json!({"Resource": new["spec"]["resource"]}).to_string());
            errors.push(field::invalid(&FieldPath::new("spec"), value, IMMUTABLE));
        }

        errors
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, _now: jiff::Timestamp) -> Vec<Value> {
        let state = ["Failed", "Succeeded", "Running"]
            .into_iter()
            .find(|state| is(obj, state));

        vec![
            columns::name(obj),
            json!(resource_of(obj)),
            json!(state.unwrap_or("Unknown")),
        ]
    }
}

/// The resource of a migration, as `plural.group`.
pub fn resource_of(obj: &Value) -> String {
    let plural = str_at(obj, "spec.resource.resource");
    let group = str_at(obj, "spec.resource.group");

    if group.is_empty() {
        plural.to_owned()
    } else {
        format!("{plural}.{group}")
    }
}

/// Whether a condition of a migration is true.
pub fn is(obj: &Value, condition: &str) -> bool {
    list_at(obj, "status.conditions")
        .iter()
        .any(|one| one["type"] == condition && one["status"] == "True")
}

fn validate_status(new: &Value, old: &Value) -> FieldErrors {
    const VERSION: &str = "status.resourceVersion";
    let version = str_at(new, VERSION);
    let before = str_at(old, VERSION);
    let mut errors = FieldErrors::new();

    if version.starts_with('0') || !version.bytes().all(|byte| byte.is_ascii_digit()) {
        let text = format!("resource version is not well formed: {version}");
        errors.push(field::invalid(&FieldPath::new(VERSION), version, text));
    }

    let path = FieldPath::new("status.conditions");
    errors.extend(conditions::validate(&new["status"], &path));

    if !before.is_empty() && before != version {
        errors.push(field::invalid(&FieldPath::new(VERSION), version, IMMUTABLE));
    }

    let is_undone = |condition| is(old, condition) && !is(new, condition);

    let rules = [
        (
            is(new, "Succeeded") && is(new, "Failed"),
            "Both success and failed conditions cannot be true at the same time",
        ),
        (
            is_undone("Succeeded"),
            "Success condition cannot be set to false once it is true",
        ),
        (
            is_undone("Failed"),
            "Failed condition cannot be set to false once it is true",
        ),
    ];

    let broken = rules.into_iter().filter(|(is_broken, _)| *is_broken);
    errors.extend(broken.map(|(_, text)| field::invalid(&path, new["status"]["conditions"].clone(), text)));
    errors
}
