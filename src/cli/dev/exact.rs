//! The flags that the program `kube-apiserver` of `kontiki dev assets --exact` has in addition. Their defaults are upstream's.
//! A flag has upstream's effect, cannot change a result, or is refused.
//!
//! Upstream: `cmd/kube-apiserver/app/options`, `pkg/kubeapiserver/options`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ::access::AuthorizationMode;
use ::access::authn::AnonymousAuthCondition;
use ::access::pki::IssuedCertificate;
use ::access::tokens::{ServiceAccountSigner, TokenSigningKey};
use apiserver::{AdmissionPlugins, ServerOptions, StandaloneOptions};
use clap::{Arg, ArgAction, ArgMatches, Args};
use command::failure::{Failure, FailureCode, FailureContext};
use kontiki_cluster::flag_settings::FlagSettings;
use values::cidr;

use super::super::access::duration;
use super::gates::{self, switch};
use crate::compose::{AccessConfig, TestServer};

pub(super) const USE_UPSTREAM: &str = "remove the flag, or run these tests with upstream's kube-apiserver";

/// Flags for logs, limits, caches and the connection to etcd. No response depends on them.
pub(super) const TUNING: [&str; 36] = [
    "audit-log-compress",
    "audit-log-maxage",
    "contention-profiling",
    "default-watch-cache-size",
    "delete-collection-workers",
    "etcd-cafile",
    "etcd-certfile",
    "etcd-compaction-interval",
    "etcd-count-metric-poll-period",
    "etcd-db-metric-poll-interval",
    "etcd-healthcheck-timeout",
    "etcd-keyfile",
    "etcd-prefix",
    "etcd-readycheck-timeout",
    "http2-max-streams-per-connection",
    "lease-reuse-duration-seconds",
    "livez-grace-period",
    "log-flush-frequency",
    "logging-format",
    "max-connection-bytes-per-sec",
    "max-mutating-requests-inflight",
    "max-requests-inflight",
    "permit-address-sharing",
    "permit-port-sharing",
    "profiling",
    "shutdown-delay-duration",
    "shutdown-send-retry-after",
    "shutdown-watch-termination-grace-period",
    "storage-backend",
    "storage-initialization-timeout",
    "storage-media-type",
    "tls-cipher-suites",
    "v",
    "vmodule",
    "watch-cache",
    "watch-cache-sizes",
];

/// Flags that are accepted only with the values that describe what the server does.
const FIXED: [(&str, &[&str]); 12] = [
    ("audit-log-format", &["json"]),
    ("audit-log-version", &["audit.k8s.io/v1"]),
    ("enable-aggregator-routing", &["true"]),
    ("enable-logs-handler", &["false"]),
    ("enable-priority-and-fairness", &["true"]),
    ("endpoint-reconciler-type", &["lease", "master-count"]),
    ("event-ttl", &["1h", "1h0m0s", "60m"]),
    ("goaway-chance", &["0"]),
    ("kubernetes-service-node-port", &["0"]),
    ("request-timeout", &["1m", "1m0s", "60s"]),
    ("service-account-lookup", &["true"]),
    ("tls-min-version", &["VersionTLS12"]),
];

/// The key that envtest makes in the directory of certificates.
const ENVTEST_KEY: &str = "sa-signer.key";
/// The lifetimes of tokens that upstream accepts as the longest one, in seconds.
const TOKEN_SECONDS: std::ops::RangeInclusive<u64> = 3600..=1 << 32;

