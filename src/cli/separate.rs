//! `kontiki controllers`, `scheduler`, `proxy` and `agent --kubeconfig`: one component in the place of upstream's. The flags have
//! upstream's names.
//!
//! Upstream: `cmd/kube-controller-manager/app/options`, `cmd/kube-scheduler/app/options`, `cmd/kube-proxy/app`.

use std::net::{IpAddr, Ipv6Addr};
use std::path::{Path, PathBuf};

use access::pki::{CertificateAuthority, IssuedCertificate};
use clap::{ArgAction, Args};
use command::failure::{Failure, FailureCode, with_causes};
use command::process::run;
use kontiki_cluster::config::address::HostAddresses;
use kontiki_cluster::config::cluster::{ClusterFlags, ClusterSettings, RequestedSettings};
use kontiki_cluster::config::ranges::CidrRanges;
use netproxy::ProxyMode;

use super::node::node_name;
use crate::compose::NodeConfig;
use crate::compose::separate::{self, KubeconfigClient};

#[derive(Debug, Args)]
pub(super) struct ControllersArgs {
    /// Kubeconfig of the user system:kube-controller-manager.
    #[arg(long, value_name = "FILE")]
    kubeconfig: PathBuf,
    /// CIDR from which nodes get their pod CIDRs; without it, they get none.
    #[arg(long, value_name = "CIDR")]
    cluster_cidr: Option<CidrRanges>,
    /// CA certificates with which pods verify the API server; by default those of the kubeconfig.
    #[arg(long, value_name = "FILE")]
    root_ca_file: Option<PathBuf>,
    /// CA certificate that signs CertificateSigningRequests; without it, they are neither approved nor signed.
    #[arg(long, value_name = "FILE", requires = "cluster_signing_key_file")]
    cluster_signing_cert_file: Option<PathBuf>,
    /// Private key of this CA.
    #[arg(long, value_name = "FILE", requires = "cluster_signing_cert_file")]
    cluster_signing_key_file: Option<PathBuf>,
    /// RSA key that signs the tokens in Secrets of service accounts; without it, these Secrets stay empty.
    #[arg(long, value_name = "FILE")]
    service_account_private_key_file: Option<PathBuf>,
    /// Let each controller act as its own service account. Otherwise the user of the kubeconfig needs all their permissions.
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = true, default_missing_value = "true")]
    use_service_account_credentials: bool,
    /// Time without a report after which a node is NotReady.
    #[arg(long, default_value = "40s", value_name = "DURATION")]
    node_monitor_grace_period: jiff::SignedDuration,
    #[command(flatten)]
    limits: super::controller_flags::ControllerFlags,
}

#[derive(Debug, Args)]
pub(super) struct SchedulerArgs {
    /// Kubeconfig of the user system:kube-scheduler.
    #[arg(long, value_name = "FILE")]
    kubeconfig: PathBuf,
    /// Profiles and extenders, in a file of upstream's kind KubeSchedulerConfiguration.
    #[arg(long, value_name = "FILE", value_parser = crate::compose::scheduler::read)]
    config: Option<controllers::scheduler::SchedulerConfig>,
}

#[derive(Debug, Args)]
pub(super) struct ProxyArgs {
    /// Kubeconfig of a user with the role system:node-proxier.
    #[arg(long, value_name = "FILE")]
    kubeconfig: PathBuf,
    /// Name of this node; the host name if not given.
    #[arg(long)]
    name: Option<String>,
    /// Address of this node; by default the one that this host sends from.
    #[arg(long, value_name = "ADDRESS")]
    node_ip: Option<IpAddr>,
    /// Second address of this node in a cluster with two address families.
    #[arg(long, value_name = "ADDRESS")]
    node_ipv6: Option<Ipv6Addr>,
    /// How Services are implemented: ipvs, nftables, or auto for IPVS if the kernel supports it.
    #[arg(long, default_value_t = ProxyMode::Auto, value_name = "MODE")]
    proxy_mode: ProxyMode,
    /// Also serve DNS at the address of the cluster DNS, in the place of CoreDNS.
    #[arg(long)]
    dns: bool,
    #[command(flatten)]
    ports: super::node::addressing::PortFlags,
    #[command(flatten)]
    proxy: super::node::proxy::ProxyFlags,
    #[command(flatten)]
    cluster: ClusterFlags,
}

/// The flags of `kontiki agent` in the place of a kubelet.
#[derive(Debug, Args)]
#[command(next_help_heading = "In the place of a kubelet")]
pub(super) struct KubeletFlags {
    /// Run only the node agent, with this kubeconfig of the user system:node:NAME. --cni is none by default then.
    #[arg(long, value_name = "FILE", conflicts_with = "join")]
    pub(super) kubeconfig: Option<PathBuf>,
    /// CAs of the clients that may read logs and run commands; by default those of the kubeconfig.
    #[arg(long, value_name = "FILE")]
    client_ca_file: Option<PathBuf>,
    /// Serving certificate of the node; by default one that no CA of the cluster has signed.
    #[arg(long, value_name = "FILE")]
    tls_cert_file: Option<PathBuf>,
    /// Key of this certificate.
    #[arg(long, value_name = "FILE")]
    tls_private_key_file: Option<PathBuf>,
}

