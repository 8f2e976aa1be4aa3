//! `kontiki agent`: a worker node without a control plane.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;
use clap::builder::ArgPredicate;
use command::failure::{Failure, FailureCode};
use command::process::{run, signalled};
use kontiki_cluster::config::address::HostAddresses;
use kontiki_cluster::config::cluster::{ClusterFlags, RequestedSettings};
use kontiki_cluster::config::files::HostSettings;
use kontiki_cluster::node::AGENT_PORT;
use kontiki_cluster::worker::{JoinTarget, TunnelMode, has_joined};
use kontiki_host::data_disk::DataDisk;
use kontiki_host::role::ServiceRole;
use kontiki_host::{node_image, own_runtime};
use netproxy::ProxyMode;

use super::node::{NodeFlags, node_name};
use super::separate::KubeletFlags;
use super::server::{listen, with_fix};
use super::start_files::{FileCheck, StartFiles};
use super::token::TokenFlags;
use crate::compose::{AgentConfig, AgentHandle, HostWatch};

/// Flags of `kontiki agent`.
#[derive(Debug, Args)]
#[command(mut_arg("cni", |cni| cni.default_value_if("kubeconfig", ArgPredicate::IsPresent, "none")))]
pub(super) struct AgentArgs {
    #[command(flatten)]
    files: StartFiles,
    /// Configuration file with these flags as keys, without --; by default /etc/kontiki/config.yaml and
    /// /etc/kontiki/config.d/*.yaml are read.
    #[arg(long, env = "KONTIKI_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Join the cluster of the server at this URL (https://HOST:6443). A node that has joined finds its servers without it.
    #[arg(long, value_name = "URL")]
    join: Option<String>,
    #[command(flatten)]
    token: TokenFlags,
    /// Directory for the node's certificates.
    #[arg(long, default_value = "/var/lib/kontiki")]
    data_dir: PathBuf,
    /// Name of this node; the host name if not given.
    #[arg(long)]
    name: Option<String>,
    /// Address of this node, which the other hosts reach; by default the one that this host sends from when it joins.
    #[arg(long, value_name = "ADDRESS")]
    node_ip: Option<IpAddr>,
    /// When this node opens a connection through which the servers get logs and run exec: always, never, or with auto if a
    /// server sees another address than this host sends from.
    #[arg(long, value_enum, default_value_t = TunnelMode::Auto, value_name = "WHEN")]
    tunnel: TunnelMode,
    /// Socket of the container runtime; by default that of the containerd that `kontiki install` has started, or else
    /// /run/containerd/containerd.sock.
    #[arg(long, default_value = own_runtime::default_socket(), hide_default_value = true)]
    runtime_endpoint: PathBuf,
    /// How Services are implemented on this node: ipvs, nftables, or auto for IPVS if the kernel supports it and --cni is not none.
    #[arg(long, default_value_t = ProxyMode::Auto, value_name = "MODE")]
    proxy_mode: ProxyMode,
    #[command(flatten)]
    worker: NodeFlags,
    #[command(flatten)]
    kubelet: KubeletFlags,
    #[command(flatten)]
    cluster: ClusterFlags,
}

impl AgentArgs {
    pub(super) fn run(self, check: FileCheck) -> Result<(), Failure> {
        allocator::return_pages_while_quiet();
        self.serve(check).map_err(with_fix)
    }

    /// Reads the files that [`Self::serve`] reads after the flags are parsed, and checks the address among the settings.
    pub(super) fn check_files(&self) -> Result<(), Failure> {
        if !self.token.is_streamed() {
            self.join()?;
        }

        HostAddresses::read().node_address(self.node_ip)?;
        self.kubelet.check()?;
        self.worker.check_files()
    }

    fn join(&self) -> Result<Option<JoinTarget>, Failure> {
        match &self.join {
            Some(url) => JoinTarget::new(url, &self.token.read("agent")?).map(Some),
            None => Ok(None),
        }
    }

    fn serve(self, check: FileCheck) -> Result<(), Failure> {
        self.kubelet.check()?;

        if !nix::unistd::geteuid().is_root() {
            return Err(Failure::new(FailureCode::Permission, "a worker node needs root")
                .why("it creates mounts, cgroups and network rules")
                .fix("run it with sudo; for tests: kontiki dev"));
        }

        let join = self.join()?;
        node_image::prepare()?;
        let inputs = self.files.inputs(check);

        if self.kubelet.kubeconfig.is_none() {
            DataDisk::new(&self.data_dir, ServiceRole::Agent, None).wait();
        }

        let dir = self.data_dir.join("agent");
        let joins = if has_joined(&dir) {
            None
        } else {
            self.join.as_deref()
        };
        let mut watch = HostWatch::new(&dir, joins, self.node_ip.into_iter().collect(), inputs)?;
        let address = watch.host.node_address(self.node_ip)?;

        // Checked before the cluster knows this node. The node agent listens on it later.
        drop(listen(address, AGENT_PORT, None)?);
        let name = node_name(self.name.as_deref())?;

        let mut node = self
            .worker
            .node(name, address, &self.runtime_endpoint, self.proxy_mode);

        own_runtime::refresh(
            &node.runtime_endpoint,
            node.cni_conf_dir.is_some(),
            node.problems.clone(),
        );
        node.profile.addressing.tunnel = self.tunnel;

        let cluster = RequestedSettings {
            flags: self.cluster,
            file: HostSettings::read(self.config.as_deref())?.cluster,
        };

        if let Some(kubeconfig) = &self.kubelet.kubeconfig {
            return self.kubelet.run(kubeconfig, node, &cluster);
        }

        watch.add_node(&node);

        if self.name.is_none() {
            watch.add_host_name();
        }

        let problems = node.problems.clone();

        let config = AgentConfig {
            data_dir: dir,
            join,
            node,
            cluster,
        };

        let end = run(async {
            let mut agent = AgentHandle::start(config).await?;
            agent.log_node();
            agent.until(watch.until(problems, signalled())).await
        })?;

        end.finish()
    }
}
