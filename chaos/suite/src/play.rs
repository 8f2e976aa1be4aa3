//! The phases of a run: preparation, the load with faults, and the final reads without them.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use futures::future::{BoxFuture, join_all};
use tests::random::Random;
use tokio::time::{Instant, timeout, timeout_at};

use crate::bugs::{BuggyServers, ClusterBug};
use crate::client::WorkloadClient;
use crate::cluster::{ApiServers, NodeObserver};
use crate::history::{EntryOutcome, HistoryEntry, HistoryFact, HistoryRecorder};
use crate::workload::ChaosWorkload;

/// How long the preparation may take, and how long the workloads may take after the faults.
const PHASE_MAX: Duration = Duration::from_secs(240);

/// The client from which all others of a run are derived.
pub fn first_client(servers: Arc<dyn ApiServers>, seed: u64, bug: Option<ClusterBug>) -> WorkloadClient {
    let servers = match bug {
        Some(bug) => Arc::new(BuggyServers::new(servers, bug)),
        None => servers,
    };

    let over = tokio_util::sync::CancellationToken::new();

    WorkloadClient {
        servers,
        history: HistoryRecorder::begin(),
        over,
        random: Random(seed),
        server: 0,
        pause_min_ms: 0,
    }
}

/// Runs workloads until `faults` has installed and healed its faults, and returns the history.
pub async fn play(
    mut client: WorkloadClient,
    nodes: Arc<dyn NodeObserver>,
    workloads: &[ChaosWorkload],
    faults: BoxFuture<'_, Result<()>>,
) -> Result<Vec<HistoryEntry>> {
    let history = client.history.clone();

    let preparing = join_all(
        workloads
            .iter()
            .map(|workload| workload.prepare(client.fork(), nodes.clone())),
    );

    if timeout(PHASE_MAX, preparing).await.is_err() {
        bail!(
            "cannot prepare the workloads; the last failure is {:?}",
            history.after(0).last()
        );
    }

    let began = history.now();

    let running: Vec<_> = workloads
        .iter()
        .map(|workload| tokio::spawn(workload.run(client.fork(), nodes.clone())))
        .collect();

    faults.await?;
    history.since(began, EntryOutcome::Ok, HistoryFact::Load);
    client.over.cancel();
    let healed = history.now();
    let deadline = Instant::now() + PHASE_MAX;

    for (workload, task) in workloads.iter().zip(running) {
        let ended = timeout_at(deadline, task).await.ok().transpose()?;

        let outcome = if ended.is_some() {
            EntryOutcome::Ok
        } else {
            EntryOutcome::Failed
        };

        history.since(healed, outcome, HistoryFact::Finished(workload.name()));
    }

    Ok(history.after(0))
}
