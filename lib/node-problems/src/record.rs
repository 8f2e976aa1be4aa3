//! Records the present problems, and decides which of them have lasted long enough to be reported.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::problem::NodeProblem;

/// How long a failure lasts before it is reported. A firewall that restarts refuses changes for a moment.
const GRACE: Duration = Duration::from_secs(10);
/// A failure has ended if it is not repeated within this time. The slowest loop, that of the nameservers, takes 12 seconds.
const REPEATED_WITHIN: Duration = Duration::from_secs(15);
/// Enough for the message of `nft` without the rules that it quotes.
const DETAIL_CHARS_MAX: usize = 200;

/// The present problems of a node or a server. Clones share them, and a restart of the process clears them.
#[derive(Clone, Debug, Default)]
pub struct NodeProblems(Arc<Mutex<BTreeMap<NodeProblem, OpenProblem>>>);

#[derive(Debug)]
struct OpenProblem {
    detail: String,
    /// The end of its grace.
    reported_from: Instant,
    /// The last failed attempt. `None` for a problem that lasts until it is ended.
    noted: Option<Instant>,
}

impl NodeProblems {
    /// Records a failed attempt of a loop that tries again within seconds. It is reported only while it keeps failing.
    pub fn note(&self, problem: NodeProblem, detail: impl Display) {
        self.note_at(problem, &detail.to_string(), Instant::now());
    }

    /// Reports a problem at once, until a call without a detail ends it.
    pub fn set(&self, problem: NodeProblem, detail: Option<String>) {
        self.set_from(problem, detail, Instant::now());
    }

    /// Like [`Self::set`], for a problem that may pass by itself within seconds.
    pub fn set_after_grace(&self, problem: NodeProblem, detail: Option<String>) {
        self.set_from(problem, detail, Instant::now() + GRACE);
    }

    /// Like [`Self::set`], and logs each change of the details. A problem without details has ended.
    pub fn set_and_log(&self, problem: NodeProblem, details: &[String]) {
        if details.is_empty() {
            return self.set(problem, None);
        }

        let detail = details.join(", ");

        let earlier = self.reported().remove(&problem);
        self.set(problem, Some(detail.clone()));

        if self.reported().remove(&problem) != earlier {
            tracing::warn!(detail, fix = problem.fix(), "this host {}", problem.state());
        }
    }

    /// The problems that have lasted and have not ended, each with its detail.
    pub fn reported(&self) -> BTreeMap<NodeProblem, String> {
        self.reported_at(Instant::now())
    }

    fn set_from(&self, problem: NodeProblem, detail: Option<String>, reported_from: Instant) {
        let mut all = self.0.lock();
        let earlier = all.remove(&problem);

        if let Some(detail) = detail {
            let open = OpenProblem {
                detail,
                reported_from: earlier.map_or(reported_from, |open| open.reported_from),
                noted: None,
            };

            all.insert(problem, open);
        }
    }

    fn note_at(&self, problem: NodeProblem, detail: &str, now: Instant) {
        let mut all = self.0.lock();
        all.retain(|_, open| !open.has_ended(now));

        let open = all.entry(problem).or_insert(OpenProblem {
            detail: String::new(),
            reported_from: now + GRACE,
            noted: Some(now),
        });

        // A reported detail stays, because each change would be a write to the Node object.
        if !open.is_reported(now) {
            let first_line = detail.lines().next().unwrap_or_default();
            open.detail = first_line.chars().take(DETAIL_CHARS_MAX).collect();
        }

        open.noted = Some(now);
    }

    fn reported_at(&self, now: Instant) -> BTreeMap<NodeProblem, String> {
        let all = self.0.lock();
        let would_start = !all.contains_key(&NodeProblem::HostUnfit);

        all.iter()
            .filter(|(problem, open)| open.is_reported(now) && (would_start || !problem.advises_restart()))
            .map(|(problem, open)| (*problem, open.detail.clone()))
            .collect()
    }
}

impl OpenProblem {
    fn is_reported(&self, now: Instant) -> bool {
        !self.has_ended(now) && self.noted.unwrap_or(now) >= self.reported_from
    }

    fn has_ended(&self, now: Instant) -> bool {
        self.noted
            .is_some_and(|noted| now.duration_since(noted) > REPEATED_WITHIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROBLEM: NodeProblem = NodeProblem::PolicyRules;

    #[test]
    fn only_a_failure_that_is_repeated_for_long_is_reported() {
        // The seconds of the failures, the second of the question, and the failure whose detail is reported.
        for (failures, asked, expected) in [
            (&[0][..], 12, None),
            (&[0, 5], 12, None),
            (&[0, 5, 10, 11], 12, Some("10")),
            (&[0, 5, 10], 26, None),
            (&[0, 20], 21, None),
            (&[0, 20, 30], 31, Some("30")),
        ] {
            let problems = NodeProblems::default();
            let began = Instant::now();

            for second in failures {
                problems.note_at(PROBLEM, &second.to_string(), began + Duration::from_secs(*second));
            }

            let reported = problems.reported_at(began + Duration::from_secs(asked));

            assert_eq!(
                reported.get(&PROBLEM).map(String::as_str),
                expected,
                "{failures:?} {asked}"
            );
        }
    }

    #[test]
    fn a_restart_is_not_advised_while_the_host_would_not_start() {
        let problems = NodeProblems::default();
        let reported = || problems.reported().into_keys().collect::<Vec<_>>();

        for problem in [NodeProblem::HostChanged, NodeProblem::HostUnfit] {
            problems.set(problem, Some("config.yaml".to_owned()));
            assert_eq!(reported(), [problem]);
        }

        problems.set(NodeProblem::HostUnfit, None);
        assert_eq!(reported(), [NodeProblem::HostChanged]);
    }

    #[test]
    fn a_problem_that_is_set_keeps_its_first_grace_and_lasts_until_it_is_ended() {
        let problems = NodeProblems::default();
        let began = Instant::now();
        let after = |seconds| began + Duration::from_secs(seconds);

        problems.set_from(PROBLEM, Some("first".to_owned()), after(10));
        problems.set_from(PROBLEM, Some("second".to_owned()), after(19));
        assert!(problems.reported_at(after(9)).is_empty());
        assert_eq!(problems.reported_at(after(10))[&PROBLEM], "second");
        assert_eq!(problems.reported_at(after(900))[&PROBLEM], "second");

        problems.set(PROBLEM, None);
        assert!(problems.reported_at(after(900)).is_empty());
    }
}
