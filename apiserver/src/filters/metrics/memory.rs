//! The memory of this process, and how much of it the host allows.

use process_metrics::memory;

/// Share of the allowed memory from which a server warns, in percent. The rest is for a snapshot and for a new leader's views.
const SHORT_PERCENT: u64 = 75;
/// The memory of a host without procfs.
const UNKNOWN_BYTES: u64 = 4 << 30;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ProcessMemory {
    pub(crate) process_bytes: u64,
    /// The host's memory, or the lowest limit of the process's cgroup and its parents.
    pub(crate) host_bytes: u64,
}

impl ProcessMemory {
    /// `None` without procfs.
    pub(crate) fn now() -> Option<Self> {
        Some(Self {
            process_bytes: memory::resident_bytes()?,
            host_bytes: memory::host_bytes()?,
        })
    }

    pub(crate) fn is_short(&self) -> bool {
        self.process_bytes >= self.host_bytes / 100 * SHORT_PERCENT
    }
}

/// The memory that this process may use: what the host allows, or a lower `ulimit`.
pub(crate) fn allowed_bytes() -> usize {
    usize::try_from(memory::allowed_bytes().unwrap_or(UNKNOWN_BYTES)).unwrap_or(usize::MAX)
}

#[test]
fn memory_is_short_from_three_quarters_of_the_limit() {
    let is_short = |host_bytes| {
        ProcessMemory {
            process_bytes: 1_024_000,
            host_bytes,
        }
        .is_short()
    };

    assert_eq!(
        [4_096_000, 1_300_000, 1_400_000].map(is_short),
        [false, true, false]
    );
}
