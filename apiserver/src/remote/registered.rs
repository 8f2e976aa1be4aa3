//! The group versions that APIServices register, as this server knows them. Background tasks replace the whole value; each
//! request uses the one that was current when it came.

use super::backend::BackendClient;
use arc_swap::ArcSwapOption;
use mvcc::Revision;
use schema::Tree;
use std::sync::Arc;

/// All APIServices.
#[derive(Default)]
pub(crate) struct RegisteredApiServices {
    /// Sorted by name.
    pub(crate) services: Vec<Arc<ApiService>>,
    /// Those of other servers.
    pub(crate) remotes: Vec<Arc<ApiService>>,
}

/// One APIService.
pub(crate) struct ApiService {
    pub(crate) name: Arc<str>,
    pub(crate) revision: Revision,
    pub(crate) group: String,
    pub(crate) version: String,
    /// The priority of the group among all groups.
    pub(crate) group_priority: i64,
    /// The priority of the version in its group.
    pub(crate) version_priority: i64,
    /// Whether the cluster creates and deletes it with its definitions.
    pub(crate) is_managed: bool,
    /// The server that answers; `None` for the cluster's own API servers.
    pub(crate) remote: Option<AggregatedServer>,
}

/// A server behind a Service.
pub(crate) struct AggregatedServer {
    pub(crate) namespace: String,
    pub(crate) service: String,
    pub(crate) port: i64,
    /// The settings of its connections, by which an unchanged APIService keeps them.
    pub(crate) spec: Tree,
    pub(crate) backend: Result<Arc<BackendClient>, String>,
    /// Whether the condition Available is true.
    pub(crate) is_available: bool,
    /// What the server says about its resources, once it was asked.
    pub(crate) described: Arc<ArcSwapOption<RemoteDiscovery>>,
}

/// What another server serves in a group version.
#[derive(Clone, Default)]
pub(crate) struct RemoteDiscovery {
    /// The resources as in aggregated discovery.
    pub(crate) resources: Tree,
    /// The URL of the OpenAPI v3 document, with its hash.
    pub(crate) openapi: Option<String>,
    /// Its part of the OpenAPI document of version 2.
    pub(crate) openapi_v2: Tree,
    /// The hash of that part.
    pub(crate) hash: String,
}

impl RegisteredApiServices {
    /// The APIService of another server for a path: that of a group version or of something below it.
    pub(crate) fn remote(&self, path: &str) -> Option<&Arc<ApiService>> {
        if self.remotes.is_empty() {
            return None;
        }

        let mut parts = path.strip_prefix("/apis/")?.split('/');
        let group = parts.next()?;
        let version = parts.next()?;

        self.remotes
            .iter()
            .find(|service| service.group == group && service.version == version)
    }
}

impl ApiService {
    /// What the other server has said about its resources, unless it is unavailable.
    pub(crate) fn described(&self) -> Option<Arc<RemoteDiscovery>> {
        let remote = self.remote.as_ref().filter(|remote| remote.is_available)?;
        remote.described.load_full()
    }
}
