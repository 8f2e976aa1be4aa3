//! ResourceClaimTemplates: templates for the claims that are created for each pod.
//!
//! Upstream: `pkg/registry/resource/resourceclaimtemplate`, `pkg/apis/resource/validation`.

use json_tree::Value;

use super::device_request;
use crate::columns::{self, TableColumn};
use crate::core::pod::internal;
use crate::field::{self, FieldErrors, FieldPath};
use crate::meta::{IMMUTABLE, validate_annotations, validate_labels};
use crate::names::subdomain_rule;
use crate::tree::{at, at_mut, map_at, same_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

const COLUMNS: &[TableColumn] = &[TableColumn::NAME, TableColumn::AGE];

pub(super) struct ResourceClaimTemplateStrategy;

impl Strategy for ResourceClaimTemplateStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("resource.k8s.io", "v1", "resourceclaimtemplates")
    }

    fn default(&self, obj: &mut Value) {
        if let Some(spec) = at_mut(obj, "spec.spec") {
            device_request::default(spec);
        }
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, true, subdomain_rule);
        errors.extend(validate_metadata(obj, &FieldPath::new("spec.metadata")));
        let spec = at(obj, "spec.spec").unwrap_or(&Value::Null);
        errors.extend(device_request::validate_spec(spec, &FieldPath::new("spec.spec")));
        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        // Earlier versions stored expressions that do not compile.
        let mut errors = if same_at(new, old, "spec") {
            let mut errors = meta::validate(new, true, subdomain_rule);
            errors.extend(validate_metadata(new, &FieldPath::new("spec.metadata")));
            errors
        } else {
            self.validate(new)
        };

        errors.extend(meta::validate_update(new, old));

        if !same_at(new, old, "spec") {
            let spec = internal::bad_value("ResourceClaimTemplateSpec", at(new, "spec"));
            errors.push(field::invalid(&FieldPath::new("spec"), spec, IMMUTABLE));
        }

        errors
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        vec![columns::name(obj), columns::age(obj, now)]
    }

    fn returns_deleted_object(&self) -> bool {
        true
    }
}

/// Claims only get labels and annotations from their template, so other metadata is rejected.
fn validate_metadata(obj: &Value, path: &FieldPath) -> FieldErrors {
    let Some(metadata) = at(obj, "spec.metadata") else {
        return FieldErrors::new();
    };

    let mut errors = validate_annotations(metadata, &path.child("annotations"));
    errors.extend(validate_labels(metadata, "labels", &path.child("labels")));
    let others = map_at(obj, "spec.metadata").into_iter().flatten();

    let others = others
        .filter(|(name, value)| !value.is_null() && !["annotations", "labels"].contains(&name.as_str()));

    errors.extend(others.map(|(name, _)| {
        let printed = if name == "uid" { "uID" } else { name };
        field::forbidden(&path.child(printed), "cannot be set")
    }));

    errors
}
