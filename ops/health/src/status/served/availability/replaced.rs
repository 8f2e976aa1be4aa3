//! Finds the pods of a workload that were deleted a moment ago.
//!
//! The replacement of a failing pod is only starting at first. The finding must not end for that, at whichever server is asked, so
//! the history says how the earlier pod was doing.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;

use controller_runtime::ObjectMetadata;
use jiff::Timestamp;
use json_tree::Value;

use super::super::outcome::GRACE;
use super::super::past::{BudgetedHistory, time_of};
use super::workload::Workload;

/// The pods whose names are compared in each earlier state, and those that are read.
const LISTED_MAX: usize = 1000;
const REPLACED_MAX: usize = 10;

/// The last version of each pod before its deletion began, with the time of that.
pub(super) fn recently(
    history: &mut BudgetedHistory,
    workload: &Workload,
    now: Timestamp,
) -> io::Result<Vec<(Value, Timestamp)>> {
    let namespace = workload.namespace();
    let prefix = format!("{}-", workload.object.metadata.name);
    let mut earlier = BTreeMap::new();

    // A pod that has outlasted the grace period, and was deleted in the last minute, is in one of these states.
    for time in [now - GRACE, now - GRACE - GRACE] {
        let view = history.view_at("pods", namespace, history.revision_at(time)?)?;

        let pods = view
            .list("pods", Some(namespace), Some((namespace, &prefix)))
            .take_while(|entry| entry.object.key.name.starts_with(&prefix))
            .take(LISTED_MAX);

        for entry in pods {
            let present = history.now().entry(&entry.object.key);

            if present.is_none_or(|present| present.revision != entry.revision) {
                earlier.insert(entry.object.uid.clone(), entry.object.key.clone());
            }
        }
    }

    let mut replaced = Vec::new();

    for (uid, key) in earlier {
        let is_alive = |pod: &Value| {
            pod["metadata"]["uid"].as_str() == Some(&uid) && pod["metadata"]["deletionTimestamp"].is_null()
        };

        if replaced.len() == REPLACED_MAX || is_alive(&history.present(&key)?) {
            continue;
        }

        history.versions(&key, &mut |record, older| {
            if !is_alive(&older) {
                return ControlFlow::Continue(());
            }

            let metadata = json_tree::from_value::<ObjectMetadata>(older["metadata"].clone());

            if metadata.is_ok_and(|metadata| workload.has_created(&metadata)) {
                replaced.push((older, time_of(record)));
            }

            ControlFlow::Break(())
        })?;
    }

    Ok(replaced)
}
