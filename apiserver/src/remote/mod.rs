//! Connections to other servers: webhooks, token issuers, aggregated API servers and node agents. [`Client`] is the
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

pub(crate) use agents::Agents;
pub use agents::Kubelet;
pub(crate) use backend::Backend;
pub use client::Client;
pub(crate) use front_proxy::{FrontProxy, NAME as FRONT_PROXY_NAME};
pub(crate) use https::{ANSWER_BYTES_MAX, Https, HttpsError};
pub use kubeconfig::WebhookCredentials;
pub(crate) use kubeconfig::{Remote, Users, read};
pub(crate) use reach::Reach;
pub(crate) use registered::{AggregatedServer, ApiService, ApiServices, RemoteDiscovery};
pub(crate) use services::Services;
pub(crate) use slice_index::SliceIndex;
pub(crate) use webhook::{Webhook, WebhookError, decode_review};

/// How this program names itself to other servers.
const USER_AGENT: &str = concat!("kontiki/", env!("CARGO_PKG_VERSION"));
