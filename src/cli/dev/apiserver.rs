//! The program `kube-apiserver` of envtest: an API server with the certificates that the test has made, whose store is in
//! the data directory of the program `etcd`.
//!
//! It has two modes. In the ordinary one, the controllers that end namespaces and collect garbage run too, and many flags
//! only cause a warning. In the exact one no controller runs, and a flag has its effect or is refused.

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use apiserver::{FlagNotice, ServerOptions};
use clap::error::{ContextKind, ErrorKind};
use clap::{ArgMatches, Args, Command, FromArgMatches as _};
use command::failure::{Failure, FailureCode, FailureContext};
use command::process::run as run_server;
use kontiki_cluster::config::cluster::{ClusterFlags, RequestedSettings};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::super::access::AccessFlags;
use super::super::audit::AuditFlags;
use super::exact::{self, ExactFlags, SharedFlags, TUNING, USE_UPSTREAM, read};
use super::{NODES, etcd, node_count};
use crate::compose::{
    AccessConfig, AdminPermissions, DevOptions, ServerConfig, ServerExtras, ServerHandle, TestServer,
};

/// The first argument in the exact mode.
pub(super) const EXACT: &str = "--exact";

/// The flags that a server needs to answer envtest at all.
const ESSENTIAL: [&str; 7] = [
    "--bind-address",
    "--cert-dir",
    "--client-ca-file",
    "--etcd-servers",
    "--secure-port",
    "--tls-cert-file",
    "--tls-private-key-file",
];

/// The plugin that tests disable, because no controller creates service accounts for them.
const SERVICE_ACCOUNT: &str = "ServiceAccount";

/// Flags of kube-apiserver that are accepted because tests pass them, and that change nothing in the ordinary mode.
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

/// The flags with an effect in both modes.
#[derive(Debug, Args)]
struct ApiServerFlags {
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
    /// CAs whose client certificates are accepted.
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
    /// Service CIDR: the range of the cluster IPs.
    #[arg(long, default_value = "10.0.0.0/24")]
    service_cluster_ip_range: String,
    /// Admission plugins to disable. Without --exact, only ServiceAccount can be.
    #[arg(long, value_delimiter = ',')]
    disable_admission_plugins: Vec<String>,
    /// The port without TLS, which must be 0. envtest passes it if the help shows it.
    #[arg(long, hide = true, default_value_t = 0)]
    insecure_port: u16,
    #[command(flatten)]
    access: AccessFlags,
    #[command(flatten)]
    audit: AuditFlags,
}

/// A server as the flags describe it, before it has a socket and a store.
struct ApiServerDescription {
    flags: ApiServerFlags,
    test: TestServer,
    access: AccessConfig,
    cluster: ClusterFlags,
}

pub(super) fn run() -> Result<(), Failure> {
    let mut words: Vec<OsString> = std::env::args_os().collect();
    let is_exact = words.get(1).is_some_and(|word| word == EXACT);

    if is_exact {
        words.remove(1);
    }

    tracing_subscriber::fmt()
        .with_env_filter("warn")
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .init();

    // envtest calls the program with --help first, which must succeed whatever the variable says.
    let nodes = nodes(std::env::var(NODES).ok().as_deref(), is_exact);

    let (described, nodes) = match describe(&words, is_exact).and_then(|described| Ok((described, nodes?))) {
        Err(failure) if is_log_discarded() => (refusing(&words, &failure).ok_or(failure)?, None),
        described => described?,
    };

    if let Some(FlagNotice::Warning(text)) = &described.test.options.notice {
        tracing::warn!("{text}");
    }

    let config = described.config(nodes)?;
    run_server(async { ServerHandle::start(config).await?.until_stopped().await })
}

/// The number of simulated nodes in the value of the variable.
fn nodes(value: Option<&str>, is_exact: bool) -> Result<Option<u32>, Failure> {
    let Some(value) = value.filter(|value| !value.is_empty()) else {
        return Ok(None);
    };

    let failure = Failure::new(FailureCode::Usage, format!("cannot use {NODES}={value}"));

    match node_count(value) {
        Ok(_) if is_exact => Err(failure
            .why("simulated nodes need the controllers and the scheduler, which do not run with --exact")
            .fix("use `kontiki dev assets` without --exact, or unset the variable")),
        counted => counted.map(Some).map_err(|why| failure.why(why)),
    }
}

