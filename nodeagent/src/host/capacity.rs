//! Measures again what the agent has taken as the capacity of its node. Cgroups, reservations and assigned CPUs depend on
//! these values, so the agent keeps the first ones until it restarts.

use std::path::Path;

use super::facts;
use super::machine::MachineTopology;

/// The present size of the host.
#[derive(Clone, Copy, Debug)]
pub struct HostCapacity;

impl HostCapacity {
    /// The number of CPUs that are online.
    pub fn cpus() -> u64 {
        MachineTopology::read(facts::memory()).cpu_count() as u64
    }

    /// All memory, with the huge pages.
    pub fn memory_bytes() -> u64 {
        facts::memory()
    }

    /// The huge pages of all sizes.
    pub fn huge_pages_bytes() -> u64 {
        facts::huge_pages(Path::new(facts::HUGE_PAGES)).values().sum()
    }

    /// The size of the file system that has the volumes of pods.
    pub fn disk_bytes(pods_dir: &Path) -> u64 {
        facts::disk(pods_dir)
    }
}
