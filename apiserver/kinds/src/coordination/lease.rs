//! Leases: the current holder of a lease and the time until it expires.
//!
//! Upstream: `pkg/registry/coordination/lease`, `pkg/apis/coordination/validation`.

use json_tree::{Value, json};

use crate::columns::{self, TableColumn};
use crate::field::{self, FieldErrors, FieldPath};
use crate::names::subdomain_rule;
use crate::tree::{carry_over, int_at, remove, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Holder", "Identity of the current holder."),
    TableColumn::AGE,
];

/// Fields of coordinated leader election, which is disabled. They are accepted and dropped.
const DROPPED: &[&str] = &["spec.strategy", "spec.preferredHolder"];

pub(super) struct LeaseStrategy;

impl Strategy for LeaseStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("coordination.k8s.io", "v1", "leases")
    }

    fn prepare_create(&self, obj: &mut Value) {
        for path in DROPPED {
            remove(obj, path);
        }
    }

    fn prepare_update(&self, _sub: Subresource, new: &mut Value, old: &Value) {
        for path in DROPPED {
            if new.at(path) != old.at(path) && str_at(old, path).is_empty() {
                carry_over(new, old, path);
            }
        }
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate_plain(obj, true, subdomain_rule);
        errors.extend(validate_spec(obj));
        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);
        errors.extend(validate_spec(new));
        errors
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        vec![
            columns::name(obj),
            json!(str_at(obj, "spec.holderIdentity")),
            columns::age(obj, now),
        ]
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn create_on_update(&self) -> bool {
        true
    }
}

fn validate_spec(obj: &Value) -> FieldErrors {
    let spec = FieldPath::new("spec");
    let mut errors = FieldErrors::new();

    if let Some(seconds) = int_at(obj, "spec.leaseDurationSeconds").filter(|seconds| *seconds <= 0) {
        errors.push(field::invalid(
            &spec.child("leaseDurationSeconds"),
            seconds,
            "must be greater than 0",
        ));
    }

    if let Some(count) = int_at(obj, "spec.leaseTransitions").filter(|count| *count < 0) {
        errors.push(field::invalid(
            &spec.child("leaseTransitions"),
            count,
            meta::NOT_NEGATIVE,
        ));
    }

    errors
}
