//! Decides whether the faults of a host make its node NotReady.
//!
//! Faults come from the preparation of the host, and from the loops that program the kernel. Those loops report only a failure
//! of their probe, which contains no Service and no other node: what a user creates must never make nodes NotReady.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::fault::HostFault;

/// How long a fault lasts before a Ready node stops being so. A firewall that restarts refuses changes for a moment.
const GRACE: Duration = Duration::from_secs(20);
/// How many attempts in a row have to fail besides. A single one can take longer than [`GRACE`].
const ATTEMPTS_MIN: u32 = 3;
/// The file beside the directory of the node agent that says that faults of the host count for this node.
const MARK: &str = "checks-host";

/// The results of the last attempts to prepare the host and to program its kernel.
#[derive(Debug, Clone)]
pub struct NetworkReadiness {
    state: Arc<Mutex<ReadinessState>>,
    records: PathBuf,
}

/// A loop that programs the kernel for pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NetworkMechanism {
    Routes,
    Services,
}

/// The failed attempts of a mechanism since its last success.
#[derive(Debug)]
struct MechanismFailures {
    complaint: String,
    since: Instant,
    count: u32,
    is_lasting: bool,
}

#[derive(Debug)]
struct ReadinessState {
    is_inherited: bool,
    complaint: Option<String>,
    /// When the first of the last failed attempts ended.
    since: Option<Instant>,
    is_lasting: bool,
    failing: BTreeMap<NetworkMechanism, MechanismFailures>,
}

impl NetworkReadiness {
    /// `records` is the directory of the node agent, which must not have started yet.
    pub fn new(records: PathBuf) -> Self {
        let is_inherited = Self::is_inherited(&records);
        let complaint = Some("the host is being prepared for pods".to_owned());

        let state = ReadinessState {
            is_inherited,
            complaint,
            since: None,
            is_lasting: false,
            failing: BTreeMap::new(),
        };

        let verdict = Self {
            state: Arc::new(Mutex::new(state)),
            records,
        };

        if !is_inherited {
            verdict.mark();
        }

        verdict
    }

    /// Whether the node has run with a version that did not check its host, and has had a fault ever since. Its pods may not
    /// need what is missing, so it stays Ready.
    pub fn is_inherited(records: &Path) -> bool {
        records.exists() && !records.with_file_name(MARK).exists()
    }

    /// Why the node must not be Ready. `is_ready` says whether it is now.
    pub fn complaint(&self, is_ready: bool) -> Option<String> {
        let state = self.state.lock().expect("no holder panics");

        let of_host = state
            .complaint
            .iter()
            .map(|complaint| (complaint, state.is_lasting));

        let of_mechanisms = state
            .failing
            .values()
            .map(|failures| (&failures.complaint, failures.is_lasting));

        let counts = |is_lasting: bool| !state.is_inherited && (is_lasting || !is_ready);

        of_host
            .chain(of_mechanisms)
            .find(|(_, is_lasting)| counts(*is_lasting))
            .map(|(complaint, _)| complaint.clone())
    }

    /// Records one attempt of a mechanism. `fault` is `None` if the host has done its part.
    pub(crate) fn report_attempt(&self, mechanism: NetworkMechanism, fault: Option<HostFault>, now: Instant) {
        let mut state = self.state.lock().expect("no holder panics");
        let earlier = state.failing.remove(&mechanism);

        let Some(HostFault { cause, fix, .. }) = fault else {
            return;
        };

        let (since, count) = earlier.map_or((now, 1), |earlier| {
            (earlier.since, earlier.count.saturating_add(1))
        });

        let operation = match mechanism {
            NetworkMechanism::Routes => "cannot set the routes to the pods of other nodes",
            NetworkMechanism::Services => "cannot apply the rules of Services",
        };

        let complaint = format!("{operation}: {cause} (fix: {fix})");
        let is_lasting = count >= ATTEMPTS_MIN && now.duration_since(since) >= GRACE;

        state.failing.insert(
            mechanism,
            MechanismFailures {
                complaint,
                since,
                count,
                is_lasting,
            },
        );
    }

    pub(super) fn report(&self, faults: &[HostFault], now: Instant) {
        let fatal = faults.iter().filter(|fault| fault.is_fatal);

        let texts: Vec<String> = fatal
            .map(|HostFault { cause, fix, .. }| format!("{cause} (fix: {fix})"))
            .collect();

        let mut state = self.state.lock().expect("no holder panics");

        state.complaint =
            (!texts.is_empty()).then(|| format!("cannot prepare the host for pods: {}", texts.join("; ")));

        state.since = (!texts.is_empty()).then(|| state.since.unwrap_or(now));

        state.is_lasting = state
            .since
            .is_some_and(|since| now.duration_since(since) >= GRACE);

        if texts.is_empty() && std::mem::take(&mut state.is_inherited) {
            self.mark();
        }
    }

