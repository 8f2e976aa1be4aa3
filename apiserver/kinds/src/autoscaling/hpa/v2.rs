//! Version 2 of HorizontalPodAutoscalers, which is the stored version.

use std::sync::LazyLock;

use jiff::Timestamp;
use json_tree::{Value, json};

use super::metrics::{self, ReferenceOptions};
use super::{behavior, cells};
use crate::columns::{self, TableColumn};
use crate::field::{self, FieldErrors, FieldPath};
use crate::meta::not_negative;
use crate::names::subdomain_rule;
use crate::tree::{at, carry_over, int_at, list_at, set, set_default, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, Tree, meta};

pub(crate) struct HpaV2Strategy;

static RESOURCE: LazyLock<&'static ResourceDescriptor> =
    LazyLock::new(|| ResourceDescriptor::known("autoscaling", "v2", "horizontalpodautoscalers"));

/// Default target for the CPU utilization, in percent of the requested CPU.
pub(super) const CPU_UTILIZATION: i64 = 80;

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Reference", "Kind and name of the scaled object."),
    TableColumn::text("Targets", "Current and target value of each metric."),
    TableColumn::text("MinPods", "Minimum number of pods."),
    TableColumn::text("MaxPods", "Maximum number of pods."),
    TableColumn::text("Replicas", "Current number of pods."),
    TableColumn::AGE,
];

impl Strategy for HpaV2Strategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        &RESOURCE
    }

    fn default(&self, obj: &mut Tree) {
        set_default(obj, "spec.minReplicas", 1);

        if list_at(obj, "spec.metrics").is_empty() {
            set(obj, "spec.metrics", vec![cpu_metric(CPU_UTILIZATION)]);
        }

        behavior::default(obj);
    }

    fn prepare_create(&self, obj: &mut Tree) {
        set(
            obj,
            "status",
            json!({"currentMetrics": null, "desiredReplicas": 0}),
        );
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Tree, old: &Tree) {
        carry_over(
            new,
            old,
            if sub == Subresource::Status {
                "spec"
            } else {
                "status"
            },
        );
    }

    fn validate(&self, obj: &Tree) -> FieldErrors {
        let mut errors = meta::validate(obj, true, subdomain_rule);
        errors.extend(spec_errors(obj, None));
        errors
    }

    fn validate_update(&self, sub: Subresource, new: &Tree, old: &Tree) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);

        if sub == Subresource::Status {
            let null = Value::Null;
            let status = at(new, "status").unwrap_or(&null);

            for name in ["currentReplicas", "desiredReplicas"] {
                errors.extend(not_negative(status, name, &FieldPath::new("status")));
            }
        } else {
            errors.extend(spec_errors(new, Some(old)));
        }

        errors
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Tree, now: Timestamp) -> Vec<Tree> {
        let target = "spec.scaleTargetRef";
        let kind = str_at(obj, &format!("{target}.kind"));
        let name = str_at(obj, &format!("{target}.name"));
        let min = int_at(obj, "spec.minReplicas").map_or_else(|| "<unset>".to_owned(), |min| min.to_string());

        vec![
            columns::name(obj),
            json!(format!("{kind}/{name}")),
            json!(cells::targets(obj)),
            json!(min),
            json!(int_at(obj, "spec.maxReplicas").unwrap_or(0)),
            json!(int_at(obj, "status.currentReplicas").unwrap_or(0)),
            columns::age(obj, now),
        ]
    }
}

/// A metric whose target is this utilization of the requested CPU.
pub(super) fn cpu_metric(percent: i64) -> Value {
    let target = json!({"type": "Utilization", "averageUtilization": percent});
    json!({"type": "Resource", "resource": {"name": "cpu", "target": target}})
}

fn spec_errors(obj: &Value, old: Option<&Value>) -> FieldErrors {
    let null = Value::Null;
    let spec = at(obj, "spec").unwrap_or(&null);
    let path = FieldPath::new("spec");
    let mut errors = bound_errors(spec, old, &path);

    errors.extend(metrics::reference_errors(
        spec,
        "scaleTargetRef",
        &path,
        target_references(spec, old),
    ));

    errors.extend(metrics::errors(
        spec,
        &path.child("metrics"),
        described_references(old),
    ));

    errors.extend(behavior::errors(spec, &path.child("behavior")));
    errors
}

fn bound_errors(spec: &Value, old: Option<&Value>, path: &FieldPath) -> FieldErrors {
    let was_zero = old.is_some_and(|old| int_at(old, "spec.minReplicas") == Some(0));
    let lowest = i64::from(!was_zero);
    let min = int_at(spec, "minReplicas");
    let max = int_at(spec, "maxReplicas").unwrap_or(0);
    let max_path = path.child("maxReplicas");
    let mut errors = FieldErrors::new();

    if let Some(min) = min.filter(|min| *min < lowest) {
        let text = format!("must be greater than or equal to {lowest}");
        errors.push(field::invalid(&path.child("minReplicas"), min, text));
    }

    if max == 0 {
        errors.push(field::required(&max_path, "must be set and greater than 0"));
    } else if max < 0 {
        errors.push(field::invalid(
            &max_path,
            max,
            "must be greater than or equal to 1",
        ));
    }

    if min.is_some_and(|min| max < min) {
        errors.push(field::invalid(
            &max_path,
            max,
            "must be greater than or equal to `minReplicas`",
        ));
    }

    errors
}

/// An update that does not change the target may keep an invalid version. Of the core group, only
/// ReplicationControllers can be scaled.
fn target_references(spec: &Value, old: Option<&Value>) -> ReferenceOptions {
    let kept = |old: &Value| {
        ["apiVersion", "kind"].iter().all(|name| {
            str_at(old, &format!("spec.scaleTargetRef.{name}"))
                == str_at(spec, &format!("scaleTargetRef.{name}"))
        })
    };

    ReferenceOptions {
        any: old.is_some_and(kept),
        any_group: str_at(spec, "scaleTargetRef.kind") == "ReplicationController",
    }
}

/// Described objects may belong to any group. If a stored metric has an invalid version, every version is
/// accepted.
fn described_references(old: Option<&Value>) -> ReferenceOptions {
    let strict = ReferenceOptions {
        any_group: true,
        any: false,
    };

    let is_broken = |metric: &Value| {
        str_at(metric, "type") == "Object"
            && at(metric, "object.describedObject")
                .is_some_and(|reference| metrics::version_error(reference, strict).is_some())
    };

    let any = old.is_some_and(|old| list_at(old, "spec.metrics").iter().any(is_broken));
    ReferenceOptions { any, ..strict }
}
