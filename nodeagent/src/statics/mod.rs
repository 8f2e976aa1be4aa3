//! Static pods: pods that the node runs because of files in a directory, without the API server.
//!
//! [`manifest`] turns a file into a pod, [`folder`] follows the directory, and [`mirror`] shows the pods in the API.
//!
//! Upstream: `pkg/kubelet/config`.

mod folder;
pub mod manifest;
pub mod mirror;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::context::AgentContext;

/// The static pods by their uid, which is the hash of their file.
pub type Pods = BTreeMap<String, Arc<Pod>>;

/// The pods of the directory, and those that the agent adds. Clones share them.
#[derive(Clone)]
pub struct Files(watch::Receiver<Option<Pods>>, watch::Receiver<Pods>);

impl Files {
    /// Follows the directory in the settings until `shutdown`.
    pub fn follow(
        context: &AgentContext,
        added: watch::Receiver<Pods>,
        shutdown: &CancellationToken,
    ) -> Self {
        let Some(path) = context.options.kubelet.static_pod_path.clone() else {
            return Files(watch::channel(Some(Pods::new())).1, added);
        };

        let (sender, receiver) = watch::channel(None);
        let node = context.options.node_name.clone();

        tasks::spawn(folder::follow(
            path,
            node,
            context.pod_rules,
            sender,
            shutdown.clone(),
        ));

        Files(receiver, added)
    }

    /// Waits for a change.
    pub async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.0.changed() => {}
            Ok(()) = self.1.changed() => {}
            else => std::future::pending().await,
        }
    }

    /// Whether the directory has been read.
    pub fn is_read(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// The current pods.
    pub fn pods(&self) -> Pods {
        let mut pods = self.0.borrow().clone().unwrap_or_default();
        pods.extend(self.1.borrow().clone());
        pods
    }
}
