//! Facts about the host, read once at the start. With `capacity`, the process notices that they are outdated.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::machine::{MachineTopology, huge_pages};
use crate::cgroups;
use crate::model::gates::NodeGates;
use crate::settings::{CpuPolicy, EvictionSignal};
use crate::{AgentOptions, ReservedResources};

/// Has a folder for each size of huge pages.
pub(super) const HUGE_PAGES: &str = "/sys/kernel/mm/hugepages";

/// Facts about the host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostFacts {
    /// Thousandths of a core.
    pub cpu_millis: u64,
    pub memory_bytes: u64,
    pub swap_bytes: u64,
    /// Size of the file system with the pods' volumes.
    pub disk_bytes: u64,
    /// What pods may not request.
    pub reserved: ReservedResources,
    /// The thresholds of hard eviction. Pods may not request them either.
    pub margin: ReservedResources,
    /// The CPUs that no container gets for itself.
    pub reserved_cpus: BTreeSet<u32>,
    pub machine: MachineTopology,
    /// Bytes by the name of the resource, such as `hugepages-2Mi`.
    pub huge_pages: BTreeMap<String, u64>,
    /// The directories that count thermal throttling. From them, a container could infer what others compute.
    pub thermal_counters: Vec<String>,
    pub machine_id: String,
    /// UUID of the mainboard, or the machine id if there is none.
    pub system_uuid: String,
    /// Changes with every boot.
    pub boot_id: String,
    /// Whether the agent runs in another user namespace than the first one of the host.
    pub is_in_user_namespace: bool,
    pub kernel_version: String,
    pub os_image: String,
    /// In Go's spelling, such as `amd64`.
    pub architecture: String,
}

impl HostFacts {
    /// Reads the facts. The options may replace CPU and memory.
    pub fn read(options: &AgentOptions) -> Self {
        let machine_id = line("/etc/machine-id");
        let uuid = line("/sys/class/dmi/id/product_uuid");
        let uname = rustix::system::uname();
        let memory_bytes = options.capacity.memory_bytes.unwrap_or_else(memory);
        let disk_bytes = disk(&options.pods_dir);

        let margin = |signal, capacity| {
            options
                .kubelet
                .eviction_hard
                .get(&signal)
                .map_or(0, |amount| amount.of(capacity))
        };

        let huge_pages = huge_pages(Path::new(HUGE_PAGES));
        let machine = MachineTopology::read(&options.topology_dir, memory_bytes, &huge_pages);
        let reserved_cpus = reserved_cpus(options, &machine);
        let reserved_millis = options.reserved.cpu_millis.max(1000 * reserved_cpus.len() as u64);

        HostFacts {
            cpu_millis: options
                .capacity
                .cpu_millis
                .unwrap_or(1000 * machine.cpu_count() as u64),
            memory_bytes,
            swap_bytes: swap(),
            disk_bytes,
            reserved: ReservedResources {
                cpu_millis: reserved_millis,
                ..options.reserved
            },
            margin: ReservedResources {
                cpu_millis: 0,
                memory_bytes: margin(EvictionSignal::Memory, memory_bytes),
                disk_bytes: margin(EvictionSignal::NodeSpace, disk_bytes),
            },
            reserved_cpus,
            machine,
            huge_pages,
            thermal_counters: thermal_counters(Path::new("/sys/devices/system/cpu")),
            system_uuid: if uuid.is_empty() { machine_id.clone() } else { uuid },
            machine_id,
            boot_id: line("/proc/sys/kernel/random/boot_id"),
            is_in_user_namespace: is_partial(&line("/proc/self/uid_map")),
            kernel_version: uname.release().to_string_lossy().into_owned(),
            os_image: os_image(&std::fs::read_to_string("/etc/os-release").unwrap_or_default()),
            architecture: go_architecture(std::env::consts::ARCH).to_owned(),
        }
    }

    /// Returns the CPU time that pods may request, in thousandths of a core.
    pub fn allocatable_cpu(&self) -> u64 {
        self.cpu_millis.saturating_sub(self.reserved.cpu_millis)
    }

    /// Returns the memory that pods may request, in bytes.
    pub fn allocatable_memory(&self) -> u64 {
        self.memory_bytes
            .saturating_sub(self.margin.memory_bytes + self.huge_pages.values().sum::<u64>())
            .saturating_sub(self.reserved.memory_bytes)
    }

    /// Returns the memory from which the node's working set is subtracted to report what is available. Huge pages are not
    /// part of the working set, and yet programs cannot use them as ordinary memory.
    pub fn usable_memory(&self, gates: NodeGates) -> u64 {
        if !gates.subtracts_huge_pages {
            return self.memory_bytes;
        }

        self.memory_bytes.saturating_sub(self.huge_pages.values().sum())
    }

    /// Returns the space of the file system with the pods' volumes that pods may request, in bytes.
    pub fn allocatable_disk(&self) -> u64 {
        self.disk_bytes
            .saturating_sub(self.margin.disk_bytes)
            .saturating_sub(self.reserved.disk_bytes)
    }

