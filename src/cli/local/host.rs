//! `kontiki local host`: the process of one host of a local cluster. It starts in the host's PID namespace and enters the others.
//! Then it runs a server with a worker node, a worker node alone, or a witness. A process can enter a mount namespace only
//! while it has a single thread.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::time::Duration;

use clap::Args;
use command::failure::{Failure, FailureCode, FailureContext};
use command::process::run;
use kontiki_cluster::administration::AdminAccess;
use kontiki_cluster::config::cluster::{ClusterFlags, RequestedSettings};
use kontiki_cluster::config::features::{CloudProvider, EnabledComponents, OptionalComponent};
use kontiki_cluster::config::ranges::CidrRanges;
use kontiki_cluster::keys::sealing::KmsEndpoint;
use kontiki_cluster::peers::{JoinClient, PeersConfig, WitnessEnrolment};
use kontiki_cluster::server_url::server_of;
use kontiki_cluster::tokens::{InvitedRole, TokenAdmin};
use kontiki_cluster::witness::{self, WitnessConfig};
use kontiki_cluster::worker::JoinTarget;
use kontiki_local::clusters::{about, existing, hosts};
use kontiki_local::host::{API_PORT, HostProgress, ONLY_PODS, admitting, done, enter, ready, report};
use kontiki_local::layout::{ClusterLayout, HostLayout, LocalRole};
use kontiki_local::settings::{LocalCni, LocalSettings};
use kontiki_local::{ExistingCluster, containerd, names, processes, sources};
use node_problems::NodeProblems;
use nodeagent::KubeletConfiguration;
use tasks::retry::{self, Retryable as _};

use crate::compose::{self, NodeConfig, scheduler};

/// Port for connections between the servers of a cluster.
const PEER_PORT: u16 = 6444;
/// The pause of a new witness while the first server starts.
const INVITATION_PAUSE: Duration = Duration::from_millis(100);

/// Flags of the hidden command `kontiki local host`.
#[derive(Debug, Args)]
pub(in crate::cli) struct HostProcessArgs {
    #[arg(long)]
    name: String,
    #[arg(long)]
    host: String,
    #[arg(long)]
    timeout: u64,
    /// This and the following are the flags of `kontiki server`.
    #[arg(long, env = "KONTIKI_KUBELET_CONFIG")]
    kubelet_config: Option<String>,
    #[arg(long, env = "KONTIKI_SCHEDULER_CONFIG")]
    scheduler_config: Option<String>,
    #[arg(long, env = "KONTIKI_NODE_MONITOR_GRACE_PERIOD", default_value = "40s")]
    node_monitor_grace_period: jiff::SignedDuration,
    #[arg(long, env = "KONTIKI_TERMINATED_POD_GC_THRESHOLD", default_value_t = controllers::ControllerSettings::default().terminal_pods_max)]
    terminated_pod_gc_threshold: usize,
    #[arg(long, env = "KONTIKI_AUDIT_LOG_MAXSIZE", default_value_t = 100)]
    audit_log_maxsize: u64,
    #[arg(long, env = "KONTIKI_AUDIT_LOG_MAXBACKUP", default_value_t = 10)]
    audit_log_maxbackup: usize,
    #[arg(long, env = "KONTIKI_INGRESS_ACCESS_LOG")]
    ingress_access_log: bool,
    #[arg(long, value_enum, env = "KONTIKI_CLOUD_PROVIDER")]
    cloud_provider: Option<CloudProvider>,
    #[arg(long, env = "KONTIKI_KMS_ENDPOINT")]
    kms_endpoint: Option<KmsEndpoint>,
    #[arg(long, env = "KONTIKI_TRACING_ENDPOINT")]
    tracing_endpoint: Option<apiserver::TraceCollector>,
    #[arg(long, env = "KONTIKI_NO_CONTROLLERS")]
    no_controllers: bool,
    /// Another address that the host has, for tests of a server whose address changes.
    #[arg(long, env = "KONTIKI_LOCAL_SERVER_ADDRESS")]
    server_address: Option<IpAddr>,
}

