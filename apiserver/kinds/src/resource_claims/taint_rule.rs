//! DeviceTaintRules: taints that an administrator puts on the devices of any driver.
//!
//! Upstream: `pkg/registry/resource/devicetaintrule`, `pkg/apis/resource/validation`.

use json_tree::{Value, json};

use super::{device_request, names};
use crate::columns::{self, TableColumn};
use crate::driver::driver_name;
use crate::field::{self, FieldErrors, FieldPath};
use crate::names::subdomain_rule;
use crate::tree::{at, carry_over, list_at, same_at, set, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, conditions, meta};

const CONDITIONS_MAX: usize = 8;
const ADDED: &str = "spec.taint.timeAdded";
const EFFECT: &str = "spec.taint.effect";

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Key", "Key of the taint."),
    TableColumn::text("Value", "Value of the taint."),
    TableColumn::text("Effect", "What happens to claims that do not tolerate the taint."),
    TableColumn::text("TimeAdded", "Time since the taint has had this effect."),
    TableColumn::AGE,
];

pub(super) struct TaintRuleStrategy;

impl Strategy for TaintRuleStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("resource.k8s.io", "v1beta2", "devicetaintrules")
    }

    fn prepare_create(&self, obj: &mut Value) {
        set(obj, "status", json!({}));
        meta::start_generation(obj);
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Value, old: &Value) {
        if sub == Subresource::Status {
            carry_over(new, old, "spec");
            meta::keep_for_status(new, old);
        } else {
            carry_over(new, old, "status");
        }
    }

    /// Tolerations count from this time, so a rule that begins to evict gets a new one.
    fn stamp(&self, _: Subresource, new: &mut Value, old: Option<&Value>, now: &str) {
        let is_outdated = old.is_some_and(|old| !same_at(new, old, EFFECT) && same_at(new, old, ADDED));

        if is_outdated || at(new, ADDED).is_none() {
            set(new, ADDED, now);
        }

        if let Some(old) = old {
            meta::count_generation(new, old, &["spec"]);
        }
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, false, subdomain_rule);
        errors.extend(spec_errors(&obj["spec"]));
        errors
    }

    fn validate_update(&self, sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);

        if sub == Subresource::Status {
            let path = FieldPath::new("status.conditions");
            let count = list_at(new, "status.conditions").len();
            errors.extend(conditions::validate(&new["status"], &path));
            errors.extend((count > CONDITIONS_MAX).then(|| field::too_many(&path, count, CONDITIONS_MAX)));
        } else {
            errors.extend(spec_errors(&new["spec"]));
        }

        errors
    }

    fn returns_deleted_object(&self) -> bool {
        true
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        let [key, value, effect] =
            ["spec.taint.key", "spec.taint.value", EFFECT].map(|path| json!(str_at(obj, path)));

        let added = json!(columns::since(str_at(obj, ADDED), now));

        vec![
            columns::name(obj),
            key,
            value,
            effect,
            added,
            columns::age(obj, now),
        ]
    }
}

fn spec_errors(spec: &Value) -> FieldErrors {
    let path = FieldPath::new("spec.deviceSelector");
    let mut errors = FieldErrors::new();

    let mut check = |name: &str, rule: fn(&str, &FieldPath) -> FieldErrors| {
        if let Some(value) = spec["deviceSelector"][name].as_str() {
            errors.extend(rule(value, &path.child(name)));
        }
    };

    check("driver", driver_name);
    check("pool", names::pool);
    check("device", names::label);

    errors.extend(device_request::validate_taint(
        &spec["taint"],
        &FieldPath::new("spec.taint"),
    ));

    errors
}
