//! VolumeAttributesClasses: driver parameters of volumes that can change while the volumes are in use.
//!
//! Upstream: `pkg/registry/storage/volumeattributesclass`, `pkg/apis/storage/validation`.

use json_tree::{Value, json};

use super::parameters::{self, EmptyParameters};
use crate::columns::{self, TableColumn};
use crate::field::{self, FieldErrors, FieldPath};
use crate::meta;
use crate::names::subdomain_rule;
use crate::tree::{same_at, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource};

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("DriverName", "Driver that interprets the parameters."),
    TableColumn::AGE,
];

pub(super) struct VolumeAttributesClassStrategy;

impl Strategy for VolumeAttributesClassStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("storage.k8s.io", "v1", "volumeattributesclasses")
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, false, subdomain_rule);

        errors.extend(parameters::provisioner(
            str_at(obj, "driverName"),
            &FieldPath::new("driverName"),
        ));

        errors.extend(parameters::validate(obj, EmptyParameters::Refused));
        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);

        for name in ["driverName", "parameters"] {
            if !same_at(new, old, name) {
                let text = format!("updates to {name} are forbidden.");
                errors.push(field::forbidden(&FieldPath::new(name), text));
            }
        }

        errors.extend(self.validate(new));
        errors
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        vec![
            columns::name(obj),
            json!(str_at(obj, "driverName")),
            columns::age(obj, now),
        ]
    }

    fn returns_deleted_object(&self) -> bool {
        true
    }
}