impl HostProcessArgs {
    /// Runs until the process receives SIGINT or SIGTERM.
    ///
    /// # Errors
    /// A port is in use, a namespace is missing, or a component of the server failed.
    pub(super) fn run(self) -> Result<(), Failure> {
        let cluster = existing(&self.name)?;

        let unknown = || {
            Failure::new(
                FailureCode::Usage,
                format!("{} is not the name of a host", self.host),
            )
        };

        let host = cluster.named(&self.host).ok_or_else(unknown)?;

        let pid = processes::remember().step("cannot read the id of this process")?;
        std::fs::write(host.pid_file(), pid).step("cannot write the pid file")?;

        let result = match host.role {
            LocalRole::Server => self.serve(&cluster, &host),
            LocalRole::Agent => self.serve_agent(&cluster, &host),
            LocalRole::Witness => self.serve_witness(&cluster, &host),
        };

        if let Err(failure) = &result {
            report(&HostProgress::Failed(failure.clone()));
        }

        let _ = std::fs::remove_file(host.pid_file());
        result
    }

    fn audit(&self) -> compose::AuditConfig {
        let file_bytes_max = self.audit_log_maxsize << 20;
        let backups_max = self.audit_log_maxbackup;

        compose::AuditConfig {
            file_bytes_max,
            backups_max,
            ..compose::AuditConfig::default()
        }
    }

    fn kubelet(&self) -> Result<Option<KubeletConfiguration>, Failure> {
        let read = self
            .kubelet_config
            .as_ref()
            .map(|path| KubeletConfiguration::read(path.as_ref()))
            .transpose();

        read.map_err(|error| unusable("KONTIKI_KUBELET_CONFIG", &error.to_string()))
    }

    fn features(&self, settings: &LocalSettings) -> EnabledComponents {
        // Another CNI plugin enforces policies itself.
        let left = (settings.cni == LocalCni::None).then_some(OptionalComponent::NetworkPolicy);

        EnabledComponents {
            disable: settings.disable.iter().copied().chain(left).collect(),
            cloud_provider: self.cloud_provider,
            ingress_access_log: self.ingress_access_log,
        }
    }

    fn serve(self, cluster: &ClusterLayout, host: &HostLayout) -> Result<(), Failure> {
        let settings = LocalSettings::read(cluster)?;
        let port = settings.selected_port.unwrap_or(settings.api_port);
        let machine = names::MachineNamespaces::current()?;
        let shared = settings.mounts.iter().map(|mount| mount.target.clone()).collect();

        command::machine::remember(cluster.dir(), shared)
            .step("cannot open the root directory of the machine")?;

        enter(host)?;

        // The API does not need containerd, and the node agent waits for it.
        let runtime = std::thread::spawn({
            let host = host.clone();
            move || containerd::keep_running(&host).inspect(|()| done("runtime", "containerd is running"))
        });

        let address = self
            .server_address
            .unwrap_or(host.address_in(settings.ip_family.families()[0]));

        let inside = listen(address, API_PORT).step("cannot listen on the API port inside the host")?;
        let is_first = host.name == cluster.server().name;

        let kubeconfig = if is_first {
            cluster.kubeconfig()
        } else {
            host.dir().join("kubeconfig")
        };

        let config = compose::ServerConfig {
            test: None,
            audit: self.audit(),
            data_dir: Some(host.dir().join("server")),
            listeners: vec![inside],
            kubeconfig,
            public: SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
            advertise: SocketAddr::from((address, API_PORT)),
            context: Some(format!("kontiki-{}", cluster.name)),
            node: Some(NodeConfig {
                address,
                ..node(host, &settings, self.kubelet()?, self.features(&settings))
            }),
            features: Some(self.features(&settings)),
            cluster: requested(&settings),
            extra_names: address
                .is_ipv6()
                .then(|| host.address().to_string())
                .into_iter()
                .collect(),
            access: compose::AccessConfig::default(),
            administrator: compose::AdminPermissions::Privileged,
            accept_unreadable_secrets: false,
            extras: compose::ServerExtras {
                holder: self.kms_endpoint.clone(),
                collector: self.tracing_endpoint.clone(),
                is_without_controllers: self.no_controllers,
                controllers: controllers::ControllerSettings {
                    terminal_pods_max: self.terminated_pod_gc_threshold,
                    ..controllers::ControllerSettings::default()
                },
                ..compose::ServerExtras::default()
            },
            scheduler: self
                .scheduler_config
                .as_deref()
                .map(scheduler::read)
                .transpose()
                .map_err(|why| unusable("KONTIKI_SCHEDULER_CONFIG", &why))?,
            node_grace: Some(self.node_monitor_grace_period),
            peers: Some(peers(cluster, host, address)?),
        };

        run(async {
            let server = compose::ServerHandle::start(config).await;
            tokio::task::block_in_place(|| runtime.join()).expect("the thread does not panic")?;
            let server = server?;

            if !settings.offline {
                machine.serve(host.address(), server.stopping())?;
            }

            done("api", &format!("https://127.0.0.1:{port}"));
            let timeout = Duration::from_secs(self.timeout);
            ready((server.node_ready(timeout), timeout), server.admin(), host).await?;
            server.until_stopped().await
        })
    }

