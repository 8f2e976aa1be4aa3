//! `kontiki local`: the commands for clusters on this machine.

mod create;
mod host;
mod merge;

use clap::{Args, Subcommand};
use command::failure::Failure;
use command::progress::ProgressReporter;
use kontiki_local::PublishedPort;
use kontiki_local::clusters::DEFAULT_NAME;

use super::member::OutputFormat;

#[derive(Debug, Subcommand)]
pub(super) enum LocalVerb {
    /// Create a cluster, or start it if it exists and is stopped. A running cluster publishes the given ports.
    Create(create::CreateFlags),
    /// Start a stopped cluster with the settings that it had, and with those that are given.
    Start(kontiki_local::StartArgs),
    /// Stop the kontiki process of a cluster; its containers keep running.
    Stop(ClusterNameArgs),
    /// Stop a cluster and delete everything that belongs to it.
    Delete(ClusterNameArgs),
    /// List the clusters on this machine.
    List {
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
        output: OutputFormat,
    },
    /// Add hosts to a running cluster, or remove them.
    Node {
        #[command(subcommand)]
        verb: LocalNodeVerb,
    },
    /// Kill the kontiki process of a host, to test failover; its containers keep running.
    Kill(kontiki_local::FaultScope),
    /// Pause the kontiki process of a host until `resume`, to test failover.
    Pause(kontiki_local::FaultScope),
    /// Resume a paused host.
    Resume(kontiki_local::HostArgs),
    /// Stop the kontiki process of a host, and start it again. Also starts a host that was killed.
    Restart {
        #[command(flatten)]
        host: kontiki_local::FaultScope,
        /// Seconds to wait until the node is Ready.
        #[arg(long, default_value_t = 60)]
        timeout: u64,
    },
    /// Inject network faults on a host, to test failover.
    Fault {
        #[command(subcommand)]
        verb: LocalFaultVerb,
    },
    /// Print the path of a cluster's kubeconfig.
    Kubeconfig {
        #[command(flatten)]
        cluster: ClusterNameArgs,
        /// Add the cluster's context to ~/.kube/config instead, and select it.
        #[arg(long)]
        merge: bool,
    },
    /// Run a program on a host, with its network, processes and files.
    Exec(kontiki_local::HostExecArgs),
    /// Print the log of a host.
    Logs(kontiki_local::LogsArgs),
    /// Manage the container images of a cluster.
    Image {
        #[command(subcommand)]
        verb: LocalImageVerb,
    },
    /// Publish Services of a cluster on 127.0.0.1.
    Port {
        #[command(subcommand)]
        verb: LocalPortVerb,
    },
    /// The process that runs one host of a cluster; started by `create`.
    #[command(hide = true)]
    Host(Box<host::HostProcessArgs>),
    /// The process that owns the ports of a cluster on this machine; started by `create`.
    #[command(hide = true)]
    Balancer(kontiki_local::BalancerArgs),
}

#[derive(Debug, Subcommand)]
pub(super) enum LocalNodeVerb {
    /// Add a host, with the images that the cluster has.
    Add {
        /// What the host runs.
        #[arg(long, value_enum, default_value_t = kontiki_local::NewRole::Agent)]
        role: kontiki_local::NewRole,
        /// The cluster's name.
        #[arg(long, visible_alias = "local", default_value = DEFAULT_NAME)]
        name: String,
        /// Seconds to wait until the node is Ready.
        #[arg(long, default_value_t = 60)]
        timeout: u64,
    },
    /// Move the pods of a host to other hosts, and remove it.
    Remove(kontiki_local::HostArgs),
}

#[derive(Debug, Subcommand)]
pub(super) enum LocalFaultVerb {
    /// Disconnect a host from the other hosts and from the machine.
    Partition(kontiki_local::HostArgs),
    /// Connect a host again.
    Heal(kontiki_local::HostArgs),
}

#[derive(Debug, Subcommand)]
pub(super) enum LocalImageVerb {
    /// Load images into every host of a cluster.
    Load {
        /// Archives in OCI layout or in the format of `docker save`, - for standard input, or names of images that Docker
        /// or containerd on this machine has.
        #[arg(required = true, value_name = "IMAGE")]
        images: Vec<String>,
        /// The cluster's name.
        #[arg(long, visible_alias = "local", default_value = DEFAULT_NAME)]
        name: String,
    },
    /// List the images that the hosts of a cluster have.
    List {
        /// The cluster's name.
        #[arg(long, visible_alias = "local", default_value = DEFAULT_NAME)]
        name: String,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
        output: OutputFormat,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum LocalPortVerb {
    /// Publish further Services.
    Add {
        /// Port of this machine and the Service, for example 8080:web.
        #[arg(required = true, value_name = "HOST_PORT:[NAMESPACE/]SERVICE[:PORT]")]
        ports: Vec<PublishedPort>,
        /// The cluster's name.
        #[arg(long, visible_alias = "local", default_value = DEFAULT_NAME)]
        name: String,
    },
    /// Close published ports.
    Remove {
        /// Ports of this machine.
        #[arg(required = true, value_name = "HOST_PORT")]
        ports: Vec<u16>,
        /// The cluster's name.
        #[arg(long, visible_alias = "local", default_value = DEFAULT_NAME)]
        name: String,
    },
}

#[derive(Debug, Args)]
pub(super) struct ClusterNameArgs {
    /// The cluster's name.
    #[arg(default_value = DEFAULT_NAME)]
    name: String,
}

impl LocalVerb {
    pub(super) fn run(self, progress: &ProgressReporter) -> Result<(), Failure> {
        match self {
            Self::Create(create) => create.run(progress),
            Self::Start(start) => start.run(progress),
            Self::Stop(name) => kontiki_local::stop(&name.name, progress),
            Self::Delete(name) => kontiki_local::delete(&name.name, progress),
            Self::List { output } => kontiki_local::list(output.is_json()),
            Self::Kubeconfig { cluster, merge: true } => merge::run(&cluster.name),
            Self::Kubeconfig {
                cluster,
                merge: false,
            } => kontiki_local::kubeconfig(&cluster.name),
            Self::Exec(exec) => exec.run(),
            Self::Logs(logs) => logs.run(),
            Self::Image { verb } => match verb {
                LocalImageVerb::Load { images, name } => kontiki_local::load_images(&name, &images, progress),
                LocalImageVerb::List { name, output } => kontiki_local::list_images(&name, output.is_json()),
            },
            Self::Port { verb } => match verb {
                LocalPortVerb::Add { ports, name } => kontiki_local::add_ports(&name, &ports, progress),
                LocalPortVerb::Remove { ports, name } => kontiki_local::remove_ports(&name, &ports, progress),
            },
            Self::Node { verb } => match verb {
                LocalNodeVerb::Add { role, name, timeout } => {
                    kontiki_local::add(&name, role, timeout, progress)
                }
                LocalNodeVerb::Remove(host) => kontiki_local::remove(&host, progress),
            },
            Self::Kill(host) => host.kill(progress),
            Self::Pause(host) => host.pause(progress),
            Self::Resume(host) => kontiki_local::resume(&host, progress),
            Self::Restart { host, timeout } => host.restart(timeout, progress),
            Self::Fault { verb } => match verb {
                LocalFaultVerb::Partition(host) => kontiki_local::connect(&host, false, progress),
                LocalFaultVerb::Heal(host) => kontiki_local::connect(&host, true, progress),
            },
            Self::Host(host) => host.run(),
            Self::Balancer(balancer) => balancer.run(),
        }
    }
}
