//! Validation of a claim's spec: requests for devices, constraints between them, and configuration for
//! drivers.

use std::collections::BTreeSet;

use json_tree::Value;

use super::{items, names};
use crate::driver::driver_name;
use crate::field::{self, BadValue, FieldError, FieldErrors, FieldPath};
use crate::meta::validate_label_name;
use crate::names::label_value;
use crate::tree::{at, int_at, list_at, list_at_mut, set, str_at, strings_at};

/// Maximum number of configurations of a claim or a class.
pub(super) const CONFIGS_MAX: usize = 32;
const REQUESTS_MAX: usize = 32;
const CONSTRAINTS_MAX: usize = 32;
const SELECTORS_MAX: usize = 32;
const ALTERNATIVES_MAX: usize = 8;
const EXPRESSION_BYTES_MAX: usize = 10 * 1024;
const PARAMETERS_BYTES_MAX: usize = 10 * 1024;
const EFFECTS: &[&str] = &["NoExecute", "NoSchedule", "None"];
const ONE_KIND: &str = "exactly one of `exactly` or `firstAvailable` is required";

const NO_REQUEST: &str =
    "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";

/// Sets the default number of devices in requests.
pub(super) fn default(spec: &mut Value) {
    for request in list_at_mut(spec, "devices.requests") {
        if let Some(exactly) = crate::tree::at_mut(request, "exactly") {
            default_amount(exactly);
        }

        list_at_mut(request, "firstAvailable")
            .iter_mut()
            .for_each(default_amount);
    }
}

fn default_amount(request: &mut Value) {
    if str_at(request, "allocationMode").is_empty() {
        set(request, "allocationMode", "ExactCount");
    }

    if str_at(request, "allocationMode") == "ExactCount" && int_at(request, "count").unwrap_or(0) == 0 {
        set(request, "count", 1);
    }
}

/// Validates the spec of a claim.
pub(super) fn validate_spec(spec: &Value, path: &FieldPath) -> FieldErrors {
    let path = path.child("devices");
    let known = RequestNames::of(spec);
    let requests = list_at(spec, "devices.requests");
    let by_name = |request: &Value| str_at(request, "name").to_owned();
    let mut errors = items::set(requests, REQUESTS_MAX, &path.child("requests"), request, by_name);
    let constraints = list_at(spec, "devices.constraints");

    errors.extend(items::list(
        constraints,
        CONSTRAINTS_MAX,
        &path.child("constraints"),
        |constraint, path| validate_constraint(constraint, &known, path),
    ));

    let configs = list_at(spec, "devices.config");

    errors.extend(items::list(
        configs,
        CONFIGS_MAX,
        &path.child("config"),
        |config, path| {
            let mut errors = known.references(config, path);
            errors.extend(configuration(config, false, path));
            errors
        },
    ));

    errors
}

/// The names of a claim's requests, and of their alternatives in the form `request/alternative`.
pub(super) struct RequestNames(BTreeSet<String>);

impl RequestNames {
    /// The names in the spec of a claim.
    pub(super) fn of(spec: &Value) -> RequestNames {
        let mut names = BTreeSet::new();

        for request in list_at(spec, "devices.requests") {
            let name = str_at(request, "name");
            let alternatives = list_at(request, "firstAvailable").iter();
            names.extend(alternatives.map(|other| format!("{name}/{}", str_at(other, "name"))));
            names.insert(name.to_owned());
        }

        RequestNames(names)
    }

    /// Validates a reference to a request.
    pub(super) fn reference(&self, name: &str, path: &FieldPath) -> FieldErrors {
        let segments: Vec<&str> = name.split('/').collect();

        if segments.len() > 2 {
            return field::invalid(path, name, NO_REQUEST).into();
        }

        let mut errors: FieldErrors = segments
            .into_iter()
            .flat_map(|segment| names::label(segment, path))
            .collect();

        if !self.0.contains(name) {
            errors.push(field::invalid(path, name, NO_REQUEST));
        }

        errors
    }

    /// Validates the `requests` of a constraint or a configuration.
    pub(super) fn references(&self, owner: &Value, path: &FieldPath) -> FieldErrors {
        let listed = strings_at(owner, "requests");
        let rule = |name: &&str, path: &FieldPath| self.reference(name, path);

        items::set(&listed, REQUESTS_MAX, &path.child("requests"), rule, |name| {
            (*name).to_owned()
        })
    }
}

fn request(request: &Value, path: &FieldPath) -> FieldErrors {
    let alternatives = list_at(request, "firstAvailable");
    let mut errors = names::label(str_at(request, "name"), &path.child("name"));

    match (at(request, "exactly"), alternatives.is_empty()) {
        (None, true) => errors.push(field::required(path, ONE_KIND)),
        (Some(_), false) => {
            let text = format!("{ONE_KIND}, but multiple fields are set");
            errors.push(field::invalid(path, BadValue::Json(Value::Null), text));
        }
        (Some(exactly), true) => errors.extend(wanted(exactly, &path.child("exactly"))),
        (None, false) => {
            let path = path.child("firstAvailable");
            let by_name = |other: &Value| str_at(other, "name").to_owned();

            errors.extend(items::set(
                alternatives,
                ALTERNATIVES_MAX,
                &path,
                alternative,
                by_name,
            ));
        }
    }

    errors
}

fn alternative(request: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = names::label(str_at(request, "name"), &path.child("name"));
    errors.extend(wanted(request, path));
    errors
}

