//! The registered plugins, and calls to them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use prost::Message;
use proto::plugins::Identity;
use tokio::sync::watch;
use tonic::transport::Channel;

use super::health::DeviceHealthCache;
use crate::grpc;
use crate::runtime::RuntimeError;

/// The kinds of plugins, as they name themselves.
pub const STORAGE: &str = "CSIPlugin";
pub const CLAIMS: &str = "DRAPlugin";
pub const DEVICES: &str = "DevicePlugin";

/// Time limit of a call, as upstream's for storage drivers.
const CALL_MAX: Duration = Duration::from_mins(2);
/// How long a pod waits for a plugin before it reports that there is none. Plugins register again after each start of the
/// agent.
pub(super) const ARRIVAL_MAX: Duration = Duration::from_secs(3);

/// The reason why a call to a plugin has failed.
#[derive(Debug, thiserror::Error)]
pub enum PluginCallError {
    /// The plugin has refused the call or has not answered. The call may still have had an effect.
    #[error(transparent)]
    Rpc(RuntimeError),
    /// The response is not the expected message.
    #[error("{0}")]
    Decode(String),
}

impl From<PluginCallError> for String {
    fn from(error: PluginCallError) -> String {
        error.to_string()
    }
}

/// A connection that is opened when it is needed.
#[derive(Clone)]
pub struct PluginSocket(pub(crate) Channel);

impl PluginSocket {
    pub(crate) fn at(path: &Path) -> PluginSocket {
        PluginSocket(grpc::unix(path.to_owned()))
    }

    /// Calls a method of the plugin.
    pub async fn call<A: Message + Default>(
        &self,
        method: &'static str,
        request: &impl Message,
    ) -> Result<A, PluginCallError> {
        grpc::decode(self.send(method, request.encode_to_vec()).await?)
            .map_err(|status| PluginCallError::Decode(status.message().to_owned()))
    }

    fn send(
        &self,
        method: &'static str,
        request: Vec<u8>,
    ) -> BoxFuture<'static, Result<Bytes, PluginCallError>> {
        let answer = grpc::unary(self.0.clone(), method, request, CALL_MAX);
        Box::pin(async move { answer.await.map_err(|status| PluginCallError::Rpc(status.into())) })
    }
}

#[derive(Clone)]
pub struct RegisteredPlugin {
    pub identity: Identity,
    pub socket: PluginSocket,
    /// The socket through which it has registered.
    pub(crate) origin: PathBuf,
}

impl RegisteredPlugin {
    /// The path of `socket`.
    pub(crate) fn endpoint(&self) -> &Path {
        match self.identity.endpoint.trim_start_matches("unix://") {
            "" => &self.origin,
            path => Path::new(path),
        }
    }
}

/// The plugins in the order of their registration. While one is upgraded, two have the same name. The second field has what
/// they report about their devices.
#[derive(Default)]
pub struct PluginRegistry(pub(crate) watch::Sender<Vec<RegisteredPlugin>>, DeviceHealthCache);

impl PluginRegistry {
    /// What the drivers for ResourceClaims report about their devices.
    pub fn health(&self) -> &DeviceHealthCache {
        &self.1
    }

    /// The newest plugin of a kind with this name.
    pub async fn find(&self, kind: &str, name: &str) -> Option<RegisteredPlugin> {
        let is_it = |plugin: &RegisteredPlugin| plugin.identity.kind == kind && plugin.identity.name == name;
        let mut changes = self.0.subscribe();

        let all = tokio::time::timeout(ARRIVAL_MAX, changes.wait_for(|all| all.iter().any(is_it)))
            .await
            .ok()?
            .ok()?;

        all.iter().rfind(|plugin| is_it(plugin)).cloned()
    }
}
