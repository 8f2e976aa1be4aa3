//! The limits that the agent writes to a cgroup.

use std::collections::BTreeMap;

/// Period over which a CPU limit is enforced, in microseconds.
pub const CPU_PERIOD_US: i64 = 100_000;

/// Limits and weight of one cgroup. A field that is `None` leaves its limit unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CgroupLimits {
    /// CPU weight in the units of cgroup v1.
    pub cpu_shares: Option<i64>,
    /// Microseconds of CPU time in each period.
    pub cpu_quota: Option<i64>,
    /// Bytes.
    pub memory: Option<i64>,
    pub protection: Option<MemoryProtection>,
    /// Number of processes and threads.
    pub pids: Option<i64>,
    /// Bytes of huge pages by size, such as `2MB`.
    pub huge_pages: BTreeMap<String, u64>,
}

/// Bytes of memory that cgroup v2 protects from reclaim.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryProtection {
    /// The kernel never reclaims them.
    pub min: i64,
    /// The kernel reclaims them only if nothing else is left.
    pub low: i64,
}
