//! `/metrics/resource`: CPU and memory for autoscaling. metrics-server reads this page.
//!
//! Upstream: `pkg/kubelet/metrics/collectors`.

use values::metrics::MetricsPage;

use super::cgroup::{CpuStats, MemoryStats};
use super::measure::{CgroupUsage, UsageSample};
use super::whole;
use crate::model::observed::ObservedContainer;
use crate::model::spec;

type ResourceMetricFn = fn(&CgroupUsage) -> Option<f64>;

/// The metrics that exist for the node, for containers and for pods: prefix, end of the name, kind, description, value.
const METRICS: [(&str, &str, &str, &str, ResourceMetricFn); 10] = [
    (
        "container",
        "cpu_usage_seconds_total",
        "counter",
        "CPU time of a container.",
        cpu,
    ),
    (
        "container",
        "memory_working_set_bytes",
        "gauge",
        "Memory that a container needs.",
        memory,
    ),
    (
        "container",
        "swap_limit_bytes",
        "gauge",
        "Swap space that a container may use.",
        swap_limit,
    ),
    (
        "container",
        "swap_usage_bytes",
        "gauge",
        "Swap space that a container uses.",
        swap,
    ),
    (
        "node",
        "cpu_usage_seconds_total",
        "counter",
        "CPU time of the node.",
        cpu,
    ),
    (
        "node",
        "memory_working_set_bytes",
        "gauge",
        "Memory that the node needs.",
        memory,
    ),
    (
        "node",
        "swap_usage_bytes",
        "gauge",
        "Swap space that the node uses.",
        swap,
    ),
    (
        "pod",
        "cpu_usage_seconds_total",
        "counter",
        "CPU time of a pod.",
        cpu,
    ),
    (
        "pod",
        "memory_working_set_bytes",
        "gauge",
        "Memory that a pod needs.",
        memory,
    ),
    (
        "pod",
        "swap_usage_bytes",
        "gauge",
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

/// Writes the page. Each value has the time at which it was read.
pub fn write(snapshot: &UsageSample<'_>, out: &mut MetricsPage) {
    let of_pods: Vec<(String, &CgroupUsage)> = snapshot
        .pods
        .iter()
        .map(|usage| (labels(usage.pod), &usage.total))
        .collect();

    let of_containers: Vec<(String, &CgroupUsage, &ObservedContainer)> = snapshot
        .pods
        .iter()
        .flat_map(|usage| {
            usage
                .containers
                .iter()
                .map(|(container, measured)| (usage.pod, *container, measured))
        })
        .map(|(pod, container, measured)| {
            (
                format!("container=\"{}\",{}", container.name, labels(pod)),
                measured,
                container,
            )
        })
        .collect();

    let time = snapshot.at.as_millisecond();

    for (prefix, name, kind, help, value) in METRICS {
        let name = format!("{prefix}_{name}");
        out.family(&name, kind, help);

        let mut sample = |labels: &str, usage: &CgroupUsage| {
            if let Some(value) = value(usage) {
                out.sample(&name, labels, format_args!("{value} {time}"));
            }
        };

        match prefix {
            "container" => of_containers
                .iter()
                .for_each(|(labels, usage, _)| sample(labels, usage)),
            "pod" => of_pods.iter().for_each(|(labels, usage)| sample(labels, usage)),
            _ => sample("", &snapshot.machine),
        }
    }

    let name = "container_start_time_seconds";

    out.family(
        name,
        "gauge",
        "Time at which a container started, in seconds since 1970.",
    );

    for (labels, _, container) in &of_containers {
        let started = container.started.unwrap_or(container.created);
        out.sample(name, labels, started.as_duration().as_secs_f64());
    }

    let failed = u8::from(snapshot.machine.cpu.is_none());

    for name in ["resource_scrape_error", "scrape_error"] {
        out.family(name, "gauge", "1 if the usage could not be read.");
        out.sample(name, "", failed);
    }
}

fn labels(pod: &k8s_openapi::api::core::v1::Pod) -> String {
    format!(
        "namespace=\"{}\",pod=\"{}\"",
        spec::namespace(pod),
        spec::name(pod)
    )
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

        let mut out = MetricsPage::default();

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