#[derive(Debug, Args)]
pub(super) struct ExactFlags {
    /// Admission plugins to enable besides the default ones.
    #[arg(long, value_delimiter = ',')]
    enable_admission_plugins: Vec<String>,
    /// File with an AdmissionConfiguration.
    #[arg(long)]
    admission_control_config_file: Option<PathBuf>,
    /// Whether containers may be privileged.
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_parser = boolean)]
    allow_privileged: Option<bool>,
    /// Whether a deletion adds the finalizers of the garbage collector.
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_parser = boolean)]
    enable_garbage_collector: Option<bool>,
    /// Whether bootstrap tokens are credentials.
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_parser = boolean)]
    enable_bootstrap_token_auth: Option<bool>,
    /// The authorizers in their order: RBAC, Node, AlwaysAllow, AlwaysDeny.
    #[arg(long, value_delimiter = ',')]
    authorization_mode: Vec<String>,
    /// Feature gates as NAME=true or NAME=false.
    #[arg(long, value_delimiter = ',')]
    feature_gates: Vec<String>,
    /// APIs as GROUP/VERSION=true or GROUP/VERSION=false.
    #[arg(long, value_delimiter = ',')]
    runtime_config: Vec<String>,
    /// Audiences of which a token needs one; the issuers if not given.
    #[arg(long)]
    api_audiences: Vec<String>,
    /// Issuers of the tokens of service accounts. The first one issues tokens.
    #[arg(long)]
    service_account_issuer: Vec<String>,
    /// URL of the public keys in the OpenID discovery document.
    #[arg(long)]
    service_account_jwks_uri: Option<String>,
    /// RSA key that signs the tokens of service accounts.
    #[arg(long)]
    service_account_signing_key_file: Option<PathBuf>,
    /// Its public key.
    #[arg(long)]
    service_account_key_file: Vec<PathBuf>,
    /// Whether the tokens of pods are valid for a year.
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_parser = boolean)]
    service_account_extend_token_expiration: Option<bool>,
    /// Longest lifetime of a requested token.
    #[arg(long, value_parser = duration)]
    service_account_max_token_expiration: Option<Duration>,
    /// Ports that Services get as node ports.
    #[arg(long)]
    service_node_port_range: Option<String>,
    /// How long a pod tolerates a node that is not ready, unless it has such a toleration.
    #[arg(long)]
    default_not_ready_toleration_seconds: Option<String>,
    /// The same for an unreachable node.
    #[arg(long)]
    default_unreachable_toleration_seconds: Option<String>,
    /// Certificate that the server shows to aggregated API servers.
    #[arg(long, requires = "proxy_client_key_file")]
    proxy_client_cert_file: Option<PathBuf>,
    /// Its private key.
    #[arg(long, requires = "proxy_client_cert_file")]
    proxy_client_key_file: Option<PathBuf>,
}

/// The flags of both modes that this one needs too.
pub(super) struct SharedFlags<'a> {
    pub(super) disabled_plugins: &'a [String],
    pub(super) service_ranges: &'a str,
    pub(super) client_ca_file: Option<&'a Path>,
    pub(super) matches: &'a ArgMatches,
}

/// The flags that must have certain values.
pub(super) fn fixed() -> Vec<Arg> {
    let flag = |(name, values): &(&'static str, &[&str])| {
        let help = format!("Must be {}", values[0]);

        Arg::new(*name)
            .long(*name)
            .num_args(0..=1)
            .default_missing_value("true")
            .action(ArgAction::Set)
            .help(help)
    };

    FIXED.iter().map(flag).collect()
}

impl ExactFlags {
    /// Changes a server as the flags say.
    pub(super) fn apply(
        &self,
        shared: &SharedFlags<'_>,
        test: &mut TestServer,
        access: &mut AccessConfig,
    ) -> Result<(), Failure> {
        for (name, values) in FIXED {
            let given = shared.matches.get_one::<String>(name);

            if let Some(value) = given.filter(|value| !values.contains(&value.as_str())) {
                return Err(refused(
                    name,
                    value,
                    format!("kontiki has only the value {}", values[0]),
                ));
            }
        }

        let file = FlagSettings {
            admission: self.admission_control_config_file.clone(),
            ..Default::default()
        };

        let (admission, credentials) = file.admission()?;
        let mut settings = self.settings()?;
        settings.extend(admission.settings.clone());
        let authentication = authentication(shared, access)?;

        test.options = ServerOptions {
            plugins: self.plugins(shared.disabled_plugins)?,
            collects_garbage: self.enable_garbage_collector.unwrap_or(true),
            allows_privileged: self.allow_privileged.unwrap_or(false),
            accepts_bootstrap_tokens: self.enable_bootstrap_token_auth.unwrap_or(false),
            token_seconds_max: self.token_seconds_max()?,
            standalone: Some(StandaloneOptions {
                settings,
                authentication,
                proxy_client: self.proxy_client()?,
            }),
            notice: None,
        };

        test.webhook_credentials = Some(credentials);
        test.admission = Some(admission);
        test.signer = self.signer()?;
        test.service_ranges = Some(ranges(shared.service_ranges)?);
        self.authorize(shared.matches.contains_id("authorization_config"), access)
    }