fn describe(words: &[OsString], is_exact: bool) -> Result<ApiServerDescription, Failure> {
    let matches = command(is_exact)
        .try_get_matches_from(words)
        .map_err(|error| unparsed(&error))?;

    let flags = ApiServerFlags::from_arg_matches(&matches).map_err(|error| unparsed(&error))?;

    if flags.insecure_port != 0 {
        return Err(Failure::new(FailureCode::Usage, "cannot serve without TLS")
            .why("--insecure-port is not 0")
            .fix("use the secure port, as every Kubernetes since 1.20"));
    }

    let mut test = flags.test()?;
    let mut access = flags.access.read()?;

    if is_exact {
        let shared = SharedFlags {
            disabled_plugins: &flags.disable_admission_plugins,
            service_ranges: &flags.service_cluster_ip_range,
            client_ca_file: flags.client_ca_file.as_deref(),
            matches: &matches,
        };

        let own = ExactFlags::from_arg_matches(&matches).map_err(|error| unparsed(&error))?;
        own.apply(&shared, &mut test, &mut access)?;

        return Ok(ApiServerDescription {
            flags,
            test,
            access,
            cluster: ClusterFlags::default(),
        });
    }

    if flags
        .disable_admission_plugins
        .iter()
        .any(|name| name == SERVICE_ACCOUNT)
    {
        test.options
            .plugins
            .disable(SERVICE_ACCOUNT)
            .expect("a plugin of upstream");
    }

    test.options.notice = ignored(&matches, &flags).map(FlagNotice::Warning);
    let cluster = wanted(&flags.service_cluster_ip_range)?;

    Ok(ApiServerDescription {
        flags,
        test,
        access,
        cluster,
    })
}

fn command(is_exact: bool) -> Command {
    let about = "Stands in for kube-apiserver in tests of operators.";
    let command = ApiServerFlags::augment_args(Command::new("kube-apiserver"));

    let command = if is_exact {
        let command = ExactFlags::augment_args(command).args_override_self(true);
        command.args(exact::fixed()).args(etcd::without_effect(&TUNING))
    } else {
        command.args(etcd::without_effect(&WITHOUT_EFFECT))
    };

    command.about(about)
}

/// Explains an error of the parser. After `--help`, it prints the help and ends the process.
fn unparsed(error: &clap::Error) -> Failure {
    match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::DisplayHelp, _) => error.exit(),
        (ErrorKind::UnknownArgument, Some(flag)) => {
            Failure::new(FailureCode::Usage, format!("cannot use {flag}"))
                .why("the kube-apiserver of kontiki does not have this flag")
                .fix(USE_UPSTREAM)
        }
        _ => {
            let text = error.to_string();

            let first = text
                .trim_start_matches("error: ")
                .split("\n\n")
                .next()
                .unwrap_or_default();

            Failure::new(FailureCode::Usage, "cannot use the flags of kube-apiserver")
                .why(first.split_whitespace().collect::<Vec<_>>().join(" "))
                .fix("correct the flag; `kube-apiserver --help` lists all")
        }
    }
}

/// The warning about flags that change results in upstream and not in the ordinary mode. The defaults of envtest cause none.
fn ignored(matches: &ArgMatches, flags: &ApiServerFlags) -> Option<String> {
    let issuer = format!(
        "https://{}/",
        SocketAddr::new(flags.bind_address, flags.secure_port)
    );

    let is_default = |name: &str, value: &str| match name {
        "allow-privileged" => value == "true",
        "authorization-mode" => value == "RBAC",
        "service-account-issuer" => value == issuer,
        "service-account-key-file" | "service-account-signing-key-file" => value.contains("sa-signer."),
        _ => false,
    };

    let matters = |name: &&str| {
        let mut values = matches.get_many::<String>(name).into_iter().flatten().peekable();
        !TUNING.contains(name) && (values.peek().is_none() || !values.all(|value| is_default(name, value)))
    };

    let given = etcd::given(matches, &WITHOUT_EFFECT)
        .into_iter()
        .filter(matters)
        .map(|name| format!("--{name}"));

    let plugins = flags
        .disable_admission_plugins
        .iter()
        .filter(|name| !name.is_empty() && *name != SERVICE_ACCOUNT);

    let all: Vec<String> = given
        .chain(plugins.map(|name| format!("--disable-admission-plugins={name}")))
        .collect();

    (!all.is_empty()).then(|| {
        format!(
            "kontiki ignores these flags of kube-apiserver: {}; with `kontiki dev assets --exact` they have their effect or \
             are refused",
            all.join(", ")
        )
    })
}

