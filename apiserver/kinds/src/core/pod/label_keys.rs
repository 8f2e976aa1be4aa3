//! Converts `matchLabelKeys` and `mismatchLabelKeys` to requirements of the selector when a pod is created,
//! with the values of the pod's labels.

use json_tree::{Value, json};
use schema::budget::{OBJECT, TreeBudget};

use super::validate::selectors::{PREFERRED, REQUIRED};
use crate::tree::{at, list_at, list_at_mut, map_at, set, strings_at};

/// Adds the keys of every affinity term and spread constraint to its selector.
pub(super) fn merge(pod: &mut Value) {
    if at(pod, "spec.affinity").is_none() && at(pod, "spec.topologySpreadConstraints").is_none() {
        return;
    }

    let labels = map_at(pod, "metadata.labels").cloned().unwrap_or_default();

    // A pod that exceeds this budget also exceeds the limit of stored objects, so it is never stored with a part missing.
    let mut added = TreeBudget::new(OBJECT);
    let mut merge = |owner: &mut Value| merge_into(owner, &labels, &mut added);

    for kind in ["podAffinity", "podAntiAffinity"] {
        let weighted = format!("spec.affinity.{kind}.{PREFERRED}");

        for term in list_at_mut(pod, &weighted) {
            if let Some(term) = term.get_mut("podAffinityTerm") {
                merge(term);
            }
        }

        let required = format!("spec.affinity.{kind}.{REQUIRED}");
        list_at_mut(pod, &required).iter_mut().for_each(&mut merge);
    }

    list_at_mut(pod, "spec.topologySpreadConstraints")
        .iter_mut()
        .for_each(merge);
}

fn merge_into(owner: &mut Value, labels: &json_tree::Map, added: &mut TreeBudget) {
    if at(owner, "labelSelector").is_none() {
        // Without a selector, the term matches no pod regardless of the keys.
        return;
    }

    let mut expressions = list_at(owner, "labelSelector.matchExpressions").to_vec();

    for (list, operator) in [("matchLabelKeys", "In"), ("mismatchLabelKeys", "NotIn")] {
        for key in strings_at(owner, list) {
            if let Some(value) = labels.get(key).filter(|_| added.spend(0, 0).is_ok()) {
                let expression = json!({"key": key, "operator": operator, "values": [value]});
                let _ = added.tree(&expression, 0);
                expressions.push(expression);
            }
        }
    }

    if !expressions.is_empty() {
        set(owner, "labelSelector.matchExpressions", expressions);
    }
}
