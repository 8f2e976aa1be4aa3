//! Traffic of network interfaces, from the table `net/dev` of a process.

use std::path::Path;

use k8s_openapi::api::core::v1::Pod;

use crate::cgroups::Cgroups;
use crate::model::observed::RuntimePod;

/// The traffic of a network interface, in the columns of the table.
#[derive(Debug, PartialEq, Eq)]
pub struct InterfaceStats {
    pub interface: String,
    pub columns: Vec<u64>,
}

impl InterfaceStats {
    pub fn column(&self, at: usize) -> u64 {
        self.columns.get(at).copied().unwrap_or_default()
    }
}

/// The traffic in the network of a pod. CRI-O usually runs no process for the sandbox, so that of a container may stand in.
/// The pod's own cgroup does not help, because CRI-O's monitors may be in it, with the network of the node.
pub fn of_pod(cgroups: &Cgroups, pod: &Pod, observed: &RuntimePod) -> Vec<InterfaceStats> {
    let sandboxes = observed.sandboxes.iter().filter(|sandbox| sandbox.ready);
    let containers = observed.running().map(|container| &container.id);

    sandboxes
        .map(|sandbox| &sandbox.id)
        .chain(containers)
        .filter_map(|id| cgroups.directory("pids", &cgroups.container(pod, id)?))
        .find_map(|directory| first_process(&directory))
        .map(|process| of_table(&format!("/proc/{process}/net/dev")))
        .unwrap_or_default()
}

/// Under systemd, crun moves the processes of a container into a cgroup below its scope.
fn first_process(directory: &Path) -> Option<String> {
    ["cgroup.procs", "container/cgroup.procs"]
        .into_iter()
        .find_map(|file| {
            let processes = std::fs::read_to_string(directory.join(file)).ok()?;
            processes.lines().next().map(str::to_owned)
        })
}

/// The traffic in the network of the node.
pub fn of_node() -> Vec<InterfaceStats> {
    of_table("/proc/thread-self/net/dev")
}

fn of_table(path: &str) -> Vec<InterfaceStats> {
    std::fs::read_to_string(path)
        .unwrap_or_default()
        .lines()
        .filter_map(traffic)
        .collect()
}

/// Parses a line of the table. The loopback interface is left out.
fn traffic(line: &str) -> Option<InterfaceStats> {
    let (interface, columns) = line.split_once(':')?;
    let interface = interface.trim().to_owned();

    let columns = columns
        .split_whitespace()
        .map(|column| column.parse().unwrap_or_default())
        .collect();

    (interface != "lo").then_some(InterfaceStats { interface, columns })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_also_found_in_the_cgroup_that_crun_adds() {
        let scope = tempfile::tempdir().expect("a directory");
        std::fs::write(scope.path().join("cgroup.procs"), "").expect("written");
        assert_eq!(first_process(scope.path()), None);

        std::fs::create_dir(scope.path().join("container")).expect("created");
        std::fs::write(scope.path().join("container/cgroup.procs"), "7\n8\n").expect("written");
        assert_eq!(first_process(scope.path()).as_deref(), Some("7"));
    }

    #[test]
    fn traffic_is_read_by_interface() {
        let eth0 = traffic("  eth0: 100 2 0 1 0 0 0 0 300 4 0 5 0 0 0 0").expect("an interface");
        let values = [0, 1, 3, 8, 9, 11].map(|column| eth0.column(column));
        assert_eq!((&*eth0.interface, values), ("eth0", [100, 2, 1, 300, 4, 5]));
        assert!(traffic("    lo: 1 1 0 0 0 0 0 0 1 1 0 0 0 0 0 0").is_none());
        assert!(traffic("Inter-|   Receive  |  Transmit").is_none());
    }
}
