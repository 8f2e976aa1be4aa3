//! `kontiki dev`: an API server, controllers and a scheduler for tests. It needs no root and removes its files on exit.

mod apiserver;
mod assets;
mod etcd;
mod exact;
mod from;
mod gates;
mod run;
mod states;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::{Args, Subcommand};
use command::failure::{Failure, FailureCode, FailureContext};
use command::output::answer;
use command::process::{run, signals};
use command::progress::ProgressReporter;
use kontiki_cluster::config::cluster::RequestedSettings;

use super::access::AccessFlags;
use super::audit::AuditFlags;
use super::connection::ApiFlags;
use crate::compose::{
    AccessConfig, AdminPermissions, AuditConfig, DevOptions, ServerConfig, ServerExtras, ServerHandle,
};

pub use assets::named as test_program;

/// The variable with the number of simulated nodes for the programs of envtest.
const NODES: &str = "KONTIKI_DEV_NODES";

/// Flags of `kontiki dev`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct DevArgs {
    #[command(subcommand)]
    verb: Option<DevVerb>,
    /// Address on which the API server listens, such as 0.0.0.0 in a container.
    #[arg(
        long,
        env = "KONTIKI_DEV_BIND_ADDRESS",
        value_name = "ADDRESS",
        default_value = "127.0.0.1"
    )]
    bind_address: IpAddr,
    /// Port of the API server; 0 selects a free port.
    #[arg(long, env = "KONTIKI_DEV_PORT", default_value_t = 0)]
    port: u16,
    /// Directory for the cluster's data; if not given, all data is kept in memory and lost on exit.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// File to write the kubeconfig to; by default it is in a temporary directory.
    #[arg(long, env = "KONTIKI_DEV_KUBECONFIG")]
    kubeconfig: Option<PathBuf>,
    /// Number of simulated nodes, up to 5000. Pods on them become Ready, and no container runs.
    #[arg(long, value_name = "N", value_parser = node_count, conflicts_with = "no_controllers")]
    nodes: Option<u32>,
    /// Start without the key of stored Secrets (encryption.key). They can then only be listed and deleted.
    #[arg(long)]
    accept_unreadable_secrets: bool,
    /// Profiles and extenders of the scheduler, in a file of upstream's kind KubeSchedulerConfiguration.
    #[arg(long, value_name = "FILE", value_parser = crate::compose::scheduler::read)]
    scheduler_config: Option<controllers::scheduler::SchedulerConfig>,
    #[command(flatten)]
    from: from::FromBackupFlags,
    #[command(flatten)]
    extras: super::extras::ExtraFlags,
    #[command(flatten)]
    audit: AuditFlags,
    #[command(flatten)]
    access: AccessFlags,
}

#[derive(Debug, Subcommand)]
enum DevVerb {
    /// Print a directory with etcd, kube-apiserver and kubectl for KUBEBUILDER_ASSETS, so that envtest uses kontiki.
    Assets {
        /// Behave as envtest's own API server: no controller runs, and a flag has its effect or is refused.
        #[arg(long)]
        exact: bool,
    },
    /// Run a command with a cluster of its own, and stop the cluster when the command exits.
    Run(run::DevRunArgs),
    /// Save the state of a running `kontiki dev` in its memory.
    Save(states::StateArgs),
    /// Return a running `kontiki dev` to a saved state; without a name to `default` if it is saved, and otherwise to `start`.
    Reset(states::StateArgs),
    /// Remove a saved state.
    Forget(states::StateArgs),
    /// List the saved states.
    States(ApiFlags),
    /// Wait until a running `kontiki dev` is ready, and print its kubeconfig.
    Kubeconfig(super::kubeconfig::KubeconfigPrintArgs),
}

