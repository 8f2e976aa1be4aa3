//! Collects the status of an autoscaler while it is computed.

use std::cmp::Ordering;

use api_objects::tree::at;
use jiff::Timestamp;
use json_tree::{Value, json};
use values::time;

use super::limits::ScalingCondition;

const OBSERVED: &str = "observedGeneration";

pub(super) struct AutoscalerStatus {
    fields: Value,
    /// The generation that the status and each new condition name.
    generation: Option<i64>,
    /// How the replicas that this reconciliation has written compare with the earlier ones.
    pub(super) change: Ordering,
}

impl AutoscalerStatus {
    /// The status of an object as the start of the new one.
    pub(super) fn of(tree: &Value, generation: Option<i64>) -> AutoscalerStatus {
        let mut fields = stored(tree);

        if let Some(generation) = generation {
            fields[OBSERVED] = json!(generation);
        } else if let Some(fields) = fields.as_object_mut() {
            fields.remove(OBSERVED);
        }

        AutoscalerStatus {
            fields,
            generation,
            change: Ordering::Equal,
        }
    }

    pub(super) fn set(&mut self, kind: &str, is_true: bool, reason: &str, message: &str) {
        let status = if is_true { "True" } else { "False" };

        let conditions = self.fields["conditions"]
            .as_array_mut()
            .expect("a list since the start");

        let old = conditions.iter().position(|condition| condition["type"] == kind);

        let changed = match old.map(|at| &conditions[at]) {
            Some(old) if old["status"] == status => old["lastTransitionTime"].clone(),
            _ => time::format(controller_runtime::clock::now()).into(),
        };

        let mut condition = json!({
            "type": kind, "status": status, "reason": reason, "message": message, "lastTransitionTime": changed,
        });

        if let Some(generation) = self.generation {
            condition[OBSERVED] = json!(generation);
        }

        match old {
            Some(at) => conditions[at] = condition,
            None => conditions.push(condition),
        }
    }

    pub(super) fn verdict(&mut self, kind: &str, (is_true, reason, message): ScalingCondition) {
        self.set(kind, is_true, reason, message);
    }

    pub(super) fn counts(&mut self, current: i32, desired: i32) {
        self.fields["currentReplicas"] = json!(current);
        self.fields["desiredReplicas"] = json!(desired);

        // The server omits a zero here, so that the status would differ in each period.
        if current == 0
            && let Some(fields) = self.fields.as_object_mut()
        {
            fields.remove("currentReplicas");
        }
    }

    pub(super) fn desired(&self) -> i32 {
        self.fields["desiredReplicas"]
            .as_i64()
            .and_then(|count| i32::try_from(count).ok())
            .unwrap_or(0)
    }

    pub(super) fn metrics(&mut self, current: Vec<Value>) {
        self.fields["currentMetrics"] = Value::Array(current);
    }

    /// The values belong to a reconciliation in which the metrics were read.
    pub(super) fn forget_metrics(&mut self) {
        if let Some(metrics) = self.fields.get_mut("currentMetrics") {
            *metrics = Value::Null;
        }
    }

    pub(super) fn rescaled(&mut self, change: Ordering, now: Timestamp) {
        self.change = change;
        self.fields["lastScaleTime"] = time::format(now).into();
    }

    /// The object with the status. `None` if it has it already.
    pub(super) fn into_object(self, tree: &Value) -> Option<Value> {
        if stored(tree) == self.fields {
            return None;
        }

        let mut object = tree.clone();
        object["status"] = self.fields;
        Some(object)
    }
}

/// The status of an object, with a list of conditions.
fn stored(tree: &Value) -> Value {
    let mut status = at(tree, "status").cloned().unwrap_or_else(|| json!({}));

    if !status["conditions"].is_array() {
        status["conditions"] = json!([]);
    }

    status
}
