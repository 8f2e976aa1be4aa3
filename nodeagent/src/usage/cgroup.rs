//! Reads the files of one cgroup. A missing file counts as no usage, because the cgroup may have ended.

use std::path::PathBuf;

/// The files of a cgroup. The function finds its directory in the hierarchy of a controller.
pub struct CgroupFiles<'a>(pub &'a dyn Fn(&str) -> Option<PathBuf>);

/// CPU time. All durations are in nanoseconds.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct CpuStats {
    pub total: u64,
    pub user: u64,
    pub system: u64,
    /// Periods with a CPU limit, and those in which the limit was reached.
    pub periods: u64,
    pub throttled: u64,
    pub throttled_time: u64,
}

/// Memory in bytes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct MemoryStats {
    pub used: u64,
    /// Without the file cache that the kernel can free first.
    pub working_set: u64,
    pub rss: u64,
    pub cache: u64,
    pub mapped: u64,
    pub swap: u64,
    pub faults: u64,
    pub major_faults: u64,
    pub limit: Option<u64>,
    pub swap_limit: Option<u64>,
}

/// What a cgroup has read from a disk and written to it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DiskIoStats {
    /// Major and minor number.
    pub device: String,
    pub read_bytes: u64,
    pub write_bytes: u64,
    pub reads: u64,
    pub writes: u64,
}

/// A line of a pressure file: how long tasks waited for a resource.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub struct PsiLine {
    /// Nanoseconds.
    pub total: u64,
    /// Percentages over 10, 60 and 300 seconds.
    pub averages: [f64; 3],
}

/// Pressure on a resource, with cgroup v2 only.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub struct PsiStats {
    /// At least one task waited.
    pub some: PsiLine,
    /// All tasks waited.
    pub full: PsiLine,
}

