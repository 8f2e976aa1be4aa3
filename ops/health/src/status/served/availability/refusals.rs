//! Finds out since when the pods of a Deployment have been refused.
//!
//! Its condition belongs to one ReplicaSet. With a further template, it goes for a moment and then begins anew.

use std::ops::ControlFlow;

use jiff::Timestamp;
use json_tree::Value;

use super::super::outcome::SHORT_GRACE;
use super::super::past::{BudgetedHistory, time_of};
use super::super::sources::{condition, said, time};
use super::workload::Workload;

const CONDITION: &str = "ReplicaFailure";

/// The refusals up to the present, with only short pauses.
pub(super) struct Refusals {
    /// That of the last one.
    pub(super) message: String,
    pub(super) since: Timestamp,
}

/// Follows the changes of a Deployment back in time.
struct RefusalSearch {
    found: Option<Refusals>,
    now: Timestamp,
}

impl Refusals {
    pub(super) fn of_version(status: &Value) -> Option<Self> {
        let failure = condition(status, CONDITION);

        Some(Self {
            message: said(failure)?.to_owned(),
            since: time(&failure["lastTransitionTime"])?,
        })
    }

    pub(super) fn read(history: &mut BudgetedHistory, workload: &Workload, now: Timestamp) -> Option<Self> {
        let mut search = RefusalSearch {
            found: Self::of_version(&workload.object.status),
            now,
        };

        let walked = history.versions(&workload.key(), &mut |record, older| {
            search.visit(time_of(record), Self::of_version(&older["status"]))
        });

        if let Err(error) = walked {
            tracing::debug!(workload = %workload.key(), %error, "the search for refusals is incomplete");
        }

        search.found
    }
}

impl RefusalSearch {
    /// Takes a change with the refusal before it.
    fn visit(&mut self, time: Timestamp, before: Option<Refusals>) -> ControlFlow<()> {
        let next = self.found.as_ref().map_or(self.now, |found| found.since);

        if next.duration_since(time) > SHORT_GRACE {
            return ControlFlow::Break(());
        }

        if let Some(before) = before {
            let since = before.since;
            let found = self.found.get_or_insert(before);
            found.since = found.since.min(since);
        }

        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second of each change and the beginning of the refusal before it, the newest first. It is second 1000.
    fn since(changes: &[(i64, Option<i64>)]) -> Option<i64> {
        let at = |second| Timestamp::constant(second, 0);
        let mut search = RefusalSearch {
            found: None,
            now: at(1000),
        };

        let _ = changes.iter().try_for_each(|(second, began)| {
            let before = began.map(|began| Refusals {
                message: String::new(),
                since: at(began),
            });

            search.visit(at(*second), before)
        });

        search.found.map(|found| found.since.as_second())
    }

    #[test]
    fn only_a_short_pause_continues_a_refusal() {
        assert_eq!(since(&[(999, Some(900))]), Some(900));
        assert_eq!(since(&[(980, Some(900))]), None);
        assert_eq!(
            since(&[(999, Some(900)), (900, None), (898, Some(500))]),
            Some(500)
        );
        assert_eq!(
            since(&[(999, Some(900)), (900, None), (800, Some(500))]),
            Some(900)
        );
    }
}
