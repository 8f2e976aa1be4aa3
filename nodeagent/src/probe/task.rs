//! Repeats one probe of one container.

use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Probe};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::Kind;
use super::attempt::{ProbeResult, ProbedContainer};
use super::counts::Results;
use super::threshold::{Series, Thresholds};
use crate::events::{Recorder, Severity};
use std::sync::Arc;

/// The verdict of a probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    /// The runtime's id of the container.
    pub id: String,
    pub kind: Kind,
    pub good: bool,
}

/// A running series of attempts. Dropping it ends the series.
#[derive(Debug)]
pub struct Task(JoinHandle<()>);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Everything that a task needs.
#[derive(Clone)]
pub struct TaskInputs {
    /// The pod, for events.
    pub pod: Arc<Pod>,
    pub subject: ProbedContainer,
    pub kind: Kind,
    pub probe: Probe,
    /// Start of the container, from which the initial delay counts.
    pub started: Timestamp,
    pub recorder: Recorder,
    pub verdicts: mpsc::UnboundedSender<Verdict>,
    /// Counts the results.
    pub results: Arc<Results>,
}

pub fn spawn(assignment: TaskInputs) -> Task {
    Task(tokio::spawn(::runtime::panics::retrying("probe", move || run(assignment.clone()))))
}

async fn run(assignment: TaskInputs) {
    let TaskInputs { pod, subject, kind, probe, started, recorder, verdicts, results } = assignment;
    let count = |given: Option<i32>, default| u32::try_from(given.unwrap_or(default)).unwrap_or(1).max(1);
    let thresholds =
        Thresholds { success: count(probe.success_threshold, 1), failure: count(probe.failure_threshold, 3) };
    let period = Duration::from_secs(u64::from(count(probe.period_seconds, 10)));
    let delay = jiff::SignedDuration::from_secs(probe.initial_delay_seconds.unwrap_or(0).into());
    let wait = (started + delay).duration_since(Timestamp::now());
    tokio::time::sleep(Duration::try_from(wait).unwrap_or_default()).await;
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut series = Series::default();
    loop {
        ticks.tick().await;
        let report = |reason: &str, message: String| {
            recorder.container(&pod, &subject.container.name, Severity::Warning, reason, message);
        };
        let title = kind.title();
        let began = Instant::now();
        let answer = subject.probe(&probe).await;
        results.count(&answer, began.elapsed());
        let good = match answer {
            ProbeResult::Success => true,
            ProbeResult::Warning(why) => {
                report("ProbeWarning", format!("{title} probe warning: {why}"));
                true
            }
            ProbeResult::Failure(why) => {
                report("Unhealthy", format!("{title} probe failed: {why}"));
                false
            }
            ProbeResult::Unknown(why) => {
                report("Unhealthy", format!("{title} probe errored and resulted in unknown state: {why}"));
                continue;
            }
            ProbeResult::Interrupted(why) => {
                report("Unhealthy", format!("{title} probe errored and resulted in failure state: {why}"));
                continue;
            }
        };
        let Some(good) = series.on_answer(good, thresholds) else { continue };
        let verdict = Verdict { id: subject.id.clone(), kind, good };
        if verdicts.send(verdict).is_err() {
            return;
        }
        // The container has started or will be replaced, so no further result is needed.
        if kind == Kind::Startup || (kind == Kind::Liveness && !good) {
            return;
        }
    }
}
