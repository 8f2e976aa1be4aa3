//! `kontiki server`: a control-plane replica on this host, and a worker node unless `--no-agent` is given.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::PathBuf;

use clap::Args;
use command::failure::{Failure, FailureCode, FailureContext};
use command::output::answer;
use command::process::{run, signals};
use kontiki_cluster::config::address::{HostAddresses, ListenScope, ServerAddresses};
use kontiki_cluster::config::cluster::{ClusterFlags, RequestedSettings};
use kontiki_cluster::config::files::HostSettings;
use kontiki_cluster::host_watch::StartInputs;
use kontiki_cluster::peers::{JoinClient, PeersConfig, has_joined};
use kontiki_host::data_disk::DataDisk;
use kontiki_host::role::ServiceRole;
use kontiki_host::{node_image, own_runtime};
use netproxy::{ProxyMode, VirtualIp};
use values::command_line;

use super::access::AccessFlags;
use super::audit::AuditFlags;
use super::node::{NodeFlags, node_name};
use super::start_files::{FileCheck, StartFiles};
use super::token::TokenFlags;
use crate::compose::{AdminPermissions, HostWatch, NodeConfig, ServerConfig, ServerExtras, ServerHandle};

/// Flags of `kontiki server`.
#[derive(Debug, Args)]
pub(super) struct ServerArgs {
    #[command(flatten)]
    files: StartFiles,
    /// Configuration file with these flags as keys, without --; by default /etc/kontiki/config.yaml and
    /// /etc/kontiki/config.d/*.yaml are read.
    #[arg(long, env = "KONTIKI_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Directory for the server's data.
    #[arg(long, default_value = "/var/lib/kontiki")]
    data_dir: PathBuf,
    /// Port of the API server.
    #[arg(long, default_value_t = 6443)]
    port: u16,
    /// Address that the API server listens on.
    #[arg(long, default_value = "0.0.0.0")]
    bind: IpAddr,
    /// Address that other hosts and pods use to reach this server; by default that of --bind or --node-ip, or the address
    /// that this host sends from. The host need not have it.
    #[arg(long)]
    advertise_address: Option<IpAddr>,
    /// Address of this host for its node; by default the advertised one, or the one that this host sends from.
    #[arg(long, value_name = "ADDRESS")]
    node_ip: Option<IpAddr>,
    /// Virtual IP address that one running server holds at a time, so that clients outside the cluster need no other. It
    /// belongs to the network of the servers, and all of them get the same.
    #[arg(long, value_name = "ADDRESS")]
    vip: Option<IpAddr>,
    /// Name of this server and of its node; the host name if not given.
    #[arg(long)]
    name: Option<String>,
    /// Do not run a worker node.
    #[arg(long)]
    no_agent: bool,
    /// Socket of the container runtime; by default that of the containerd that `kontiki install` has started, or else
    /// /run/containerd/containerd.sock.
    #[arg(long, default_value = own_runtime::default_socket(), hide_default_value = true)]
    runtime_endpoint: PathBuf,
    /// How Services are implemented on this node: ipvs, nftables, or auto for IPVS if the kernel supports it and --cni is not none.
    #[arg(long, default_value_t = ProxyMode::Auto, value_name = "MODE")]
    proxy_mode: ProxyMode,
    /// File to write the administrator's kubeconfig to.
    #[arg(long, default_value = "/etc/kontiki/kubeconfig")]
    kubeconfig: PathBuf,
    /// Additional name or address for the serving certificate. May be given more than once.
    #[arg(long = "tls-san")]
    tls_san: Vec<String>,
    /// Join the cluster of the server at this URL (https://HOST:6443) instead of creating a cluster.
    #[arg(long)]
    join: Option<String>,
    #[command(flatten)]
    token: TokenFlags,
    /// Port for connections between the servers of a cluster.
    #[arg(long, default_value_t = 6444)]
    peer_port: u16,
    /// Start without the key of stored Secrets (encryption.key). They can then only be listed and deleted.
    #[arg(long)]
    accept_unreadable_secrets: bool,
    /// Time without a report after which a node is NotReady, such as 40s. Nodes report every 10 seconds.
    #[arg(long, default_value = "40s", value_name = "DURATION")]
    node_monitor_grace_period: jiff::SignedDuration,
    /// Profiles and extenders of the scheduler, in a file of upstream's kind KubeSchedulerConfiguration.
    #[arg(long, value_name = "FILE", value_parser = crate::compose::scheduler::read)]
    scheduler_config: Option<controllers::scheduler::SchedulerConfig>,
    #[command(flatten)]
    extras: super::extras::ExtraFlags,
    #[command(flatten)]
    audit: AuditFlags,
    #[command(flatten)]
    access: AccessFlags,
    #[command(flatten)]
    worker: NodeFlags,
    #[command(flatten)]
    cluster: ClusterFlags,
}

