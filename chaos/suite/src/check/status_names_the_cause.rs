//! While a fault lasts, each reachable server names its cause within a minute, and blames no other host for it. Within a
//! minute of the repair, each is healthy and has no finding. At all other times, each is so too.

use std::collections::BTreeSet;

use super::verdict::CheckVerdict;
use crate::history::{
    ExpectedCause, ExpectedDiagnosis, FindingKey, HistoryEntry, HistoryFact, InjectionOutcome, RunMicros,
    SECOND, StatusInterface,
};

/// The time in which the status has to follow a fault or its repair.
pub const DELAY_MAX: RunMicros = 60 * SECOND;
const INTERFACES: [StatusInterface; 2] = [StatusInterface::Command, StatusInterface::Page];

/// A fault of a run that judges the status.
pub struct FaultEpisode<'a> {
    history: &'a [HistoryEntry],
    name: &'a str,
    fault: &'a HistoryEntry,
    /// `None` if the fault does not last.
    held: Option<(&'a HistoryEntry, &'a ExpectedDiagnosis)>,
}

/// An entry with the status of a server.
#[derive(Clone, Copy)]
struct StatusObservation<'a> {
    entry: &'a HistoryEntry,
    observer: StatusObserver,
    health: &'a str,
    findings: &'a [FindingKey],
}

/// A server, and how it is asked.
type StatusObserver = (usize, StatusInterface);

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    let episodes = FaultEpisode::all(history);

    for episode in &episodes {
        episode.check_naming(verdict);
        episode.check_recovery(verdict);
    }

    let is_excused = |entry: &HistoryEntry| {
        let mut faults = episodes.iter().map(|episode| episode.fault);
        faults.any(|fault| entry.ended >= fault.began && entry.began <= fault.ended + DELAY_MAX)
    };

    for report in reports(history).filter(|report| !is_excused(report.entry)) {
        verdict.demand(
            report.is_clean(),
            "a cluster without a fault is not simply healthy",
            &[report.entry],
        );
    }
}

/// The time from `began` until each server had named its causes through each interface.
pub fn named_after(
    history: &[HistoryEntry],
    began: RunMicros,
    diagnosis: &ExpectedDiagnosis,
) -> Option<RunMicros> {
    let mut delays = demands(diagnosis).map(|(observer, cause)| {
        let first = within_delay(history, observer, began).find(|report| report.names(cause))?;
        Some(first.entry.ended - began)
    });

    delays.try_fold(0, |longest: RunMicros, delay| Some(longest.max(delay?)))
}

impl<'a> FaultEpisode<'a> {
    /// The faults that were not skipped. A run in which no client has asked for the status has none.
    pub fn all(history: &'a [HistoryEntry]) -> Vec<Self> {
        let is_judged = reports(history).next().is_some();

        let episode = |fault: &'a HistoryEntry| {
            let HistoryFact::Fault { name, effect, .. } = &fault.fact else {
                return None;
            };

            let held = history.iter().find_map(|entry| match &entry.fact {
                HistoryFact::Held(diagnosis) if (fault.began..fault.ended).contains(&entry.began) => {
                    Some((entry, diagnosis))
                }
                _ => None,
            });

            (*effect != InjectionOutcome::Skipped).then_some(Self {
                history,
                name,
                fault,
                held,
            })
        };

