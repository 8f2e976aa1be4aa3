//! The configuration of an API server, and the callbacks of the program that embeds it.

use crate::config_files::AdmissionManifests;
use crate::filters::audit::Auditor;
use crate::filters::authentication::{ExternalAuthenticators, JoinTokenCheck, RequestHeaderConfig};
use crate::filters::authorization::AuthorizationWebhooks;
use crate::remote::{KubeletCredentials, WebhookCredentials};
use crate::state::administration::ClusterAdministration;
use crate::state::options::ServerOptions;
use access::Tree;
use access::authn::AnonymousAuthConfig;
use access::pki::RenewableCertificate;
use access::seal::Keyring;
use access::tokens::ServiceAccountSigner;
use futures::future::BoxFuture;
use rustls::pki_types::CertificateDer;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// Certificates of the HTTPS listener.
#[derive(Debug)]
pub struct ServingTls {
    /// The serving certificate. The owner of the configuration renews it.
    pub certificate: RenewableCertificate,
    /// Authorities that client certificates are accepted from.
    pub client_roots: Vec<CertificateDer<'static>>,
}

/// Everything that a server needs besides its store.
pub struct ApiServerConfig {
    /// Certificates for HTTPS; `None` serves in memory only.
    pub tls: Option<ServingTls>,
    /// How node agents are reached; `None` answers exec, logs and the like with 503.
    pub kubelet: Option<KubeletCredentials>,
    /// Whether the proxies of nodes and Services connect to loopback addresses, which is only for tests.
    pub proxies_to_loopback: bool,
    /// Encrypts Secrets. Without it, they are stored in plain text, which is only for tests.
    pub keyring: Option<Arc<Keyring>>,
    /// Whether objects that cannot be decrypted are listed by their metadata and can be deleted. Otherwise every read of
    /// them fails.
    pub accepts_lost: bool,
    /// Signs service account tokens.
    pub signer: ServiceAccountSigner,
    /// The ranges of cluster IPs as address and prefix length. The first one determines the default IP
    /// family.
    pub service_cidrs: Vec<(IpAddr, u8)>,
    /// Returns the current addresses under which clients in the cluster reach the servers.
    pub advertised: AdvertisedAddresses,
    /// The port of the API at the advertised addresses.
    pub port: u16,
    /// Identifies this server in its cluster, also after a restart.
    pub identity: String,
    /// Name of the host that the server runs on.
    pub hostname: String,
    /// `gitVersion` in the response to `/version`.
    pub version: String,
    /// The cluster's CA certificate (PEM), for the ConfigMap
    /// `kube-system/extension-apiserver-authentication`.
    pub authority_pem: String,
    /// The audit log; `None` records nothing.
    pub audit: Option<Auditor>,
    /// What requests without credentials may do.
    pub anonymous: AnonymousAuthConfig,
    /// Authenticators for tokens that this cluster did not issue.
    pub remotes: ExternalAuthenticators,
    /// Recognizes the join token of the cluster, if other servers can join it.
    pub join_token: Option<JoinTokenCheck>,
    /// The proxies in front of this server that name the user of a request.
    pub request_header: Option<Arc<RequestHeaderConfig>>,
    /// Whether the server names users to aggregated API servers. The key for that is not derived from the `Env`, so a
    /// simulation has none.
    pub is_front_proxy: bool,
    /// Authorizers in the order in which they are asked. Members of `system:masters` have every permission without them.
    pub authorizers: Vec<access::AuthorizationMode>,
    /// The webhooks among the authorizers.
    pub authorization_webhooks: Arc<AuthorizationWebhooks>,
    /// What the server presents to admission webhooks.
    pub webhook_credentials: WebhookCredentials,
    /// The webhooks and admission policies in files.
    pub admission_manifests: AdmissionManifests,
    /// What the flags of a server for tests switch on and off.
    pub server_options: ServerOptions,
    /// Objects that are created at the first start besides those of every cluster.
    pub bootstrap_objects: Vec<Tree>,
    /// Whether the server answers for metrics.k8s.io with what its node agents measure.
    pub resource_metrics: bool,
    /// Whether the nodes of the cluster run containers, so that the addresses of its pods belong to them.
    pub has_real_nodes: bool,
    /// Writes the metrics of the other components in this process.
    pub component_metrics: Option<ComponentMetrics>,
    /// Executes the requests about members, upgrades, backups and keys. `None` answers them with 404.
    pub administration: Option<Arc<dyn ClusterAdministration>>,
    /// Reports about the cluster that this server is a member of.
    pub host: Option<Arc<dyn EmbeddingProgram>>,
    /// Asks the scheduler of this process about a pod.
    pub scheduling: Option<SchedulingReport>,
    /// Asks the program for the restore points of a volume.
    pub restore_points: Option<mpsc::Sender<RestorePointQuery>>,
    /// The memory that the server may use, in bytes. The limits for open requests and connections are parts of it.
    pub memory_bytes: usize,
    /// Whether an administrator can save the state and return to it, which is only for tests.
    pub saves_states: bool,
    /// Whether the web page is served.
    pub has_page: bool,
    /// The receiver of the traces that clients ask for.
    pub collector: Option<crate::filters::traces::TraceCollector>,
}