impl CgroupFiles<'_> {
    fn text(&self, controller: &str, file: &str) -> String {
        let path = (self.0)(controller).map(|directory| directory.join(file));

        path.and_then(|path| std::fs::read_to_string(path).ok())
            .unwrap_or_default()
    }

    fn number(&self, controller: &str, file: &str) -> Option<u64> {
        self.text(controller, file).trim().parse().ok()
    }

    /// A limit; `None` if the file says that there is none, which version 1 expresses with a huge number.
    fn limit(&self, controller: &str, file: &str) -> Option<u64> {
        self.number(controller, file).filter(|limit| *limit < 1 << 62)
    }

    /// Total CPU time in nanoseconds, from a single file.
    pub fn cpu_time(&self) -> Option<u64> {
        self.number("cpuacct", "cpuacct.usage").or_else(|| {
            let text = self.text("cpu", "cpu.stat");
            field(&text, "usage_usec").map(|microseconds| microseconds * 1000)
        })
    }

    /// CPU time, if the cgroup exists.
    pub fn cpu(&self) -> Option<CpuStats> {
        let text = self.text("cpu", "cpu.stat");
        let of = |name: &str| field(&text, name);
        let periods = of("nr_periods").unwrap_or_default();
        let throttled = of("nr_throttled").unwrap_or_default();

        if let Some(total) = of("usage_usec") {
            let nanoseconds = |name: &str| of(name).unwrap_or_default() * 1000;

            return Some(CpuStats {
                total: total * 1000,
                user: nanoseconds("user_usec"),
                system: nanoseconds("system_usec"),
                periods,
                throttled,
                throttled_time: nanoseconds("throttled_usec"),
            });
        }

        Some(CpuStats {
            total: self.number("cpuacct", "cpuacct.usage")?,
            user: self.number("cpuacct", "cpuacct.usage_user").unwrap_or_default(),
            system: self.number("cpuacct", "cpuacct.usage_sys").unwrap_or_default(),
            periods,
            throttled,
            throttled_time: of("throttled_time").unwrap_or_default(),
        })
    }

    /// Memory, if the cgroup exists.
    pub fn memory(&self) -> Option<MemoryStats> {
        let used = self.number("memory", "memory.current");
        let is_v2 = used.is_some();
        let used = used.or_else(|| self.number("memory", "memory.usage_in_bytes"))?;
        let text = self.text("memory", "memory.stat");

        // Version 1 has totals that include the cgroups below.
        let of = |v2: &str, v1: &str| {
            let value = if is_v2 {
                field(&text, v2)
            } else {
                field(&text, &format!("total_{v1}"))
            };

            value.unwrap_or_default()
        };

        let swap = self.number("memory", "memory.swap.current");

        Some(MemoryStats {
            used,
            working_set: used.saturating_sub(of("inactive_file", "inactive_file")),
            rss: of("anon", "rss"),
            cache: of("file", "cache"),
            mapped: of("file_mapped", "mapped_file"),
            swap: swap.unwrap_or_else(|| of("", "swap")),
            faults: of("pgfault", "pgfault"),
            major_faults: of("pgmajfault", "pgmajfault"),
            limit: self
                .limit("memory", "memory.max")
                .or_else(|| self.limit("memory", "memory.limit_in_bytes")),
            swap_limit: self.limit("memory", "memory.swap.max"),
        })
    }

    pub fn disks(&self) -> Vec<DiskIoStats> {
        let mut disks: Vec<DiskIoStats> = self.text("io", "io.stat").lines().filter_map(disk_v2).collect();

        for (file, is_bytes) in [("io_service_bytes", true), ("io_serviced", false)] {
            let lines = self.text("blkio", &format!("blkio.throttle.{file}"));

            lines
                .lines()
                .for_each(|line| add_disk_v1(&mut disks, line, is_bytes));
        }

        disks
    }

    /// The CPU quota and its period in microseconds, and the CPU shares of version 1.
    pub fn cpu_limit(&self) -> (Option<u64>, Option<u64>, Option<u64>) {
        let max = self.text("cpu", "cpu.max");

        if let Some((quota, period)) = max.trim().split_once(' ') {
            return (quota.parse().ok(), period.parse().ok(), None);
        }

        (
            self.number("cpu", "cpu.cfs_quota_us"),
            self.number("cpu", "cpu.cfs_period_us"),
            self.number("cpu", "cpu.shares"),
        )
    }

    /// Number of tasks.
    pub fn tasks(&self) -> Option<u64> {
        self.number("pids", "pids.current")
    }

    /// Pressure on `cpu`, `memory` or `io`.
    pub fn pressure(&self, resource: &str) -> Option<PsiStats> {
        let text = self.text(resource, &format!("{resource}.pressure"));
        let stall = |name: &str| text.lines().find_map(|line| stall(line.strip_prefix(name)?));

        Some(PsiStats {
            some: stall("some ")?,
            full: stall("full ").unwrap_or_default(),
        })
    }
}

/// The value of a line `NAME VALUE`.
pub fn field(text: &str, name: &str) -> Option<u64> {
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;

    line.trim().parse().ok()
}

/// Parses `avg10=0.00 avg60=0.00 avg300=0.00 total=0`.
fn stall(line: &str) -> Option<PsiLine> {
    let value = |name: &str| {
        line.split(' ')
            .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    };

    let average = |name: &str| value(name).and_then(|text| text.parse().ok()).unwrap_or_default();
    let total: u64 = value("total")?.parse().ok()?;

    Some(PsiLine {
        total: total * 1000,
        averages: ["avg10", "avg60", "avg300"].map(average),
    })
}

/// Parses a line such as `8:0 rbytes=1 wbytes=2 rios=3 wios=4`.
fn disk_v2(line: &str) -> Option<DiskIoStats> {
    let (device, rest) = line.split_once(' ')?;

    let value = |name: &str| {
        let found = rest
            .split_whitespace()
            .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));

        found.and_then(|text| text.parse().ok()).unwrap_or_default()
    };

    Some(DiskIoStats {
        device: device.to_owned(),
        read_bytes: value("rbytes"),
        write_bytes: value("wbytes"),
        reads: value("rios"),
        writes: value("wios"),
    })
}