/// Validates the fields that every request has: the device class, the selectors and the number of devices.
fn wanted(request: &Value, path: &FieldPath) -> FieldErrors {
    let class = str_at(request, "deviceClassName");
    let class_path = path.child("deviceClassName");

    let mut errors = if class.is_empty() {
        FieldErrors::from(field::required(&class_path, ""))
    } else {
        names::subdomain(class, &class_path)
    };

    errors.extend(selectors(list_at(request, "selectors"), &path.child("selectors")));
    errors.extend(amount(request, path));

    for (index, toleration) in list_at(request, "tolerations").iter().enumerate() {
        errors.extend(validate_toleration(
            toleration,
            &path.child("tolerations").index(index),
        ));
    }

    errors
}

fn amount(request: &Value, path: &FieldPath) -> Option<FieldError> {
    let count = int_at(request, "count").unwrap_or(0);

    match str_at(request, "allocationMode") {
        "All" => (count != 0).then(|| {
            let text = "must not be specified when allocationMode is 'All'";
            field::invalid(&path.child("count"), count, text)
        }),
        "ExactCount" => {
            (count <= 0).then(|| field::invalid(&path.child("count"), count, "must be greater than zero"))
        }
        other => Some(field::not_supported(
            &path.child("allocationMode"),
            other,
            &["All", "ExactCount"],
        )),
    }
}

/// Validates a list of selectors.
pub(super) fn selectors(selectors: &[Value], path: &FieldPath) -> FieldErrors {
    items::list(selectors, SELECTORS_MAX, path, |selector, path| {
        let path = path.child("cel");

        let Some(cel) = at(selector, "cel") else {
            return field::required(&path, "").into();
        };

        validate_expression(str_at(cel, "expression"), &path.child("expression"))
            .into_iter()
            .collect()
    })
}

fn validate_expression(expression: &str, path: &FieldPath) -> Option<FieldError> {
    if expression.len() > EXPRESSION_BYTES_MAX {
        return Some(field::too_long(path, EXPRESSION_BYTES_MAX));
    }

    match super::CelDeviceSelector::compile(expression) {
        Ok(selector) => selector
            .is_too_complex()
            .then(|| field::forbidden(path, "too complex, exceeds cost limit")),
        Err(why) => Some(field::invalid(path, expression, why)),
    }
}

fn validate_constraint(constraint: &Value, known: &RequestNames, path: &FieldPath) -> FieldErrors {
    let mut errors = known.references(constraint, path);
    let attribute = |name: &str| at(constraint, name).and_then(Value::as_str);

    if let Some(name) = attribute("matchAttribute") {
        errors.extend(names::fully_qualified(name, &path.child("matchAttribute")));
    } else if let Some(name) = attribute("distinctAttribute") {
        errors.extend(names::fully_qualified(name, &path.child("distinctAttribute")));
    } else {
        let text = "exactly one of \"matchAttribute\" or \"distinctAttribute\" is required, but multiple fields are set";
        errors.push(field::required(path, text));
    }

    errors
}

/// Validates a configuration for a driver. The size limit does not apply to one that is already stored.
pub(super) fn configuration(config: &Value, stored: bool, path: &FieldPath) -> FieldErrors {
    let path = path.child("opaque");

    let Some(opaque) = at(config, "opaque") else {
        return field::required(&path, "").into();
    };

    let mut errors = driver_name(str_at(opaque, "driver"), &path.child("driver"));
    let max = if stored { usize::MAX } else { PARAMETERS_BYTES_MAX };

    errors.extend(raw_object(
        opaque.get("parameters"),
        max,
        &path.child("parameters"),
    ));

    errors
}

/// Validates that a value is an object. Its content is only interpreted by its consumer.
pub(super) fn raw_object(value: Option<&Value>, max: usize, path: &FieldPath) -> Option<FieldError> {
    match value {
        None | Some(Value::Null) => Some(field::required(path, "")),
        Some(value) if value.to_string().len() > max => Some(field::too_long(path, max)),
        Some(Value::Object(_)) => None,
        Some(_) => Some(field::invalid(
            path,
            "<value omitted>",
            "must be a valid JSON object",
        )),
    }
}

fn value_errors(value: &str, path: &FieldPath) -> FieldErrors {
    field::invalid_each(path, value, label_value(value))
}

fn validate_toleration(toleration: &Value, path: &FieldPath) -> FieldErrors {
    let part = |name: &str| str_at(toleration, name);
    let mut errors = FieldErrors::new();

    if !part("key").is_empty() {
        errors.extend(validate_label_name(part("key"), &path.child("key")));
    }

    let value = part("value");
    let value_path = path.child("value");
    let operator_path = path.child("operator");

    match part("operator") {
        "Exists" if value.is_empty() => {}
        "Exists" => {
            errors.push(field::invalid(
                &value_path,
                value,
                "must be empty for operator `Exists`",
            ));
        }
        "Equal" => errors.extend(value_errors(value, &value_path)),
        "" => errors.push(field::required(&operator_path, "")),
        other => errors.push(field::not_supported(&operator_path, other, &["Equal", "Exists"])),
    }

    let effect = part("effect");

    if !effect.is_empty() && !EFFECTS.contains(&effect) {
        errors.push(field::not_supported(&path.child("effect"), effect, EFFECTS));
    }

    errors
}

/// Validates a taint of a device.
pub(super) fn validate_taint(taint: &Value, path: &FieldPath) -> FieldErrors {
    let value = str_at(taint, "value");
    let effect = str_at(taint, "effect");
    let effect_path = path.child("effect");
    let mut errors = validate_label_name(str_at(taint, "key"), &path.child("key"));

    if !value.is_empty() {
        errors.extend(value_errors(value, &path.child("value")));
    }

    if effect.is_empty() {
        errors.push(field::required(&effect_path, ""));
    } else if !EFFECTS.contains(&effect) {
        errors.push(field::not_supported(&effect_path, effect, EFFECTS));
    }

    errors
}
