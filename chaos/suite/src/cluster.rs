//! The interfaces through which workloads reach a real or a simulated cluster.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use http::{Method, header};
use http_body_util::Full;
use serde_json::Value;

use crate::history::EntryOutcome;

#[derive(Debug, Clone)]
pub struct WorkloadRequest {
    pub method: Method,
    pub path: String,
    pub body: Value,
}

impl WorkloadRequest {
    pub fn get(path: &str) -> Self {
        Self {
            method: Method::GET,
            path: path.to_owned(),
            body: Value::Null,
        }
    }

    pub fn post(path: &str, body: Value) -> Self {
        Self {
            method: Method::POST,
            body,
            ..Self::get(path)
        }
    }

    pub fn put(path: &str, body: Value) -> Self {
        Self {
            method: Method::PUT,
            body,
            ..Self::get(path)
        }
    }

    /// A merge patch.
    pub fn patch(path: &str, body: Value) -> Self {
        Self {
            method: Method::PATCH,
            body,
            ..Self::get(path)
        }
    }

    pub fn delete(path: &str) -> Self {
        Self {
            method: Method::DELETE,
            ..Self::get(path)
        }
    }

    pub fn to_http(&self) -> http::Request<Full<Bytes>> {
        let format = if self.method == Method::PATCH {
            "application/merge-patch+json"
        } else {
            "application/json"
        };

        let body = if self.body.is_null() {
            String::new()
        } else {
            self.body.to_string()
        };

        let request = http::Request::builder().method(&self.method).uri(&self.path);

        request
            .header(header::CONTENT_TYPE, format)
            .body(body.into())
            .expect("the workloads use valid paths")
    }
}

/// Why a request has no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoReplyError {
    NotSent,
    Unanswered,
}

/// The status code and the body.
pub type ServerReply = Result<(u16, Value), NoReplyError>;

/// The API of a cluster. No method repeats a request or limits its time.
pub trait ApiServers: Send + Sync {
    fn count(&self) -> usize;
    fn send(&self, server: usize, request: WorkloadRequest) -> BoxFuture<'_, ServerReply>;
    /// The events of a watch; `None` if it cannot be opened.
    fn watch(&self, server: usize, path: String) -> BoxFuture<'_, Option<BoxStream<'static, Value>>>;
}

/// The path of the status, which the web page shows.
pub const STATUS: &str = "/kontiki/v1/status";
/// The path of the cluster's settings.
pub const SETTINGS: &str = "/api/v1/namespaces/kube-system/configmaps/kontiki-settings";
/// The port of every node that leads to the Service of the workload `service` or `outages`.
pub const NODE_PORT: u16 = 30080;
/// The word in the command of a StatefulSet's container that the name of its pod follows.
pub const IDENTITY: &str = "chaos-identity";

/// Observes the nodes directly, independently of the API.
pub trait NodeObserver: Send + Sync {
    /// The sorted names of the pods of the workload `statefulset` whose containers run now.
    fn identities(&self) -> Vec<String>;
    /// Sends one request to the Service. Different attempts use different nodes, beginning with the servers.
    fn visit(&self, attempt: u64) -> BoxFuture<'_, EntryOutcome>;

    /// The number of nodes that are real hosts.
    fn count(&self) -> usize {
        0
    }

    /// Gets a page from a port of a real host, and waits for as long as a lookup may take.
    fn get<'a>(&'a self, _node: usize, _port: u16, _path: &'a str) -> BoxFuture<'a, EntryOutcome> {
        Box::pin(std::future::ready(EntryOutcome::Failed))
    }

    /// The command line, if the nodes are real hosts of Kontiki.
    fn commands(&self) -> Option<Arc<dyn AdminCommands>> {
        None
    }

    /// A new port of a client, which the servers reach if they are real hosts.
    fn listen(&self) -> anyhow::Result<tokio::net::TcpListener> {
        anyhow::bail!("simulated nodes have no network")
    }
}

/// The name of the shared directory to which the servers write the backups of the workloads `records` and `status`.
pub const DESTINATION: &str = "destination";

/// The host with the volume of the workload `status` or `outages`. Without agents, the first has no volume, and the second
/// uses the first server.
pub const VOLUME_HOST: &str = "agent-0";

/// The program `kontiki`, as an administrator uses it.
pub trait AdminCommands: Send + Sync {
    /// Runs a command against a server, for a limited time.
    fn run<'a>(&'a self, server: usize, words: &'a [&'a str]) -> BoxFuture<'a, CommandExit>;
    /// A path that the machine and all hosts see.
    fn shared(&self, name: &str) -> PathBuf;
}

/// The end of a command.
#[derive(Debug, Default)]
pub struct CommandExit {
    /// `None` if the command did not exit by itself.
    pub code: Option<i32>,
    /// The standard output, if it is JSON.
    pub json: Value,
    /// The command and its standard error, for the history.
    pub text: String,
}

impl CommandExit {
    /// An operation can continue after its command has failed.
    pub fn outcome(&self) -> EntryOutcome {
        if self.code == Some(0) {
            EntryOutcome::Ok
        } else {
            EntryOutcome::Unknown
        }
    }
}
