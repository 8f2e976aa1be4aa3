//! If an application fails its clients for five minutes, a notification has named it by then. The first line of that message
//! names the fault.

use super::verdict::CheckVerdict;
use crate::history::{FindingKey, HistoryEntry, HistoryFact, RunMicros, SECOND};

/// The longest outage that needs no notification.
pub const SILENCE_MAX: RunMicros = 300 * SECOND;

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    let visits: Vec<_> = history
        .iter()
        .filter(|entry| entry.fact == HistoryFact::Served)
        .collect();

    for outage in visits.split(|visit| visit.is_ok()) {
        let Some((first, last)) = outage.first().zip(outage.last()) else {
            continue;
        };

        let fault = history.iter().find_map(|entry| match &entry.fact {
            HistoryFact::Lasted(causes) if entry.began <= last.ended && first.began <= entry.ended => {
                Some((entry, causes))
            }
            _ => None,
        });

        // The cluster may notice a fault before the clients do.
        let from = fault.map_or(first.began, |(entry, _)| entry.began.min(first.began));
        let to = last.ended.min(first.began + SILENCE_MAX);
        let mut in_time = history.iter().filter(|entry| (from..=to).contains(&entry.ended));

        let Some((message, line)) = in_time.find_map(|entry| Some((entry, headline(entry)?))) else {
            if last.ended >= first.began + SILENCE_MAX {
                verdict.demand(false, "no notification names the application", &[first, last]);
            }

            continue;
        };

        let is_named =
            |FindingKey { name, subject }: &FindingKey| line.contains(name) && line.contains(subject);

        let holds = fault.is_none_or(|(_, causes)| causes.iter().any(is_named));
        verdict.demand(holds, "the first line does not name the fault", &[first, message]);
    }
}

/// The first line of a notification that reports the application of the workload `outages` as down.
pub fn headline(entry: &HistoryEntry) -> Option<&str> {
    let HistoryFact::Notified(text) = &entry.fact else {
        return None;
    };

    let is_down = |line: &str| line.contains("deployment outages/web") && !line.starts_with("resolved");
    text.lines().next().filter(|_| text.lines().any(is_down))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::EntryOutcome;

    /// Node a is lost from second 100 on, and the clients fail from second 140 until `end`. One message arrives at `at`.
    fn found(end: u64, at: u64, text: &str) -> String {
        let entry = |began: u64, ended: u64, outcome, fact| HistoryEntry {
            began: began * SECOND,
            ended: ended * SECOND,
            server: None,
            outcome,
            fact,
        };

        let outcome = |second| {
            if (140..=end).contains(&second) {
                EntryOutcome::Failed
            } else {
                EntryOutcome::Ok
            }
        };

        let mut history: Vec<_> = (0..600)
            .map(|second| entry(second, second, outcome(second), HistoryFact::Served))
            .collect();

        let cause = FindingKey {
            name: "NodeNotReady".into(),
            subject: "node/a".into(),
        };

        history.push(entry(
            100,
            end,
            EntryOutcome::Ok,
            HistoryFact::Lasted(vec![cause]),
        ));

        history.push(entry(
            at,
            at,
            EntryOutcome::Ok,
            HistoryFact::Notified(text.to_owned()),
        ));

        let mut verdict = CheckVerdict {
            promise: "",
            checked: 0,
            violations: Vec::new(),
        };

        check(&history, &mut verdict);

        verdict
            .violations
            .first()
            .map_or(verdict.word(), |violation| &violation.text)
            .to_owned()
    }

    #[test]
    fn a_long_outage_needs_a_message_in_time_that_begins_with_its_fault() {
        const RIGHT: &str = "NodeNotReady node/a\n  deployment outages/web is down";
        const SILENT: &str = "no notification names the application";
        const WRONG: &str = "the first line does not name the fault";

        for (end, at, text, expected) in [
            (500, 440, RIGHT, "holds"),
            (150, 120, RIGHT, "holds"),
            (439, 200, "", "not checked"),
            (500, 441, RIGHT, SILENT),
            (500, 99, RIGHT, SILENT),
            (440, 200, "NodeNotReady node/a", SILENT),
            (
                500,
                200,
                "NodeNotReady node/a\nresolved deployment outages/web",
                SILENT,
            ),
            (210, 200, "NodeNotReady node/b\ndeployment outages/web", WRONG),
            (210, 200, "deployment outages/web\nNodeNotReady node/a", WRONG),
        ] {
            assert_eq!(found(end, at, text), expected, "{end} {at} {text}");
        }
    }
}