    fn mark(&self) {
        let mark = self.records.with_file_name(MARK);

        if mark.exists() {
            return;
        }

        let written = mark
            .parent()
            .map_or(Ok(()), std::fs::create_dir_all)
            .and_then(|()| std::fs::write(&mark, ""));

        if let Err(error) = written {
            tracing::warn!(%error, file = %mark.display(), "cannot record that this node checks its host");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder(name: &str) -> PathBuf {
        std::env::temp_dir()
            .join(format!("netproxy-verdict-{}-{name}", std::process::id()))
            .join("agent")
    }

    /// Whether a node that is NotReady, and one that is Ready, may be Ready.
    fn permits(verdict: &NetworkReadiness) -> [bool; 2] {
        [false, true].map(|is_ready| verdict.complaint(is_ready).is_none())
    }

    #[test]
    fn a_fault_keeps_a_node_from_becoming_ready_and_ends_its_readiness_if_it_lasts() {
        let records = folder("new");
        let now = Instant::now();
        let fault = [HostFault::new("no\nnft", "install it")];
        let verdict = NetworkReadiness::new(records.clone());

        assert_eq!(
            permits(&verdict),
            [false, true],
            "a restart does not end the readiness"
        );

        verdict.report(&fault, now);
        let complaint = verdict.complaint(false);

        assert_eq!(
            complaint.as_deref(),
            Some("cannot prepare the host for pods: no nft (fix: install it)")
        );

        assert_eq!(permits(&verdict), [false, true]);
        verdict.report(&fault, now + GRACE);
        assert_eq!(permits(&verdict), [false, false]);
        std::fs::create_dir_all(&records).expect("the agent has started");

        assert_eq!(
            permits(&NetworkReadiness::new(records.clone())),
            [false, true],
            "a second start changes nothing"
        );

        verdict.report(&[fault[0].clone().fatal_if(false)], now + GRACE);
        assert_eq!(permits(&verdict), [true, true]);
        verdict.report(&fault, now + GRACE * 2);
        assert_eq!(permits(&verdict), [false, true], "the time begins again");
        std::fs::remove_dir_all(records.with_file_name("")).expect("removes");
    }

    /// Each word is one attempt of the routes, ten seconds after the one before: `x` fails, `o` succeeds, and `-` is a pause.
    /// Returns [`permits`] after the last one.
    fn after(attempts: &str) -> [bool; 2] {
        let records = folder("attempts");
        let mut now = Instant::now();
        let verdict = NetworkReadiness::new(records.clone());
        verdict.report(&[], now);

        for attempt in attempts.split(' ') {
            now += GRACE / 2;

            if attempt != "-" {
                verdict.report_attempt(
                    NetworkMechanism::Routes,
                    (attempt == "x").then(|| HostFault::new("no wg", "install it")),
                    now,
                );

                verdict.report_attempt(NetworkMechanism::Services, None, now);
                verdict.report(&[], now);
            }
        }

        let expected = "cannot set the routes to the pods of other nodes: no wg (fix: install it)";

        assert_eq!(
            verdict.complaint(false).as_deref(),
            attempts.ends_with('x').then_some(expected)
        );

        std::fs::remove_dir_all(records.with_file_name("")).expect("removes");
        permits(&verdict)
    }

    #[test]
    fn a_mechanism_ends_the_readiness_only_if_it_fails_often_and_for_long() {
        assert_eq!(after("x"), [false, true]);
        assert_eq!(after("x - - x"), [false, true], "too few attempts");
        assert_eq!(after("x x x"), [false, false]);

        assert_eq!(
            after("x x x o"),
            [true, true],
            "the first success clears the fault"
        );

        assert_eq!(after("x x o x x"), [false, true], "the count begins again");
    }

    #[test]
    fn an_upgraded_node_stays_ready_with_the_faults_that_it_had() {
        let records = folder("old");
        let now = Instant::now();
        let fault = [HostFault::new("no nft", "install it")];
        std::fs::create_dir_all(&records).expect("creates");

        for _start in 0..2 {
            let verdict = NetworkReadiness::new(records.clone());
            verdict.report(&fault, now);
            verdict.report(&fault, now + GRACE);
            assert_eq!(permits(&verdict), [true, true]);
        }

        NetworkReadiness::new(records.clone()).report(&[], now);

        assert_eq!(
            permits(&NetworkReadiness::new(records.clone())),
            [false, true],
            "later faults count"
        );

        std::fs::remove_dir_all(records.with_file_name("")).expect("removes");
    }
}
