//! Flags for the optional parts of a server.

use std::path::PathBuf;

use clap::Args;
use command::failure::with_causes;
use kontiki_cluster::flag_settings::FlagSettings;
use kontiki_cluster::keys::sealing::KmsEndpoint;
use node_problems::NodeProblems;

use crate::compose::ServerExtras;

const NODE_PORTS: &str = "service-node-port-range";
const ISSUER: &str = "service-account-issuer";
const AUDIENCES: &str = "api-audiences";
const KEYS: &str = "service-account-jwks-uri";

#[derive(Debug, Args)]
pub(super) struct ExtraFlags {
    /// Socket of a KMS v2 provider that wraps the encryption keys, as unix:///PATH. It stays in effect until the value is none.
    #[arg(long, value_name = "URL")]
    kms_endpoint: Option<KmsEndpoint>,
    /// Collector of OpenTelemetry (OTLP over HTTP) for the traces that clients ask for with the header traceparent.
    #[arg(long, value_name = "URL")]
    tracing_endpoint: Option<apiserver::TraceCollector>,
    /// Do not serve the web UI at /ui/.
    #[arg(long)]
    no_ui: bool,
    /// Run no controllers, scheduler or ingress controller while this server leads, so that an object that crashes them can be
    /// deleted. Unlike --disable, it removes nothing.
    #[arg(long)]
    no_controllers: bool,
    /// Ports that Services of the whole cluster get as node ports; 30000-32767 if not given.
    #[arg(long, value_name = "FIRST-LAST", value_parser = |text: &str| setting(NODE_PORTS, text))]
    service_node_port_range: Option<String>,
    /// Issuer of the tokens of service accounts in the whole cluster. If given more than once, the first issues tokens and
    /// those of all are accepted.
    #[arg(long, value_name = "URL", value_parser = |text: &str| setting(ISSUER, text))]
    service_account_issuer: Vec<String>,
    /// Audiences of which a token needs one for the API of the whole cluster; the issuers if not given.
    #[arg(long, value_name = "AUDIENCES", value_parser = |text: &str| setting(AUDIENCES, text))]
    api_audiences: Vec<String>,
    /// URL of the cluster's public keys in the OpenID discovery document, if they are published elsewhere.
    #[arg(long, value_name = "URL", value_parser = |text: &str| setting(KEYS, text))]
    service_account_jwks_uri: Option<String>,
    /// File with an AdmissionConfiguration: Pod Security and required quotas in the whole cluster, and credentials for webhooks.
    #[arg(long, value_name = "FILE", value_parser = admission)]
    admission_control_config_file: Option<PathBuf>,
    #[command(flatten)]
    controllers: super::controller_flags::ControllerFlags,
}

fn setting(name: &str, value: &str) -> Result<String, String> {
    apiserver::check_setting(name, value).map(|()| value.to_owned())
}

/// Checks the file before the server joins a cluster or writes anything.
fn admission(path: &str) -> Result<PathBuf, String> {
    apiserver::read_admission(path.as_ref())
        .map(|_| path.into())
        .map_err(|error| with_causes(&error))
}

impl ExtraFlags {
    fn given(&self) -> FlagSettings {
        let all = [
            (NODE_PORTS, self.service_node_port_range.as_slice()),
            (ISSUER, &self.service_account_issuer[..]),
            (AUDIENCES, &self.api_audiences[..]),
            (KEYS, self.service_account_jwks_uri.as_slice()),
        ];

        let given = all.into_iter().filter(|(_, values)| !values.is_empty());

        FlagSettings {
            values: given
                .map(|(name, values)| (name.to_owned(), values.join(",")))
                .collect(),
            admission: self.admission_control_config_file.clone(),
        }
    }

    pub(super) fn options(&self) -> ServerExtras {
        ServerExtras {
            name: None,
            external: Vec::new(),
            registries: None,
            holder: self.kms_endpoint.clone(),
            collector: self.tracing_endpoint.clone(),
            is_without_page: self.no_ui,
            is_without_controllers: self.no_controllers,
            controllers: self.controllers.settings(),
            given: self.given(),
            problems: NodeProblems::default(),
            dev: None,
        }
    }
}
