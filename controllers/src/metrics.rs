//! The metrics of the controllers and the scheduler, with upstream's names.
//!
//! Upstream: `pkg/scheduler/metrics`, `k8s.io/component-base/metrics/prometheus/workqueue`.

mod families;

use std::sync::Arc;
use std::time::Duration;

use controller_runtime::WorkQueue;
use controller_runtime::queue::WorkQueueMetrics;
use parking_lot::Mutex;
use values::metrics::{
    Histogram, IntCounter, IntGauge, LabeledMetric, MILLISECONDS, MetricRegistry, MetricType, Scrape,
};

use self::families::MetricFamilies;
pub(crate) use self::families::{GaugeSamples, MetricDescriptor};

/// Upper bounds for the time from the creation of a pod to its binding, in seconds.
const POD_SECONDS: [f64; 20] = [
    0.01, 0.02, 0.04, 0.08, 0.16, 0.32, 0.64, 1.28, 2.56, 5.12, 10.24, 20.48, 40.96, 81.92, 163.84, 327.68,
    655.36, 1310.72, 2621.44, 5242.88,
];

/// Attempts that are counted separately. As upstream, the last label stands for this many or more.
const ATTEMPTS_MAX: u32 = 15;

const PROFILE: &str = "default-scheduler";

/// The metrics of the controllers and the scheduler of one process. They outlive a term of leadership. Clones share them.
#[derive(Clone, Default)]
pub struct ControllerMetrics(Arc<ControllerMetricsInner>);

#[derive(Default)]
struct ControllerMetricsInner {
    /// The work queues of the running controllers by upstream's names.
    queues: Mutex<Vec<(&'static str, WorkQueue)>>,
    families: MetricFamilies,
    scheduling: SchedulerMetrics,
}

impl std::fmt::Debug for ControllerMetrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}

/// The result of an attempt to schedule a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttemptResult {
    Scheduled,
    Unschedulable,
    Error,
}

const RESULTS: [&str; 3] = ["scheduled", "unschedulable", "error"];

/// Pods without a node by the reason for which they wait.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PendingPodCounts {
    pub(crate) active: u64,
    pub(crate) backoff: u64,
    pub(crate) unschedulable: u64,
}

pub(crate) struct SchedulerMetrics {
    registry: MetricRegistry,
    algorithm: Histogram,
    /// By [`AttemptResult`].
    attempts: [IntCounter; RESULTS.len()],
    attempt_times: [Histogram; RESULTS.len()],
    pods: LabeledMetric<Histogram>,
    waiting: [IntGauge; 3],
}

impl Default for SchedulerMetrics {
    fn default() -> Self {
        let registry = MetricRegistry::default();

        let attempts = registry.counters(
            "scheduler_schedule_attempts_total",
            "Number of attempts to schedule a pod.",
            &["profile", "result"],
        );

        let attempt_times = registry.histograms(
            "scheduler_scheduling_attempt_duration_seconds",
            "Time to select a node and to bind the pod to it.",
            &["profile", "result"],
            &MILLISECONDS,
        );

        let waiting = registry.gauges(
            "scheduler_pending_pods",
            "Number of pods without a node.",
            &["queue"],
        );

        Self {
            algorithm: registry.histogram(
                "scheduler_scheduling_algorithm_duration_seconds",
                "Time to select a node for a pod.",
                &MILLISECONDS,
            ),
            attempts: RESULTS.map(|result| attempts.with(&[PROFILE, result])),
            attempt_times: RESULTS.map(|result| attempt_times.with(&[PROFILE, result])),
            pods: registry.histograms(
                "scheduler_pod_scheduling_sli_duration_seconds",
                "Time from the first attempt for a pod to its binding.",
                &["attempts"],
                &POD_SECONDS,
            ),
            waiting: ["active", "backoff", "unschedulable"].map(|queue| waiting.with(&[queue])),
            registry,
        }
    }
}

impl SchedulerMetrics {
    pub(crate) fn decided(&self, took: Duration) {
        self.algorithm.observe(took.as_secs_f64());
    }

    pub(crate) fn ended(&self, result: AttemptResult, took: Duration) {
        self.attempts[result as usize].inc();
        self.attempt_times[result as usize].observe(took.as_secs_f64());
    }

    /// Counts a pod that got its node `took` after it was queued, at its attempt number `attempts`.
    pub(crate) fn bound(&self, attempts: u32, took: Duration) {
        let plus = if attempts >= ATTEMPTS_MAX { "+" } else { "" };
        let attempts = format!("{}{plus}", attempts.clamp(1, ATTEMPTS_MAX));
        self.pods.with(&[&attempts]).observe(took.as_secs_f64());
    }

    pub(crate) fn set_waiting(&self, waiting: PendingPodCounts) {
        let counts = [waiting.active, waiting.backoff, waiting.unschedulable];

        for (gauge, count) in self.waiting.iter().zip(counts) {
            gauge.set(count.cast_signed());
        }
    }
}

impl ControllerMetrics {
    pub(crate) fn scheduling(&self) -> &SchedulerMetrics {
        &self.0.scheduling
    }

    /// Adds to a counter. Adding zero makes a series appear.
    pub(crate) fn count(&self, family: &MetricDescriptor, labels: &[&str], number: usize) {
        self.0.families.counter(family, labels).inc_by(number as u64);
    }

    /// Adds a value to a histogram with these upper bounds.
    pub(crate) fn observe(
        &self,
        family: &MetricDescriptor,
        bounds: &'static [f64],
        labels: &[&str],
        value: f64,
    ) {
        self.0.families.histogram(family, bounds, labels).observe(value);
    }

