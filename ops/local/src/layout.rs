//! The names of a local cluster's files, namespaces, cgroups and addresses. This module only computes names and creates
//! nothing.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

use netproxy::model::IpFamily;

/// The names of one local cluster.
#[derive(Debug, Clone)]
pub struct ClusterLayout {
    /// The cluster's name, a DNS label.
    pub name: String,
    root: PathBuf,
}

/// What a host runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LocalRole {
    /// A control-plane replica and a worker node.
    Server,
    /// A worker node without a server.
    Agent,
    /// A third vote, without a node.
    Witness,
}

/// The names of one host of a local cluster.
#[derive(Debug, Clone)]
pub struct HostLayout {
    /// The name of the host and of its node.
    pub name: String,
    /// Whether the host runs a server or a worker node.
    pub role: LocalRole,
    cluster: ClusterLayout,
    /// The last part of its address.
    number: u8,
}

/// Highest number of hosts of each role. The addresses of agents begin after those of servers.
pub(crate) const SERVERS_MAX: u8 = 7;
pub(crate) const AGENTS_MAX: u8 = 100;
/// The second one replaces the first.
pub(crate) const WITNESSES_MAX: u8 = 2;
const FIRST_WITNESS: u8 = 21;
const FIRST_AGENT: u8 = 101;

impl ClusterLayout {
    /// The cluster `name`, with its files below `data_home` (usually ~/.local/share).
    pub fn new(data_home: &Path, name: &str) -> Self {
        Self {
            name: name.to_owned(),
            root: data_home.join("kontiki").join(name),
        }
    }

    /// The directory for all files of this cluster.
    pub fn dir(&self) -> &Path {
        &self.root
    }

    /// The path of the kubeconfig that has the permissions of the administrator.
    pub fn kubeconfig(&self) -> PathBuf {
        self.root.join("kubeconfig")
    }

    /// The socket through which the published ports of a running cluster are changed.
    pub(crate) fn ports_socket(&self) -> PathBuf {
        self.root.join("ports.sock")
    }

    /// The network namespace that contains the bridge between the hosts.
    pub(crate) fn switch(&self) -> String {
        format!("kontiki-{}", self.name)
    }

    /// The first server of the cluster.
    pub fn server(&self) -> HostLayout {
        self.host(LocalRole::Server, 0)
    }

    /// The host with this role and index, such as server-0.
    pub fn host(&self, role: LocalRole, index: u8) -> HostLayout {
        let (word, first) = match role {
            LocalRole::Server => ("server", 1),
            LocalRole::Agent => ("agent", FIRST_AGENT),
            LocalRole::Witness => ("witness", FIRST_WITNESS),
        };

        HostLayout {
            name: format!("{word}-{index}"),
            role,
            cluster: self.clone(),
            number: first + index,
        }
    }

    /// The host with this name, whether it exists or not.
    pub fn named(&self, name: &str) -> Option<HostLayout> {
        let roles = [
            ("server-", LocalRole::Server, SERVERS_MAX),
            ("agent-", LocalRole::Agent, AGENTS_MAX),
            ("witness-", LocalRole::Witness, WITNESSES_MAX),
        ];

        let (index, role, max) = roles.into_iter().find_map(|(prefix, role, max)| {
            Some((name.strip_prefix(prefix)?.parse::<u8>().ok()?, role, max))
        })?;

        Some(self.host(role, index)).filter(|host| index < max && host.name == name)
    }

    /// The cgroup of all hosts, relative to the root of a hierarchy.
    pub fn cgroup(&self) -> String {
        format!("kontiki/{}", self.name)
    }

    /// The log of the cluster's load balancer.
    pub(crate) fn balancer_log(&self) -> PathBuf {
        self.dir().join("balancer.log")
    }
}

impl HostLayout {
    /// Whether the host runs pods.
    pub fn has_node(&self) -> bool {
        self.role != LocalRole::Witness
    }

    /// The directory for all files of this host.
    pub fn dir(&self) -> PathBuf {
        self.cluster.root.join(&self.name)
    }

