//! The resource usage of this process, as the metrics that every component of upstream has, and the limit of its memory.

pub mod memory;

use k8s::version::{MAJOR, MINOR};
use values::metrics::Scrape;

/// USER_HZ, which is 100 on Linux independent of the kernel's timer frequency.
const TICKS_A_SECOND: f64 = 100.0;

/// Writes the metrics of the process. Without procfs, only some of them are written.
pub fn write(version: &str, scrape: &mut Scrape) {
    let major = MAJOR.to_string();
    let minor = MINOR.to_string();
    let build = scrape.gauges("kubernetes_build_info", "Version of this program.");
    build.add(
        &[("git_version", version), ("major", &major), ("minor", &minor)],
        1,
    );

    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        let help = "Number of tasks, which correspond to goroutines.";
        scrape.gauge("go_goroutines", help, runtime.metrics().num_alive_tasks());
    }

    let Some(usage) = ProcessUsage::now() else { return };

    scrape.counter(
        "process_cpu_seconds_total",
        "User and system CPU time.",
        usage.cpu_seconds,
    );
    scrape.gauge(
        "process_resident_memory_bytes",
        "Resident memory.",
        usage.resident_bytes,
    );
    scrape.gauge(
        "process_virtual_memory_bytes",
        "Virtual memory.",
        usage.virtual_bytes,
    );
    scrape.gauge("process_open_fds", "Open file descriptors.", usage.descriptors);
    scrape.gauge(
        "process_max_fds",
        "Highest number of open file descriptors.",
        usage.descriptors_max,
    );
    scrape.gauge(
        "process_start_time_seconds",
        "Start time of the process since the Unix epoch.",
        usage.started_seconds,
    );
}

/// The resource usage of a process.
struct ProcessUsage {
    cpu_seconds: f64,
    resident_bytes: u64,
    virtual_bytes: u64,
    descriptors: usize,
    descriptors_max: u64,
    started_seconds: f64,
}

impl ProcessUsage {
    /// The usage of this process; `None` without procfs.
    fn now() -> Option<Self> {
        let read = |file: &str| std::fs::read_to_string(format!("/proc/self/{file}")).ok();
        let descriptors = std::fs::read_dir("/proc/self/fd").ok()?.count();
        let stat = read("stat")?;
        let status = read("status")?;
        let booted = std::fs::read_to_string("/proc/stat").ok()?;

        Some(Self {
            cpu_seconds: cpu_seconds(&stat)?,
            resident_bytes: bytes(&status, "VmRSS:")?,
            virtual_bytes: bytes(&status, "VmSize:")?,
            descriptors,
            descriptors_max: descriptors_max(&read("limits")?)?,
            started_seconds: started_seconds(&stat, &booted)?,
        })
    }
}

/// The sum of fields 14 and 15 of `/proc/PID/stat`.
fn cpu_seconds(stat: &str) -> Option<f64> {
    Some(ticks(stat, 14)? + ticks(stat, 15)?)
}

/// The start of the process since the Unix epoch: field 22 of `/proc/PID/stat` counts from the start of the machine, whose
/// time is in `/proc/stat`.
fn started_seconds(stat: &str, machine: &str) -> Option<f64> {
    let booted = machine.lines().find_map(|line| line.strip_prefix("btime "))?;
    Some(ticks(stat, 22)? + booted.trim().parse::<f64>().ok()?)
}

/// A field of `/proc/PID/stat` in seconds. The second field is the command name in parentheses, which can contain spaces
/// and parentheses.
fn ticks(stat: &str, field: usize) -> Option<f64> {
    let after_name = stat.rsplit_once(')')?.1;

    after_name
        .split_whitespace()
        .nth(field - 3)?
        .parse::<f64>()
        .ok()
        .map(|ticks| ticks / TICKS_A_SECOND)
}

/// A size in a file with the format of `/proc/PID/status`. `field` includes the colon.
fn bytes(status: &str, field: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;

    line.trim()
        .trim_end_matches(" kB")
        .parse::<u64>()
        .ok()
        .map(|kib| kib * 1024)
}

fn descriptors_max(limits: &str) -> Option<u64> {
    let line = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max open files"))?;

    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn procfs_files_are_parsed() {
        let stat = "7 (a ) b) S 1 7 7 0 -1 4194560 1 0 0 0 150 50 0 0 20 0 1 0 1 1 1";
        assert_eq!(cpu_seconds(stat), Some(2.0));
        assert_eq!(started_seconds(stat, "cpu 1 2\nbtime 1000\n"), Some(1000.01));

        assert_eq!(
            bytes("VmPeak:\t 9 kB\nVmRSS:\t   12 kB\n", "VmRSS:"),
            Some(12 * 1024)
        );

        let limits =
            "Limit Soft Limit Hard Limit Units\nMax open files            1024      4096     files\n";

        assert_eq!(descriptors_max(limits), Some(1024));
        assert!(ProcessUsage::now().is_some_and(|usage| usage.resident_bytes > 0 && usage.descriptors > 2));
    }
}
