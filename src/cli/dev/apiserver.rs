//! The program `kube-apiserver` of envtest: an API server with the certificates that the test has made, whose store is in
//! the data directory of the program `etcd`.
//!
//! Besides the API server, only the controllers that end namespaces and collect garbage run. Tests write the status of
//! workloads themselves.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use ::access::pki::IssuedCertificate;
use clap::{Args, Command, FromArgMatches as _};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::super::access::AccessFlags;
use super::super::audit::AuditFlags;
use super::etcd;
use crate::compose::{Administrator, Server, ServerConfig, TestServer, run as run_server};
use crate::config::cluster::{ClusterFlags, RequestedSettings};
use crate::failure::{Code, Failure, Step};

/// The plugin that tests disable, because no controller creates service accounts for them.
const SERVICE_ACCOUNT: &str = "ServiceAccount";

/// Flags of kube-apiserver that are accepted because tests pass them, and that change nothing here.
const WITHOUT_EFFECT: [&str; 49] = [
    "admission-control-config-file",
    "allow-privileged",
    "api-audiences",
    "authorization-mode",
    "cors-allowed-origins",
    "default-not-ready-toleration-seconds",
    "default-unreachable-toleration-seconds",
    "default-watch-cache-size",
    "delete-collection-workers",
    "enable-admission-plugins",
    "enable-aggregator-routing",
    "enable-bootstrap-token-auth",
    "enable-garbage-collector",
    "enable-priority-and-fairness",
    "encryption-provider-config",
    "endpoint-reconciler-type",
    "etcd-cafile",
    "etcd-certfile",
    "etcd-compaction-interval",
    "etcd-keyfile",
    "etcd-prefix",
    "event-ttl",
    "external-hostname",
    "feature-gates",
    "goaway-chance",
    "http2-max-streams-per-connection",
    "kubelet-certificate-authority",
    "kubelet-client-certificate",
    "kubelet-client-key",
    "kubelet-preferred-address-types",
    "logging-format",
    "max-mutating-requests-inflight",
    "max-requests-inflight",
    "min-request-timeout",
    "profiling",
    "proxy-client-cert-file",
    "proxy-client-key-file",
    "request-timeout",
    "runtime-config",
    "service-account-extend-token-expiration",
    "service-account-issuer",
    "service-account-key-file",
    "service-account-signing-key-file",
    "service-node-port-range",
    "storage-backend",
    "storage-media-type",
    "tls-cipher-suites",
    "v",
    "watch-cache",
];

/// The flags with an effect.
#[derive(Debug, Args)]
struct Flags {
    /// URL of the program etcd beside this one.
    #[arg(long)]
    etcd_servers: String,
    /// Directory with apiserver.crt and apiserver.key, unless --tls-cert-file names another certificate.
    #[arg(long)]
    cert_dir: PathBuf,
    /// Certificate to serve with.
    #[arg(long, requires = "tls_private_key_file")]
    tls_cert_file: Option<PathBuf>,
    /// Private key of that certificate.
    #[arg(long, requires = "tls_cert_file")]
    tls_private_key_file: Option<PathBuf>,
    /// Authorities whose client certificates are accepted.
    #[arg(long)]
    client_ca_file: Option<PathBuf>,
    /// Port for HTTPS.
    #[arg(long, default_value_t = 6443)]
    secure_port: u16,
    /// Address to listen on.
    #[arg(long, default_value = "0.0.0.0")]
    bind_address: IpAddr,
    /// Address in the endpoints of the Service kubernetes.
    #[arg(long)]
    advertise_address: Option<IpAddr>,
    /// Range of the cluster IPs of Services.
    #[arg(long, default_value = "10.0.0.0/24")]
    service_cluster_ip_range: String,
    /// Admission plugins to disable. Only ServiceAccount can be.
    #[arg(long, value_delimiter = ',')]
    disable_admission_plugins: Vec<String>,
    /// The port without TLS, which must be 0.
    #[arg(long, hide = true, default_value_t = 0)]
    insecure_port: u16,
    #[command(flatten)]
    access: AccessFlags,
    #[command(flatten)]
    audit: AuditFlags,
}

pub(super) fn run() -> Result<(), Failure> {
    let matches = command().get_matches();
    tracing_subscriber::fmt().with_env_filter("warn").with_writer(std::io::stderr).with_ansi(false).init();
    let ignored = etcd::given(&matches, &WITHOUT_EFFECT).join(", --");
    tracing::info!("flags without effect: --{ignored}");
    let flags = Flags::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let config = flags.config()?;
    run_server(async { Server::start(config).await?.until_stopped().await })
}

