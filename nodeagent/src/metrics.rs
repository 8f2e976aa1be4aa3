//! The metrics of the node agent, with the names of upstream's kubelet.
//!
//! Upstream: `pkg/kubelet/metrics`.

pub(crate) mod evictions;
pub(crate) mod probes;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio_util::sync::CancellationToken;
use values::metrics::{DEFAULT_BUCKETS, Histogram, IntCounter, LabeledMetric, MetricRegistry, Scrape};

use self::evictions::{EvictionCause, EvictionCounts};
use self::probes::{ProbeCounts, ProbeMetrics};
use crate::cgroups::Cgroups;
use crate::model::observed::RuntimeContainerState;
use crate::model::probe::ProbeType;
use crate::pod_table::PodTable;
use crate::usage;
use crate::usage::disk::DiskUsageCache;
use crate::usage::measure::UsageSource;
use crate::usage::mounted::MountStatsCache;
use crate::usage::rates::{CpuRates, RecentUsageRequests};

/// Time between two readings of the CPU times. While clients ask for pods, each reads a file per pod and container.
const SAMPLE_EVERY: Duration = Duration::from_secs(10);

/// Upper bounds for calls of the container runtime in seconds: each is 2.5 times the one before.
const CALL_SECONDS: [f64; 14] = [
    0.005,
    0.0125,
    0.03125,
    0.078125,
    0.1953125,
    0.48828125,
    1.220703125,
    3.0517578125,
    7.62939453125,
    19.073486328125,
    47.6837158203125,
    119.20928955078125,
    298.0232238769531,
    745.0580596923828,
];

/// Upper bounds for the start of a pod in seconds, which may include the pull of an image.
const START_SECONDS: [f64; 25] = [
    0.5, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 20.0, 30.0, 45.0, 60.0, 120.0, 180.0, 240.0, 300.0, 360.0,
    480.0, 600.0, 900.0, 1200.0, 1800.0, 2700.0, 3600.0,
];

/// Methods of the container runtime and upstream's names for them.
const OPERATIONS: [(&str, &str); 21] = [
    ("Version", "version"),
    ("Status", "status"),
    ("ListPodSandbox", "list_podsandbox"),
    ("ListContainers", "list_containers"),
    ("PodSandboxStatus", "podsandbox_status"),
    ("RunPodSandbox", "run_podsandbox"),
    ("StopPodSandbox", "stop_podsandbox"),
    ("RemovePodSandbox", "remove_podsandbox"),
    ("CreateContainer", "create_container"),
    ("StartContainer", "start_container"),
    ("StopContainer", "stop_container"),
    ("RemoveContainer", "remove_container"),
    ("ContainerStatus", "container_status"),
    ("ReopenContainerLog", "reopen_container_log"),
    ("ExecSync", "exec_sync"),
    ("Exec", "exec"),
    ("Attach", "attach"),
    ("PortForward", "port_forward"),
    ("ListImages", "list_images"),
    ("ImageStatus", "image_status"),
    ("PullImage", "pull_image"),
];

/// The metrics of an agent. Clones share them.
#[derive(Clone)]
pub struct AgentMetrics(Arc<AgentMetricsInner>);

struct AgentMetricsInner {
    node: OnceLock<RunningNode>,
    cgroups: OnceLock<Arc<Cgroups>>,
    /// The end of the serving certificate.
    expiry: Mutex<Option<Timestamp>>,
    registry: MetricRegistry,
    operations: LabeledMetric<IntCounter>,
    operation_errors: LabeledMetric<IntCounter>,
    operation_times: LabeledMetric<Histogram>,
    lists: Histogram,
    /// The end of the last list that succeeded.
    listed_at: Mutex<Option<Instant>>,
    terminations: LabeledMetric<IntCounter>,
    /// Starts of pods with a user namespace, and failures of such pods.
    user_namespaces: [IntCounter; 2],
    rounds: LabeledMetric<Histogram>,
    starts: Histogram,
    probes: ProbeMetrics,
    evictions: EvictionCounts,
    rates: CpuRates,
    demand: RecentUsageRequests,
    /// Sizes of volumes and logs.
    sizes: DiskUsageCache,
    mounted: MountStatsCache,
    images_dir: Mutex<Option<std::path::PathBuf>>,
    began: Timestamp,
}

/// The node of a running agent.
struct RunningNode {
    name: String,
    pods: PodTable,
}

