//! Repeats one probe of one container.

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Probe};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;

use super::attempt::ProbedContainer;
use super::threshold::{ProbeThresholds, ResultRun};
use crate::events::{EventType, NodeEventRecorder};
use crate::locks::KeyedLocks;
use crate::metrics::probes::ProbeCounts;
use crate::model::probe::{ProbeResult, ProbeType};
use crate::model::spec;

/// The verdict of a probe. It is sent when it changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeVerdict {
    /// The runtime's id of the container.
    pub id: String,
    pub kind: ProbeType,
    pub good: bool,
}

/// A running series of attempts. Dropping it ends the series.
#[derive(Debug)]
pub struct ProbeWorker {
    handle: JoinHandle<()>,
    /// The pod as of the last call of [`ProbeWorker::on_pod`].
    pod: Arc<Pod>,
    hurry: Arc<Notify>,
}

impl ProbeWorker {
    /// Probes at once if the specification, the labels or the annotations have changed.
    pub fn on_pod(&mut self, pod: &Arc<Pod>) {
        let old = &self.pod.metadata;
        let new = &pod.metadata;

        if (old.generation, &old.labels, &old.annotations) != (new.generation, &new.labels, &new.annotations)
        {
            self.hurry.notify_one();
        }

        self.pod = Arc::clone(pod);
    }
}

impl Drop for ProbeWorker {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

/// Everything that a task needs.
#[derive(Clone)]
pub struct ProbeWorkerInputs {
    /// The pod, for events.
    pub pod: Arc<Pod>,
    pub subject: ProbedContainer,
    pub kind: ProbeType,
    pub probe: Probe,
    /// Start of the container, from which the initial delay counts.
    pub started: Timestamp,
    /// An earlier agent has started the container.
    pub is_inherited: bool,
    pub recorder: NodeEventRecorder,
    pub verdicts: mpsc::UnboundedSender<ProbeVerdict>,
    /// Counts the results.
    pub results: Arc<ProbeCounts>,
    /// The pods that a backup has paused. They cannot answer, which must not count against them.
    pub pauses: KeyedLocks,
}

pub fn spawn(assignment: ProbeWorkerInputs) -> ProbeWorker {
    let pod = Arc::clone(&assignment.pod);
    let hurry = Arc::new(Notify::new());
    let hurried = Arc::clone(&hurry);
    let start = move || run(assignment.clone(), Arc::clone(&hurried));

    ProbeWorker {
        handle: tasks::spawn(::controller_runtime::panics::retrying("probe", start)),
        pod,
        hurry,
    }
}

/// The time until the first attempt for a container of this age. `inherited` is the id of a container of an earlier agent,
/// whose probes are spread over their period so that they do not all run at once.
fn first_wait(
    probe: &Probe,
    age: jiff::SignedDuration,
    period: Duration,
    inherited: Option<&str>,
) -> Duration {
    let delay = jiff::SignedDuration::from_secs(probe.initial_delay_seconds.unwrap_or(0).into());

    let hash = |id: &str| {
        id.bytes()
            .fold(0_u32, |sum, byte| (sum * 31 + u32::from(byte)) % 1000)
    };

    Duration::try_from(delay - age)
        .unwrap_or_default()
        .max(period / 1000 * inherited.map_or(0, hash))
}

/// Rounds up to the next of the moments, one second apart, that the probes of healthy containers share. Waking the agent costs
/// more than a probe does.
fn on_beat(due: tokio::time::Instant) -> tokio::time::Instant {
    static FIRST: LazyLock<tokio::time::Instant> = LazyLock::new(tokio::time::Instant::now);
    due + (Duration::from_secs(1) - Duration::from_nanos((due - *FIRST).subsec_nanos().into()))
}

async fn run(assignment: ProbeWorkerInputs, hurry: Arc<Notify>) {
    let ProbeWorkerInputs {
        pod,
        subject,
        kind,
        probe,
        started,
        is_inherited,
        recorder,
        verdicts,
        results,
        pauses,
    } = assignment;

    let count = |given: Option<i32>, default| u32::try_from(given.unwrap_or(default)).unwrap_or(1).max(1);

    let thresholds = ProbeThresholds {
        success: count(probe.success_threshold, 1),
        failure: count(probe.failure_threshold, 3),
    };

    let period = Duration::from_secs(u64::from(count(probe.period_seconds, 10)));
    let age = Timestamp::now().duration_since(started);

    tokio::time::sleep(first_wait(
        &probe,
        age,
        period,
        is_inherited.then_some(subject.id.as_str()),
    ))
    .await;

    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let mut series = ResultRun::default();
    let mut reported = None;

    loop {
        tokio::select! {
         _ = ticks.tick() => {}
         () = hurry.notified() => {}
        }

        let report = |reason: &str, message: String| {
            recorder.container(&pod, &subject.container.name, EventType::Warning, reason, message);
        };

        let title = kind.title();

        let attempt = || async {
            let began = Instant::now();
            (Box::pin(subject.probe(&probe)).await, began.elapsed())
        };

        let (answer, took) = pauses.outside(spec::uid(&pod), attempt).await;
        results.count(&answer, took);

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
                report(
                    "Unhealthy",
                    format!("{title} probe errored and resulted in unknown state: {why}"),
                );

                continue;
            }
            ProbeResult::Interrupted(why) => {
                report(
                    "Unhealthy",
                    format!("{title} probe errored and resulted in failure state: {why}"),
                );

                continue;
            }
        };

        let Some(good) = series.on_answer(good, thresholds) else {
            continue;
        };

        if reported.replace(good) == Some(good) {
            continue;
        }

        // Commands would compete for the processors, and miss their timeouts.
        if good && probe.exec.is_none() {
            ticks.reset_at(on_beat(tokio::time::Instant::now() + period));
        }

        let verdict = ProbeVerdict {
            id: subject.id.clone(),
            kind,
            good,
        };

        if verdicts.send(verdict).is_err() {
            return;
        }

        // The container has started or will be replaced, so no further result is needed.
        if kind == ProbeType::Startup || (kind == ProbeType::Liveness && !good) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_counts_from_the_start_and_inherited_probes_are_spread() {
        let probe = Probe {
            initial_delay_seconds: Some(30),
            ..Probe::default()
        };

        let period = Duration::from_secs(10);
        let wait = |age, id| first_wait(&probe, jiff::SignedDuration::from_secs(age), period, id);

        assert_eq!(
            [wait(10, None), wait(99, None), wait(10, Some("a"))].map(|wait| wait.as_secs()),
            [20, 0, 20]
        );

        assert!(wait(99, Some("ab")) != wait(99, Some("cd")) && wait(99, Some("cd")) < period);
    }
}