fn command() -> Command {
    let about = "Stands in for kube-apiserver in tests of operators.";
    Flags::augment_args(Command::new("kube-apiserver").about(about))
        .args(etcd::without_effect(&WITHOUT_EFFECT))
}

impl Flags {
    fn config(self) -> Result<ServerConfig, Failure> {
        if self.insecure_port != 0 {
            return Err(Failure::new(Code::Usage, "cannot serve without TLS")
                .why("--insecure-port is not 0")
                .fix("use the secure port, as every Kubernetes since 1.20"));
        }
        let address = SocketAddr::new(self.bind_address, self.secure_port);
        let listener = TcpListener::bind(address).map_err(|error| {
            Failure::new(Code::Conflict, format!("cannot listen on {address}")).why(error)
        })?;
        let public = listener.local_addr().step("cannot read the port of the API server")?;
        let data_dir = etcd::data_dir(&self.etcd_servers)?.join("kontiki");
        let advertise = self.advertise_address.unwrap_or_else(super::advertised);
        Ok(ServerConfig {
            features: None,
            listeners: vec![listener],
            kubeconfig: data_dir.join("kubeconfig"),
            data_dir: Some(data_dir),
            public,
            advertise: SocketAddr::new(advertise, public.port()),
            context: "envtest".to_owned(),
            test: Some(self.test()?),
            audit: self.audit.options(),
            node: None,
            cluster: RequestedSettings {
                flags: wanted(&self.service_cluster_ip_range)?,
                ..RequestedSettings::default()
            },
            extra_names: Vec::new(),
            accept_unreadable_secrets: false,
            extras: Default::default(),
            node_grace: None,
            scheduler: None,
            access: self.access.read()?,
            administrator: Administrator::Privileged,
            peers: None,
        })
    }

    fn test(&self) -> Result<TestServer, Failure> {
        let in_dir = |name: &str| self.cert_dir.join(name);
        let certificate = self.tls_cert_file.clone().unwrap_or_else(|| in_dir("apiserver.crt"));
        let key = self.tls_private_key_file.clone().unwrap_or_else(|| in_dir("apiserver.key"));
        let serving = IssuedCertificate::from_pem(&read(&certificate)?, &read(&key)?).ok_or_else(|| {
            Failure::new(Code::Usage, format!("cannot use {}", certificate.display()))
                .why("it is not a certificate in PEM format with its private key")
        })?;
        let mut client_authorities = Vec::new();
        if let Some(path) = &self.client_ca_file {
            let read = CertificateDer::pem_slice_iter(&read(path)?).collect::<Result<Vec<_>, _>>();
            client_authorities = read.step(&format!("cannot use {}", path.display()))?;
        }
        if let Some(other) = self.disable_admission_plugins.iter().find(|name| *name != SERVICE_ACCOUNT) {
            tracing::warn!("the admission plugin {other} cannot be disabled");
        }
        let needs_accounts = !self.disable_admission_plugins.iter().any(|name| name == SERVICE_ACCOUNT);
        Ok(TestServer { serving, client_authorities, needs_accounts })
    }
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    std::fs::read(path).step(&format!("cannot read {}", path.display()))
}

/// The settings of a new cluster with this range of Services.
fn wanted(range: &str) -> Result<ClusterFlags, Failure> {
    let first = range.split(',').next().unwrap_or_default();
    serde_json::from_value(serde_json::json!({"service-cidr": first}))
        .map_err(|error| Failure::new(Code::Usage, format!("cannot use the range {range}")).why(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flags_of_envtest_are_accepted() {
        let words = [
            "kube-apiserver",
            "--allow-privileged=true",
            "--authorization-mode=RBAC",
            "--bind-address=127.0.0.1",
            "--cert-dir=/tmp/certs",
            "--client-ca-file=/tmp/certs/client-cert-auth-ca.crt",
            "--disable-admission-plugins=ServiceAccount",
            "--etcd-servers=http://127.0.0.1:2379",
            "--secure-port=1234",
            "--service-account-issuer=https://127.0.0.1:1234/",
            "--service-account-key-file=/tmp/certs/sa-signer.crt",
            "--service-account-signing-key-file=/tmp/certs/sa-signer.key",
            "--service-cluster-ip-range=10.0.0.0/24",
            "--feature-gates=A=true",
            "--feature-gates=B=true",
            "--v=4",
        ];
        let matches = command().try_get_matches_from(words).expect("known flags");
        let flags = Flags::from_arg_matches(&matches).expect("values");
        assert_eq!((flags.secure_port, flags.insecure_port), (1234, 0));
        assert_eq!(flags.disable_admission_plugins, [SERVICE_ACCOUNT]);
        let unknown = command().try_get_matches_from(["kube-apiserver", "--no-such-flag"]);
        assert!(unknown.is_err(), "an unknown flag is an error");
    }
}
