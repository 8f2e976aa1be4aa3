//! Traffic of network interfaces, from the table `net/dev` of a process.

use std::path::Path;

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

/// The traffic in the network of the first process of a cgroup.
pub fn of_cgroup(directory: &Path) -> Vec<InterfaceStats> {
    let processes = std::fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();

    processes
        .lines()
        .next()
        .map(|process| of_table(&format!("/proc/{process}/net/dev")))
        .unwrap_or_default()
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
    fn traffic_is_read_by_interface() {
        let eth0 = traffic("  eth0: 100 2 0 1 0 0 0 0 300 4 0 5 0 0 0 0").expect("an interface");
        let values = [0, 1, 3, 8, 9, 11].map(|column| eth0.column(column));
        assert_eq!((&*eth0.interface, values), ("eth0", [100, 2, 1, 300, 4, 5]));
        assert!(traffic("    lo: 1 1 0 0 0 0 0 0 1 1 0 0 0 0 0 0").is_none());
        assert!(traffic("Inter-|   Receive  |  Transmit").is_none());
    }
}