impl ServerArgs {
    pub(super) fn run(self, check: FileCheck) -> Result<(), Failure> {
        self.serve(check).map_err(with_fix)
    }

    /// Reads the files that [`Self::serve`] reads after the flags are parsed, and checks the addresses among the settings.
    pub(super) fn check_files(self) -> Result<(), Failure> {
        if self.join.is_some() && !self.token.is_streamed() {
            self.join()?;
        }

        if !self.no_agent {
            self.worker.check_files()?;
        }

        // This server still has the configured port.
        let bound = ListenScope::of(&listen(self.bind, 0, None)?)?;
        ServerAddresses::choose(
            bound,
            self.advertise_address,
            self.node_ip,
            &HostAddresses::read(),
        )?;

        self.access.read()?;
        self.extras.options().given.admission()?;
        self.audit.options().check()
    }

    fn serve(self, check: FileCheck) -> Result<(), Failure> {
        let join = self.join()?;

        if !self.no_agent && !nix::unistd::geteuid().is_root() {
            return Err(Failure::new(FailureCode::Permission, "a worker node needs root")
                .why("it creates mounts, cgroups and network rules")
                .fix("run it with sudo, or without a worker node: --no-agent; for tests: kontiki dev"));
        }

        if !self.no_agent {
            node_image::prepare()?;
        }

        let inputs = self.files.inputs(check);
        DataDisk::new(&self.data_dir, ServiceRole::Server, Some(&self.kubeconfig)).wait();
        let listener = listen(self.bind, self.port, Some("--port"))?;
        let peer_listener = listen(self.bind, self.peer_port, Some("--peer-port"))?;
        let mut watch = self.watch(inputs)?;
        let bound = ListenScope::of(&listener)?;
        let addresses = ServerAddresses::choose(bound, self.advertise_address, self.node_ip, &watch.host)?;
        watch.add_address(addresses.advertise);

        let vip = self
            .vip
            .map(|vip| prepare_vip(vip, bound, &addresses))
            .transpose()?;

        let port = bound_port(&listener)?;

        let peers = PeersConfig {
            address: SocketAddr::new(addresses.advertise, bound_port(&peer_listener)?),
            listener: peer_listener,
            join,
        };

        let node = if self.no_agent {
            None
        } else {
            Some(self.node(&addresses, [port, peers.address.port()])?)
        };

        if let Some(node) = &node {
            watch.add_node(node);
            own_runtime::refresh(
                &node.runtime_endpoint,
                node.cni_conf_dir.is_some(),
                node.problems.clone(),
            );
        }

        let name = node_name(self.name.as_deref()).ok();

        // The node may have kept an earlier name of the host.
        let host_name = name.clone().filter(|_| node.is_some());
        let extra_names = self.extra_names(&addresses).chain(host_name).collect();

        let config = ServerConfig {
            test: None,
            features: Some(self.worker.features()),
            data_dir: Some(self.data_dir.join("server")),
            kubeconfig: self.kubeconfig.clone(),
            public: SocketAddr::new(addresses.public, port),
            advertise: SocketAddr::new(addresses.advertise, port),
            context: None,
            audit: self.audit.options(),
            node,
            listeners: vec![listener],
            cluster: RequestedSettings {
                flags: self.cluster.clone(),
                file: HostSettings::read(self.config.as_deref())?.cluster,
            },
            extra_names,
            accept_unreadable_secrets: self.accept_unreadable_secrets,
            extras: ServerExtras {
                name,
                external: self.worker.addresses.addressing().external,
                registries: self.worker.images.files().registries,
                ..self.extras.options()
            },
            scheduler: self.scheduler_config.clone(),
            node_grace: Some(self.node_monitor_grace_period),
            access: self.access.read()?,
            administrator: AdminPermissions::ByRole,
            peers: Some(peers),
        };

        let end = run(async {
            let problems = config.extras.problems.clone();
            let mut server = ServerHandle::start(config).await?;

            if let Some(vip) = vip {
                server.hold(vip, port, problems.clone());
            }

            let stopped = signals()?;
            answer(command_line!("export KUBECONFIG={}", self.kubeconfig).as_str())?;
            server.log_node();
            server.until(watch.until(problems, stopped)).await
        })?;

        end.finish()
    }

