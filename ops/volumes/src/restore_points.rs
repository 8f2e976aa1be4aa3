//! Lists the states to which `kontiki restore --volumes` can return a volume: the backups that this server sees, and the data
//! that nodes keep from before a restore or a recovery.

use std::collections::BTreeSet;
use std::path::PathBuf;

use api_objects::datasets::Dataset;
use api_objects::kept::{self, DatasetLineage, FormerDataset};
use apiserver::RestorePointQuery;
use json_tree::{Value, json};
use tokio::sync::mpsc;
use volume_data::volume_commands::ResticSnapshot;

use crate::backups;
use crate::context::VolumeOpsContext;
use crate::inventory::{BuiltInVolume, DecryptingView, VolumeNode};

/// Answers one query at a time, because each starts a worker. It drops a query whose client has left.
pub async fn serve(context: VolumeOpsContext, mut queries: mpsc::Receiver<RestorePointQuery>) {
    while let Some(RestorePointQuery { volume, mut reply }) = queries.recv().await {
        let list = tokio::select! {
            biased;
            () = reply.closed() => continue,
            list = list(&context, &volume) => list,
        };

        reply.send(list).ok();
    }
}

/// Searches where a restore does: at the destination of the schedule, and at that of the last backup.
async fn list(context: &VolumeOpsContext, name: &str) -> Value {
    let Some(volume) = BuiltInVolume::read(&context.state(), name) else {
        return json!({"isShared": true});
    };

    let scheduled = backups::destination(&context.state());
    let last = volume.status().last.map(|last| PathBuf::from(last.destination));
    let destinations: BTreeSet<PathBuf> = scheduled.into_iter().chain(last).collect();

    let mut points = kept_points(&context.state(), &volume);
    let mut failures = Vec::new();

    for destination in &destinations {
        match backups::snapshots(context, destination, &volume.name).await {
            Ok(snapshots) => points.extend(snapshots.iter().map(backup_point)),
            Err(failure) => failures.push(format!("{}: {}", context.own().name, failure.summary())),
        }
    }

    let is_shared = destinations.iter().all(|path| backups::is_shared(path));
    json!({"points": points, "failures": failures, "isShared": is_shared})
}

/// `at` has all digits, because a restore takes no backup that is later.
fn backup_point(snapshot: &ResticSnapshot) -> Value {
    json!({
        "time": format!("{:.9}", snapshot.time),
        "at": snapshot.time.to_string(),
        "kind": backups::kind_tag(backups::described(snapshot).kind),
        "bytes": snapshot.bytes,
    })
}

/// The replaced datasets that an undo can bring back, if their nodes still list them.
fn kept_points(state: &DecryptingView, volume: &BuiltInVolume) -> Vec<Value> {
    let Some(DatasetLineage { named, former }) = DatasetLineage::of(&volume.object) else {
        return Vec::new();
    };

    let point = |former: &FormerDataset| {
        let revision = former.undo_revision?;
        let node_name = VolumeNode::of_host(state, &former.at.host)?.name;
        let node = state.object("nodes", "", &node_name)?;

        let dataset = Dataset {
            volume: volume.name.clone(),
            dataset_id: former.at.dataset_id.clone(),
        };

        let is_held = kept::last_change(&node, &dataset).is_some() || kept::is_stray(&node, &dataset);

        is_held.then(|| {
            json!({
                "time": format!("{:.9}", former.until), "at": format!("rev:{revision}"), "kind": "kept", "node": node_name,
            })
        })
    };

    // A dataset that the volume has named again has only the data of its latest use.
    let mut seen = BTreeSet::from([&named]);

    former
        .iter()
        .filter(|former| seen.insert(&former.at))
        .filter_map(point)
        .collect()
}
