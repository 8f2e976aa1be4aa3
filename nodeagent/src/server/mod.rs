//! The HTTPS server on port 10250. It answers the paths of the kubelet's API that the API server and monitoring use.
//!
//! [`listener`] accepts connections and reads the client's certificate, [`router`] checks permissions and finds the
//! handler. Every request needs a client certificate or a token; there is no anonymous access, not even for health checks.
//! [`access`] asks the API server whether a client may use a path. `pods_api` serves local programs on a Unix socket.
//!
//! Upstream: `pkg/kubelet/server`.

mod access;
mod blobs;
pub mod channels;
mod checkpoint;
mod configz;
mod exec;
mod extract;
mod files;
pub mod identity;
mod journal;
mod listener;
mod logs;
mod orders;
mod passthrough;
pub(crate) mod pods_api;
mod portforward;
pub mod query;
mod reply;
mod revocation;
mod router;
mod run;
pub mod spdy;
mod stats;
mod summary;
mod translation;
mod upstream;
mod websocket;

pub(crate) use listener::AgentServer;
pub use listener::AgentServerError;
