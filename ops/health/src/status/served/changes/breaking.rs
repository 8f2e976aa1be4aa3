//! Finds the change since which an object has not met a condition, such as that its selector matches a pod.
//!
//! The undo returns to the last version that has met it, so it also takes back further wrong attempts.

use std::ops::ControlFlow;

use json_tree::Value;
use raft_store::{ChangeKind, Key};

use super::super::past::BudgetedHistory;
use super::edits::{JudgedEdit, ObjectEdit};
use super::fields::differences;
use super::fit::{Fit, ObjectRole};
use super::undo;
use crate::status::finding::PrecedingChange;

/// The changes of one object that are read.
const CHANGES_MAX: usize = 200;

/// `None` if the present version works, or none in the history does.
pub(in super::super) fn breaking_change(
    history: &mut BudgetedHistory,
    key: &Key,
    works: &mut dyn FnMut(&Value) -> bool,
) -> Option<PrecedingChange> {
    let present = history.present(key).ok()?;
    let exists = !present.is_null();

    if exists && works(&present) {
        return None;
    }

    let mut newer = present.clone();
    let mut found = None;
    let mut changes = 0;

    let walked = history.versions(key, &mut |record, older| {
        changes += 1;

        if !older.is_null() && works(&older) {
            found = Some((record.clone(), older));
            return ControlFlow::Break(());
        }

        newer = older;

        if changes < CHANGES_MAX {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    });

    walked.ok()?;
    let (record, older) = found?;
    let before = history.before(&record).ok()?;

    let kind = if exists {
        ChangeKind::Updated
    } else {
        ChangeKind::Deleted
    };

    // It may have been deleted, and created again with other fields.
    let after = if newer.is_null() { &present } else { &newer };

    let judged = JudgedEdit {
        edit: ObjectEdit {
            fields: differences(&older["spec"], &after["spec"]),
            ..ObjectEdit::new(kind, &record, &older, &newer)
        },
        role: ObjectRole::Reference,
        name: key.name.to_string(),
        fit: Fit::Named,
        exists,
    };

    let mut change = undo::described(&judged, &key.namespace, before, history.now());
    change.repair = undo::advice(&change);
    Some(change)
}