/// Adds a line such as `8:0 Read 1`.
fn add_disk_v1(disks: &mut Vec<DiskIoStats>, line: &str, is_bytes: bool) {
    let mut words = line.split_whitespace();

    let (Some(device), Some(what), Some(Ok(value))) =
        (words.next(), words.next(), words.next().map(str::parse::<u64>))
    else {
        return;
    };

    let at = disks
        .iter()
        .position(|disk| disk.device == device)
        .unwrap_or_else(|| {
            disks.push(DiskIoStats {
                device: device.to_owned(),
                ..DiskIoStats::default()
            });

            disks.len() - 1
        });

    let disk = &mut disks[at];

    match (what, is_bytes) {
        ("Read", true) => disk.read_bytes = value,
        ("Write", true) => disk.write_bytes = value,
        ("Read", false) => disk.reads = value,
        ("Write", false) => disk.writes = value,
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Read = (Option<CpuStats>, Option<MemoryStats>, Vec<DiskIoStats>);

    fn read(files: &[(&str, &str)]) -> Read {
        let folder = tempfile::tempdir().expect("a temporary directory");

        for (name, text) in files {
            std::fs::write(folder.path().join(name), text).expect("written");
        }

        let locate = |_: &str| Some(folder.path().to_owned());
        let files = CgroupFiles(&locate);
        assert_eq!(files.cpu_time(), files.cpu().map(|cpu| cpu.total));
        (files.cpu(), files.memory(), files.disks())
    }

    #[test]
    fn both_versions_of_cgroups_give_the_same() {
        let cpu = CpuStats {
            total: 1_500_000_000,
            user: 1_000_000_000,
            system: 500_000_000,
            periods: 4,
            throttled: 3,
            throttled_time: 2000,
        };

        let memory = MemoryStats {
            used: 1000,
            working_set: 900,
            rss: 300,
            cache: 200,
            mapped: 1,
            swap: 7,
            faults: 5,
            major_faults: 6,
            limit: Some(4096),
            swap_limit: None,
        };

        let disk = DiskIoStats {
            device: "8:0".into(),
            read_bytes: 10,
            write_bytes: 20,
            reads: 1,
            writes: 2,
        };

        let want = (Some(cpu), Some(memory), vec![disk]);

        let v2 = read(&[
            (
                "cpu.stat",
                "usage_usec 1500000\nuser_usec 1000000\nsystem_usec 500000\nnr_periods 4\nnr_throttled 3\nthrottled_usec 2\n",
            ),
            ("memory.current", "1000\n"),
            ("memory.max", "4096\n"),
            (
                "memory.stat",
                "anon 300\nfile 200\nfile_mapped 1\ninactive_file 100\npgfault 5\npgmajfault 6\n",
            ),
            ("memory.swap.current", "7\n"),
            ("memory.swap.max", "max\n"),
            (
                "io.stat",
                "8:0 rbytes=10 wbytes=20 rios=1 wios=2 dbytes=0 dios=0\n",
            ),
        ]);

        assert_eq!(v2, want);

        let v1 = read(&[
            ("cpuacct.usage", "1500000000\n"),
            ("cpuacct.usage_user", "1000000000\n"),
            ("cpuacct.usage_sys", "500000000\n"),
            ("cpu.stat", "nr_periods 4\nnr_throttled 3\nthrottled_time 2000\n"),
            ("memory.usage_in_bytes", "1000\n"),
            ("memory.limit_in_bytes", "4096\n"),
            (
                "memory.stat",
                "rss 1\ntotal_rss 300\ntotal_cache 200\ntotal_mapped_file 1\ntotal_inactive_file 100\ntotal_swap 7\n\
                 total_pgfault 5\ntotal_pgmajfault 6\n",
            ),
            (
                "blkio.throttle.io_service_bytes",
                "8:0 Read 10\n8:0 Write 20\n8:0 Total 30\nTotal 30\n",
            ),
            ("blkio.throttle.io_serviced", "8:0 Read 1\n8:0 Write 2\n"),
        ]);

        assert_eq!(v1, want);

        assert_eq!(
            read(&[]),
            (None, None, Vec::new()),
            "a container that ended in the meantime"
        );

        let unlimited = read(&[
            ("memory.usage_in_bytes", "1\n"),
            ("memory.limit_in_bytes", "9223372036854771712\n"),
        ]);

        assert_eq!(unlimited.1.expect("memory").limit, None);
    }

    #[test]
    fn pressure_has_percentages_and_a_total() {
        let line = "avg10=1.50 avg60=0.25 avg300=0.00 total=3";

        assert_eq!(
            stall(line),
            Some(PsiLine {
                total: 3000,
                averages: [1.5, 0.25, 0.0]
            })
        );

        assert_eq!(stall(""), None);
    }
}
