//! Creates ConfigMaps that the archive has to record. [`crate::disaster`] restores them at the end of the run.

use crate::client::{WorkloadClient, config_map};
use crate::cluster::WorkloadRequest;
use crate::history::HistoryFact;

pub const OBJECTS: &str = "/api/v1/namespaces/backup/configmaps";

pub async fn run(mut client: WorkloadClient) {
    while client.goes_on(300).await {
        write(&mut client).await;
    }
}

/// Returns whether the write was acknowledged.
pub async fn write(client: &mut WorkloadClient) -> bool {
    let value = client.unique();

    let answer = client
        .send(WorkloadRequest::post(OBJECTS, config_map(value, value)))
        .await;

    client.record(&answer, HistoryFact::Saved(value));
    answer.is_ok()
}
