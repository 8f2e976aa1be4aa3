//! ResourceClaims: requests for devices, the allocation by the scheduler, and the status that drivers report.
//!
//! Upstream: `pkg/registry/resource/resourceclaim`, `pkg/apis/resource/validation`.

use std::collections::BTreeSet;

use json_tree::{Value, json};
use values::cidr::parse_sloppy;

use super::device_request::{self, CONFIGS_MAX, RequestNames};
use super::slice_devices::binding_conditions;
use super::{items, names};
use crate::columns::{self, TableColumn};
use crate::conditions;
use crate::core::pod::internal;
use crate::core::pod::validate::scheduling::node_selector;
use crate::driver::driver_name;
use crate::field::{self, BadValue, FieldError, FieldErrors, FieldPath};
use crate::meta::IMMUTABLE;
use crate::names::subdomain_rule;
use crate::tree::{at, at_mut, carry_over, list_at, remove, same_at, set, str_at, strings_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

const CONSUMERS_MAX: usize = 256;
const RESULTS_MAX: usize = 32;
const DATA_BYTES_MAX: usize = 10 * 1024;
const DEVICE_CONDITIONS_MAX: usize = 8;
const INTERFACE_BYTES_MAX: usize = 256;
const HARDWARE_BYTES_MAX: usize = 128;
const IPS_MAX: usize = 16;

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text(
        "State",
        "State of the claim, such as pending, or allocated and reserved.",
    ),
    TableColumn::AGE,
];

pub(super) struct ResourceClaimStrategy;

impl Strategy for ResourceClaimStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("resource.k8s.io", "v1", "resourceclaims")
    }

    fn default(&self, obj: &mut Value) {
        if let Some(spec) = at_mut(obj, "spec") {
            device_request::default(spec);
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        set(obj, "status", json!({}));
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Value, old: &Value) {
        if sub == Subresource::Status {
            carry_over(new, old, "spec");
            meta::keep_for_status(new, old);
            drop_deallocated(new, old);
        } else {
            carry_over(new, old, "status");
        }
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, true, subdomain_rule);
        let spec = at(obj, "spec").unwrap_or(&Value::Null);
        errors.extend(device_request::validate_spec(spec, &FieldPath::new("spec")));
        errors
    }

    fn validate_update(&self, sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);

        if sub == Subresource::Status {
            errors.extend(validate_status(new, old));
            return errors;
        }

        errors.extend(meta::validate(new, true, subdomain_rule));

        if !same_at(new, old, "spec") {
            let spec = internal::bad_value("ResourceClaimSpec", at(new, "spec"));
            errors.push(field::invalid(&FieldPath::new("spec"), spec, IMMUTABLE));
        }

        errors
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        vec![columns::name(obj), json!(state(obj)), columns::age(obj, now)]
    }

    fn returns_deleted_object(&self) -> bool {
        true
    }
}

fn state(obj: &Value) -> String {
    let is_deleted = at(obj, "metadata.deletionTimestamp").is_some();
    let is_allocated = at(obj, "status.allocation").is_some();
    let is_reserved = is_allocated && !list_at(obj, "status.reservedFor").is_empty();

    let states = [
        (is_deleted, "deleted"),
        (!is_deleted && !is_allocated, "pending"),
        (is_allocated, "allocated"),
        (is_reserved, "reserved"),
    ];

    let held: Vec<&str> = states
        .into_iter()
        .filter(|(holds, _)| *holds)
        .map(|(_, name)| name)
        .collect();

    held.join(",")
}

/// A device in the pool of a driver, or a share of it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct DeviceId([String; 4]);

impl DeviceId {
    fn of(result: &Value) -> DeviceId {
        DeviceId(["driver", "pool", "device", "shareID"].map(|name| str_at(result, name).to_owned()))
    }
}

impl From<DeviceId> for BadValue {
    fn from(id: DeviceId) -> BadValue {
        let names = ["Driver", "Pool", "Device", "ShareID"];

        let parts: Vec<String> = names
            .iter()
            .zip(&id.0)
            .map(|(name, value)| format!("\"{name}\":{}", field::go_json(&json!(value))))
            .collect();

        BadValue::Printed(format!("{{{}}}", parts.join(",")))
    }
}

fn allocated(obj: &Value) -> BTreeSet<DeviceId> {
    list_at(obj, "status.allocation.devices.results")
        .iter()
        .map(DeviceId::of)
        .collect()
}

/// Removes the status of devices that are no longer allocated.
fn drop_deallocated(new: &mut Value, old: &Value) {
    let before = allocated(old);
    let after = allocated(new);
    let deallocated: BTreeSet<DeviceId> = before.difference(&after).cloned().collect();
    let devices = list_at(new, "status.devices").iter();

    let kept: Vec<Value> = devices
        .filter(|device| !deallocated.contains(&DeviceId::of(device)))
        .cloned()
        .collect();

    if kept.is_empty() {
        remove(new, "status.devices");
    } else {
        set(new, "status.devices", Value::Array(kept));
    }
}