    fn serve_agent(self, cluster: &ClusterLayout, host: &HostLayout) -> Result<(), Failure> {
        let settings = LocalSettings::read(cluster)?;
        let machine = names::MachineNamespaces::current()?;
        enter(host)?;
        containerd::keep_running(host)?;
        let (server, token) = admitting(host, "agent-token")?;

        let config = compose::AgentConfig {
            data_dir: host.dir().join("agent"),
            join: Some(JoinTarget::new(&server, &token)?),
            node: node(host, &settings, self.kubelet()?, self.features(&settings)),
            cluster: RequestedSettings::default(),
        };

        run(async {
            let agent = compose::AgentHandle::start(config).await?;

            if !settings.offline {
                machine.serve(host.address(), agent.stopping())?;
            }

            let timeout = Duration::from_secs(self.timeout);
            ready((agent.ready(timeout), timeout), agent.client(), host).await?;
            agent.until_stopped().await
        })
    }

    fn serve_witness(self, cluster: &ClusterLayout, host: &HostLayout) -> Result<(), Failure> {
        let settings = LocalSettings::read(cluster)?;
        enter(host)?;
        let dir = host.dir().join(witness::FOLDER);
        let address = host.address_in(settings.ip_family.families()[0]);

        let enrolment = match witness::is_enrolled(&dir) {
            true => None,
            false => Some(enrolment(host, Duration::from_secs(self.timeout))?),
        };

        let listener = listen(address, PEER_PORT).step("cannot listen on the peer port inside the host")?;
        let name = host.name.clone();
        let address = (address, PEER_PORT).into();

        run(compose::witness::run(
            WitnessConfig {
                dir,
                name,
                listener,
                address,
                enrolment,
            },
            |_| {
                done("node", &format!("{} has a vote", host.name));
                Ok(())
            },
        ))
    }
}

/// Creates the token of a new witness with the files of a server, as soon as that one answers.
fn enrolment(host: &HostLayout, timeout: Duration) -> Result<WitnessEnrolment, Failure> {
    let (url, _) = admitting(host, "join-token")?;

    let dir = ExistingCluster::named(&host.cluster().name)?
        .server_dir()
        .join("server");

    let invite = async || {
        let client =
            controller_runtime::Client::new(AdminAccess::read(&dir, vec![server_of(&url)?])?.client());

        let lifetime = Some(jiff::SignedDuration::from_hours(1));

        TokenAdmin::at(client, &dir)?
            .invite(InvitedRole::Witness, lifetime, 1, &host.name)
            .await
    };

    run(async {
        let deadline = tokio::time::Instant::now() + timeout;

        let token = invite
            .retry(retry::every(INVITATION_PAUSE))
            .when(|_| tokio::time::Instant::now() < deadline)
            .await?;

        WitnessEnrolment::new(&url, &token.to_string())
    })
}