impl ControllersArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        let api = connect(&self.kubeconfig)?;

        let mut options = controllers::ControllerOptions::new(authorities(
            self.root_ca_file.as_deref(),
            &api,
            "--root-ca-file",
        )?);

        options.node_grace = self.node_monitor_grace_period;
        options.settings = self.limits.settings();

        match self.cluster_cidr {
            Some(ranges) => options.cluster_cidrs = ranges.texts(),
            None => options
                .controllers
                .retain(|one| *one != controllers::ControllerName::NodeIpam),
        }

        let signing = self
            .cluster_signing_cert_file
            .as_deref()
            .zip(self.cluster_signing_key_file.as_deref());

        let authority = |files: (&Path, &Path)| {
            CertificateAuthority::from_issued(issued(files)?)
                .map_err(|error| unusable(files.1, with_causes(&error)))
        };

        let token_key = |path: &Path| {
            let key = access::tokens::TokenSigningKey::from_pem(read(path)?.as_bytes());
            key.ok_or_else(|| unusable(path, "it contains no private RSA key in PEM"))
        };

        let wanted = separate::ControllersConfig {
            options,
            authority: signing.map(authority).transpose()?,
            token_key: self
                .service_account_private_key_file
                .as_deref()
                .map(token_key)
                .transpose()?,
            uses_accounts: self.use_service_account_credentials,
        };

        run(separate::controllers(api, wanted))
    }
}

impl SchedulerArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        run(separate::scheduler(
            connect(&self.kubeconfig)?,
            self.config.unwrap_or_default(),
        ))
    }
}

impl ProxyArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        let api = connect(&self.kubeconfig)?;

        if !nix::unistd::geteuid().is_root() {
            return Err(
                Failure::new(FailureCode::Permission, "the service proxy needs root")
                    .why("it creates network rules")
                    .fix("run it with sudo"),
            );
        }

        let wanted = separate::ProxyConfig {
            node: node_name(self.name.as_deref())?,
            address: HostAddresses::read().node_address(self.node_ip)?,
            ipv6: self.node_ipv6,
            addressing: self.ports.addressing(),
            mode: self.proxy_mode,
            settings: self.proxy.settings(),
            has_dns: self.dns,
            cluster: ClusterSettings::new(&RequestedSettings {
                flags: self.cluster,
                file: ClusterFlags::default(),
            })?,
        };

        run(separate::proxy(api, wanted))
    }
}

impl KubeletFlags {
    /// Refuses the flags that have no effect on a node that joins. Settings from files are not known yet when clap checks.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let refused = |what| Err(Failure::new(FailureCode::Usage, what).fix("see `kontiki agent --help`"));

        if self.tls_cert_file.is_some() != self.tls_private_key_file.is_some() {
            return refused("--tls-cert-file and --tls-private-key-file must be given together");
        }

        if self.kubeconfig.is_none() && (self.tls_cert_file.is_some() || self.client_ca_file.is_some()) {
            return refused("--tls-cert-file and --client-ca-file need --kubeconfig");
        }

        Ok(())
    }

    pub(super) fn run(
        &self,
        kubeconfig: &Path,
        node: NodeConfig,
        cluster: &RequestedSettings,
    ) -> Result<(), Failure> {
        let api = connect(kubeconfig)?;
        let clients = authorities(self.client_ca_file.as_deref(), &api, "--client-ca-file")?;

        let serving = self
            .tls_cert_file
            .as_deref()
            .zip(self.tls_private_key_file.as_deref());

        let serving = serving.map(issued).transpose()?;

        run(separate::agent(
            api,
            (node, ClusterSettings::new(cluster)?),
            serving,
            clients,
        ))
    }
}

fn connect(kubeconfig: &Path) -> Result<KubeconfigClient, Failure> {
    KubeconfigClient::read(
        &[kubeconfig.to_owned()],
        kontiki_cluster::kubeconfig::KubeconfigOverrides::default(),
    )
}

/// The certificates in a file, or the authorities of the kubeconfig.
fn authorities(file: Option<&Path>, api: &KubeconfigClient, flag: &str) -> Result<String, Failure> {
    let pem = file.map_or_else(|| Ok(api.authority().to_owned()), read)?;

    if pem.contains("BEGIN CERTIFICATE") {
        return Ok(pem);
    }

    Err(match file {
        Some(path) => unusable(path, "it contains no certificate in PEM"),
        None => Failure::new(FailureCode::Usage, "the kubeconfig has no CA certificate")
            .fix(format!("pass {flag} FILE")),
    })
}

fn issued((certificate, key): (&Path, &Path)) -> Result<IssuedCertificate, Failure> {
    IssuedCertificate::from_pem(read(certificate)?.as_bytes(), read(key)?.as_bytes()).ok_or_else(|| {
        Failure::new(
            FailureCode::Usage,
            format!("cannot use {} and {}", certificate.display(), key.display()),
        )
        .why("they must contain a certificate and an unencrypted private key in PEM")
    })
}

fn read(path: &Path) -> Result<String, Failure> {
    access::text_file::read(path).map_err(|error| unusable(path, with_causes(&error)))
}

fn unusable(path: &Path, why: impl std::fmt::Display) -> Failure {
    Failure::new(FailureCode::Usage, format!("cannot use {}", path.display())).why(why)
}
