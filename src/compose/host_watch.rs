//! Lists what a server or an agent reads from its host only at its start, and starts the process again when its address changes.
//! docs/operate/maintenance.md has the same list for users.

use std::net::{IpAddr, Ipv6Addr};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};

use command::failure::{Failure, FailureCode};
use kontiki_cluster::config::address::HostAddresses;
use kontiki_cluster::config::cluster::ClusterSettings;
use kontiki_cluster::config::joined_network::JoinedNetwork;
use kontiki_cluster::host_watch::{AddressChange, StartInputs, WatchedAddress, until_address_changes};
use node_problems::NodeProblems;
use nodeagent::HostCapacity;

use super::{NodeAddressing, NodeConfig, kubelet, network};

/// The certificate authorities of the host, by distribution.
const CA_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The service gets its proxy variables from this file.
const PROXY_VARIABLES: &str = "/etc/kontiki/proxy.env";
const EXACT: u64 = 0;
/// Hypervisors take memory from their guests and return it all the time.
const MEMORY_TOLERANCE_PERCENT: u64 = 10;
/// The size of a file system of ZFS depends on the others in its pool, so only growth by this share counts.
const DISK_GROWTH_PERCENT: u64 = 10;

/// The state of the host at the start of this process.
pub struct HostWatch {
    /// The addresses of the host, the one for this process first.
    pub host: HostAddresses,
    network: Option<JoinedNetwork>,
    /// The addresses that flags name.
    pinned: Vec<IpAddr>,
    addresses: Vec<IpAddr>,
    inputs: StartInputs,
    node: Option<WatchedNode>,
    /// The directory with the settings of the cluster.
    dir: PathBuf,
    program: PathBuf,
}

/// What is needed to watch the addresses of a node that depend on the settings of its cluster.
struct WatchedNode {
    address: IpAddr,
    ipv6: Option<Ipv6Addr>,
    addressing: NodeAddressing,
}

/// Why a server or an agent has shut down.
#[must_use]
pub enum ProcessEnd {
    /// It has received a signal.
    Stopped,
    /// Its address has changed. The path is that of its program.
    Moved(AddressChange, PathBuf),
}

impl HostWatch {
    /// Reads the addresses of the host. `dir` is the directory of the server or the agent, `joins` the URL of the server if
    /// the host is new, and `pinned` are the addresses that flags give to the process.
    ///
    /// # Errors
    /// The record of the network in `dir` cannot be used.
    pub fn new(
        dir: &Path,
        joins: Option<&str>,
        pinned: Vec<IpAddr>,
        mut inputs: StartInputs,
    ) -> Result<Self, Failure> {
        let mut host = HostAddresses::read();

        let network = if pinned.iter().any(|address| host.has(*address)) {
            None
        } else {
            JoinedNetwork::establish(dir, joins, &host)?
        };

        if let Some(network) = &network {
            network.apply(&mut host);
        }

        let program = std::env::current_exe().unwrap_or_else(|_| "/proc/self/exe".into());
        let given_bundle = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
        let mut bundles = given_bundle.into_iter().chain(CA_BUNDLES.map(PathBuf::from));

        if let Some(bundle) = bundles.find(|bundle| bundle.is_file()) {
            inputs.file(bundle);
        }

        inputs.file(&program);
        inputs.file(PROXY_VARIABLES);

        Ok(Self {
            host,
            network,
            pinned,
            addresses: Vec::new(),
            inputs,
            node: None,
            dir: dir.to_owned(),
            program,
        })
    }

    /// Watches an address that the process uses.
    pub fn add_address(&mut self, address: IpAddr) {
        if !self.addresses.contains(&address) {
            self.addresses.push(address);
        }
    }

    /// Watches the name of the host, which an agent needs for its next start.
    pub fn add_host_name(&mut self) {
        let read = || nix::unistd::gethostname().map(|name| name.to_ascii_lowercase());
        let first = read();

        self.inputs.requirement(
            "the host name has changed, and --name does not keep that of the node",
            move || read() == first,
        );
    }

