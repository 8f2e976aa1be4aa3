//! Conversion of metrics from and to the metric types of version 1, which only occur in annotations.

use json_tree::{Map, Value, json};

use super::ordered::{self, OrderedFields};
use crate::field::go_json;
use crate::quantity;
use crate::tree::{at, set, str_at};

/// How a value is converted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldConversion {
    /// A string or number that is always present.
    Always,
    /// A value that may be absent.
    Optional,
    /// A quantity that is always present; the default is zero.
    Quantity,
    /// A quantity that may be absent.
    OptionalQuantity,
    Selector,
    Reference,
}

/// The name in the annotation, the path in version 2 below the source, and the conversion.
type FieldMapping = (&'static str, &'static str, FieldConversion);

/// A metric source: its name in a metric, and its fields in the order in which the annotation contains them.
type MetricSource = (&'static str, &'static [FieldMapping]);

const SPECS: [MetricSource; 5] = [
    (
        "object",
        &[
            ("target", "describedObject", FieldConversion::Reference),
            ("metricName", "metric.name", FieldConversion::Always),
            ("targetValue", "target.value", FieldConversion::Quantity),
            ("selector", "metric.selector", FieldConversion::Selector),
            (
                "averageValue",
                "target.averageValue",
                FieldConversion::OptionalQuantity,
            ),
        ],
    ),
    (
        "pods",
        &[
            ("metricName", "metric.name", FieldConversion::Always),
            (
                "targetAverageValue",
                "target.averageValue",
                FieldConversion::Quantity,
            ),
            ("selector", "metric.selector", FieldConversion::Selector),
        ],
    ),
    (
        "resource",
        &[
            ("name", "name", FieldConversion::Always),
            (
                "targetAverageUtilization",
                "target.averageUtilization",
                FieldConversion::Optional,
            ),
            (
                "targetAverageValue",
                "target.averageValue",
                FieldConversion::OptionalQuantity,
            ),
        ],
    ),
    (
        "containerResource",
        &[
            ("name", "name", FieldConversion::Always),
            (
                "targetAverageUtilization",
                "target.averageUtilization",
                FieldConversion::Optional,
            ),
            (
                "targetAverageValue",
                "target.averageValue",
                FieldConversion::OptionalQuantity,
            ),
            ("container", "container", FieldConversion::Always),
        ],
    ),
    (
        "external",
        &[
            ("metricName", "metric.name", FieldConversion::Always),
            ("metricSelector", "metric.selector", FieldConversion::Selector),
            ("targetValue", "target.value", FieldConversion::OptionalQuantity),
            (
                "targetAverageValue",
                "target.averageValue",
                FieldConversion::OptionalQuantity,
            ),
        ],
    ),
];

const STATUSES: [MetricSource; 5] = [
    (
        "object",
        &[
            ("target", "describedObject", FieldConversion::Reference),
            ("metricName", "metric.name", FieldConversion::Always),
            ("currentValue", "current.value", FieldConversion::Quantity),
            ("selector", "metric.selector", FieldConversion::Selector),
            (
                "averageValue",
                "current.averageValue",
                FieldConversion::OptionalQuantity,
            ),
        ],
    ),
    (
        "pods",
        &[
            ("metricName", "metric.name", FieldConversion::Always),
            (
                "currentAverageValue",
                "current.averageValue",
                FieldConversion::Quantity,
            ),
            ("selector", "metric.selector", FieldConversion::Selector),
        ],
    ),
    (
        "resource",
        &[
            ("name", "name", FieldConversion::Always),
            (
                "currentAverageUtilization",
                "current.averageUtilization",
                FieldConversion::Optional,
            ),
            (
                "currentAverageValue",
                "current.averageValue",
                FieldConversion::Quantity,
            ),
        ],
    ),
    (
        "containerResource",
        &[
            ("name", "name", FieldConversion::Always),
            (
                "currentAverageUtilization",
                "current.averageUtilization",
                FieldConversion::Optional,
            ),
            (
                "currentAverageValue",
                "current.averageValue",
                FieldConversion::Quantity,
            ),
            ("container", "container", FieldConversion::Always),
        ],
    ),
    (
        "external",
        &[
            ("metricName", "metric.name", FieldConversion::Always),
            ("metricSelector", "metric.selector", FieldConversion::Selector),
            ("currentValue", "current.value", FieldConversion::Quantity),
            (
                "currentAverageValue",
                "current.averageValue",
                FieldConversion::OptionalQuantity,
            ),
        ],
    ),
];

/// Converts a metric of the spec to the format of the annotation.
pub(super) fn spec_to_v1(metric: &Value) -> String {
    to_v1(metric, &SPECS)
}

/// Converts a metric of the status to the format of the annotation.
pub(super) fn status_to_v1(metric: &Value) -> String {
    to_v1(metric, &STATUSES)
}

