//! Finds out since when a workload has lacked ready pods.
//!
//! Its status does not say, and a pod that crashes is ready for a moment at each start. So this reads the history. Every server
//! has it, and a new leader therefore neither forgets nor repeats an outage.

use std::ops::ControlFlow;

use jiff::{SignedDuration, Timestamp};
use netproxy::views::UntypedObject;

use super::super::past::{BudgetedHistory, time_of};
use super::super::restarts::STABLE;
use super::super::sources::{condition, has_lasted, time};
use super::workload::{PodReadiness, Workload};

/// The changes of one workload that are read.
const CHANGES_MAX: usize = 200;

#[derive(Clone, Copy, Debug)]
pub(super) struct Outage {
    pub(super) since: Timestamp,
    /// The present, unless the pods have just become ready.
    pub(super) until: Timestamp,
}

/// Each is `None` if the workload has never done better, or has done better for long enough.
#[derive(Clone, Copy, Default)]
pub(super) struct Outages {
    /// It has had no ready pod.
    pub(super) of_all: Option<Outage>,
    /// It has had fewer than it wants.
    pub(super) of_some: Option<Outage>,
}

/// Follows the changes of a workload back in time.
struct OutageSearch {
    /// The least readiness that is no outage.
    enough: PodReadiness,
    /// How long it has to last to end one.
    stable: SignedDuration,
    now: Timestamp,
    /// The end of the earliest time with enough so far.
    since: Option<Timestamp>,
    until: Option<Timestamp>,
    /// Whether the version after the last visited change is in that time.
    is_inside: bool,
    is_decided: bool,
}

impl Outage {
    pub(super) fn length(self) -> SignedDuration {
        self.until.duration_since(self.since)
    }
}

impl Outages {
    /// Pods that are ready for less than `stable` do not end an outage.
    pub(super) fn read(
        history: &mut BudgetedHistory,
        workload: &Workload,
        stable: SignedDuration,
        now: Timestamp,
    ) -> Self {
        let UntypedObject { metadata, status, .. } = &workload.object;
        let present = workload.readiness();

        if present == PodReadiness::Unwanted {
            return Self::default();
        }

        let mut of_all = OutageSearch::new(PodReadiness::SomeReady, present, stable, now);
        let mut of_some = OutageSearch::new(PodReadiness::AllReady, present, stable, now);
        let mut changes = 0;
        let mut reached = None;

        let walked = history.versions(&workload.key(), &mut |record, older| {
            let before = PodReadiness::of(&older["spec"], &older["status"]);
            of_all.visit(time_of(record), before);
            of_some.visit(time_of(record), before);
            reached = Some(time_of(record));
            changes += 1;

            if (of_all.is_decided && of_some.is_decided) || changes == CHANGES_MAX {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });

        // The beginning of an outage that has lasted for as long as the history was read.
        let earliest = match walked {
            Ok(()) if changes < CHANGES_MAX => Some(history.beginning()),
            _ => reached,
        };

        // Only a Deployment shows that it never was available.
        let changed = time(&condition(status, "Available")["lastTransitionTime"]);
        let was_never_up =
            changed.is_some_and(|changed| !has_lasted(metadata.creation_timestamp, STABLE, changed));
        let mut went_down = None;

        if workload.is_down() && !was_never_up {
            went_down = changed
                .into_iter()
                .chain(earliest)
                .min()
                .or(metadata.creation_timestamp);
        }

        Self {
            of_all: of_all.outage(went_down),
            of_some: of_some.outage(earliest),
        }
    }
}

impl OutageSearch {
    fn new(enough: PodReadiness, present: PodReadiness, stable: SignedDuration, now: Timestamp) -> Self {
        let is_inside = present >= enough;

        Self {
            enough,
            stable,
            now,
            since: is_inside.then_some(now),
            until: (!is_inside).then_some(now),
            is_inside,
            is_decided: false,
        }
    }

    /// Takes a change with the state before it.
    fn visit(&mut self, time: Timestamp, before: PodReadiness) {
        let was_stable = self.is_inside
            && self
                .since
                .is_some_and(|end| end.duration_since(time) >= self.stable);
        self.is_decided |= was_stable || before == PodReadiness::Unwanted;

        if self.is_decided {
            return;
        }

        let was_enough = before >= self.enough;

        if !was_enough {
            self.until.get_or_insert(time);
        } else if !self.is_inside {
            self.since = Some(time);
        }

        self.is_inside = was_enough;
    }

    /// `unseen` is its beginning if the changes that were read do not show it.
    fn outage(&self, unseen: Option<Timestamp>) -> Option<Outage> {
        let since = match self.since {
            Some(since) if since != self.now => since,
            _ if self.is_decided => return None,
            _ => unseen?,
        };

        Some(Outage {
            since,
            until: self.until?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::PodReadiness::{AllReady as Ready, NoneReady, SomeReady, Unwanted};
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
            let outage = search(SomeReady, NoneReady, changes);
            assert_eq!(outage.map(|(since, _)| since), expected, "{changes:?}");
        }
    }

    #[test]
    fn an_outage_has_ended_only_after_a_stable_time() {
        let until = |recovered| [(0, Unwanted), (5, NoneReady), (90, Ready), (recovered, SomeReady)];

        assert_eq!(search(Ready, Ready, &until(980)), Some((90, 980)));
        assert_eq!(search(Ready, Ready, &until(970)), None);
        assert_eq!(search(SomeReady, Ready, &until(980)), None);
    }

    /// The beginning and the end of the outage at second 1000.
    fn search(
        enough: PodReadiness,
        present: PodReadiness,
        changes: &[(i64, PodReadiness)],
    ) -> Option<(i64, i64)> {
        let mut search = OutageSearch::new(enough, present, STABLE, Timestamp::constant(1000, 0));

        for (second, before) in changes.iter().rev() {
            search.visit(Timestamp::constant(*second, 0), *before);
        }

        assert!(search.is_decided);
        let outage = search.outage(None)?;
        Some((outage.since.as_second(), outage.until.as_second()))
    }
}
