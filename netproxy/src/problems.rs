//! What the network of this node keeps failing to do. The loops that retry record their failures here, and the node reports
//! those that last, so that `kontiki status` names them.
//!
//! The record belongs to the process, as the kernel's rules and the ports do. Nothing here changes the readiness of the node.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

/// How long a failure lasts before it is reported. A firewall that restarts refuses changes for a moment.
const GRACE: Duration = Duration::from_secs(10);
/// A failure has ended if it is not repeated within this time. The slowest loop, that of the nameservers, takes 12 seconds.
const REPEATED_WITHIN: Duration = Duration::from_secs(15);
/// Enough for the message of `nft` without the rules that it quotes.
const DETAIL_CHARS_MAX: usize = 200;

static RECORD: Mutex<ProblemLog> = Mutex::new(ProblemLog(BTreeMap::new()));

/// A kind of failure. Servers of other versions read the names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NetworkProblem {
    /// The kernel refuses the rules of all Services.
    ServiceRules,
    /// The kernel refuses the rules of some Services.
    RejectedService,
    /// The kernel refuses the rules of NetworkPolicies.
    PolicyRules,
    /// The CNI plugin cannot enforce all egress policies in this mode of the proxy.
    EgressPolicyGap,
    /// Nameservers that have responded earlier do not.
    NameserversLost,
    /// Nameservers have never responded.
    NameserversSilent,
    /// The host has no nameserver.
    NameserversMissing,
    /// A nameserver sends queries back to the resolver of the node.
    NameserverLoop,
    /// The ingress proxy cannot listen on a port.
    IngressPort,
    /// The addresses of the load balancer's pool cannot be held.
    Announcement,
    /// The address of `--vip` cannot be held.
    VirtualAddress,
}

struct ProblemLog(BTreeMap<NetworkProblem, FailureStreak>);

struct FailureStreak {
    /// That of the attempt with which the failure became lasting, so that the report does not change with each later one.
    detail: String,
    first: Instant,
    /// `None` for a failure that lasts until it is ended.
    last: Option<Instant>,
}

/// Records a failed attempt of a loop that tries again within seconds.
pub fn note(problem: NetworkProblem, detail: impl Display) {
    record().note(problem, &detail, Instant::now());
}

/// Records whether a failure exists that is not tried again soon.
pub(crate) fn set(problem: NetworkProblem, detail: Option<impl Display>) {
    let mut record = record();

    let first = record
        .0
        .remove(&problem)
        .map_or_else(Instant::now, |failures| failures.first);

    record.0.extend(detail.map(|detail| {
        (
            problem,
            FailureStreak {
                detail: shortened(&detail),
                first,
                last: None,
            },
        )
    }));
}

/// The failures that have lasted and have not ended, each with its detail.
pub fn lasting() -> Vec<(NetworkProblem, String)> {
    record().lasting(Instant::now())
}

fn record() -> MutexGuard<'static, ProblemLog> {
    RECORD.lock()
}

fn shortened(detail: &dyn Display) -> String {
    detail
        .to_string()
        .lines()
        .next()
        .unwrap_or_default()
        .chars()
        .take(DETAIL_CHARS_MAX)
        .collect()
}

impl ProblemLog {
    fn note(&mut self, problem: NetworkProblem, detail: &dyn Display, now: Instant) {
        let earlier = self
            .0
            .remove(&problem)
            .filter(|failures| !failures.has_ended(now));

        let first = earlier.as_ref().map_or(now, |failures| failures.first);
        let reported = earlier.filter(|failures| failures.is_lasting(now));
        let detail = reported.map_or_else(|| shortened(detail), |failures| failures.detail);

        self.0.insert(
            problem,
            FailureStreak {
                detail,
                first,
                last: Some(now),
            },
        );
    }

    fn lasting(&self, now: Instant) -> Vec<(NetworkProblem, String)> {
        let lasting = self.0.iter().filter(|(_, failures)| failures.is_lasting(now));

        lasting
            .map(|(problem, failures)| (*problem, failures.detail.clone()))
            .collect()
    }
}

impl FailureStreak {
    fn is_lasting(&self, now: Instant) -> bool {
        !self.has_ended(now) && self.last.unwrap_or(now).duration_since(self.first) >= GRACE
    }

    fn has_ended(&self, now: Instant) -> bool {
        self.last
            .is_some_and(|last| now.duration_since(last) > REPEATED_WITHIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let mut record = ProblemLog(BTreeMap::new());
            let began = Instant::now();

            for second in failures {
                record.note(
                    NetworkProblem::PolicyRules,
                    second,
                    began + Duration::from_secs(*second),
                );
            }

            let lasting = record.lasting(began + Duration::from_secs(asked));

            assert_eq!(
                lasting.first().map(|(_, detail)| detail.as_str()),
                expected,
                "{failures:?} {asked}"
            );
        }
    }
}
