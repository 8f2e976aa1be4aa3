//! The Kubernetes API server.
//!
//! Serves the API over HTTPS and, without network, to components in this process. Controllers and the node agent are in
//! other crates. A program builds an [`ApiServer`] from an [`ApiServerConfig`] and a store.
//!
//! A request passes through four folders:
//!
//! 1. `server` accepts the connection. Its `chain` contains the order of all following steps.
//! 2. `filters` authenticate, audit, queue and authorize the request.
//! 3. `handlers` execute it. All resources have the same handlers, in `registry`, and `admission` checks each write.
//! 4. `resources` converts the objects for the store and for the response. Its `status` defines all errors.
//!
//! Two folders support them: `state` holds what a server and a request share, and `remote` connects to other servers.
//!
//! A folder imports only folders that follow it in this list: `server`, `handlers`, `state`, `filters`, `remote`,
//! `resources`.
//!
//! Start to read at `server/chain.rs`, and follow a create into `handlers/registry/create.rs`.
//!
//! The rules that need no server are in the crates beside this one: `kinds` (validation of each kind), `schema` (decoding,
//! patches and field ownership), `access` (users and permissions), `cel-k8s` (expressions) and `restoration` (objects that are
//! brought back).
//!
//! Five modules serve other components: [`credentials`] reads the records of certificates,
//! [`stored`] decrypts objects for the readers of the store,
//! [`signing`] parses certificate requests for the controllers, [`transfer`] converts
//! objects for import and export, and [`untrusted`] exposes parsers to the fuzzers.
//!
//! Upstream: `cmd/kube-apiserver/app`, `pkg/controlplane`.

mod config_files;
pub mod credentials;
mod filters;
mod handlers;
mod polling;
mod remote;
mod resources;
mod server;
pub mod signing;
mod state;
pub mod stored;
pub mod transfer;
pub mod untrusted;

pub use config_files::{
    AdmissionFile, AdmissionManifests, ConfigFileError, read_admission, read_authentication,
    read_authorizers, read_flags, read_token_file, read_yaml,
};
pub use filters::audit::{
    AuditError, AuditLimits, AuditThrottle, AuditTruncation, AuditWebhook, AuditWebhookMode, Auditor,
    read_audit_policy,
};
pub use filters::authentication::{
    AuthenticatorConfigError, ExternalAuthenticators, JOIN_TOKEN_USER, JoinTokenCheck, OidcRegistration,
    RequestHeaderConfig, TokenWebhook,
};
pub use filters::authorization::AuthorizationWebhooks;
pub use filters::traces::TraceCollector;
pub use handlers::connect::node_stream::{NodeStream, NodeStreamError};
pub use handlers::history::reach::{NamespaceLineage, lineage};
pub use kinds::coordination::until_renewal;
pub use process_metrics::memory::host_bytes as host_memory_bytes;
pub use remote::{KubeletCredentials, RemoteApiClient, RemoteRequestError, WebhookCredentials, tunnel};
pub use resources::manifests::{VersionSupport, documents, has_resource, support};
pub use resources::settings::{DEFAULTS as SETTINGS, NAME as SETTINGS_NAME, check_setting, receivers};
pub use resources::status::failure as failure_status;
pub use schema::selectors::names as label_names;
pub use server::chain::UNDELETE_MAX;
pub use server::{ApiServeError, ApiServer, ObjectCensus, PublishedEndpoints, RecordCertificateError, proxy};
pub use state::administration::{
    AdminOperation, AdminRequest, AdminResponse, ClusterAdministration, FailureStatus, JoinRequest,
    JoinResponse,
};
pub use state::config::{
    AdvertisedAddresses, ApiServerConfig, ComponentMetrics, EmbeddingProgram, NamespaceReader,
    RestorePointQuery, ServingTls,
};
pub use state::context::Fence;
pub use state::images::{ImageEndpoints, ImageRequest};
pub use state::local::LoopbackClient;
pub use state::options::{AdmissionPlugins, FlagNotice, PluginError, ServerOptions, StandaloneOptions};
pub use state::rules::{RuleDigests, ServerRules};
