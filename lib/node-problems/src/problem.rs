//! The kinds of problems, and what users read about each.

use serde::{Deserialize, Serialize};

const CHECK: &str = "on its host: kontiki check";
const RESTART: &str = "on its host: sudo systemctl restart kontiki";
const NAMESERVERS: &str =
    "check the ConfigMaps kube-dns and coredns-custom, and /etc/resolv.conf on its host";
const FREE_SPACE: &str = "delete files on its host or enlarge the disk";

/// A kind of problem. A node adds a detail to it, such as an error or an address. The advice depends only on the kind, so that no
/// text of a node becomes part of a command. Servers of other versions read the names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[allow(missing_docs, reason = "`wording` describes each problem")]
pub enum NodeProblem {
    // The disks. The detail says what the node uses them for.
    DiskFull,
    DiskWithoutInodes,
    DiskFillingUp,
    DiskUnmeasured,
    /// The disk of the built-in volumes is not mounted.
    VolumeDiskMissing,

    // The network.
    ServiceRules,
    RejectedService,
    PolicyRules,
    EgressPolicyGap,
    NameserversLost,
    NameserversSilent,
    NameserversMissing,
    NameserverLoop,
    IngressPort,
    Announcement,
    VirtualAddress,

    // The host, compared with the start of the process.
    HostChanged,
    HostShrunk,
    HostUnfit,
    AddressLost,
    RouteChanged,
    ServerAddress,

    // The container runtime.
    RuntimeDown,
    NoSandbox,
    RuntimeReplaced,
    BrokenPackage,
    Downgraded,
    DropIn,
    RegistriesIgnored,
    ArchivesIgnored,

    // The process of an agent.
    Panicked,
    CertificatesUnreadable,

    /// A problem that only a later version knows.
    #[serde(other)]
    Unknown,
}

impl NodeProblem {
    /// What is wrong, as it continues the name of the node, or of its disk.
    pub fn state(self) -> &'static str {
        self.wording().0
    }

    /// The next step for an administrator.
    pub fn fix(self) -> &'static str {
        self.wording().1
    }

    /// Whether its advice is a restart, which must not be given to a host that would stay down.
    pub(crate) fn advises_restart(self) -> bool {
        matches!(self, Self::HostChanged | Self::HostShrunk | Self::RouteChanged)
    }

    fn wording(self) -> (&'static str, &'static str) {
        match self {
            Self::DiskFull => ("is nearly full", FREE_SPACE),
            Self::DiskWithoutInodes => ("has few inodes left", FREE_SPACE),
            Self::DiskFillingUp => ("is filling up, and will be full within a day", FREE_SPACE),
            Self::DiskUnmeasured => ("cannot measure its disks", CHECK),
            Self::VolumeDiskMissing => ("serves no built-in volume", "mount its disk"),

            Self::ServiceRules => ("cannot apply the rules of Services", CHECK),
            Self::RejectedService => (
                "keeps the earlier rules of a Service, because its kernel rejects the new ones",
                "change or delete the Service; the log of the host has the reason: journalctl -u kontiki",
            ),
            Self::PolicyRules => ("cannot apply the rules of NetworkPolicies", CHECK),
            Self::EgressPolicyGap => (
                "applies no egress policy to Services whose backend is its own host, such as the cluster DNS",
                "start its host with --proxy-mode nftables, then delete its pod of calico-node",
            ),
            Self::NameserversLost => ("no longer gets replies from its nameservers", NAMESERVERS),
            Self::NameserversSilent => ("gets no replies from its nameservers", NAMESERVERS),
            Self::NameserversMissing => (
                "resolves no names outside the cluster, because this file has no nameserver",
                "if pods need such names, give its host a nameserver, or set upstreamNameservers in the ConfigMap kube-dns",
            ),
            Self::NameserverLoop => (
                "gets its DNS queries back from a nameserver",
                "let that nameserver forward only the cluster's domain to the cluster DNS, or name another one in the ConfigMap kube-dns",
            ),
            Self::IngressPort => (
                "cannot listen on a port of the ingress proxy",
                "end the program that has the port; on its host: ss -ltnp",
            ),
            Self::Announcement => ("cannot hold the addresses of load balancers", CHECK),
            Self::VirtualAddress => (
                "cannot use the address of --vip",
                "start every server with the same --vip",
            ),

            Self::HostChanged => ("has not applied what has changed since its start", RESTART),
            Self::HostShrunk => ("has less than it had at its start", RESTART),
            Self::HostUnfit => (
                "would not start again",
                "correct that on its host before it restarts",
            ),
            Self::AddressLost => (
                "has lost its address",
                "give the address back to its host; or correct --node-ip, --advertise-address and --bind, and restart Kontiki there",
            ),
            Self::RouteChanged => (
                "has a new default route, and would take its address at the next start",
                "to keep the address, set --node-ip; to change it, restart Kontiki there",
            ),
            Self::ServerAddress => (
                "has the address that a server advertises, and cannot reach it there",
                "restart that server with --node-ip and an address that the other hosts reach",
            ),

            Self::RuntimeDown => (
                "cannot connect to its container runtime",
                "on its host, start the container runtime that has this socket",
            ),
            Self::NoSandbox => (
                "cannot start the sandbox of any pod",
                "on its host: sudo kontiki check; if that finds nothing, restart the container runtime or the network plugin",
            ),
            Self::RuntimeReplaced => (
                "runs a container runtime whose program was replaced",
                "on its host, restart containerd or your other runtime, as in: sudo systemctl restart containerd",
            ),
            Self::BrokenPackage => (
                "cannot restart containerd with the installed programs",
                "on its host, complete the installation of containerd and runc; this shows how: sudo kontiki check",
            ),
            Self::Downgraded => (
                "does not restart containerd, because an older minor version may end its containers",
                "drain the node, then on its host: sudo systemctl restart kontiki-containerd",
            ),
            Self::DropIn => (
                "does not apply settings of containerd",
                "on its host, correct the file in /etc/kontiki/containerd.d; this shows the whole error: sudo kontiki check",
            ),
            Self::RegistriesIgnored => (
                "ignores the mirrors and TLS settings of registries.yaml, because its runtime is not containerd",
                "on its host, move them to the runtime's own configuration, for CRI-O in /etc/containers, and restart Kontiki",
            ),
            Self::ArchivesIgnored => (
                "imports no image archives, because its runtime is not containerd",
                "put the images into a registry or load them with the runtime's tools; then remove the files, and restart Kontiki there",
            ),

            Self::Panicked => (
                "has aborted work after a panic",
                "report it with the log of its host: journalctl -u kontiki",
            ),
            Self::CertificatesUnreadable => ("cannot read its certificates", CHECK),
            Self::Unknown => ("reports a problem of a later version", "see the log of its host"),
        }
    }
}
