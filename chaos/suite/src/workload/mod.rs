//! The workloads, one per file. Each works in the namespace of its name until the faults are over, and then reads the
//! final state.

mod append;
pub(crate) mod backup;
mod clients;
mod fencing;
mod finalizer;
mod lease;
mod orphans;
mod outages;
mod pods;
mod quota;
mod records;
mod register;
mod replicaset;
mod service;
pub(crate) mod set;
mod statefulset;
mod status;
mod volume;
mod watch;

use std::sync::Arc;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::client::WorkloadClient;
use crate::cluster::NodeObserver;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum ChaosWorkload {
    Register,
    Set,
    Append,
    Watch,
    Lease,
    Fencing,
    Statefulset,
    Replicaset,
    Quota,
    Orphans,
    Service,
    Finalizer,
    Backup,
    Volume,
    Records,
    Status,
    Outages,
    Clients,
}

impl ChaosWorkload {
    pub fn all() -> Vec<Self> {
        <Self as clap::ValueEnum>::value_variants().to_vec()
    }

    /// Whether it needs the real hosts of Kontiki. The simulator and upstream's control plane run the others.
    pub fn needs_hosts(self) -> bool {
        matches!(
            self,
            Self::Backup | Self::Volume | Self::Records | Self::Status | Self::Outages | Self::Clients
        )
    }

    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Creates the objects of the workload, before the first fault.
    pub async fn prepare(self, mut client: WorkloadClient, nodes: Arc<dyn NodeObserver>) {
        client
            .create("/api/v1/namespaces", json!({"metadata": {"name": self.name()}}))
            .await;

        match self {
            Self::Register => register::prepare(client).await,
            Self::Watch => watch::prepare(client).await,
            Self::Lease => lease::prepare(client).await,
            Self::Statefulset => statefulset::prepare(client).await,
            Self::Replicaset => replicaset::prepare(client).await,
            Self::Quota => quota::prepare(client).await,
            Self::Service => service::prepare(client, nodes).await,
            Self::Records => records::prepare(client, nodes).await,
            Self::Outages => outages::prepare(client, nodes).await,
            Self::Status => status::prepare(client, nodes).await,
            Self::Clients => clients::prepare(client, nodes).await,
            Self::Set
            | Self::Append
            | Self::Fencing
            | Self::Orphans
            | Self::Finalizer
            | Self::Backup
            | Self::Volume => {}
        }
    }

    pub async fn run(self, mut client: WorkloadClient, nodes: Arc<dyn NodeObserver>) {
        match self {
            Self::Register => drop(join_all((0..5).map(|_| register::run(client.fork()))).await),
            Self::Append => drop(join_all((0..3).map(|_| append::run(client.fork()))).await),
            Self::Lease => drop(join_all((0..3).map(|number| lease::run(client.fork(), number))).await),
            Self::Set => set::run(client).await,
            Self::Watch => watch::run(client).await,
            Self::Fencing => fencing::run(client).await,
            Self::Statefulset => statefulset::run(client, nodes).await,
            Self::Replicaset => replicaset::run(client).await,
            Self::Quota => quota::run(client).await,
            Self::Orphans => orphans::run(client).await,
            Self::Service => service::run(client, nodes).await,
            Self::Finalizer => finalizer::run(client).await,
            Self::Backup => backup::run(client).await,
            Self::Records => records::run(client, nodes).await,
            Self::Outages => outages::run(client, nodes).await,
            Self::Status => status::run(client, nodes).await,
            Self::Clients => clients::run(client, nodes).await,
            Self::Volume => drop(join_all((0..2).map(|_| volume::run(client.fork()))).await),
        }
    }
}