fn validate_status(new: &Value, old: &Value) -> FieldErrors {
    let path = FieldPath::new("status");
    let reserved_path = path.child("reservedFor");
    let reserved = list_at(new, "status.reservedFor");
    let by_uid = |consumer: &Value| str_at(consumer, "uid").to_owned();
    let mut errors = items::set(reserved, CONSUMERS_MAX, &reserved_path, validate_consumer, by_uid);
    let known = allocated(new);
    let devices = list_at(new, "status.devices");
    let rule = |device: &Value, path: &FieldPath| validate_device(device, &known, path);

    errors.extend(items::set(
        devices,
        usize::MAX,
        &path.child("devices"),
        rule,
        DeviceId::of,
    ));

    let allocation = at(new, "status.allocation");
    let before = at(old, "status.allocation");

    if !reserved.is_empty() && allocation.is_none() {
        let text = "may not be specified when `allocated` is not set";
        errors.push(field::forbidden(&reserved_path, text));
    } else if at(new, "metadata.deletionTimestamp").is_some() {
        let stored = list_at(old, "status.reservedFor");

        if reserved.iter().any(|consumer| !stored.contains(consumer)) {
            let text =
                "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set";

            errors.push(field::forbidden(&reserved_path, text));
        }
    }

    let path = path.child("allocation");

    match (allocation, before) {
        (Some(allocation), Some(_)) => {
            if !same_at(new, old, "status.allocation") {
                let value = internal::bad_value("*AllocationResult", Some(allocation));
                errors.push(field::invalid(&path, value, IMMUTABLE));
            }
        }
        (Some(allocation), None) => {
            let spec = at(new, "spec").unwrap_or(&Value::Null);
            errors.extend(validate_allocation(allocation, &RequestNames::of(spec), &path));
        }
        (None, _) => {}
    }

    errors
}

fn validate_consumer(consumer: &Value, path: &FieldPath) -> FieldErrors {
    let missing = ["resource", "name", "uid"]
        .into_iter()
        .filter(|name| str_at(consumer, name).is_empty());

    missing
        .map(|name| field::required(&path.child(name), ""))
        .collect()
}

fn validate_allocation(allocation: &Value, known: &RequestNames, path: &FieldPath) -> FieldErrors {
    let devices = path.child("devices");
    let results = list_at(allocation, "devices.results");

    let mut errors = items::list(results, RESULTS_MAX, &devices.child("results"), |result, path| {
        validate_result(result, known, path)
    });

    let configs = list_at(allocation, "devices.config");

    errors.extend(items::list(
        configs,
        2 * CONFIGS_MAX,
        &devices.child("config"),
        |config, path| {
            let mut errors: FieldErrors = validate_source(config, &path.child("source"))
                .into_iter()
                .collect();

            errors.extend(known.references(config, path));
            errors.extend(device_request::configuration(config, false, path));
            errors
        },
    ));

    if let Some(selector) = at(allocation, "nodeSelector") {
        errors.extend(node_selector(selector, false, &path.child("nodeSelector")));
    }

    errors
}

fn validate_result(result: &Value, known: &RequestNames, path: &FieldPath) -> FieldErrors {
    let mut errors = known.reference(str_at(result, "request"), &path.child("request"));
    errors.extend(driver_name(str_at(result, "driver"), &path.child("driver")));
    errors.extend(names::pool(str_at(result, "pool"), &path.child("pool")));
    errors.extend(names::label(str_at(result, "device"), &path.child("device")));
    errors.extend(binding_conditions(result, path));

    if let Some(id) = at(result, "shareID").and_then(Value::as_str) {
        errors.extend(names::share_id(id, &path.child("shareID")));
    }

    errors
}

fn validate_source(config: &Value, path: &FieldPath) -> Option<FieldError> {
    match str_at(config, "source") {
        "" => Some(field::required(path, "")),
        "FromClaim" | "FromClass" => None,
        other => Some(field::not_supported(path, other, &["FromClaim", "FromClass"])),
    }
}

fn validate_device(device: &Value, known: &BTreeSet<DeviceId>, path: &FieldPath) -> FieldErrors {
    let mut errors = driver_name(str_at(device, "driver"), &path.child("driver"));
    errors.extend(names::pool(str_at(device, "pool"), &path.child("pool")));
    errors.extend(names::label(str_at(device, "device"), &path.child("device")));

    if let Some(id) = at(device, "shareID").and_then(Value::as_str) {
        errors.extend(names::share_id(id, &path.child("shareID")));
    }

    let id = DeviceId::of(device);

    if !known.contains(&id) {
        errors.push(field::invalid(
            path,
            id,
            "must be an allocated device in the claim",
        ));
    }

    let count = list_at(device, "conditions").len();
    let conditions_path = path.child("conditions");

    if count > DEVICE_CONDITIONS_MAX {
        errors.push(field::too_many(&conditions_path, count, DEVICE_CONDITIONS_MAX));
    }

    errors.extend(conditions::validate(device, &conditions_path));

    if let Some(data) = at(device, "data") {
        errors.extend(device_request::raw_object(
            Some(data),
            DATA_BYTES_MAX,
            &path.child("data"),
        ));
    }

    if let Some(network) = at(device, "networkData") {
        errors.extend(validate_network(network, &path.child("networkData")));
    }

    errors
}

fn validate_network(network: &Value, path: &FieldPath) -> FieldErrors {
    let limits = [
        ("interfaceName", INTERFACE_BYTES_MAX),
        ("hardwareAddress", HARDWARE_BYTES_MAX),
    ];

    let long = limits
        .into_iter()
        .filter(|(name, max)| str_at(network, name).len() > *max);

    let mut errors: FieldErrors = long
        .map(|(name, max)| field::too_long(&path.child(name), max))
        .collect();

    let ips = strings_at(network, "ips");
    let key = |ip: &&str| (*ip).to_owned();

    errors.extend(items::set(
        &ips,
        IPS_MAX,
        &path.child("ips"),
        |ip, path| interface_ip(ip, path),
        key,
    ));

    errors
}

/// Validates an address with a prefix length, which must be in canonical form.
fn interface_ip(text: &str, path: &FieldPath) -> FieldErrors {
    let Some(range) = parse_sloppy(text) else {
        let rule = "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)";
        return field::invalid(path, text, rule).into();
    };

    let canonical = range.to_string();

    if text == canonical {
        return FieldErrors::new();
    }

    field::invalid(path, text, format!("must be in canonical form (\"{canonical}\")")).into()
}