    /// Reads the addresses of this host. A server that joins prefers the one of the route to its cluster.
    fn watch(&self, inputs: StartInputs) -> Result<HostWatch, Failure> {
        let dir = self.data_dir.join("server");
        let joins = if has_joined(&dir) {
            None
        } else {
            self.join.as_deref()
        };
        let pinned = [self.advertise_address, self.node_ip, Some(self.bind)];

        HostWatch::new(&dir, joins, pinned.into_iter().flatten().collect(), inputs)
    }

    /// The cluster to join, if `--join` is given.
    fn join(&self) -> Result<Option<JoinClient>, Failure> {
        let Some(url) = &self.join else {
            if self.token.is_given() {
                tracing::warn!(
                    fix = "remove it, and get a token for other hosts with `kontiki token create`",
                    "the token has no effect without --join: the cluster creates its tokens itself"
                );
            }

            return Ok(None);
        };

        let token = self.token.read("server")?;
        JoinClient::new(url, &token).map(Some)
    }

    /// The names that the flags add to the serving certificate.
    fn extra_names(&self, addresses: &ServerAddresses) -> impl Iterator<Item = String> {
        let addresses = self.vip.into_iter().chain(addresses.inner);

        self.tls_san
            .iter()
            .cloned()
            .chain(addresses.map(|address| address.to_string()))
    }

    fn node(&self, addresses: &ServerAddresses, ports: [u16; 2]) -> Result<NodeConfig, Failure> {
        if addresses.advertise.is_loopback() {
            tracing::warn!(
                address = %addresses.advertise,
                "the API listens for this host only: pods and other servers cannot reach it"
            );
        }

        let mut name = node_name(self.name.as_deref())?;

        // Pods and local volumes belong to the name of their node, so only --name changes it.
        if self.name.is_none()
            && let Some(before) = kontiki_cluster::inventory::last_node(&self.data_dir.join("server"))
                .filter(|before| *before != name)
        {
            let fix = format!("confirm it with --name {before}, or register a new node with --name {name}");

            tracing::warn!(
                node = before,
                host = name,
                fix,
                "the name of this host has changed, its node keeps the earlier one"
            );

            name = before;
        }

        let mut node = self
            .worker
            .node(name, addresses.node, &self.runtime_endpoint, self.proxy_mode);

        node.profile.addressing.server = addresses.inner.map(|inner| (addresses.advertise, inner));
        node.profile.addressing.server_ports = ports.into();
        node.profile.addressing.vip = self.vip;
        Ok(node)
    }
}

/// Adds a next step to a failure of a server or an agent that has none of its own.
pub(super) fn with_fix(failure: Failure) -> Failure {
    let fix = match failure.is(FailureCode::Usage) {
        true => "correct the flag or the file that is named above; --help describes each flag",
        false => "remove the cause above and start again; `kontiki check` tests this host",
    };

    failure.or_fix(fix)
}

/// Checks whether this server can hold the address of `--vip`.
fn prepare_vip(vip: IpAddr, bound: ListenScope, addresses: &ServerAddresses) -> Result<VirtualIp, Failure> {
    let failed = |code| {
        Failure::new(
            code,
            format!("this server cannot hold {vip}, the address of --vip"),
        )
    };

    if !bound.accepts_later(vip) {
        let all = if vip.is_ipv4() { "0.0.0.0" } else { "::" };

        return Err(failed(FailureCode::Usage)
            .why("the API server does not listen on this address")
            .fix(format!("listen on all addresses with --bind {all}")));
    }

    VirtualIp::prepare(vip, addresses.node).map_err(|error| match error.kind() {
        ErrorKind::PermissionDenied => failed(FailureCode::Permission)
            .why("only root can assign addresses")
            .fix("run the server with sudo"),
        _ => failed(FailureCode::Usage)
            .why(error)
            .fix("pass an address in the network of the servers that no host has"),
    })
}

/// Listens on a port. `flag` selects another one, if the port can be chosen.
pub(super) fn listen(address: IpAddr, port: u16, flag: Option<&str>) -> Result<TcpListener, Failure> {
    TcpListener::bind((address, port)).map_err(|error| {
        let stop = "stop the process that uses this port";

        let why = match kontiki_host::check::user_of(port) {
            Some(user) => format!("{error}: {user}"),
            None => error.to_string(),
        };

        Failure::new(
            FailureCode::Conflict,
            format!("cannot listen on {address}:{port}"),
        )
        .why(why)
        .fix(match flag {
            Some(flag) => format!("{stop}, or choose another port with {flag}"),
            None => format!("{stop}; it may be another kontiki or a kubelet"),
        })
    })
}

/// The port that the listener is bound to, which differs from the requested one if that was 0.
pub(super) fn bound_port(listener: &TcpListener) -> Result<u16, Failure> {
    Ok(listener
        .local_addr()
        .step("cannot read the port of a listening socket")?
        .port())
}