/// The kind of a round of actions for a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SyncPodType {
    /// Starts a pod.
    Create,
    /// Repairs a pod that has run before.
    Sync,
    /// Ends a pod.
    Kill,
}

impl SyncPodType {
    const NAMES: [&'static str; 3] = ["create", "sync", "kill"];
}

impl Default for AgentMetrics {
    fn default() -> Self {
        let registry = MetricRegistry::default();
        let by_operation = ["operation_type"];

        Self(Arc::new(AgentMetricsInner {
            node: OnceLock::new(),
            cgroups: OnceLock::new(),
            expiry: Mutex::default(),
            operations: registry.counters(
                "kubelet_runtime_operations_total",
                "Number of calls of the container runtime.",
                &by_operation,
            ),
            operation_errors: registry.counters(
                "kubelet_runtime_operations_errors_total",
                "Number of failed calls of the container runtime.",
                &by_operation,
            ),
            operation_times: registry.histograms(
                "kubelet_runtime_operations_duration_seconds",
                "Time of the calls of the container runtime.",
                &by_operation,
                &CALL_SECONDS,
            ),
            lists: registry.histogram(
                "kubelet_pleg_relist_duration_seconds",
                "Time to list all sandboxes and containers.",
                DEFAULT_BUCKETS,
            ),
            listed_at: Mutex::default(),
            terminations: registry.counters(
                "kubelet_terminated_containers_total",
                "Number of containers that have ended.",
                &["container_type", "exit_code", "reason"],
            ),
            user_namespaces: [
                registry.counter(
                    "kubelet_started_user_namespaced_pods_total",
                    "Number of starts of pods with a user namespace.",
                ),
                registry.counter(
                    "kubelet_started_user_namespaced_pods_errors_total",
                    "Number of failed starts in such pods.",
                ),
            ],
            rounds: registry.histograms(
                "kubelet_pod_worker_duration_seconds",
                "Time of a round of actions for a pod.",
                &by_operation,
                DEFAULT_BUCKETS,
            ),
            starts: registry.histogram(
                "kubelet_pod_start_duration_seconds",
                "Time from the assignment of a pod until it runs.",
                &START_SECONDS,
            ),
            probes: ProbeMetrics::default(),
            evictions: EvictionCounts::declare(&registry),
            registry,
            rates: CpuRates::default(),
            demand: RecentUsageRequests::default(),
            sizes: DiskUsageCache::default(),
            mounted: MountStatsCache::default(),
            images_dir: Mutex::default(),
            began: Timestamp::now(),
        }))
    }
}

impl std::fmt::Debug for AgentMetrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}

impl AgentMetrics {
    /// The directory in which the runtime keeps its images, once it has named it.
    pub fn images_dir(&self) -> Option<std::path::PathBuf> {
        self.0.images_dir.lock().clone()
    }

    pub(crate) fn set_images_dir(&self, dir: &std::path::Path) {
        *self.0.images_dir.lock() = Some(dir.to_owned());
    }

    /// Sets the node whose pods are counted.
    pub(crate) fn set_node(&self, name: &str, pods: &PodTable) {
        // Fails only for an agent that is started twice with the same metrics.
        let _ = self.0.node.set(RunningNode {
            name: name.to_owned(),
            pods: pods.clone(),
        });
    }

    /// Sets the cgroups whose usage is measured.
    pub(crate) fn set_cgroups(&self, cgroups: Arc<Cgroups>) {
        let _ = self.0.cgroups.set(cgroups);
    }

    /// Sets the serving certificate, at the start and after each renewal.
    pub(crate) fn set_certificate(&self, pem: &str) {
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok();

        let expiry = der.and_then(|der| {
            let (_, certificate) = x509_parser::parse_x509_certificate(&der).ok()?;
            Timestamp::from_second(certificate.validity().not_after.timestamp()).ok()
        });

        *self.0.expiry.lock() = expiry;
    }

    /// Counts a call of a method such as `/runtime.v1.RuntimeService/Version`.
    pub(crate) fn called(&self, method: &str, failed: bool, took: Duration) {
        let name = method.rsplit('/').next().unwrap_or_default();

        let Some((_, operation)) = OPERATIONS.iter().find(|(known, _)| *known == name) else {
            return;
        };

        let labels = [*operation];
        self.0.operations.with(&labels).inc();
        self.0.operation_errors.with(&labels).inc_by(u64::from(failed));
        self.0.operation_times.with(&labels).observe(took.as_secs_f64());
    }