impl DevArgs {
    pub(super) fn run(self, progress: &ProgressReporter) -> Result<(), Failure> {
        match self.verb {
            Some(DevVerb::Assets { exact }) => return assets::print(exact),
            Some(DevVerb::Run(run)) => return run.run(),
            Some(DevVerb::Save(state)) => return state.save(),
            Some(DevVerb::Reset(state)) => return state.reset(),
            Some(DevVerb::Forget(state)) => return state.forget(),
            Some(DevVerb::States(api)) => return states::list(&api),
            Some(DevVerb::Kubeconfig(kubeconfig)) => return kubeconfig.print(),
            None => {}
        }

        let began = Instant::now();
        let folder = TemporaryFolder::new()?;

        let path = self
            .kubeconfig
            .clone()
            .unwrap_or_else(|| folder.0.join("kubeconfig"));

        let config = ServerConfig {
            data_dir: self.from.prepare(self.data_dir, &folder.0, progress)?,
            audit: self.audit.options(),
            accept_unreadable_secrets: self.accept_unreadable_secrets,
            extras: ServerExtras {
                dev: Some(DevOptions { nodes: self.nodes }),
                ..self.extras.options()
            },
            scheduler: self.scheduler_config,
            access: self.access.read()?,
            ..Self::config(SocketAddr::new(self.bind_address, self.port), &path)?
        };

        run(async {
            let server = ServerHandle::start(config).await?;
            let stopped = signals()?;
            let ms = began.elapsed().as_millis();

            answer(&format!(
                "KUBECONFIG={}        # ready in {ms} ms; Ctrl-C removes everything",
                path.display()
            ))?;

            server.until(stopped).await
        })
    }

    /// A server on this address that keeps its data in memory.
    fn config(address: SocketAddr, kubeconfig: &Path) -> Result<ServerConfig, Failure> {
        let listener = TcpListener::bind(address).map_err(|error| {
            let fix = match error.kind() {
                std::io::ErrorKind::AddrNotAvailable => "give --bind-address an address of this machine",
                _ => "choose another port, or use --port 0 for a free one",
            };

            let what = format!("cannot listen on port {} of {}", address.port(), address.ip());
            Failure::new(FailureCode::Conflict, what).why(error).fix(fix)
        })?;

        let mut public: SocketAddr = listener
            .local_addr()
            .step("cannot read the port of the API server")?;

        if public.ip().is_unspecified() {
            public.set_ip(if public.is_ipv4() {
                Ipv4Addr::LOCALHOST.into()
            } else {
                Ipv6Addr::LOCALHOST.into()
            });
        }

        Ok(ServerConfig {
            features: None,
            data_dir: None,
            listeners: vec![listener],
            kubeconfig: kubeconfig.to_owned(),
            public,
            advertise: SocketAddr::new(advertised(), public.port()),
            context: None,
            audit: AuditConfig::default(),
            node: None,
            cluster: RequestedSettings::default(),
            extra_names: Vec::new(),
            accept_unreadable_secrets: false,
            extras: Default::default(),
            node_grace: None,
            scheduler: None,
            access: AccessConfig::default(),
            administrator: AdminPermissions::Privileged,
            peers: None,
            test: None,
        })
    }
}

fn node_count(text: &str) -> Result<u32, String> {
    let most = controllers::simulator::NODES_MAX;

    text.trim()
        .parse()
        .ok()
        .filter(|count| *count <= most)
        .ok_or_else(|| format!("expected a number from 0 to {most}"))
}

/// The address in the endpoints of the `kubernetes` Service, which may not be a loopback address: an address of this
/// machine, or else a documentation address that nothing answers on.
fn advertised() -> IpAddr {
    // Connecting a UDP socket sends nothing; it makes the kernel choose the source address from the routing table.
    let asked = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).and_then(|socket| {
        socket
            .connect((Ipv4Addr::new(192, 0, 2, 1), 9))
            .and_then(|()| socket.local_addr())
    });

    match asked {
        Ok(address) if !address.ip().is_loopback() && !address.ip().is_unspecified() => address.ip(),
        _ => IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)),
    }
}

/// A temporary directory that is removed on exit.
struct TemporaryFolder(PathBuf);

impl TemporaryFolder {
    fn new() -> Result<Self, Failure> {
        let path = std::env::temp_dir().join(format!("kontiki-dev-{}", std::process::id()));
        std::fs::create_dir_all(&path).step("cannot create a temporary directory")?;
        Ok(Self(path))
    }
}

impl Drop for TemporaryFolder {
    fn drop(&mut self) {
        // Nothing uses the directory any more, so a failure to remove it is not reported.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
