//! What the first server of a restored cluster does once. `kontiki restore --cluster` runs without a server, and leaves a file.
//!
//! The operations in a backup are never resumed: they have gone on since, and what they would remove may be the newest data.

use std::path::{Path, PathBuf};
use std::time::Duration;

use api_objects::datasets::OPERATION;
use api_objects::tree::str_at;
use command::failure::{Failure, FailureContext as _};
use jiff::{SignedDuration, Timestamp};
use restore_plan::{NamedBackup, RestorePoint};
use serde::{Deserialize, Serialize};
use tasks::retry;

use super::environment::OperationEnv as _;
use super::executor::delete_pods;
use super::live::LiveOperationEnv;
use super::objects::{self, CONFIG_MAPS, ConditionalWrite, ObjectLookup, PODS};
use super::plan::nodes::NodeLookup;
use super::plan::pods::{self, PodDeletion};
use super::plan::volumes;
use super::record::{
    ClusterRestore, DataSearch, NAMESPACE, OF_CLUSTER, OperationRecord, OperationRequest, RestoreParams,
    StoredOperation,
};

/// The file in the directory of the store.
const FILE: &str = "restored.json";
const RETRY: Duration = Duration::from_secs(1);

/// The content of the file.
#[derive(Debug, Serialize, Deserialize)]
pub struct RestoredClusterMarker {
    /// No object of the backup has a higher revision, and every later write has one.
    pub revision: u64,
    /// Set if the volumes are restored too.
    pub volumes: Option<VolumeRestore>,
}

/// The request to restore the data of all volumes.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeRestore {
    /// No later backup is restored.
    pub at: Timestamp,
    /// The backup of the objects that the user has named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub named: Option<NamedBackup>,
    /// The directory or URL of the backups.
    pub destination: PathBuf,
    /// How long the server waits for the nodes after its start.
    pub wait: SignedDuration,
    /// Opens the backups for a copy of a cluster, whose objects lack the password of the original.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
}

impl RestoredClusterMarker {
    /// Writes the file into the directory of a new store.
    pub fn leave(&self, server_dir: &Path) -> Result<(), Failure> {
        let text = serde_json::to_string(self).step("cannot encode the request for the first start")?;
        command::private_file::write_private(&server_dir.join(FILE), &text)
    }

    /// One transaction that replaces the operations of the backup with those for the volumes, and what these know about the
    /// nodes. It is empty if an earlier start has committed it.
    pub(super) fn plan(
        &self,
        objects: &dyn ObjectLookup,
        now: Timestamp,
    ) -> (Vec<ConditionalWrite>, Option<ClusterRestore>) {
        let mut old = objects.list(CONFIG_MAPS, NAMESPACE, OPERATION);

        old.retain(|one| {
            objects::name(one).starts_with(OPERATION) && objects::revision(one) <= Some(self.revision)
        });

        let mut writes: Vec<_> = old
            .iter()
            .map(|record| ConditionalWrite::delete(CONFIG_MAPS, record))
            .collect();

        let Some(VolumeRestore {
            at,
            named,
            destination,
            wait,
            ..
        }) = &self.volumes
        else {
            return (writes, None);
        };

        let mut begun = StoredOperation::all(objects)
            .into_iter()
            .filter_map(|one| one.record.request.cluster());

        if let Some(cluster) = begun.find(|cluster| cluster.revision == self.revision) {
            return (writes, Some(cluster));
        }

        let cluster = Some(ClusterRestore {
            revision: self.revision,
            wait_until: now.checked_add(*wait).unwrap_or(now),
        });

        let mut number = 0;

        for (namespace, claims) in volumes::claims_on(objects, None) {
            for group in pods::groups(objects, &namespace, &claims) {
                let moment = RestorePoint {
                    at: Some(*at),
                    revision: None,
                    named: *named,
                };

                let search = DataSearch {
                    destination: Some(destination.clone()),
                    ..DataSearch::default()
                };

                let record = OperationRecord::new(
                    OperationRequest::Restore(RestoreParams {
                        moment,
                        cluster,
                        search,
                    }),
                    &namespace,
                    group,
                );

                number += 1;

                writes.push(ConditionalWrite::put(
                    CONFIG_MAPS,
                    record.config_map(&format!("{OF_CLUSTER}{}-{number}", self.revision)),
                ));
            }
        }

        (writes, cluster)
    }
}

