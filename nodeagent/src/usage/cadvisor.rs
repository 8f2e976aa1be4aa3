//! `/metrics/cadvisor`: the usage of the machine, of pods and of containers, with the names of cAdvisor.
//!
//! Upstream: `github.com/google/cadvisor/metrics`.

use k8s_openapi::api::core::v1::Pod;
use values::metrics::MetricType::{self, COUNTER, GAUGE};
use values::metrics::Scrape;

use super::cgroup::{CgroupFiles, CpuStats, DiskIoStats, MemoryStats};
use super::measure::{CgroupUsage, MACHINE, UsageSource};
use super::network::{self, InterfaceStats};
use super::whole;
use crate::model::spec;

/// The labels that all metrics of a cgroup have.
type CgroupLabels = [(&'static str, String); 6];

/// What the metrics say about one cgroup.
#[derive(Default)]
struct CadvisorRow {
    labels: CgroupLabels,
    cpu: CpuStats,
    memory: MemoryStats,
    disks: Vec<DiskIoStats>,
    tasks: Option<u64>,
    cpu_quota: Option<u64>,
    cpu_period: Option<u64>,
    cpu_shares: Option<u64>,
    /// Start of a container in seconds since 1970.
    started: Option<f64>,
}

type CadvisorMetricFn<T> = fn(&T) -> Option<f64>;

/// Name, kind, description and value.
const OF_CGROUP: [(&str, MetricType, &str, CadvisorMetricFn<CadvisorRow>); 18] = [
    (
        "cpu_cfs_periods_total",
        COUNTER,
        "Periods with a CPU limit.",
        |row| some(row.cpu.periods),
    ),
    (
        "cpu_cfs_throttled_periods_total",
        COUNTER,
        "Periods that reached the CPU limit.",
        |row| some(row.cpu.throttled),
    ),
    (
        "cpu_cfs_throttled_seconds_total",
        COUNTER,
        "Time that the CPU limit took.",
        |row| seconds(row.cpu.throttled_time),
    ),
    (
        "cpu_system_seconds_total",
        COUNTER,
        "CPU time in the kernel.",
        |row| seconds(row.cpu.system),
    ),
    (
        "cpu_user_seconds_total",
        COUNTER,
        "CPU time outside the kernel.",
        |row| seconds(row.cpu.user),
    ),
    ("memory_cache", GAUGE, "File cache in bytes.", |row| {
        some(row.memory.cache)
    }),
    ("memory_mapped_file", GAUGE, "Mapped files in bytes.", |row| {
        some(row.memory.mapped)
    }),
    ("memory_rss", GAUGE, "Anonymous memory in bytes.", |row| {
        some(row.memory.rss)
    }),
    ("memory_swap", GAUGE, "Swap space in bytes.", |row| {
        some(row.memory.swap)
    }),
    (
        "memory_usage_bytes",
        GAUGE,
        "Memory with the file cache.",
        |row| some(row.memory.used),
    ),
    (
        "memory_working_set_bytes",
        GAUGE,
        "Memory without inactive files.",
        |row| some(row.memory.working_set),
    ),
    (
        "spec_cpu_period",
        GAUGE,
        "Period of the CPU limit in microseconds.",
        |row| row.cpu_period.map(whole),
    ),
    (
        "spec_cpu_quota",
        GAUGE,
        "CPU limit in microseconds per period.",
        |row| row.cpu_quota.map(whole),
    ),
    (
        "spec_cpu_shares",
        GAUGE,
        "CPU weight in the units of cgroup v1.",
        |row| row.cpu_shares.map(whole),
    ),
    (
        "spec_memory_limit_bytes",
        GAUGE,
        "Memory limit; 0 if there is none.",
        |row| some(row.memory.limit.unwrap_or_default()),
    ),
    (
        "start_time_seconds",
        GAUGE,
        "Start in seconds since 1970.",
        |row| row.started,
    ),
    ("threads", GAUGE, "Number of tasks.", |row| row.tasks.map(whole)),
    // The other metrics of the CPU have no label `cpu`.
    ("cpu_usage_seconds_total", COUNTER, "CPU time.", |row| {
        seconds(row.cpu.total)
    }),
];

const OF_DISK: [(&str, CadvisorMetricFn<DiskIoStats>); 4] = [
    ("fs_reads_bytes_total", |disk| some(disk.read_bytes)),
    ("fs_writes_bytes_total", |disk| some(disk.write_bytes)),
    ("fs_reads_total", |disk| some(disk.reads)),
    ("fs_writes_total", |disk| some(disk.writes)),
];

/// Metrics of pods, and their columns in the table of the kernel.
const OF_NETWORK: [(&str, usize); 8] = [
    ("network_receive_bytes_total", 0),
    ("network_receive_packets_total", 1),
    ("network_receive_errors_total", 2),
    ("network_receive_packets_dropped_total", 3),
    ("network_transmit_bytes_total", 8),
    ("network_transmit_packets_total", 9),
    ("network_transmit_errors_total", 10),
    ("network_transmit_packets_dropped_total", 11),
];

#[expect(clippy::unnecessary_wraps, reason = "the type of the values in the table")]
fn some(value: u64) -> Option<f64> {
    Some(whole(value))
}

#[expect(clippy::unnecessary_wraps, reason = "the type of the values in the table")]
fn seconds(nanoseconds: u64) -> Option<f64> {
    Some(whole(nanoseconds) / 1e9)
}

/// Writes the usage of the machine, of the pods with a running sandbox, and of their running containers.
pub fn write(source: &UsageSource<'_>, out: &mut Scrape) {
    let snapshot = source.read(jiff::Timestamp::now());
    let mut rows = vec![row(source, &snapshot.machine, labels("", MACHINE, "", "", None))];
    let mut networks = Vec::new();

    for usage in &snapshot.pods {
        let Some(path) = &usage.total.path else { continue };

        rows.push(row(
            source,
            &usage.total,
            labels("", path, "", "", Some(usage.pod)),
        ));

        for (container, measured) in &usage.containers {
            let name = &container.name;
            let image = &container.image;
            let id = &container.id;
            let path = measured.path.as_deref().unwrap_or_default();
            let labels = labels(name, path, image, id, Some(usage.pod));

            let started = container
                .started
                .unwrap_or(container.created)
                .as_duration()
                .as_secs_f64();

            rows.push(CadvisorRow {
                started: Some(started),
                ..row(source, measured, labels)
            });
        }

        let sandbox = usage.observed.sandboxes.iter().find(|sandbox| sandbox.ready);

        if let Some(sandbox) = sandbox.filter(|_| !spec::host_network(usage.pod)) {
            let Some(path) = source.cgroups.container(usage.pod, &sandbox.id) else {
                continue;
            };

            let labels = labels("", &path, "", &sandbox.id, Some(usage.pod));
            let traffic = network::of_pod(source.cgroups, usage.pod, usage.observed);
            networks.extend(traffic.into_iter().map(|traffic| (labels.clone(), traffic)));
        }
    }

    write_rows(&rows, out);
    write_networks(&networks, out);
}

fn labels(container: &str, id: &str, image: &str, name: &str, pod: Option<&Pod>) -> CgroupLabels {
    let (namespace, pod) = pod.map_or(("", ""), |pod| (spec::namespace(pod), spec::name(pod)));

    [
        ("container", container),
        ("id", id),
        ("image", image),
        ("name", name),
        ("namespace", namespace),
        ("pod", pod),
    ]
    .map(|(label, value)| (label, value.to_owned()))
}

/// The labels of a series: its own, and then those of its cgroup.
fn joined<'a>(own: &[(&'a str, &'a str)], cgroup: &'a CgroupLabels) -> Vec<(&'a str, &'a str)> {
    let of_cgroup = cgroup.iter().map(|(label, value)| (*label, value.as_str()));
    own.iter().copied().chain(of_cgroup).collect()
}

fn row(source: &UsageSource<'_>, measured: &CgroupUsage, labels: CgroupLabels) -> CadvisorRow {
    let locate = |controller: &str| source.cgroups.directory(controller, measured.path.as_deref()?);
    let files = CgroupFiles(&locate);
    let (cpu_quota, cpu_period, cpu_shares) = files.cpu_limit();

    CadvisorRow {
        labels,
        cpu: measured.cpu.unwrap_or_default(),
        memory: measured.memory.unwrap_or_default(),
        disks: files.disks(),
        tasks: files.tasks(),
        cpu_quota,
        cpu_period,
        cpu_shares,
        started: None,
    }
}

fn write_rows(rows: &[CadvisorRow], out: &mut Scrape) {
    for (name, kind, help, value) in OF_CGROUP {
        let own: &[_] = if name == "cpu_usage_seconds_total" {
            &[("cpu", "total")]
        } else {
            &[]
        };

        let family = out.family(&format!("container_{name}"), kind, help);

        for row in rows {
            if let Some(value) = value(row) {
                family.add(&joined(own, &row.labels), value);
            }
        }
    }

    let family = out.counters("container_memory_failures_total", "Page faults.");

    for row in rows {
        for (kind, value) in [
            ("pgfault", row.memory.faults),
            ("pgmajfault", row.memory.major_faults),
        ] {
            let own = [("failure_type", kind), ("scope", "hierarchy")];
            family.add(&joined(&own, &row.labels), value);
        }
    }

    for (name, value) in OF_DISK {
        let family = out.counters(&format!("container_{name}"), "Reads and writes by disk.");

        for row in rows {
            for disk in &row.disks {
                let device = device_name(&disk.device);
                let labels = joined(&[("device", &device)], &row.labels);
                family.add(&labels, value(disk).unwrap_or_default());
            }
        }
    }
}

fn write_networks(networks: &[(CgroupLabels, InterfaceStats)], out: &mut Scrape) {
    for (name, column) in OF_NETWORK {
        let family = out.counters(&format!("container_{name}"), "Traffic of a pod.");

        for (labels, traffic) in networks {
            let labels = joined(&[("interface", &traffic.interface)], labels);
            family.add(&labels, traffic.column(column));
        }
    }
}

/// The path of a disk, or its numbers if the kernel does not know a name.
fn device_name(numbers: &str) -> String {
    let facts = std::fs::read_to_string(format!("/sys/dev/block/{numbers}/uevent")).unwrap_or_default();
    let name = facts.lines().find_map(|line| line.strip_prefix("DEVNAME="));
    name.map_or_else(|| numbers.to_owned(), |name| format!("/dev/{name}"))
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{CgroupFixture, pod};
    use super::super::rates::CpuRates;
    use super::*;
    use crate::cgroups::CgroupDriver;

    #[test]
    fn the_page_has_the_metrics_that_dashboards_read() {
        let fixture = CgroupFixture::new(CgroupDriver::Cgroupfs);
        let path = "/kubepods/besteffort/podu";
        fixture.add(path, 2_000_000, 1100);
        fixture.add(&format!("{path}/id-a"), 1_500_000, 1000);
        let pods = [pod()];
        let rates = CpuRates::default();
        let mut out = Scrape::default();

        write(
            &UsageSource {
                cgroups: &fixture.cgroups,
                pods: &pods,
                rates: &rates,
            },
            &mut out,
        );

        let text = out.into_string();

        for name in OF_CGROUP.map(|(name, ..)| name) {
            assert_eq!(
                text.matches(&format!("# TYPE container_{name} ")).count(),
                1,
                "{name}"
            );
        }

        for name in OF_DISK
            .map(|(name, _)| name)
            .into_iter()
            .chain(OF_NETWORK.map(|(name, _)| name))
        {
            assert!(text.contains(&format!("# TYPE container_{name} ")), "{name}");
        }

        let pod = "namespace=\"shop\",pod=\"web\"";
        let of_container = format!("container=\"a\",id=\"{path}/id-a\",image=\"box:1\",name=\"id-a\",{pod}");
        let of_pod = format!("container=\"\",id=\"{path}\",image=\"\",name=\"\",{pod}");

        for line in [
            format!("container_cpu_usage_seconds_total{{cpu=\"total\",{of_container}}} 1.5\n"),
            format!("container_memory_working_set_bytes{{{of_container}}} 900\n"),
            format!("container_spec_memory_limit_bytes{{{of_container}}} 4096\n"),
            format!("container_start_time_seconds{{{of_container}}} 1782900000\n"),
            format!("container_cpu_usage_seconds_total{{cpu=\"total\",{of_pod}}} 2\n"),
        ] {
            assert!(text.contains(&line), "{line} in {text}");
        }
    }
}