    /// The cluster that the host belongs to.
    pub fn cluster(&self) -> &ClusterLayout {
        &self.cluster
    }

    /// The name of the host's network namespace.
    pub fn namespace(&self) -> String {
        format!("kontiki-{}-{}", self.cluster.name, self.name)
    }

    /// The file that keeps the network namespace alive.
    pub(crate) fn namespace_file(&self) -> PathBuf {
        Path::new("/run/netns").join(self.namespace())
    }

    /// The file that keeps the mount namespace alive. Its directory has to be a private mount.
    pub(crate) fn mounts_file(&self) -> PathBuf {
        self.cluster.root.join("ns").join(&self.name)
    }

    /// The file that keeps the mount namespace alive until it has its own root directory.
    pub(crate) fn new_mounts_file(&self) -> PathBuf {
        self.mounts_file().with_extension("new")
    }

    /// The name of the host's network interface in the switch's namespace.
    pub fn port(&self) -> String {
        format!("h{}", self.number)
    }

    /// The IPv4 address in the network of the cluster, which ends with the number of the host.
    pub fn address(&self) -> Ipv4Addr {
        Ipv4Addr::new(172, 30, 0, self.number)
    }

    /// The host's address in a cluster with IPv6.
    pub fn ipv6(&self) -> Ipv6Addr {
        Ipv6Addr::new(0xfd00, 0x172, 0x30, 0, 0, 0, 0, self.number.into())
    }

    /// The host's address in a family. The machine always uses that of IPv4.
    pub fn address_in(&self, family: IpFamily) -> IpAddr {
        match family {
            IpFamily::V4 => self.address().into(),
            IpFamily::V6 => self.ipv6().into(),
        }
    }

    /// The cgroup of this host, relative to the root of a hierarchy.
    pub fn cgroup(&self) -> String {
        format!("{}/{}", self.cluster.cgroup(), self.name)
    }

    /// The socket of this host's container runtime.
    pub fn runtime_socket(&self) -> PathBuf {
        self.dir().join("containerd.sock")
    }

    /// The log of the kontiki process.
    pub fn log(&self) -> PathBuf {
        self.dir().join("kontiki.log")
    }

    /// The log of the host's containerd.
    pub(crate) fn runtime_log(&self) -> PathBuf {
        self.dir().join("log/containerd.log")
    }

    /// The file that contains the id of the kontiki process while it runs.
    pub fn pid_file(&self) -> PathBuf {
        self.dir().join("kontiki.pid")
    }

    /// The file that exists from the start of the kontiki process until a command has seen its node Ready.
    pub(crate) fn starting_file(&self) -> PathBuf {
        self.dir().join("starting")
    }

    /// The file that contains the id which the host's process 1 has on the machine.
    pub(crate) fn init_pid_file(&self) -> PathBuf {
        self.dir().join("init.pid")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_has_predictable_names() {
        let host = ClusterLayout::new(Path::new("/data"), "demo").server();
        assert_eq!(host.namespace(), "kontiki-demo-server-0");
        assert_eq!(host.cgroup(), "kontiki/demo/server-0");
        assert_eq!(host.mounts_file(), Path::new("/data/kontiki/demo/ns/server-0"));
        assert_eq!(host.address().to_string(), "172.30.0.1");
    }

    #[test]
    fn hosts_are_found_by_their_names() {
        let cluster = ClusterLayout::new(Path::new("/data"), "demo");

        for (name, address) in [
            ("server-2", Some("172.30.0.3")),
            ("agent-0", Some("172.30.0.101")),
            ("agent-99", Some("172.30.0.200")),
            ("witness-0", Some("172.30.0.21")),
            ("agent-100", None),
            ("agent-00", None),
            ("server-9", None),
            ("ns", None),
        ] {
            let found = cluster.named(name).map(|host| host.address().to_string());
            assert_eq!(found.as_deref(), address, "{name}");
        }
    }
}
