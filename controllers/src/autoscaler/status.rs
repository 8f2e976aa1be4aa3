//! Collects the status of an autoscaler while it is computed.

use api_objects::tree::at;
use jiff::Timestamp;
use json_tree::{Value, json};
use values::time;

use super::limits::ScalingCondition;

pub(super) struct AutoscalerStatus(Value);

impl AutoscalerStatus {
    /// The status of an object as the start of the new one.
    pub(super) fn of(tree: &Value) -> AutoscalerStatus {
        let mut status = at(tree, "status").cloned().unwrap_or_else(|| json!({}));

        if !status["conditions"].is_array() {
            status["conditions"] = json!([]);
        }

        AutoscalerStatus(status)
    }

    pub(super) fn set(&mut self, kind: &str, is_true: bool, reason: &str, message: &str) {
        let status = if is_true { "True" } else { "False" };

        let conditions = self.0["conditions"]
            .as_array_mut()
            .expect("a list since the start");

        let old = conditions.iter().position(|condition| condition["type"] == kind);

        let changed = match old.map(|at| &conditions[at]) {
            Some(old) if old["status"] == status => old["lastTransitionTime"].clone(),
            _ => time::format(controller_runtime::clock::now()).into(),
        };

        let condition = json!({
            "type": kind, "status": status, "reason": reason, "message": message, "lastTransitionTime": changed,
        });

        match old {
            Some(at) => conditions[at] = condition,
            None => conditions.push(condition),
        }
    }

    pub(super) fn verdict(&mut self, kind: &str, (is_true, reason, message): ScalingCondition) {
        self.set(kind, is_true, reason, message);
    }

    pub(super) fn counts(&mut self, current: i32, desired: i32) {
        self.0["currentReplicas"] = json!(current);
        self.0["desiredReplicas"] = json!(desired);

        // The server omits a zero here, so that the status would differ in each period.
        if let Some(fields) = self.0.as_object_mut().filter(|_| current == 0) {
            fields.remove("currentReplicas");
        }
    }

    pub(super) fn desired(&self) -> i32 {
        self.0["desiredReplicas"]
            .as_i64()
            .and_then(|count| i32::try_from(count).ok())
            .unwrap_or(0)
    }

    pub(super) fn metrics(&mut self, current: Vec<Value>) {
        self.0["currentMetrics"] = Value::Array(current);
    }

    /// The values belong to a reconciliation in which the metrics were read.
    pub(super) fn forget_metrics(&mut self) {
        if let Some(metrics) = self.0.get_mut("currentMetrics") {
            *metrics = Value::Null;
        }
    }

    pub(super) fn rescaled(&mut self, now: Timestamp) {
        self.0["lastScaleTime"] = time::format(now).into();
    }

    /// The object with the status. `None` if it has it already.
    pub(super) fn into_object(self, tree: &Value) -> Option<Value> {
        if AutoscalerStatus::of(tree).0 == self.0 {
            return None;
        }

        let mut object = tree.clone();
        object["status"] = self.0;
        Some(object)
    }
}
