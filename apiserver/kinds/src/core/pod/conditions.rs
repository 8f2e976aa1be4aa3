//! Pod conditions that the API server sets.

use json_tree::{Value, json};

use crate::tree::{at, list_at, set, str_at};

/// One condition without its timestamps. The reason and the message may be empty.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PodCondition<'a> {
    pub(crate) ty: &'a str,
    pub(crate) status: &'a str,
    pub(crate) reason: &'a str,
    pub(crate) message: &'a str,
}

/// Whether the first condition of this type has the status `True`.
pub(super) fn is_true(pod: &Value, ty: &str) -> bool {
    list_at(pod, "status.conditions")
        .iter()
        .find(|condition| str_at(condition, "type") == ty)
        .is_some_and(|condition| str_at(condition, "status") == "True")
}

/// Sets the condition of this type. The transition time only changes if the status changes.
pub(crate) fn update(pod: &mut Value, condition: PodCondition<'_>, now: &Value) {
    let mut conditions = list_at(pod, "status.conditions").to_vec();

    let position = conditions
        .iter()
        .position(|candidate| str_at(candidate, "type") == condition.ty);

    let since = position
        .map(|position| &conditions[position])
        .filter(|before| str_at(before, "status") == condition.status)
        .and_then(|before| at(before, "lastTransitionTime"))
        .unwrap_or(now)
        .clone();

    let mut entry = json!({
        "type": condition.ty,
        "status": condition.status,
        "lastProbeTime": null,
        "lastTransitionTime": since,
    });

    for (name, text) in [("reason", condition.reason), ("message", condition.message)] {
        if !text.is_empty() {
            set(&mut entry, name, text);
        }
    }

    match position {
        Some(position) => conditions[position] = entry,
        None => conditions.push(entry),
    }

    set(pod, "status.conditions", conditions);
}
