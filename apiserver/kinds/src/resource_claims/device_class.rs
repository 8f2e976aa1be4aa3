//! DeviceClasses: a named selection of devices with configuration for their drivers.
//!
//! Upstream: `pkg/registry/resource/deviceclass`, `pkg/apis/resource/validation`.

use json_tree::Value;

use super::{device_request, items};
use crate::columns::{self, TableColumn};
use crate::core::pod::resource_names::is_extended;
use crate::field::{self, FieldErrors, FieldPath};
use crate::names::long_name_rule;
use crate::tree::{at, list_at, same_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

const COLUMNS: &[TableColumn] = &[TableColumn::NAME, TableColumn::AGE];

pub(super) struct DeviceClassStrategy;

impl Strategy for DeviceClassStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("resource.k8s.io", "v1", "deviceclasses")
    }

    fn prepare_create(&self, obj: &mut Value) {
        meta::start_generation(obj);
    }

    fn prepare_update(&self, _sub: Subresource, new: &mut Value, old: &Value) {
        meta::count_generation(new, old, &["spec"]);
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, false, long_name_rule);
        errors.extend(validate_spec(obj, None));
        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = meta::validate(new, false, long_name_rule);
        errors.extend(meta::validate_update(new, old));
        errors.extend(validate_spec(new, Some(old)));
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

fn validate_spec(obj: &Value, old: Option<&Value>) -> FieldErrors {
    let path = FieldPath::new("spec");
    let is_stored = |part: &str| old.is_some_and(|old| same_at(obj, old, part));

    // Earlier versions stored expressions that do not compile.
    let selectors = if is_stored("spec.selectors") {
        &[]
    } else {
        list_at(obj, "spec.selectors")
    };

    let mut errors = device_request::selectors(selectors, &path.child("selectors"));
    let stored = is_stored("spec.config");
    let configs = list_at(obj, "spec.config");

    errors.extend(items::list(
        configs,
        device_request::CONFIGS_MAX,
        &path.child("config"),
        |config, path| device_request::configuration(config, stored, path),
    ));

    if let Some(name) = at(obj, "spec.extendedResourceName").and_then(Value::as_str)
        && !is_extended(name)
    {
        let path = path.child("extendedResourceName");

        errors.push(field::invalid(
            &path,
            name,
            "must be a valid extended resource name",
        ));
    }

    errors
}