    /// Watches what a worker node reads.
    pub fn add_node(&mut self, node: &NodeConfig) {
        let address = node.address;
        self.add_address(address);
        self.pinned.extend(node.ipv6.map(IpAddr::V6));

        self.node = Some(WatchedNode {
            address,
            ipv6: node.ipv6,
            addressing: node.profile.addressing.clone(),
        });

        let inputs = &mut self.inputs;
        inputs.amount("the number of CPUs", EXACT, || Some(HostCapacity::cpus()));
        inputs.amount("the memory", MEMORY_TOLERANCE_PERCENT, || {
            Some(HostCapacity::memory_bytes())
        });
        inputs.amount("the huge pages", EXACT, || Some(HostCapacity::huge_pages_bytes()));

        let pods_dir = node.pods_dir.clone();
        let disk_bytes_max = HostCapacity::disk_bytes(&pods_dir) / 100 * (100 + DISK_GROWTH_PERCENT);
        inputs.value("the size of the disk for pods", move || {
            HostCapacity::disk_bytes(&pods_dir) > disk_bytes_max
        });

        if let Some(archives) = &node.profile.images.archives {
            inputs.file(archives);
        }

        if node.cni_conf_dir.is_some() {
            inputs.amount("the MTU", EXACT, move || mtu(address));
        }

        if node.profile.kubelet.shares_swap() {
            inputs.amount("the swap", EXACT, || Some(HostCapacity::swap_bytes()));
        }

        if node.profile.kubelet.fail_swap_on {
            inputs.requirement("the host has swap, and failSwapOn is true", || {
                kubelet::check_swap(Path::new(kubelet::SWAPS)).is_ok()
            });
        }
    }

    /// Reports changes of the host until `stopped` ends or an address is replaced. The components must have started.
    ///
    /// # Errors
    /// The failure of `stopped`.
    pub async fn until(
        mut self,
        problems: NodeProblems,
        stopped: impl Future<Output = Result<(), Failure>>,
    ) -> Result<ProcessEnd, Failure> {
        self.add_settings_of_cluster();

        let addresses: Vec<WatchedAddress> = self
            .addresses
            .iter()
            .filter_map(|address| {
                WatchedAddress::new(*address, &self.pinned, self.network.as_ref(), &self.host)
            })
            .collect();

        // It ends with the runtime.
        tasks::spawn(self.inputs.watch(problems.clone()));

        tokio::select! {
            result = stopped => result.map(|()| ProcessEnd::Stopped),
            change = until_address_changes(&problems, &addresses) => {
                tracing::warn!(from = %change.from, to = %change.to, "the address of this host has changed, restarting");
                Ok(ProcessEnd::Moved(change, self.program))
            }
        }
    }

    /// Adds the second address of a node, and that of its load balancers. A new host knows the settings only after its start.
    fn add_settings_of_cluster(&mut self) {
        let Some(node) = self.node.take() else { return };
        let cluster = ClusterSettings::read(&self.dir)
            .ok()
            .flatten()
            .unwrap_or_default();

        let Ok(addresses) = network::addresses(node.address, node.ipv6, &cluster) else {
            return;
        };

        for address in &addresses {
            self.add_address(*address);
        }

        if !node.addressing.node_ports.is_empty() || !node.addressing.external.is_empty() {
            self.inputs.value("the address for load balancers", move || {
                node.addressing.exposure(&addresses, &cluster)
            });
        }
    }
}

impl ProcessEnd {
    /// After a change of the address, replaces this process by a new one with the same arguments. Containers keep running.
    ///
    /// # Errors
    /// The program cannot be started, or systemd has to do that.
    pub fn finish(self) -> Result<(), Failure> {
        let Self::Moved(AddressChange { from, to }, program) = self else {
            return Ok(());
        };

        let failure = Failure::new(
            FailureCode::Other,
            format!("the address of this host has changed from {from} to {to}"),
        );

        // Only systemd can pass on the sockets that it holds for the service.
        if std::env::var_os("NOTIFY_SOCKET").is_some() || std::env::var_os("LISTEN_FDS").is_some() {
            return Err(
                failure.fix("none if systemd restarts the service, as it does after `kontiki install`")
            );
        }

        let error = std::process::Command::new(&program)
            .args(std::env::args_os().skip(1))
            .exec();

        Err(failure
            .why(format!("cannot start {} again: {error}", program.display()))
            .fix("start it again"))
    }
}

/// `None` while the host lacks the address, which has its own report.
fn mtu(address: IpAddr) -> Option<u64> {
    std::net::UdpSocket::bind((address, 0)).ok()?;
    netproxy::routes::mtu(address).ok().map(u64::from)
}
