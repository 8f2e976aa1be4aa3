//! Follows the operations with which a new local cluster restores its volumes.

use std::time::{Duration, Instant};

use command::failure::{Failure, FailureCode};
use command::progress::ProgressReporter;
use controller_runtime::{Client, ResourceType};
use json_tree::Value;
use kontiki_volumes::operations::record::{LABEL, NAMESPACE, OperationPhase, StoredOperation};
use values::command_line;

use super::results::{OperationResults, state};

const SELECTOR: [(&str, &str); 1] = [("labelSelector", LABEL)];
const POLL_EVERY: Duration = Duration::from_millis(250);

/// Returns when all have ended. The operations of a restored cluster wait without a limit, so this gives up when none of them
/// has run for `patience`.
pub(in crate::cli) async fn follow_restore(
    client: &Client,
    cluster: &str,
    patience: Duration,
    progress: &ProgressReporter,
) -> Result<OperationResults, Failure> {
    let mut step = progress.step("data of the volumes");
    let mut active = Instant::now();
    let resource = ResourceType::namespaced("", "v1", "configmaps", "ConfigMap");
    let mut why = "the server has not begun the restore".to_owned();

    while active.elapsed() < patience {
        let listing = client.list::<Value>(&resource, NAMESPACE, &SELECTOR);

        // The cluster may have no leader for a moment while servers join.
        let listed = tokio::time::timeout(patience, listing)
            .await
            .ok()
            .and_then(Result::ok);

        let records = listed
            .into_iter()
            .flat_map(|list| list.items)
            .filter_map(StoredOperation::of);

        let all: Vec<_> = records
            .filter(|one| one.record.request.cluster().is_some())
            .collect();

        if !all.is_empty() {
            why = state(&all);

            if all.iter().all(|one| one.record.phase.is_finished()) {
                step.done(&format!("data of the volumes: {why}"));
                return Ok(OperationResults::of(all));
            }

            step.update(&why);
        }

        if all
            .iter()
            .any(|one| one.record.phase != OperationPhase::Pending && !one.record.phase.is_finished())
        {
            active = Instant::now();
        }

        tokio::time::sleep(POLL_EVERY).await;
    }

    step.failed();

    let command = command_line!("kontiki volume wait --local {}", cluster);
    Err(Failure::new(
        FailureCode::TimedOut,
        "the copy runs, but not all volumes have their data",
    )
    .why(why)
    .fix(format!(
        "remove that obstacle, and follow the restore with: {command}"
    )))
}