    /// Adds a gauge until the end of the term. Each scrape calls `read`.
    pub(crate) fn gauge(
        &self,
        family: &'static MetricDescriptor,
        read: impl Fn() -> GaugeSamples + Send + Sync + 'static,
    ) {
        self.0.families.add_gauge((family, Arc::new(read)));
    }

    /// The page of the controllers.
    #[cfg(test)]
    pub(crate) fn page(&self) -> String {
        let mut out = Scrape::default();
        self.write_controllers(&mut out);
        out.into_string()
    }

    /// Adds the queue of a controller that starts.
    pub(crate) fn add(&self, controller: &'static str, queue: &WorkQueue) {
        self.queues().push((upstream_name(controller), queue.clone()));
    }

    /// Forgets the queue of a controller that starts again.
    pub(crate) fn remove(&self, controller: &'static str) {
        self.queues()
            .retain(|(name, _)| *name != upstream_name(controller));
    }

    /// Forgets the queues and the gauges of the last term.
    pub(crate) fn clear(&self) {
        self.queues().clear();
        self.0.families.clear_gauges();
    }

    fn queues(&self) -> parking_lot::MutexGuard<'_, Vec<(&'static str, WorkQueue)>> {
        self.0.queues.lock()
    }

    /// Writes the metrics of the controllers: their own, and those of their work queues.
    pub fn write_controllers(&self, out: &mut Scrape) {
        self.0.families.write(out);

        out.counter(
            "kontiki_cache_visited_objects_total",
            "Number of objects that searches in the caches of this process have looked at.",
            controller_runtime::cache::visited(),
        );

        let queues = self.queues();
        let counts: Vec<_> = queues
            .iter()
            .map(|(name, queue)| ([("name", *name)], queue.counts()))
            .collect();

        let mut family = |name: &str, kind, help: &str, value: &dyn Fn(&WorkQueueMetrics<'_>) -> f64| {
            let family = out.family(&format!("workqueue_{name}"), kind, help);

            for (labels, counts) in &counts {
                family.add(labels, value(counts));
            }
        };

        family(
            "adds_total",
            MetricType::COUNTER,
            "Number of keys added to the work queue.",
            &|queue| whole(queue.adds),
        );

        family(
            "retries_total",
            MetricType::COUNTER,
            "Number of keys added for a later time.",
            &|queue| whole(queue.retries),
        );

        family(
            "depth",
            MetricType::GAUGE,
            "Number of keys in the work queue.",
            &|queue| whole(queue.depth),
        );

        family(
            "unfinished_work_seconds",
            MetricType::GAUGE,
            "Sum of the times of the work in progress.",
            &|queue| queue.working.0.as_secs_f64(),
        );

        family(
            "longest_running_processor_seconds",
            MetricType::GAUGE,
            "Longest time of the work in progress.",
            &|queue| queue.working.1.as_secs_f64(),
        );

        let family = out.histograms(
            "workqueue_queue_duration_seconds",
            "Time that keys waited for a worker.",
        );

        for (labels, counts) in &counts {
            family.add_histogram(labels, counts.waited);
        }

        let family = out.histograms(
            "workqueue_work_duration_seconds",
            "Time that workers needed for a key.",
        );

        for (labels, counts) in &counts {
            family.add_histogram(labels, counts.worked);
        }
    }

    /// Writes the metrics of the scheduler.
    pub fn write_scheduler(&self, out: &mut Scrape) {
        self.scheduling().registry.write(out);
    }
}

/// A number of things as the value of a metric.
pub(crate) fn real(number: usize) -> f64 {
    whole(u64::try_from(number).unwrap_or(u64::MAX))
}

#[expect(clippy::cast_precision_loss, reason = "counters stay far below 2^53")]
fn whole(value: u64) -> f64 {
    value as f64
}

/// Upstream's name of the work queue of a controller. Most are that of the controller.
fn upstream_name(controller: &'static str) -> &'static str {
    match controller {
        "certificates" => "certificate",
        "endpoints" => "endpoint",
        "endpointslice" => "endpoint_slice",
        "endpointslicemirroring" => "endpoint_slice_mirroring",
        "garbage-collector" => "garbage_collector_attempt_to_delete",
        "node-ipam" => "cidrallocator-node",
        "node-lifecycle" => "node_lifecycle_controller",
        "persistent-volume-binder" => "claims",
        "pod-gc" => "orphaned_pods_nodes",
        "pv-protection" => "pvprotection",
        "pvc-protection" => "pvcprotection",
        "resourcequota" => "resourcequota_primary",
        "root-ca-cert-publisher" => "root_ca_cert_publisher",
        "serviceaccount-token" => "serviceaccount_tokens_secret",
        "token-cleaner" => "token_cleaner",
        "bootstrap-signer" => "bootstrap_signer_queue",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_and_times_of_pods_are_counted() {
        let metrics = ControllerMetrics::default();
        let scheduling = metrics.scheduling();
        scheduling.ended(AttemptResult::Unschedulable, Duration::from_millis(2));
        scheduling.bound(2, Duration::from_secs(1));
        scheduling.bound(40, Duration::from_secs(1));

        scheduling.set_waiting(PendingPodCounts {
            active: 1,
            backoff: 2,
            unschedulable: 3,
        });

        let mut out = Scrape::default();
        metrics.write_scheduler(&mut out);
        let text = out.into_string();

        for line in [
            "scheduler_schedule_attempts_total{profile=\"default-scheduler\",result=\"unschedulable\"} 1\n",
            "scheduler_pod_scheduling_sli_duration_seconds_count{attempts=\"2\"} 1\n",
            "scheduler_pod_scheduling_sli_duration_seconds_count{attempts=\"15+\"} 1\n",
            "scheduler_pending_pods{queue=\"unschedulable\"} 3\n",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }
    }
}