/// Replaces the operations. This server must take no part in any before.
pub(super) async fn begin(live: &LiveOperationEnv, server_dir: &Path) -> Option<ClusterRestore> {
    let log = |failure: &Failure| {
        tracing::warn!(
            failure = failure.summary(),
            "cannot continue the restore of the cluster, retrying"
        );
    };

    retry::until_ok(retry::every(RETRY), || try_begin(live, server_dir), log).await
}

async fn try_begin(live: &LiveOperationEnv, server_dir: &Path) -> Result<Option<ClusterRestore>, Failure> {
    let what = format!("cannot read {}", server_dir.join(FILE).display());

    let restored: RestoredClusterMarker = match std::fs::read(server_dir.join(FILE)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        read => serde_json::from_slice(&read.step(&what)?).step(&what)?,
    };

    live.context
        .set_original_password(restored.volumes.as_ref().and_then(|own| own.password.clone()));

    loop {
        let (writes, cluster) = restored.plan(&live.context.current().await?, live.now());

        if writes.is_empty() || live.commit(writes, None).await? {
            return Ok(cluster);
        }

        tokio::time::sleep(RETRY).await;
    }
}

/// Removes the pods of the nodes that have not come back in time, and then the file. A copy needs the password in it until
/// its volumes are restored.
pub(super) async fn finish(live: &LiveOperationEnv, server_dir: &Path, cluster: Option<ClusterRestore>) {
    if let Some(cluster) = cluster {
        tokio::time::sleep(
            cluster
                .wait_until
                .duration_since(live.now())
                .try_into()
                .unwrap_or_default(),
        )
        .await;

        let dead = dead_pods(&*live.objects(), cluster);

        if let Err(failure) = delete_pods(live, dead).await {
            tracing::warn!(
                failure = failure.summary(),
                "cannot remove the pods of the lost nodes"
            );
        }
    }

    let is_open =
        |one: &StoredOperation| one.record.request.cluster().is_some() && !one.record.phase.is_finished();

    while live.context.original_password().is_some()
        && StoredOperation::all(&*live.objects()).iter().any(is_open)
    {
        tokio::time::sleep(RETRY).await;
    }

    live.context.set_original_password(None);

    match std::fs::remove_file(server_dir.join(FILE)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            tracing::warn!(%error, "cannot remove {FILE}")
        }
        _ => {}
    }
}

/// The pods on absent nodes that a controller replaces. A StatefulSet would wait for them forever.
pub(super) fn dead_pods(objects: &dyn ObjectLookup, cluster: ClusterRestore) -> Vec<PodDeletion> {
    let nodes = NodeLookup {
        objects,
        cluster: Some(cluster),
    };

    let absent: Vec<_> = nodes
        .all()
        .into_iter()
        .filter(|node| !nodes.has_reported(node.name()))
        .collect();

    let is_dead = |pod: &&json_tree::Value| {
        let is_of_daemon = api_objects::tree::list_at(pod, "metadata.ownerReferences")
            .iter()
            .any(|one| one["kind"] == "DaemonSet");

        pods::has_controller(pod)
            && !is_of_daemon
            && absent
                .iter()
                .any(|node| node.name() == str_at(pod, "spec.nodeName"))
    };

    objects
        .list(PODS, "", "nodeName")
        .iter()
        .filter(is_dead)
        .filter_map(|pod| pods::deletion(pod, true))
        .collect()
}