fn to_v1(metric: &Value, sources: &[MetricSource]) -> String {
    let mut fields = OrderedFields::default();
    fields.raw("type", &go_json(&json!(str_at(metric, "type"))));

    for (name, rows) in sources {
        if let Some(source) = at(metric, name) {
            fields.raw(name, &write(source, rows));
        }
    }

    fields.finish()
}

fn write(source: &Value, rows: &[FieldMapping]) -> String {
    let mut fields = OrderedFields::default();

    for (name, path, form) in rows {
        let value = at(source, path);

        match (form, value) {
            (FieldConversion::Optional | FieldConversion::OptionalQuantity, value) => {
                fields.optional(name, value)
            }
            (FieldConversion::Always, value) => fields.raw(name, &go_json(value.unwrap_or(&json!("")))),
            (FieldConversion::Quantity, value) => fields.raw(name, &go_json(value.unwrap_or(&json!("0")))),
            (FieldConversion::Selector, Some(value)) => fields.raw(name, &ordered::selector(value)),
            (FieldConversion::Selector, None) => {}
            (FieldConversion::Reference, value) => {
                fields.raw(name, &ordered::reference(value.unwrap_or(&Value::Null)))
            }
        }
    }

    fields.finish()
}

/// Converts a metric of the spec from an annotation to version 2.
pub(super) fn spec_to_v2(metric: &Value) -> Value {
    let mut wide = to_v2(metric, &SPECS);

    for (name, _) in SPECS {
        let Some(source) = wide.get_mut(name) else {
            continue;
        };

        let has = |path: &str| at(source, path).is_some();

        let ty = match name {
            "object" if has("target.averageValue") => "AverageValue",
            "external" if !has("target.value") => "AverageValue",
            "object" | "external" => "Value",
            "resource" | "containerResource" if has("target.averageUtilization") => "Utilization",
            _ => "AverageValue",
        };

        // The annotation always contains a value for this source. Zero beside an average means that there is
        // no value.
        let is_zero = at(source, "target.value").is_some_and(|value| quantity::of(value).is_zero());

        if name == "object" && ty == "AverageValue" && is_zero {
            crate::tree::remove(source, "target.value");
        }

        set(source, "target.type", ty);
    }

    wide
}

/// Converts a metric of the status from an annotation to version 2.
pub(super) fn status_to_v2(metric: &Value) -> Value {
    let mut wide = to_v2(metric, &STATUSES);

    for (name, _) in STATUSES {
        if let Some(source) = wide.get_mut(name) {
            crate::tree::set_default(source, "current", json!({}));
        }
    }

    wide
}

fn to_v2(metric: &Value, sources: &[MetricSource]) -> Value {
    let mut wide = Map::new();
    wide.insert("type".to_owned(), json!(str_at(metric, "type")));

    for (name, rows) in sources {
        if let Some(source) = at(metric, name).filter(|source| source.is_object()) {
            wide.insert((*name).to_owned(), read(source, rows));
        }
    }

    Value::Object(wide)
}

fn read(source: &Value, rows: &[FieldMapping]) -> Value {
    let mut wide = json!({});

    for (name, path, form) in rows {
        let value = source.get(*name).filter(|value| !value.is_null());

        let value = match form {
            FieldConversion::Always => Some(value.cloned().unwrap_or_else(|| json!(""))),
            FieldConversion::Quantity => {
                Some(value.map_or_else(|| json!("0"), |value| json!(quantity::of(value).to_string())))
            }
            FieldConversion::OptionalQuantity => value.map(|value| json!(quantity::of(value).to_string())),
            FieldConversion::Optional | FieldConversion::Selector => value.cloned(),
            FieldConversion::Reference => {
                let text = |name: &str| value.map_or("", |value| str_at(value, name));
                let mut reference = json!({"kind": text("kind"), "name": text("name")});

                if !text("apiVersion").is_empty() {
                    set(&mut reference, "apiVersion", text("apiVersion"));
                }

                Some(reference)
            }
        };

        if let Some(value) = value {
            set(&mut wide, path, value);
        }
    }

    wide
}

/// Converts a condition of the status to the format of the annotation.
pub(super) fn condition(condition: &Value) -> String {
    let mut fields = OrderedFields::default();

    for name in ["type", "status"] {
        fields.raw(name, &go_json(&json!(str_at(condition, name))));
    }

    fields.raw(
        "lastTransitionTime",
        &go_json(at(condition, "lastTransitionTime").unwrap_or(&Value::Null)),
    );

    for name in ["reason", "message"] {
        fields.text(name, str_at(condition, name));
    }

    if let Some(generation) = at(condition, "observedGeneration") {
        fields.raw("observedGeneration", &go_json(generation));
    }

    fields.finish()
}
