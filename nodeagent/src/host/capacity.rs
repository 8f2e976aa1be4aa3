//! Measures again what the agent has taken as the capacity of its node. Cgroups, reservations and assigned CPUs depend on
//! these values, so the agent keeps the first ones until it restarts.

use std::collections::BTreeMap;
use std::path::Path;

use super::facts;
use super::machine::{self, MachineTopology};
use crate::options::TOPOLOGY_DIR;

/// The present size of the host.
#[derive(Clone, Copy, Debug)]
pub struct HostCapacity;

impl HostCapacity {
    /// The number of CPUs that are online.
    pub fn cpus() -> u64 {
        MachineTopology::read(Path::new(TOPOLOGY_DIR), 0, &BTreeMap::new()).cpu_count() as u64
    }

    /// All memory, with the huge pages.
    pub fn memory_bytes() -> u64 {
        facts::memory()
    }

    /// The swap of all devices.
    pub fn swap_bytes() -> u64 {
        facts::swap()
    }

    /// The huge pages of all sizes.
    pub fn huge_pages_bytes() -> u64 {
        machine::huge_pages(Path::new(facts::HUGE_PAGES)).values().sum()
    }

    /// The size of the file system that has the volumes of pods.
    pub fn disk_bytes(pods_dir: &Path) -> u64 {
        facts::disk(pods_dir)
    }
}
