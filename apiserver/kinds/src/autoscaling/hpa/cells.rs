//! The table cell that shows the current and the target value of each metric.

use json_tree::Value;

use crate::columns::first;
use crate::tree::{at, int_at, list_at, str_at};

/// Number of metrics that are shown; the cell only counts the others.
const SHOWN_MAX: usize = 2;

/// Returns text such as `cpu: 40%/80%, 3/5 + 1 more...`.
pub(super) fn targets(obj: &Value) -> String {
    let specs = list_at(obj, "spec.metrics");
    let statuses = list_at(obj, "status.currentMetrics");

    if specs.is_empty() {
        return "<none>".to_owned();
    }

    let cells: Vec<String> = specs
        .iter()
        .enumerate()
        .map(|(index, spec)| target(spec, statuses.get(index).unwrap_or(&Value::Null)))
        .collect();

    first(&cells, SHOWN_MAX, ", ")
}

fn target(spec: &Value, status: &Value) -> String {
    let (name, is_resource) = match str_at(spec, "type") {
        "External" => ("external", false),
        "Pods" => ("pods", false),
        "Object" => ("object", false),
        "Resource" => ("resource", true),
        "ContainerResource" => ("containerResource", true),
        _ => return "<unknown type>".to_owned(),
    };

    let amount = |tree: &Value, part: &str, field: &str| {
        at(tree, &format!("{name}.{part}.{field}"))
            .and_then(Value::as_str)
            .map(str::to_owned)
    };

    let current = |field: &str| amount(status, "current", field).unwrap_or_else(|| "<unknown>".to_owned());

    let prefix = if is_resource {
        format!("{}: ", str_at(spec, &format!("{name}.name")))
    } else {
        String::new()
    };

    let average = amount(spec, "target", "averageValue");

    if let Some(average) = average {
        let suffix = if matches!(name, "external" | "object") {
            " (avg)"
        } else {
            ""
        };

        return format!("{prefix}{}/{average}{suffix}", current("averageValue"));
    }

    if is_resource {
        let share = |tree: &Value, part: &str| {
            int_at(tree, &format!("{name}.{part}.averageUtilization")).map(|share| format!("{share}%"))
        };

        let current = share(status, "current").unwrap_or_else(|| "<unknown>".to_owned());
        let target = share(spec, "target").unwrap_or_else(|| "<auto>".to_owned());
        return format!("{prefix}{current}/{target}");
    }

    format!(
        "{}/{}",
        current("value"),
        amount(spec, "target", "value").unwrap_or_else(|| "<nil>".to_owned())
    )
}
