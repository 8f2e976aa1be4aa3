//! The generation of an autoscaler, which it has only with the gate `HPAGeneration`.

use json_tree::Value;

use crate::gates::GatedBehavior;
use crate::tree::{same_at, set};
use crate::{FeatureGates, Strategy, meta};

/// Gives a new autoscaler its first generation. Does nothing for other kinds.
pub(crate) fn start(strategy: &dyn Strategy, gates: FeatureGates, object: &mut Value) {
    if is_counted(strategy, gates) {
        meta::start_generation(object);
    }
}

/// Increments the generation of an autoscaler whose spec has changed. Does nothing for other kinds.
pub(crate) fn count(strategy: &dyn Strategy, gates: FeatureGates, new: &mut Value, old: &Value) {
    // Version 1 has parts of the spec in annotations.
    let stored = |object: &Value| strategy.to_stored(object.clone());

    if is_counted(strategy, gates) && !same_at(&stored(new), &stored(old), "spec") {
        set(new, "metadata.generation", meta::next(meta::generation(old)));
    }
}

fn is_counted(strategy: &dyn Strategy, gates: FeatureGates) -> bool {
    strategy.resource().stored_as == "horizontalpodautoscalers.autoscaling"
        && gates.enables(GatedBehavior::CountAutoscalerGenerations)
}
