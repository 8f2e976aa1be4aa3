//! Finds out since when a workload has had no ready pod.
//!
//! Its status does not say, and a pod that crashes is ready for a moment at each start. So this reads the history. Every server
//! has it, and a new leader therefore neither forgets nor repeats an outage.

use std::ops::ControlFlow;

use jiff::Timestamp;
use json_tree::Value;
use netproxy::views::UntypedObject;
use raft_store::Key;

use super::super::changes::STABLE;
use super::super::past::{BudgetedHistory, time_of};
use super::super::sources::{condition, has_lasted, time};

/// The changes of one workload that are read.
const CHANGES_MAX: usize = 200;

/// What a version of a workload says about its pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PodReadiness {
    /// It does not exist, or is scaled to zero.
    Unwanted,
    NoneReady,
    Ready,
}

/// Follows the changes of a workload back in time.
#[derive(Default)]
struct OutageSearch {
    /// The end of the earliest time with a ready pod so far.
    since: Option<Timestamp>,
    /// Whether the version after the last visited change is in that time.
    is_inside: bool,
}

/// `None` if the workload has not been available.
pub(super) fn down_since(
    history: &mut BudgetedHistory,
    key: &Key,
    workload: &UntypedObject,
) -> Option<Timestamp> {
    let UntypedObject { metadata, status, .. } = workload;
    let mut outage = OutageSearch::default();
    let mut is_decided = false;
    let mut changes = 0;
    let mut reached = None;

    let walked = history.versions(key, &mut |record, older| {
        let before = PodReadiness::of(&older["spec"], &older["status"]);
        is_decided = outage.visit(time_of(record), before).is_break();
        reached = Some(time_of(record));
        changes += 1;

        if is_decided || changes == CHANGES_MAX {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    });

    if is_decided || outage.since.is_some() {
        return outage.since;
    }

    // It has been down for as long as its history was read. Only a Deployment shows that it never was available.
    let earliest = match walked {
        Ok(()) if changes < CHANGES_MAX => Some(history.beginning()),
        _ => reached,
    };

    let changed = time(&condition(status, "Available")["lastTransitionTime"]);
    let was_never_up =
        changed.is_some_and(|changed| !has_lasted(metadata.creation_timestamp, STABLE, changed));

    if was_never_up {
        return None;
    }

    changed
        .into_iter()
        .chain(earliest)
        .min()
        .or(metadata.creation_timestamp)
}

impl PodReadiness {
    pub(super) fn of(spec: &Value, status: &Value) -> Self {
        let wanted = spec["replicas"]
            .as_u64()
            .or(status["desiredNumberScheduled"].as_u64());

        match (
            wanted.unwrap_or(0),
            status["readyReplicas"]
                .as_u64()
                .or(status["numberReady"].as_u64())
                .unwrap_or(0),
        ) {
            (0, _) => Self::Unwanted,
            (_, 0) => Self::NoneReady,
            _ => Self::Ready,
        }
    }
}

impl OutageSearch {
    /// Takes a change with the state before it. Breaks when earlier changes do not matter.
    fn visit(&mut self, time: Timestamp, before: PodReadiness) -> ControlFlow<()> {
        let was_stable = self.is_inside && self.since.is_some_and(|end| end.duration_since(time) >= STABLE);

        if was_stable || before == PodReadiness::Unwanted {
            return ControlFlow::Break(());
        }

        if before == PodReadiness::Ready && !self.is_inside {
            self.since = Some(time);
        }

        self.is_inside = before == PodReadiness::Ready;
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    use super::PodReadiness::{NoneReady, Ready, Unwanted};
    use super::*;

    #[test]
    fn an_outage_begins_at_the_end_of_the_last_stable_time() {
        /// The second of each change and the state before it, the oldest first.
        type Changes = &'static [(i64, PodReadiness)];

        let cases: [(Changes, Option<i64>); 6] = [
            (&[(0, Unwanted), (1, NoneReady)], None),
            (&[(0, Unwanted), (5, NoneReady), (7, Ready)], Some(7)),
            (
                &[
                    (0, Unwanted),
                    (5, NoneReady),
                    (50, Ready),
                    (90, Ready),
                    (200, NoneReady),
                ],
                Some(90),
            ),
            // It crashes after each start.
            (
                &[
                    (0, Unwanted),
                    (5, NoneReady),
                    (90, Ready),
                    (100, NoneReady),
                    (102, Ready),
                    (140, NoneReady),
                    (141, Ready),
                ],
                Some(90),
            ),
            (
                &[
                    (0, Unwanted),
                    (5, NoneReady),
                    (90, Ready),
                    (100, NoneReady),
                    (140, Ready),
                ],
                Some(140),
            ),
            // It was scaled to zero, and has not come up since.
            (
                &[(0, Unwanted), (5, NoneReady), (90, Ready), (900, Unwanted)],
                None,
            ),
        ];

        for (changes, expected) in cases {
            let mut outage = OutageSearch::default();

            let visit = |(second, before): &(i64, PodReadiness)| {
                outage.visit(Timestamp::constant(*second, 0), *before)
            };

            assert!(changes.iter().rev().try_for_each(visit).is_break());
            assert_eq!(outage.since.map(Timestamp::as_second), expected, "{changes:?}");
        }
    }
}