    fn plugins(&self, disabled: &[String]) -> Result<AdmissionPlugins, Failure> {
        let mut plugins = AdmissionPlugins::of_upstream();

        for name in self
            .enable_admission_plugins
            .iter()
            .filter(|name| !name.is_empty())
        {
            let refused = |why: &dyn std::fmt::Display| refused("enable-admission-plugins", name, why);

            if disabled.contains(name) {
                return Err(refused(&"--disable-admission-plugins names it too")
                    .fix("remove it from one of the flags; envtest disables ServiceAccount by default"));
            }

            plugins.enable(name).map_err(|error| refused(&error))?;
        }

        for name in disabled.iter().filter(|name| !name.is_empty()) {
            plugins
                .disable(name)
                .map_err(|error| refused("disable-admission-plugins", name, error))?;
        }

        Ok(plugins)
    }

    /// The flags that are settings in a cluster.
    fn settings(&self) -> Result<BTreeMap<String, String>, Failure> {
        let joined = |values: &[String]| (!values.is_empty()).then(|| values.join(","));
        let gates = gates::setting(&self.feature_gates, &self.runtime_config)?;

        let extends = self
            .service_account_extend_token_expiration
            .map(|extends| extends.to_string());

        let same = |name: &'static str, value: Option<String>| (name, name, value);
        let not_ready = self.default_not_ready_toleration_seconds.clone();
        let unreachable = self.default_unreachable_toleration_seconds.clone();
        let mut settings = BTreeMap::new();

        for (flag, setting, value) in [
            same("api-audiences", joined(&self.api_audiences)),
            same("feature-gates", Some(gates)),
            same("service-account-issuer", joined(&self.service_account_issuer)),
            same("service-account-jwks-uri", self.service_account_jwks_uri.clone()),
            same("service-node-port-range", self.service_node_port_range.clone()),
            (
                "service-account-extend-token-expiration",
                "extend-token-expiration",
                extends,
            ),
            (
                "default-not-ready-toleration-seconds",
                "tolerate-not-ready",
                not_ready,
            ),
            (
                "default-unreachable-toleration-seconds",
                "tolerate-unreachable",
                unreachable,
            ),
        ] {
            let Some(value) = value else { continue };

            apiserver::check_setting(setting, &value)
                .map_err(|why| refused(flag, &value, why).fix("correct the value"))?;

            settings.insert(setting.to_owned(), value);
        }

        Ok(settings)
    }

    fn authorize(&self, has_file: bool, access: &mut AccessConfig) -> Result<(), Failure> {
        let refused = |name: &str, why: &str| refused("authorization-mode", name, why);

        if has_file {
            let Some(name) = self.authorization_mode.first() else {
                return Ok(());
            };

            return Err(refused(name, "--authorization-config names the authorizers too")
                .fix("remove this flag, in envtest with Configure().Disable(\"authorization-mode\")"));
        }

        let mode = |name: &String| match name.as_str() {
            "RBAC" => Ok(AuthorizationMode::Rbac),
            "Node" => Ok(AuthorizationMode::Node),
            "AlwaysAllow" => Ok(AuthorizationMode::AlwaysAllow),
            "AlwaysDeny" => Ok(AuthorizationMode::AlwaysDeny),
            _ => Err(refused(
                name,
                "kontiki has the modes RBAC, Node, AlwaysAllow and AlwaysDeny",
            )
            .fix("use one of them, or name a webhook in --authorization-config")),
        };

        access.authorizers = self
            .authorization_mode
            .iter()
            .map(mode)
            .collect::<Result<_, _>>()?;

        if access.authorizers.is_empty() {
            access.authorizers.push(AuthorizationMode::AlwaysAllow);
        }

        // Upstream then refuses all anonymous requests. This path stays open, because envtest waits for it.
        if access.authorizers.contains(&AuthorizationMode::AlwaysAllow)
            && access.anonymous.conditions.is_empty()
        {
            access.anonymous.conditions.push(AnonymousAuthCondition {
                path: "/healthz".to_owned(),
            });
        }

        Ok(())
    }

    fn token_seconds_max(&self) -> Result<Option<i64>, Failure> {
        match self
            .service_account_max_token_expiration
            .map_or(0, |longest| longest.as_secs())
        {
            0 => Ok(None),
            seconds if TOKEN_SECONDS.contains(&seconds) => Ok(seconds.try_into().ok()),
            seconds => {
                let why = "it must be between 1 hour and 2^32 seconds";

                Err(refused(
                    "service-account-max-token-expiration",
                    &format!("{seconds}s"),
                    why,
                )
                .fix("correct the value"))
            }
        }
    }

