//! CSIStorageCapacities: the available capacity of a driver for a storage class, in one topology segment.
//!
//! Upstream: `pkg/registry/storage/csistoragecapacity`, `pkg/apis/storage/validation`.

use json_tree::Value;

use crate::core::pod::internal;
use crate::core::pod::warnings::old_node_label;
use crate::field::{self, FieldErrors, FieldPath};
use crate::meta::{self, IMMUTABLE, NOT_NEGATIVE, validate_immutable};
use crate::names::{dns_subdomain, subdomain_rule};
use crate::quantity;
use crate::selector::{SelectorValidationOptions, validate_label_selector};
use crate::tree::{at, entries_at, list_at, same_at, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource};

pub(super) struct CsiStorageCapacityStrategy;

impl Strategy for CsiStorageCapacityStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("storage.k8s.io", "v1", "csistoragecapacities")
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        validate(obj, SelectorValidationOptions::default())
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let path = FieldPath::new("nodeTopology");

        let broken =
            !validate_label_selector(old, "nodeTopology", SelectorValidationOptions::default(), &path)
                .is_empty();

        let mut errors = validate(
            new,
            SelectorValidationOptions {
                any_values: broken,
                any_operator: false,
            },
        );

        errors.extend(meta::validate_update(new, old));

        if !same_at(new, old, "nodeTopology") {
            errors.push(field::invalid(
                &path,
                internal::bad_value("l", at(new, "nodeTopology")),
                IMMUTABLE,
            ));
        }

        errors.extend(validate_immutable(new, old, "storageClassName"));
        errors
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let path = FieldPath::new("nodeTopology");
        let mut warnings = Vec::new();

        for (index, expression) in list_at(new, "nodeTopology.matchExpressions").iter().enumerate() {
            let key = str_at(expression, "key");

            if let Some(text) = old_node_label(key) {
                let path = path.item("matchExpressions", index);
                let path = path.child("key");
                warnings.push(format!("{path}: {key} is {text}"));
            }
        }

        for (label, _) in entries_at(new, "nodeTopology.matchLabels") {
            if let Some(text) = old_node_label(label) {
                warnings.push(format!("{}: {text}", path.child("matchLabels").child(label)));
            }
        }

        warnings
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }
}

fn validate(obj: &Value, leniency: SelectorValidationOptions) -> FieldErrors {
    let mut errors = meta::validate(obj, true, subdomain_rule);

    errors.extend(validate_label_selector(
        obj,
        "nodeTopology",
        leniency,
        &FieldPath::new("nodeTopology"),
    ));

    let class = str_at(obj, "storageClassName");
    let path = FieldPath::new("storageClassName");
    errors.extend(field::invalid_each(&path, class, dns_subdomain(class)));

    if let Some(capacity) = at(obj, "capacity")
        .map(quantity::of)
        .filter(quantity::is_negative)
    {
        errors.push(field::invalid(
            &FieldPath::new("capacity"),
            capacity.to_string(),
            NOT_NEGATIVE,
        ));
    }

    errors
}