    /// Counts a list of all sandboxes and containers that has succeeded.
    pub(crate) fn listed(&self, took: Duration) {
        self.0.lists.observe(took.as_secs_f64());
        *self.0.listed_at.lock() = Some(Instant::now());
    }

    /// The time since the last list; `None` before the first one.
    pub(crate) fn since_list(&self) -> Option<Duration> {
        self.0.listed_at.lock().map(|at| at.elapsed())
    }

    /// Counts the start of a pod, or a failure during it, if the pod has a user namespace.
    pub(crate) fn user_namespace(&self, pod: &Pod, is_failure: bool) {
        if pod
            .spec
            .as_ref()
            .is_some_and(|spec| spec.host_users == Some(false))
        {
            self.0.user_namespaces[usize::from(is_failure)].inc();
        }
    }

    /// Counts the containers that have ended between two statuses of a pod.
    pub(crate) fn terminated(&self, old: &PodStatus, new: &PodStatus) {
        for (kind, old, new) in [
            ("container", &old.container_statuses, &new.container_statuses),
            (
                "init_container",
                &old.init_container_statuses,
                &new.init_container_statuses,
            ),
            (
                "ephemeral_container",
                &old.ephemeral_container_statuses,
                &new.ephemeral_container_statuses,
            ),
        ] {
            for status in new.iter().flatten() {
                let before = old.iter().flatten().find(|before| before.name == status.name);

                let [before, now] =
                    [before, Some(status)].map(|one| one?.state.as_ref()?.terminated.as_ref());

                let (None, Some(end)) = (before, now) else {
                    continue;
                };

                let reason = end
                    .reason
                    .as_deref()
                    .unwrap_or_default()
                    .replace(|one: char| !one.is_ascii_alphanumeric(), "");

                let exit_code = end.exit_code.to_string();
                self.0.terminations.with(&[kind, &exit_code, &reason]).inc();
            }
        }
    }

    /// Counts a round of actions for a pod.
    pub(crate) fn worked(&self, work: SyncPodType, took: Duration) {
        self.0
            .rounds
            .with(&[SyncPodType::NAMES[work as usize]])
            .observe(took.as_secs_f64());
    }

    /// Counts a pod that runs `took` after the agent saw it.
    pub(crate) fn started(&self, took: Duration) {
        self.0.starts.observe(took.as_secs_f64());
    }

    /// Counts the eviction of a pod.
    pub(crate) fn evicted(&self, cause: EvictionCause) {
        self.0.evictions.count(cause);
    }

    /// Writes the metrics.
    pub fn write(&self, out: &mut Scrape) {
        self.write_node(out);
        self.0.registry.write(out);
        let expiry = *self.0.expiry.lock();

        if let Some(expiry) = expiry {
            out.gauge(
                "kubelet_certificate_manager_server_ttl_seconds",
                "Remaining lifetime of the serving certificate.",
                expiry.duration_since(Timestamp::now()).as_secs(),
            );
        }

        ::controller_runtime::panics::write(out);
    }

    /// Returns where a probe of a container counts its results.
    pub(crate) fn probe(&self, pod: &Pod, container: &str, kind: ProbeType) -> Arc<ProbeCounts> {
        let exists = |uid: &str| self.0.node.get().is_some_and(|node| node.pods.contains(uid));
        self.0.probes.of(pod, container, kind, exists)
    }

    /// The figures of the volumes whose files the agent does not count.
    pub(crate) fn mounted(&self) -> &MountStatsCache {
        &self.0.mounted
    }

    /// Sizes of volumes and logs that were counted recently.
    pub(crate) fn sizes(&self) -> &DiskUsageCache {
        &self.0.sizes
    }