/// Whether the errors of this process go to /dev/null, as they do unless a test asks envtest for them.
fn is_log_discarded() -> bool {
    let log = std::io::stderr()
        .as_fd()
        .try_clone_to_owned()
        .and_then(|log| std::fs::File::from(log).metadata());

    let both = log.ok().zip(std::fs::metadata("/dev/null").ok());
    both.is_some_and(|(log, null)| (log.dev(), log.ino()) == (null.dev(), null.ino()))
}

/// A server that answers requests with the failure, so that the test shows it.
fn refusing(words: &[OsString], failure: &Failure) -> Option<ApiServerDescription> {
    let is_essential = |word: &&OsString| {
        word.to_str()
            .and_then(|word| word.split_once('='))
            .is_some_and(|(name, _)| ESSENTIAL.contains(&name))
    };

    let words: Vec<OsString> = words
        .iter()
        .take(1)
        .chain(words.iter().filter(is_essential))
        .cloned()
        .collect();

    let mut described = describe(&words, true).ok()?;

    let lines: Vec<String> = failure
        .to_string()
        .lines()
        .map(|line| line.trim().replacen("   ", ": ", 1))
        .collect();

    let text = lines.join("; ").replacen("error: ", "kontiki: ", 1);
    described.test.options.notice = Some(FlagNotice::Refusal(text));
    Some(described)
}

impl ApiServerDescription {
    fn config(self, nodes: Option<u32>) -> Result<ServerConfig, Failure> {
        let Self {
            flags,
            test,
            access,
            cluster,
        } = self;

        let address = SocketAddr::new(flags.bind_address, flags.secure_port);

        let listener = TcpListener::bind(address).map_err(|error| {
            Failure::new(FailureCode::Conflict, format!("cannot listen on {address}")).why(error)
        })?;

        let public = listener
            .local_addr()
            .step("cannot read the port of the API server")?;

        let data_dir = etcd::data_dir(&flags.etcd_servers)?.join("kontiki");
        let advertise = flags.advertise_address.unwrap_or_else(super::advertised);
        let mut audit = flags.audit.options();

        // Upstream writes no log without a path.
        audit.disabled |= test.options.standalone.is_some() && audit.log_path.is_none();

        Ok(ServerConfig {
            features: None,
            listeners: vec![listener],
            kubeconfig: data_dir.join("kubeconfig"),
            data_dir: Some(data_dir),
            public,
            advertise: SocketAddr::new(advertise, public.port()),
            context: None,
            test: Some(test),
            audit,
            node: None,
            cluster: RequestedSettings {
                flags: cluster,
                ..RequestedSettings::default()
            },
            extra_names: Vec::new(),
            accept_unreadable_secrets: false,
            extras: ServerExtras {
                dev: Some(DevOptions { nodes }),
                ..ServerExtras::default()
            },
            node_grace: None,
            scheduler: None,
            access,
            administrator: AdminPermissions::Privileged,
            peers: None,
        })
    }
}

impl ApiServerFlags {
    fn test(&self) -> Result<TestServer, Failure> {
        let in_dir = |name: &str| self.cert_dir.join(name);

        let certificate = self
            .tls_cert_file
            .clone()
            .unwrap_or_else(|| in_dir("apiserver.crt"));

        let key = self
            .tls_private_key_file
            .clone()
            .unwrap_or_else(|| in_dir("apiserver.key"));

        let serving = exact::certificate(&certificate, &key)?;
        let mut client_authorities = Vec::new();

        if let Some(path) = &self.client_ca_file {
            let read = CertificateDer::pem_slice_iter(&read(path)?).collect::<Result<Vec<_>, _>>();
            client_authorities = read.step(&format!("cannot use {}", path.display()))?;
        }

        Ok(TestServer {
            serving,
            client_authorities,
            options: ServerOptions::default(),
            signer: None,
            service_ranges: None,
            webhook_credentials: None,
            admission: None,
        })
    }
}

/// The settings of a new cluster with this range of Services.
fn wanted(range: &str) -> Result<ClusterFlags, Failure> {
    let first = range.split(',').next().unwrap_or_default();

    json_tree::from_value(json_tree::json!({"service-cidr": first}))
        .map_err(|error| Failure::new(FailureCode::Usage, format!("cannot use the range {range}")).why(error))
}

#[cfg(test)]
mod tests;
