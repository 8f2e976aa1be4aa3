//! Connections to other servers: webhooks, token issuers, aggregated API servers and node agents. [`RemoteApiClient`] is the
//! command line's connection to an API server.
//!
//! Filters and handlers call these modules, which import only `resources` and `config_files`.

mod agents;
mod backend;
mod client;
mod credential;
mod front_proxy;
mod host_roots;
mod https;
mod kubeconfig;
pub(crate) mod proxy;
mod reach;
mod registered;
pub(crate) mod services;
mod slice_index;
pub mod tunnel;
pub(crate) mod url;
mod webhook;

pub(crate) use agents::AgentConnectors;
pub use agents::KubeletCredentials;
pub(crate) use backend::BackendClient;
pub use client::{RemoteApiClient, RemoteRequestError};
pub(crate) use front_proxy::{FrontProxyCertificate, NAME as FRONT_PROXY_NAME};
pub(crate) use https::{ANSWER_BYTES_MAX, HttpsClient, HttpsError};
pub use kubeconfig::WebhookCredentials;
pub(crate) use kubeconfig::{KubeconfigUsers, RemoteWebhook, read};
pub(crate) use reach::EgressScope;
pub(crate) use registered::{AggregatedServer, ApiService, RegisteredApiServices, RemoteDiscovery};
pub(crate) use services::EndpointResolver;
pub(crate) use slice_index::EndpointSliceIndex;
pub(crate) use webhook::{WebhookClient, WebhookError, decode_review};

/// How this program names itself to other servers.
const USER_AGENT: &str = concat!("kontiki/", env!("CARGO_PKG_VERSION"));