    /// Returns what the cgroups of the pods depend on.
    pub fn cgroup_config(&self, options: &AgentOptions) -> cgroups::CgroupConfig {
        cgroups::CgroupConfig {
            root: options.cgroup_root.clone(),
            restrict_oom_score_adj: options.restrict_oom_score_adj,
            allocatable_cpu_millis: self.allocatable_cpu(),
            memory_bytes: self.memory_bytes,
            reserved_memory_bytes: options.reserved.memory_bytes,
            huge_pages: self.huge_pages.clone(),
            pod_pids_max: Some(options.kubelet.pod_pids_limit).filter(|limit| *limit > 0),
        }
    }
}

/// Whether a map of user ids lacks some. A kernel without user namespaces has no map.
fn is_partial(map: &str) -> bool {
    !map.is_empty() && map.split_whitespace().ne(["0", "0", "4294967295"])
}

fn thermal_counters(cpu_directory: &Path) -> Vec<String> {
    let cpus = std::fs::read_dir(cpu_directory).into_iter().flatten().flatten();
    let counters = cpus.map(|cpu| cpu.path().join("thermal_throttle"));

    counters
        .filter(|path| path.exists())
        .map(|path| path.display().to_string())
        .collect()
}

/// The static policy keeps at least one CPU for the containers that share CPUs.
fn reserved_cpus(options: &AgentOptions, machine: &MachineTopology) -> BTreeSet<u32> {
    let all = machine.cpus.iter().map(|cpu| cpu.id);

    let named: BTreeSet<u32> = all
        .clone()
        .filter(|cpu| options.kubelet.reserved_cpus.0.contains(cpu))
        .collect();

    if named.len() < options.kubelet.reserved_cpus.0.len() {
        tracing::warn!(reserved = ?named, "reservedSystemCPUs names CPUs that this host does not have");
    }

    if !named.is_empty() || options.kubelet.cpu_manager_policy == CpuPolicy::None {
        return named;
    }

    all.zip(0..options.reserved.cpu_millis.div_ceil(1000).max(1))
        .map(|(cpu, _)| cpu)
        .collect()
}

fn line(path: &str) -> String {
    std::fs::read_to_string(path)
        .unwrap_or_default()
        .trim()
        .to_owned()
}

pub(super) fn memory() -> u64 {
    memory_info("MemTotal:")
}

pub(super) fn swap() -> u64 {
    memory_info("SwapTotal:")
}

fn memory_info(name: &str) -> u64 {
    let info = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = info.lines().find_map(|line| line.strip_prefix(name));
    let kib = total.and_then(|rest| rest.trim().trim_end_matches("kB").trim().parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

/// Returns the size of the file system that contains the path, which may not exist yet.
pub(super) fn disk(path: &Path) -> u64 {
    let existing = path
        .ancestors()
        .find(|path| path.exists())
        .unwrap_or(Path::new("/"));

    rustix::fs::statvfs(existing).map_or(0, |stat| stat.f_blocks * stat.f_frsize)
}

fn os_image(os_release: &str) -> String {
    let name = os_release
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="));

    name.map_or_else(|| "Linux".to_owned(), |name| name.trim_matches('"').to_owned())
}

fn go_architecture(arch: &str) -> &str {
    match arch {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        "powerpc64" => "ppc64le",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_pages_are_a_resource_and_not_ordinary_memory() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("hugepages-2048kB")).unwrap();
        std::fs::write(directory.path().join("hugepages-2048kB/nr_hugepages"), "3\n").unwrap();

        let facts = HostFacts {
            huge_pages: huge_pages(directory.path()),
            memory_bytes: 10 << 20,
            ..HostFacts::default()
        };

        assert_eq!(facts.huge_pages, [("hugepages-2Mi".to_owned(), 6 << 20)].into());
        assert_eq!(facts.allocatable_memory(), 4 << 20);

        let aware = NodeGates {
            subtracts_huge_pages: true,
            ..NodeGates::default()
        };

        assert_eq!(facts.usable_memory(NodeGates::default()), 10 << 20);
        assert_eq!(facts.usable_memory(aware), 4 << 20);
    }

    #[test]
    fn the_capacity_does_not_depend_on_the_cpus_that_the_agent_may_use() {
        let options = AgentOptions::new("n", [10, 0, 0, 1].into());
        let unpinned = HostFacts::read(&options).cpu_millis;

        let status = std::fs::read_to_string("/proc/thread-self/status").unwrap();

        let field = |name| {
            status
                .lines()
                .find_map(|line| line.strip_prefix(name))
                .unwrap()
                .trim()
        };

        let first_cpu = field("Cpus_allowed_list:").split([',', '-']).next().unwrap();

        let pinning = std::process::Command::new("taskset")
            .args(["-cp", first_cpu, field("Pid:")])
            .output();

        assert!(pinning.unwrap().status.success());

        assert_eq!(HostFacts::read(&options).cpu_millis, unpinned);
    }

    #[test]
    fn only_the_first_user_namespace_has_all_ids() {
        assert!(!is_partial("0          0 4294967295") && !is_partial(""));
        assert!(is_partial("0 100000 65536"));
    }

    #[test]
    fn only_some_cpus_count_thermal_throttling() {
        let cpus = tempfile::tempdir().unwrap();
        let counters = cpus.path().join("cpu1/thermal_throttle");
        std::fs::create_dir_all(&counters).unwrap();
        std::fs::create_dir(cpus.path().join("cpu0")).unwrap();

        assert_eq!(thermal_counters(cpus.path()), [counters.display().to_string()]);
    }
}
