//! The checks, one file for each promise of docs/reference/guarantees.md. They read only the history. Pure.

mod a_backup_is_a_past_state;
mod a_move_loses_nothing;
mod a_restart_is_invisible;
mod a_restore_is_complete;
mod a_service_keeps_answering;
mod a_volume_has_one_writer;
mod a_volume_keeps_its_data;
mod a_watch_continues_anywhere;
mod acknowledged_stays;
pub mod an_outage_is_sent;
mod bookmarks;
mod changes;
mod cycles;
mod fenced;
mod finalizers_hold;
mod linearizable_objects;
mod one_holder_per_lease;
mod one_pod_per_identity;
mod only_garbage_is_collected;
mod quota_holds;
mod recovers_by_itself;
mod replicas_settle;
mod serializable_updates;
pub mod status_names_the_cause;
#[cfg(test)]
mod tests;
mod unknown_is_said;
mod verdict;
mod watch_loses_nothing;
mod writers;

pub use a_restore_is_complete::ARCHIVE_DELAY;
pub use verdict::{CheckVerdict, HistoryViolation};

use crate::history::HistoryEntry;

type HistoryCheck = fn(&[HistoryEntry], &mut CheckVerdict);

pub const PROMISES: [(&str, HistoryCheck); 24] = [
    ("linearizable objects", linearizable_objects::check),
    ("acknowledged stays", acknowledged_stays::check),
    ("unknown is said", unknown_is_said::check),
    ("serializable updates", serializable_updates::check),
    ("watch loses nothing", watch_loses_nothing::check),
    ("a watch continues anywhere", a_watch_continues_anywhere::check),
    ("bookmarks", bookmarks::check),
    ("one holder per lease", one_holder_per_lease::check),
    ("fenced", fenced::check),
    ("one pod per identity", one_pod_per_identity::check),
    ("replicas settle", replicas_settle::check),
    ("quota holds", quota_holds::check),
    ("only garbage is collected", only_garbage_is_collected::check),
    ("a service keeps answering", a_service_keeps_answering::check),
    ("a restart is invisible", a_restart_is_invisible::check),
    ("finalizers hold", finalizers_hold::check),
    ("a restore is complete", a_restore_is_complete::check),
    ("a volume keeps its data", a_volume_keeps_its_data::check),
    ("a backup is a past state", a_backup_is_a_past_state::check),
    ("a move loses nothing", a_move_loses_nothing::check),
    ("a volume has one writer", a_volume_has_one_writer::check),
    ("status names the cause", status_names_the_cause::check),
    ("an outage is sent", an_outage_is_sent::check),
    ("recovers by itself", recovers_by_itself::check),
];

/// Checks every promise. The violation with the smallest window comes first.
pub fn all(history: &[HistoryEntry]) -> Vec<CheckVerdict> {
    let judge = |(promise, check): (&'static str, HistoryCheck)| {
        let mut verdict = CheckVerdict {
            promise,
            checked: 0,
            violations: Vec::new(),
        };

        check(history, &mut verdict);

        verdict
            .violations
            .sort_by_key(|violation| violation.to - violation.from);

        verdict
    };

    PROMISES.map(judge).into()
}

/// The promises that do not hold.
pub fn broken(verdicts: &[CheckVerdict]) -> Vec<&'static str> {
    verdicts
        .iter()
        .filter(|verdict| !verdict.violations.is_empty())
        .map(|verdict| verdict.promise)
        .collect()
}