/// The program that embeds the API server. It reports about its peers, backups and certificates.
pub trait EmbeddingProgram: Send + Sync {
    /// The health of the cluster, as `kontiki status -o json` prints it. The client has all permissions.
    fn status(&self, client: crate::state::local::LoopbackClient) -> BoxFuture<'_, Tree>;

    /// The health of one namespace, as `kontiki status -n NAMESPACE -o json` prints it. The client has all permissions.
    fn namespace_status(
        &self,
        client: crate::state::local::LoopbackClient,
        reader: NamespaceReader,
    ) -> BoxFuture<'_, Tree>;

    /// Adds metrics to the page of the API server.
    fn metrics(&self, out: &mut values::metrics::Scrape);

    /// Whether other servers can join this one. Only then does the feature level limit the settings.
    fn has_peers(&self) -> bool {
        true
    }
}

/// A user who asks for the status of a namespace.
#[derive(Clone)]
pub struct NamespaceReader {
    /// The name of the namespace, which exists.
    pub namespace: String,
    /// Whether the user may list a resource there, given with its group, such as `deployments.apps`.
    pub may_list: Arc<dyn Fn(&str) -> bool + Send + Sync>,
}

/// Writes the metrics of a component, given by upstream's name such as `kube-scheduler`. Returns `false` if this process does
/// not run it.
pub type ComponentMetrics = Arc<dyn Fn(&str, &mut values::metrics::Scrape) -> bool + Send + Sync>;

/// Returns the reason against each node for the pod with a namespace and a name; `None` while no scheduler runs. It may block.
pub type SchedulingReport = Arc<dyn Fn(&str, &str) -> Option<Tree> + Send + Sync>;

/// A request for the restore points that this server knows of one volume.
pub struct RestorePointQuery {
    /// The name of the PersistentVolume.
    pub volume: String,
    /// Gets `points` and `failures` as the endpoint has them, and `isShared` if no other server can know more.
    pub reply: oneshot::Sender<Tree>,
}

/// Returns the addresses of all servers.
pub type AdvertisedAddresses = Arc<dyn Fn() -> Vec<IpAddr> + Send + Sync>;

impl ApiServerConfig {
    /// The default configuration: cluster IPs 10.96.0.0/16, port 6443.
    pub fn new(signer: ServiceAccountSigner) -> Self {
        Self {
            tls: None,
            kubelet: None,
            proxies_to_loopback: false,
            keyring: None,
            accepts_lost: false,
            signer,
            service_cidrs: vec![(IpAddr::V4(Ipv4Addr::new(10, 96, 0, 0)), 16)],
            advertised: Arc::new(Vec::new),
            audit: None,
            anonymous: AnonymousAuthConfig::default(),
            remotes: ExternalAuthenticators::default(),
            join_token: None,
            request_header: None,
            is_front_proxy: true,
            authorizers: access::AuthorizationMode::DEFAULT.to_vec(),
            authorization_webhooks: Arc::default(),
            webhook_credentials: WebhookCredentials::default(),
            admission_manifests: AdmissionManifests::default(),
            server_options: ServerOptions::default(),
            bootstrap_objects: Vec::new(),
            resource_metrics: false,
            has_real_nodes: false,
            component_metrics: None,
            administration: None,
            host: None,
            scheduling: None,
            restore_points: None,
            memory_bytes: crate::filters::metrics::memory::allowed_bytes(),
            saves_states: false,
            has_page: true,
            collector: None,
            port: 6443,
            identity: "localhost".to_owned(),
            hostname: "localhost".to_owned(),
            version: k8s::version::GIT_VERSION.to_owned(),
            authority_pem: String::new(),
        }
    }
}