    /// Calls `read` with the cgroups of the node; does nothing before the agent has started.
    pub(crate) fn usage<T>(&self, read: impl FnOnce(&UsageSource<'_>) -> T) -> Option<T> {
        let node = self.0.node.get()?;
        let pods = node.pods.observed();

        Some(read(&UsageSource {
            cgroups: self.0.cgroups.get()?,
            pods: &pods,
            rates: &self.0.rates,
        }))
    }

    /// Reads the CPU times periodically until `shutdown`. The recent CPU usage is computed from them.
    pub(crate) async fn run_cpu_sampler(self, shutdown: CancellationToken) {
        let mut ticks = tokio::time::interval(SAMPLE_EVERY);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                _ = ticks.tick() => {}
            }

            self.sample_cpu().await;
        }
    }

    /// Waits until the recent CPU usage of the pods is known, and keeps it known for a while.
    pub(crate) async fn measure_pods(&self) {
        if let Some(window) = self.0.demand.note(Instant::now()) {
            self.sample_cpu().await;
            tokio::time::sleep(window).await;
            self.sample_cpu().await;
        }
    }

    async fn sample_cpu(&self) {
        let metrics = self.clone();
        let with_pods = self.0.demand.lasts(Instant::now());

        let read = move |source: &UsageSource<'_>| {
            source
                .rates
                .update(source.with_pods(with_pods).cpu_times(), Instant::now())
        };

        // A failed reading is repeated with the next tick.
        let _ = tasks::spawn_blocking(move || metrics.usage(read)).await;
    }

    /// Writes the resource usage of the containers, with the names of cAdvisor. Reads several files for each container.
    pub fn write_containers(&self, out: &mut Scrape) {
        self.usage(|source| usage::cadvisor::write(source, out));
    }

    /// Writes CPU and memory of the node, pods and containers.
    pub(crate) fn write_resources(&self, out: &mut Scrape) {
        self.usage(|source| usage::resource::write(&source.read(Timestamp::now()), out));
    }

    /// Writes the results of probes.
    pub(crate) fn write_probes(&self, out: &mut Scrape) {
        let began = self.0.began.as_duration().as_secs_f64();
        let help = "Start of the node agent in seconds since 1970.";
        out.gauge("process_start_time_seconds", help, began);
        self.0.probes.write(out);
    }

    fn write_node(&self, out: &mut Scrape) {
        let Some(RunningNode { name, pods, .. }) = self.0.node.get() else {
            return;
        };

        let family = out.gauges("kubelet_node_name", "The name of the node, as a label.");
        family.add(&[("node", name)], 1);

        let counts = pods.counts();
        out.gauge(
            "kubelet_running_pods",
            "Number of pods with a running sandbox.",
            counts.pods,
        );
        let family = out.gauges(
            "kubelet_running_containers",
            "Number of containers by their state.",
        );

        for (state, count) in [
            ("running", counts.of(RuntimeContainerState::Running)),
            ("exited", counts.of(RuntimeContainerState::Exited)),
            ("created", counts.of(RuntimeContainerState::Created)),
            ("unknown", counts.of(RuntimeContainerState::Unknown)),
        ] {
            family.add(&[("container_state", state)], count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_of_the_runtime_have_upstreams_names() {
        let metrics = AgentMetrics::default();
        metrics.set_node("a", &PodTable::default());

        metrics.called(
            "/runtime.v1.RuntimeService/RunPodSandbox",
            true,
            Duration::from_secs(1),
        );

        metrics.called("/runtime.v1.RuntimeService/Unknown", true, Duration::from_secs(1));
        metrics.worked(SyncPodType::Kill, Duration::from_secs(1));
        metrics.evicted(EvictionCause::VolumeLimit);
        let mut out = Scrape::default();
        metrics.write(&mut out);
        let text = out.into_string();

        for line in [
            "kubelet_node_name{node=\"a\"} 1\n",
            "kubelet_running_pods 0\n",
            "kubelet_running_containers{container_state=\"running\"} 0\n",
            "kubelet_runtime_operations_total{operation_type=\"run_podsandbox\"} 1\n",
            "kubelet_runtime_operations_errors_total{operation_type=\"run_podsandbox\"} 1\n",
            "kubelet_pod_worker_duration_seconds_count{operation_type=\"kill\"} 1\n",
            "kubelet_evictions{eviction_signal=\"emptydirfs.limit\"} 1\n",
            "kubelet_evictions{eviction_signal=\"memory.available\"} 0\n",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }
    }

    /// The metric kept the end of the first certificate, so Prometheus raised an alert for a node that had renewed it.
    #[test]
    fn the_lifetime_is_that_of_the_latest_certificate() {
        let metrics = AgentMetrics::default();

        for (year, has_expired) in [(2001, true), (3001, false)] {
            let mut params = rcgen::CertificateParams::default();
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
            let key = rcgen::KeyPair::generate().expect("a key");
            metrics.set_certificate(&params.self_signed(&key).expect("a certificate").pem());
            let mut out = Scrape::default();
            metrics.write(&mut out);
            let text = out.into_string();

            let (_, value) = text
                .split_once("\nkubelet_certificate_manager_server_ttl_seconds ")
                .expect("a sample");

            assert_eq!(value.starts_with('-'), has_expired, "{year}");
        }
    }
}
