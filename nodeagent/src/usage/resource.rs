//! `/metrics/resource`: CPU and memory for autoscaling. metrics-server reads this endpoint.
//!
//! Upstream: `pkg/kubelet/metrics/collectors`.

use values::metrics::MetricType::{self, COUNTER, GAUGE};
use values::metrics::Scrape;

use super::cgroup::{CpuStats, MemoryStats};
use super::measure::{CgroupUsage, UsageSample};
use super::whole;
use crate::model::spec;

type ResourceMetricFn = fn(&CgroupUsage) -> Option<f64>;

/// The metrics that exist for the node, for containers and for pods: prefix, end of the name, kind, description, value.
const METRICS: [(&str, &str, MetricType, &str, ResourceMetricFn); 10] = [
    (
        "container",
        "cpu_usage_seconds_total",
        COUNTER,
        "CPU time of a container.",
        cpu,
    ),
    (
        "container",
        "memory_working_set_bytes",
        GAUGE,
        "Memory that a container needs.",
        memory,
    ),
    (
        "container",
        "swap_limit_bytes",
        GAUGE,
        "Swap space that a container may use.",
        swap_limit,
    ),
    (
        "container",
        "swap_usage_bytes",
        GAUGE,
        "Swap space that a container uses.",
        swap,
    ),
    (
        "node",
        "cpu_usage_seconds_total",
        COUNTER,
        "CPU time of the node.",
        cpu,
    ),
    (
        "node",
        "memory_working_set_bytes",
        GAUGE,
        "Memory that the node needs.",
        memory,
    ),
    (
        "node",
        "swap_usage_bytes",
        GAUGE,
        "Swap space that the node uses.",
        swap,
    ),
    (
        "pod",
        "cpu_usage_seconds_total",
        COUNTER,
        "CPU time of a pod.",
        cpu,
    ),
    (
        "pod",
        "memory_working_set_bytes",
        GAUGE,
        "Memory that a pod needs.",
        memory,
    ),
    (
        "pod",
        "swap_usage_bytes",
        GAUGE,
        "Swap space that a pod uses.",
        swap,
    ),
];

fn cpu(usage: &CgroupUsage) -> Option<f64> {
    usage.cpu.map(|CpuStats { total, .. }| whole(total) / 1e9)
}

fn memory(usage: &CgroupUsage) -> Option<f64> {
    usage
        .memory
        .map(|MemoryStats { working_set, .. }| whole(working_set))
}

fn swap(usage: &CgroupUsage) -> Option<f64> {
    usage.memory.map(|MemoryStats { swap, .. }| whole(swap))
}

fn swap_limit(usage: &CgroupUsage) -> Option<f64> {
    usage.memory.and_then(|memory| memory.swap_limit).map(whole)
}

/// Writes the metrics. Each value has the time at which it was read.
pub fn write(snapshot: &UsageSample<'_>, out: &mut Scrape) {
    let mut of_pods = Vec::new();
    let mut of_containers = Vec::new();

    for usage in &snapshot.pods {
        let namespace = ("namespace", spec::namespace(usage.pod));
        let pod = ("pod", spec::name(usage.pod));
        of_pods.push(([namespace, pod], &usage.total));

        for (container, measured) in &usage.containers {
            let labels = [("container", &*container.name), namespace, pod];
            of_containers.push((labels, measured, container));
        }
    }

    for (prefix, name, kind, help, value) in METRICS {
        let family = out.family(&format!("{prefix}_{name}"), kind, help);

        let mut sample = |labels: &[(&str, &str)], usage: &CgroupUsage| {
            if let Some(value) = value(usage) {
                family.add_at(labels, value, snapshot.at.as_millisecond());
            }
        };

        match prefix {
            "container" => of_containers
                .iter()
                .for_each(|(labels, usage, _)| sample(labels, usage)),
            "pod" => of_pods.iter().for_each(|(labels, usage)| sample(labels, usage)),
            _ => sample(&[], &snapshot.machine),
        }
    }

    let help = "Time at which a container started, in seconds since 1970.";
    let family = out.gauges("container_start_time_seconds", help);

    for (labels, _, container) in &of_containers {
        let started = container.started.unwrap_or(container.created);
        family.add(labels, started.as_duration().as_secs_f64());
    }

    let failed = u8::from(snapshot.machine.cpu.is_none());

    for name in ["resource_scrape_error", "scrape_error"] {
        out.gauge(name, "1 if the usage could not be read.", failed);
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{CgroupFixture, pod};
    use super::super::measure::UsageSource;
    use super::super::rates::CpuRates;
    use super::*;
    use crate::cgroups::CgroupDriver;

    /// metrics-server finds the values by these names and labels and ignores those without a time.
    #[test]
    fn the_page_has_what_metrics_server_reads() {
        let fixture = CgroupFixture::new(CgroupDriver::Cgroupfs);
        fixture.add("/", 9_000_000, 3000);
        fixture.add("/kubepods/besteffort/podu", 2_000_000, 1100);
        fixture.add("/kubepods/besteffort/podu/id-a", 1_500_000, 1000);
        let pods = [pod()];
        let rates = CpuRates::default();

        let source = UsageSource {
            cgroups: &fixture.cgroups,
            pods: &pods,
            rates: &rates,
        };

        let mut out = Scrape::default();

        write(
            &source.read("2026-07-01T10:00:01Z".parse().expect("a time")),
            &mut out,
        );

        let text = out.into_string();

        for line in [
            "node_cpu_usage_seconds_total 9 1782900001000\n",
            "node_memory_working_set_bytes 2900 1782900001000\n",
            "pod_cpu_usage_seconds_total{namespace=\"shop\",pod=\"web\"} 2 1782900001000\n",
            "pod_memory_working_set_bytes{namespace=\"shop\",pod=\"web\"} 1000 1782900001000\n",
            "container_cpu_usage_seconds_total{container=\"a\",namespace=\"shop\",pod=\"web\"} 1.5 1782900001000\n",
            "container_memory_working_set_bytes{container=\"a\",namespace=\"shop\",pod=\"web\"} 900 1782900001000\n",
            "container_start_time_seconds{container=\"a\",namespace=\"shop\",pod=\"web\"} 1782900000\n",
            "resource_scrape_error 0\n",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }

        assert!(!text.contains("container=\"b\""), "b has ended");
    }
}
