//! The metrics of the controllers and the scheduler, with upstream's names.
//!
//! Upstream: `pkg/scheduler/metrics`, `k8s.io/component-base/metrics/prometheus/workqueue`.

mod families;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use controller_runtime::WorkQueue;
use controller_runtime::queue::WorkQueueMetrics;
use parking_lot::Mutex;
use values::metrics::{Histogram, MILLISECONDS, MetricsPage};

use self::families::MetricFamilies;
pub(crate) use self::families::{GaugeSamples, MetricDescriptor};

/// Upper bounds for the time from the creation of a pod to its binding, in seconds.
const POD_SECONDS: [f64; 20] = [
    0.01, 0.02, 0.04, 0.08, 0.16, 0.32, 0.64, 1.28, 2.56, 5.12, 10.24, 20.48, 40.96, 81.92, 163.84, 327.68,
    655.36, 1310.72, 2621.44, 5242.88,
];

/// Attempts that are counted separately. As upstream, the last label stands for this many or more.
const ATTEMPTS_MAX: usize = 15;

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
    algorithm: Histogram,
    /// Duration of the attempts, by their result.
    attempts: [Histogram; RESULTS.len()],
    /// Time from the first attempt to the binding of a pod, by the number of its attempts.
    pods: [Histogram; ATTEMPTS_MAX],
    waiting: [AtomicU64; 3],
}

impl Default for SchedulerMetrics {
    fn default() -> Self {
        Self {
            algorithm: Histogram::new(&MILLISECONDS),
            attempts: std::array::from_fn(|_| Histogram::new(&MILLISECONDS)),
            pods: std::array::from_fn(|_| Histogram::new(&POD_SECONDS)),
            waiting: Default::default(),
        }
    }
}

impl SchedulerMetrics {
    pub(crate) fn decided(&self, took: Duration) {
        self.algorithm.observe(took);
    }

    pub(crate) fn ended(&self, result: AttemptResult, took: Duration) {
        self.attempts[result as usize].observe(took);
    }

    /// Counts a pod that got its node `took` after it was queued, at its attempt number `attempts`.
    pub(crate) fn bound(&self, attempts: u32, took: Duration) {
        let attempts = usize::try_from(attempts)
            .unwrap_or(ATTEMPTS_MAX)
            .clamp(1, ATTEMPTS_MAX);

        self.pods[attempts - 1].observe(took);
    }

    pub(crate) fn set_waiting(&self, waiting: PendingPodCounts) {
        let PendingPodCounts {
            active,
            backoff,
            unschedulable,
        } = waiting;

        for (gauge, value) in self.waiting.iter().zip([active, backoff, unschedulable]) {
            gauge.store(value, Ordering::Relaxed);
        }
    }
}

impl ControllerMetrics {
    pub(crate) fn scheduling(&self) -> &SchedulerMetrics {
        &self.0.scheduling
    }

    /// Adds to a counter. Adding zero makes a series appear.
    pub(crate) fn count(&self, family: &MetricDescriptor, labels: &[&str], number: usize) {
        self.0.families.record(family, &[], labels, real(number));
    }

    /// Adds a value to a histogram with these upper bounds.
    pub(crate) fn observe(
        &self,
        family: &MetricDescriptor,
        bounds: &'static [f64],
        labels: &[&str],
        value: f64,
    ) {
        self.0.families.record(family, bounds, labels, value);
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
        let mut out = MetricsPage::default();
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
    pub fn write_controllers(&self, out: &mut MetricsPage) {
        self.0.families.write(out);
        let visited = "kontiki_cache_visited_objects_total";

        out.family(
            visited,
            "counter",
            "Number of objects that searches in the caches of this process have looked at.",
        );

        out.sample(visited, "", controller_runtime::cache::visited());
        let queues = self.queues();

        let counts: Vec<(String, WorkQueueMetrics<'_>)> = queues
            .iter()
            .map(|(name, queue)| (format!("name=\"{name}\""), queue.counts()))
            .collect();

        let mut family =
            |name: &str, kind: &str, help: &str, value: &dyn Fn(&WorkQueueMetrics<'_>) -> f64| {
                let name = format!("workqueue_{name}");
                out.family(&name, kind, help);

                counts
                    .iter()
                    .for_each(|(labels, counts)| out.sample(&name, labels, value(counts)));
            };

        family(
            "adds_total",
            "counter",
            "Number of keys added to the work queue.",
            &|queue| whole(queue.adds),
        );

        family(
            "retries_total",
            "counter",
            "Number of keys added for a later time.",
            &|queue| whole(queue.retries),
        );

        family("depth", "gauge", "Number of keys in the work queue.", &|queue| {
            whole(queue.depth)
        });

        family(
            "unfinished_work_seconds",
            "gauge",
            "Sum of the times of the work in progress.",
            &|queue| queue.working.0.as_secs_f64(),
        );

        family(
            "longest_running_processor_seconds",
            "gauge",
            "Longest time of the work in progress.",
            &|queue| queue.working.1.as_secs_f64(),
        );

        out.family(
            "workqueue_queue_duration_seconds",
            "histogram",
            "Time that keys waited for a worker.",
        );

        for (labels, counts) in &counts {
            counts
                .waited
                .write("workqueue_queue_duration_seconds", labels, out);
        }

        out.family(
            "workqueue_work_duration_seconds",
            "histogram",
            "Time that workers needed for a key.",
        );

        for (labels, counts) in &counts {
            counts
                .worked
                .write("workqueue_work_duration_seconds", labels, out);
        }
    }

    /// Writes the metrics of the scheduler.
    pub fn write_scheduler(&self, out: &mut MetricsPage) {
        let scheduling = self.scheduling();
        let name = "scheduler_scheduling_algorithm_duration_seconds";
        out.family(name, "histogram", "Time to select a node for a pod.");
        scheduling.algorithm.write(name, "", out);
        let name = "scheduler_scheduling_attempt_duration_seconds";

        out.family(
            name,
            "histogram",
            "Time to select a node and to bind the pod to it.",
        );

        for (result, attempts) in RESULTS.iter().zip(&scheduling.attempts) {
            attempts.write(
                name,
                &format!("profile=\"default-scheduler\",result=\"{result}\""),
                out,
            );
        }

        let name = "scheduler_schedule_attempts_total";
        out.family(name, "counter", "Number of attempts to schedule a pod.");

        for (result, attempts) in RESULTS.iter().zip(&scheduling.attempts) {
            out.sample(
                name,
                &format!("profile=\"default-scheduler\",result=\"{result}\""),
                attempts.count(),
            );
        }

        let name = "scheduler_pod_scheduling_sli_duration_seconds";

        out.family(
            name,
            "histogram",
            "Time from the first attempt for a pod to its binding.",
        );

        for (at, pods) in scheduling.pods.iter().enumerate() {
            let plus = if at + 1 == ATTEMPTS_MAX { "+" } else { "" };
            pods.write(name, &format!("attempts=\"{}{plus}\"", at + 1), out);
        }

        out.family(
            "scheduler_pending_pods",
            "gauge",
            "Number of pods without a node.",
        );

        for (queue, gauge) in ["active", "backoff", "unschedulable"]
            .iter()
            .zip(&scheduling.waiting)
        {
            let value = gauge.load(Ordering::Relaxed);
            out.sample("scheduler_pending_pods", &format!("queue=\"{queue}\""), value);
        }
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

        let mut out = MetricsPage::default();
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
