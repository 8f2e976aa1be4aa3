//! The memory that this process may use.

use std::path::Path;

use rustix::process::{Resource, getrlimit};

use crate::bytes;

/// The lowest of all limits: [`host_bytes`] and those of `ulimit`. `None` if there is neither procfs nor a `ulimit`.
pub fn allowed_bytes() -> Option<u64> {
    let limits = [Resource::Data, Resource::As].map(|resource| getrlimit(resource).current);
    limits.into_iter().chain([host_bytes()]).flatten().min()
}

/// The host's memory, or the lowest limit of the process's cgroup and its parents. `None` without procfs.
pub fn host_bytes() -> Option<u64> {
    lowest_limit(&|path| std::fs::read_to_string(path).ok())
}

/// The resident memory of this process. `None` without procfs.
pub fn resident_bytes() -> Option<u64> {
    bytes(&std::fs::read_to_string("/proc/self/status").ok()?, "VmRSS:")
}

fn lowest_limit(file: &dyn Fn(&str) -> Option<String>) -> Option<u64> {
    let mut host_bytes = bytes(&file("/proc/meminfo")?, "MemTotal:")?;

    for line in file("/proc/self/cgroup").unwrap_or_default().lines() {
        let (mount, name, own) = match line.split_once(':').and_then(|(_, rest)| rest.split_once(':')) {
            Some(("", own)) => ("", "memory.max", own),
            Some(("memory", own)) => ("/memory", "memory.limit_in_bytes", own),
            _ => continue,
        };

        let limit = |group: &Path| {
            file(&format!("/sys/fs/cgroup{mount}{}", group.join(name).display()))?
                .trim()
                .parse()
                .ok()
        };

        host_bytes = Path::new(own)
            .ancestors()
            .filter_map(limit)
            .fold(host_bytes, u64::min);
    }

    Some(host_bytes)
}

#[test]
fn the_lowest_limit_counts() {
    let read = |cgroup: &str| {
        let files = [
            ("/proc/meminfo", "MemTotal: 4000 kB\n"),
            ("/proc/self/cgroup", cgroup),
            ("/sys/fs/cgroup/a/b/memory.max", "max\n"),
            ("/sys/fs/cgroup/a/memory.max", "1300000\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "1400000\n"),
        ];

        lowest_limit(&|path| Some(files.iter().find(|(name, _)| *name == path)?.1.to_owned())).unwrap()
    };

    assert_eq!(
        ["0::/c", "0::/a/b", "5:cpu:/a\n4:memory:/c"].map(read),
        [4_096_000, 1_300_000, 1_400_000]
    );
}
