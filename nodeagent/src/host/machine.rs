//! The CPUs and NUMA nodes of the host.
//!
//! Upstream: `pkg/kubelet/cm/cpumanager/topology`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use values::quantity::{Quantity, QuantityFormat};

use crate::settings::cpu_list;

/// A hardware thread. Threads are ordered so that those of one core and of one NUMA node are adjacent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogicalCpu {
    pub numa: u32,
    /// The lowest number of a thread of the same core.
    pub core: u32,
    pub id: u32,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MachineTopology {
    pub cpus: BTreeSet<LogicalCpu>,
    /// For each NUMA node, the bytes by resource: `memory` without the huge pages, and each size of those.
    pub memory: BTreeMap<u32, BTreeMap<String, u64>>,
}

impl MachineTopology {
    /// A kernel without NUMA has one node with all `memory` and all `pages`.
    pub fn read(directory: &Path, memory: u64, pages: &BTreeMap<String, u64>) -> MachineTopology {
        let text = |path: &str| std::fs::read_to_string(directory.join(path)).unwrap_or_default();

        let list = |path: &str| cpu_list::parse(&text(path)).unwrap_or_default();

        let nodes: Vec<_> = list("node/online")
            .into_iter()
            .map(|node| (node, list(&format!("node/node{node}/cpulist"))))
            .collect();

        let mut machine = MachineTopology {
            cpus: BTreeSet::new(),
            memory: BTreeMap::new(),
        };

        for id in list("cpu/online") {
            let numa = nodes
                .iter()
                .find(|(_, cpus)| cpus.contains(&id))
                .map_or(0, |(node, _)| *node);

            let core = list(&format!("cpu/cpu{id}/topology/thread_siblings_list"))
                .pop_first()
                .unwrap_or(id);

            machine.cpus.insert(LogicalCpu { numa, core, id });
        }

        for (node, _) in nodes {
            // Node 0 MemTotal: 1024 kB
            let kib = text(&format!("node/node{node}/meminfo"))
                .split_whitespace()
                .nth(3)
                .and_then(|kib| kib.parse::<u64>().ok());

            let pages = huge_pages(&directory.join(format!("node/node{node}/hugepages")));
            machine
                .memory
                .insert(node, by_resource(kib.unwrap_or(0) * 1024, pages));
        }

        if machine.memory.is_empty() {
            machine.memory.insert(0, by_resource(memory, pages.clone()));
        }

        machine
    }

    /// The number of CPUs that are online. The affinity and the quota of this process count only if /sys lists none.
    pub fn cpu_count(&self) -> usize {
        match self.cpus.len() {
            0 => std::thread::available_parallelism().map_or(1, usize::from),
            count => count,
        }
    }
}

fn by_resource(total: u64, mut pages: BTreeMap<String, u64>) -> BTreeMap<String, u64> {
    let ordinary = total.saturating_sub(pages.values().sum());
    pages.insert("memory".to_owned(), ordinary);
    pages
}

/// Returns the bytes by resource from a directory that has a folder for each size of huge pages.
pub(super) fn huge_pages(directory: &Path) -> BTreeMap<String, u64> {
    let read = |entry: std::fs::DirEntry| {
        let kib: u32 = entry
            .file_name()
            .to_str()?
            .strip_prefix("hugepages-")?
            .strip_suffix("kB")?
            .parse()
            .ok()?;

        let pages: u64 = std::fs::read_to_string(entry.path().join("nr_hugepages"))
            .ok()?
            .trim()
            .parse()
            .ok()?;

        Some((
            format!(
                "hugepages-{}",
                Quantity::new(i64::from(kib) * 1024, QuantityFormat::BinarySi)
            ),
            pages * u64::from(kib) * 1024,
        ))
    };

    std::fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(read)
        .collect()
}