    /// The signer with the key of the flags. No test knows the key that envtest makes, so the server may use another one.
    fn signer(&self) -> Result<Option<ServiceAccountSigner>, Failure> {
        if let Some(second) = self.service_account_key_file.get(1) {
            let why = "kontiki accepts only the tokens that it has signed itself";

            return Err(refused(
                "service-account-key-file",
                &second.display().to_string(),
                why,
            ));
        }

        let Some(path) = &self.service_account_signing_key_file else {
            return Ok(None);
        };

        match TokenSigningKey::from_pem(&read(path)?) {
            Some(key) => Ok(Some(ServiceAccountSigner::with_key(key))),
            None if path.ends_with(ENVTEST_KEY) => Ok(None),
            None => {
                let why = "it is not an RSA key in PEM format";

                Err(refused(
                    "service-account-signing-key-file",
                    &path.display().to_string(),
                    why,
                )
                .fix("make a key with `openssl genrsa 2048`"))
            }
        }
    }

    fn proxy_client(&self) -> Result<Option<IssuedCertificate>, Failure> {
        let files = self
            .proxy_client_cert_file
            .as_ref()
            .zip(self.proxy_client_key_file.as_ref());

        files.map(|(file, key)| certificate(file, key)).transpose()
    }
}

/// Reads a certificate with its key.
pub(super) fn certificate(file: &Path, key: &Path) -> Result<IssuedCertificate, Failure> {
    IssuedCertificate::from_pem(&read(file)?, &read(key)?).ok_or_else(|| {
        Failure::new(FailureCode::Usage, format!("cannot use {}", file.display()))
            .why("it is not a certificate in PEM format with its private key")
    })
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    let text = ::access::text_file::read_to_string(path).step(&format!("cannot read {}", path.display()))?;
    Ok(text.into_bytes())
}

/// What aggregated API servers are told about the authorities of clients and of proxies.
fn authentication(
    shared: &SharedFlags<'_>,
    access: &AccessConfig,
) -> Result<BTreeMap<String, String>, Failure> {
    let mut data = BTreeMap::new();

    let proxies = shared
        .matches
        .get_one::<PathBuf>("requestheader_client_ca_file")
        .map(PathBuf::as_path);

    for (name, path) in [
        ("client-ca-file", shared.client_ca_file),
        ("requestheader-client-ca-file", proxies),
    ] {
        if let Some(path) = path {
            data.insert(
                name.to_owned(),
                String::from_utf8_lossy(&read(path)?).into_owned(),
            );
        }
    }

    if let Some(headers) = &access.request_header {
        for (name, values) in [
            ("allowed-names", &headers.allowed_names),
            ("extra-headers-prefix", &headers.extra_prefixes),
            ("group-headers", &headers.group_headers),
            ("uid-headers", &headers.uid_headers),
            ("username-headers", &headers.username_headers),
        ] {
            data.insert(
                format!("requestheader-{name}"),
                json_tree::json!(values).to_string(),
            );
        }
    }

    Ok(data)
}

/// One range, or two of different families in any order.
fn ranges(text: &str) -> Result<Vec<(IpAddr, u8)>, Failure> {
    let range = |text: &str| {
        cidr::parse(text.trim())
            .ok()
            .map(|range| (range.network(), range.prefix_len()))
    };

    match text.split(',').map(range).collect::<Option<Vec<_>>>().as_deref() {
        Some(&[only]) => Ok(vec![only]),
        Some(&[first, second]) if first.0.is_ipv4() != second.0.is_ipv4() => Ok(vec![first, second]),
        _ => Err(refused(
            "service-cluster-ip-range",
            text,
            "it is neither one range nor one of each family",
        )
        .fix("give a range such as 10.0.0.0/24, or 10.0.0.0/24,fd00::/112")),
    }
}

fn boolean(text: &str) -> Result<bool, &'static str> {
    switch(text).ok_or("must be true or false")
}

fn refused(flag: &str, value: &str, why: impl std::fmt::Display) -> Failure {
    Failure::new(FailureCode::Usage, format!("cannot use --{flag}={value}"))
        .why(why)
        .fix(USE_UPSTREAM)
}