        history.iter().filter(|_| is_judged).filter_map(episode).collect()
    }

    /// The time from the repair until each server had been healthy through each interface.
    pub fn healthy_after(&self) -> Option<RunMicros> {
        let mut delays = observers(self.history).into_iter().map(|observer| {
            let first =
                within_delay(self.history, observer, self.fault.ended).find(StatusObservation::is_clean)?;

            Some(first.entry.ended - self.fault.ended)
        });

        delays.try_fold(0, |longest: RunMicros, delay| Some(longest.max(delay?)))
    }

    /// The name of the fault, the time until it was named, and the time until the cluster was healthy again.
    pub fn cells(&self) -> Vec<String> {
        let text = |delay: Option<RunMicros>| {
            delay.map_or("NOT IN TIME".to_owned(), |time| format!("{} s", time / SECOND))
        };

        let named = self
            .held
            .map(|(held, diagnosis)| named_after(self.history, held.began, diagnosis));

        vec![
            self.name.to_owned(),
            named.map_or("-".to_owned(), text),
            text(self.healthy_after()),
        ]
    }

    fn check_naming(&self, verdict: &mut CheckVerdict) {
        let Some((held, diagnosis)) = self.held else {
            return;
        };

        let during = |observer| {
            within_delay(self.history, observer, held.began).filter(|report| report.entry.ended <= held.ended)
        };

        for (observer, cause) in demands(diagnosis) {
            let is_named = during(observer).any(|report| report.names(cause));
            let last = during(observer).last().map(|report| report.entry);

            let wanted: Vec<String> = cause
                .any_of
                .iter()
                .map(|FindingKey { name, subject }| format!("{name} {subject}"))
                .collect();

            let text = format!(
                "server {observer:?} does not name the cause: {}",
                wanted.join(" or ")
            );

            verdict.demand(
                is_named,
                &text,
                &[self.fault].into_iter().chain(last).collect::<Vec<_>>(),
            );
        }

        for report in observers(self.history).into_iter().flat_map(during) {
            let is_right = !report
                .findings
                .iter()
                .any(|finding| diagnosis.wrong.contains(finding));

            let evidence = [self.fault, report.entry];

            verdict.demand(
                is_right,
                "the status blames a host that does not have the fault",
                &evidence,
            );
        }
    }

    fn check_recovery(&self, verdict: &mut CheckVerdict) {
        let end = self
            .history
            .iter()
            .map(|entry| entry.ended)
            .max()
            .unwrap_or_default();

        for observer in observers(self.history) {
            let after = || within_delay(self.history, observer, self.fault.ended);
            let is_healthy = after().any(|report| report.is_clean());

            // An interrupted run may end before the delay does.
            if is_healthy || end > self.fault.ended + DELAY_MAX {
                let evidence = [self.fault]
                    .into_iter()
                    .chain(after().last().map(|report| report.entry));

                let text = format!("server {observer:?} is not healthy after the repair");
                verdict.demand(is_healthy, &text, &evidence.into_iter().collect::<Vec<_>>());
            }
        }
    }
}

impl StatusObservation<'_> {
    fn is_clean(&self) -> bool {
        self.entry.is_ok() && self.health == "healthy" && self.findings.is_empty()
    }

    /// A finding beside the word "healthy" does not count: scripts and monitors read only the word.
    fn names(&self, cause: &ExpectedCause) -> bool {
        self.entry.is_ok()
            && self.health != "healthy"
            && self.findings.iter().any(|finding| cause.any_of.contains(finding))
    }
}

fn demands(diagnosis: &ExpectedDiagnosis) -> impl Iterator<Item = (StatusObserver, &ExpectedCause)> {
    diagnosis
        .causes
        .iter()
        .flat_map(|cause| INTERFACES.map(|interface| ((cause.server, interface), cause)))
}

fn reports(history: &[HistoryEntry]) -> impl Iterator<Item = StatusObservation<'_>> {
    history.iter().filter_map(|entry| {
        let HistoryFact::Reported {
            interface,
            health,
            findings,
            ..
        } = &entry.fact
        else {
            return None;
        };

        Some(StatusObservation {
            entry,
            observer: (entry.server?, *interface),
            health,
            findings,
        })
    })
}

fn observers(history: &[HistoryEntry]) -> BTreeSet<StatusObserver> {
    reports(history).map(|report| report.observer).collect()
}

/// The reports that were requested after an instant, and arrived within the delay.
fn within_delay(
    history: &[HistoryEntry],
    observer: StatusObserver,
    after: RunMicros,
) -> impl Iterator<Item = StatusObservation<'_>> {
    reports(history).filter(move |report| {
        report.observer == observer && report.entry.began >= after && report.entry.ended <= after + DELAY_MAX
    })
}

#[cfg(test)]
mod tests;