/// A copy has the ranges of its original in its data directory.
fn requested(settings: &LocalSettings) -> RequestedSettings {
    let file = settings
        .copy
        .is_none()
        .then(|| ClusterFlags::of_families(settings.ip_family.families()));

    RequestedSettings {
        file: file.unwrap_or_default(),
        ..RequestedSettings::default()
    }
}

/// Listens at all addresses of a host that has this one. A socket of IPv6 accepts IPv4 too.
fn listen(address: IpAddr, port: u16) -> std::io::Result<TcpListener> {
    TcpListener::bind((
        if address.is_ipv4() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED)
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        },
        port,
    ))
}

/// The connections to the other servers. An only server has them too, so that others can join it.
fn peers(cluster: &ClusterLayout, host: &HostLayout, address: IpAddr) -> Result<PeersConfig, Failure> {
    let join = match host.name == cluster.server().name {
        true => None,
        false => {
            let (server, token) = admitting(host, "join-token")?;
            Some(JoinClient::new(&server, &token)?)
        }
    };

    let listener = listen(address, PEER_PORT).step("cannot listen on the peer port inside the host")?;

    Ok(PeersConfig {
        listener,
        address: (address, PEER_PORT).into(),
        join,
    })
}

fn unusable(variable: &str, why: &str) -> Failure {
    Failure::new(FailureCode::Usage, format!("cannot use the file in {variable}"))
        .why(why)
        .fix("correct the file, or unset the variable")
}

fn node(
    host: &HostLayout,
    settings: &LocalSettings,
    kubelet: Option<KubeletConfiguration>,
    features: EnabledComponents,
) -> NodeConfig {
    let load = about("image load FILE", &host.cluster().name);
    let dir = host.dir();
    let families = settings.ip_family.families();

    let mut kubelet = kubelet.unwrap_or_default().on_shared_disk();
    kubelet.static_pod_path.get_or_insert(dir.join("static-pods"));

    NodeConfig {
        name: host.name.clone(),
        address: host.address_in(families[0]),
        ipv6: Some(host.ipv6()),
        pod_cidrs: if hosts(host.cluster()).len() == 1 && settings.copy.is_none() {
            CidrRanges::selected(ONLY_PODS, families).texts()
        } else {
            Vec::new()
        },
        features,
        profile: compose::NodeProfile {
            kubelet,
            images: sources::files(),
            allows_egress: settings.allow_egress,
            ..compose::NodeProfile::default()
        },
        runtime_endpoint: host.runtime_socket(),
        pods_dir: "/var/lib/kubelet".into(),
        logs_dir: "/var/log/pods".into(),
        log_links_dir: Some("/var/log/containers".into()),
        cni_conf_dir: (settings.cni == LocalCni::Builtin).then(|| dir.join("cni/net.d")),
        always_tunnels: false,
        cni_data_dir: dir.join("cni/ipam"),
        cgroup_parent: format!("/{}/kubepods", host.cgroup()),
        // The machine may be a container whose root lacks the capability, and the demo works there too.
        restrict_oom_score_adj: !kontiki_host::user_namespace::may_lower_oom_scores(),
        proxy_mode: settings.proxy_mode,
        name_servers: if settings.offline {
            Vec::new()
        } else {
            vec![names::server(host.address())]
        },
        problems: NodeProblems::default(),
        image_advice: settings
            .offline
            .then(|| format!("this cluster is offline; load the image with: {load}")),
    }
}
