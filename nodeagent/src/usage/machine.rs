//! Facts about the machine that its root cgroup does not have.

use super::cgroup::{CpuStats, MemoryStats, field};
use jiff::Timestamp;

/// Memory of the machine. The root of cgroup v2 does not report it.
pub fn memory() -> Option<MemoryStats> {
    parse_memory(&std::fs::read_to_string("/proc/meminfo").ok()?)
}

/// The kernel's estimate of the memory that programs can still get, in bytes.
pub fn available_memory() -> Option<u64> {
    bytes(&std::fs::read_to_string("/proc/meminfo").ok()?, "MemAvailable")
}

fn bytes(text: &str, name: &str) -> Option<u64> {
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;

    line.trim()
        .trim_end_matches("kB")
        .trim()
        .parse::<u64>()
        .ok()
        .map(|kib| kib * 1024)
}

fn parse_memory(text: &str) -> Option<MemoryStats> {
    let of = |name: &str| bytes(text, name);
    let value = |name: &str| of(name).unwrap_or_default();

    // These are `anon` and `file` of the root cgroup, whose sum the kubelet reports. The kernel's own memory is not part of it.
    let rss = of("AnonPages")?;
    let cache = value("Cached") + value("Buffers") + value("SwapCached");
    let used = rss + cache;

    Some(MemoryStats {
        used,
        working_set: used.saturating_sub(value("Inactive(file)")),
        rss,
        cache,
        mapped: value("Mapped"),
        swap: value("SwapTotal").saturating_sub(value("SwapFree")),
        swap_limit: of("SwapTotal"),
        ..MemoryStats::default()
    })
}

/// CPU time of the machine, for kernels whose root cgroup does not report it.
pub fn cpu() -> Option<CpuStats> {
    parse_cpu(&std::fs::read_to_string("/proc/stat").ok()?)
}

fn parse_cpu(text: &str) -> Option<CpuStats> {
    /// The kernel reports these times in hundredths of a second on every architecture.
    const TICK: u64 = 10_000_000;

    let times: Vec<u64> = text
        .lines()
        .next()?
        .strip_prefix("cpu ")?
        .split_whitespace()
        .flat_map(str::parse)
        .collect();

    let of = |columns: &[usize]| columns.iter().filter_map(|at| times.get(*at)).sum::<u64>() * TICK;

    // user, nice, system, idle, iowait, irq, softirq, steal
    let user = of(&[0, 1]);
    let system = of(&[2, 5, 6]);

    Some(CpuStats {
        total: user + system,
        user,
        system,
        ..CpuStats::default()
    })
}

/// The time at which the machine started.
pub fn boot_time() -> Option<Timestamp> {
    let text = std::fs::read_to_string("/proc/stat").ok()?;
    let seconds = i64::try_from(field(&text, "btime")?).ok()?;
    Timestamp::from_second(seconds).ok()
}

/// Highest number of tasks, and their current number.
pub fn tasks() -> (Option<u64>, Option<u64>) {
    let number = |name: &str| {
        let text = std::fs::read_to_string(format!("/proc/sys/kernel/{name}")).ok()?;
        text.trim().parse::<u64>().ok()
    };

    let max = [number("pid_max"), number("threads-max")]
        .into_iter()
        .flatten()
        .min();

    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();

    let current = load
        .split_whitespace()
        .nth(3)
        .and_then(|tasks| tasks.split('/').nth(1)?.parse().ok());

    (max, current)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tables_of_the_kernel_are_read() {
        let memory = parse_memory(
            "MemTotal: 100 kB\nMemFree: 40 kB\nBuffers: 2 kB\nCached: 30 kB\nInactive(file): 10 kB\nAnonPages: 20 kB\n",
        )
        .expect("memory");

        assert_eq!(
            (memory.used, memory.working_set, memory.rss),
            (52 << 10, 42 << 10, 20 << 10)
        );

        let cpu = parse_cpu("cpu  10 1 5 900 50 2 3 7 0 0\ncpu0 1 1\n").expect("times");

        assert_eq!(
            (cpu.user, cpu.system, cpu.total),
            (110_000_000, 100_000_000, 210_000_000)
        );

        assert!(boot_time().is_some_and(|time| time < Timestamp::now()));
        let (max, current) = tasks();
        assert!(current.is_some() && current <= max, "{current:?} of {max:?}");
    }
}
