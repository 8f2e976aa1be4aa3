//! The simulated control plane: API servers, controllers, the scheduler and fake nodes over the simulated store, with the
//! workloads and checks of the crate `suite`. Like a run of the store, it is a pure function of its seed.

mod servers;

use std::sync::Arc;

use anyhow::Result;
use suite::bugs::ClusterBug;
use suite::check::{self, CheckVerdict};
use suite::fake_nodes::FakeNodes;
use suite::history::{EntryOutcome, HistoryEntry, HistoryFact, HistoryRecorder, InjectionOutcome};
use suite::play::{first_client, play};
use suite::workload::ChaosWorkload;

use self::servers::SimApiServers;
use crate::cluster::SimCluster;
use crate::computer::MORNING;
use crate::plan::SimPlan;
use crate::seed::RandomStream;
use crate::{nemesis, sim, trace};

/// Controllers need more time than the store, so the faults of its plans are spread.
const STRETCH: u64 = 3;
/// The number of workloads of a run. With all of them, it would reach fewer situations in the same time.
const WORKLOADS: usize = 3;
const PAUSE_MIN_MS: u64 = 500;

#[derive(Debug)]
pub struct ControlPlaneRun {
    pub seed: u64,
    pub history: Vec<HistoryEntry>,
    pub verdicts: Vec<CheckVerdict>,
    /// Panics, and the reason why the run could not begin.
    pub failures: Vec<String>,
}

impl ControlPlaneRun {
    pub fn passed(&self) -> bool {
        self.failures.is_empty() && check::broken(&self.verdicts).is_empty()
    }
}

/// Runs a seed, optionally with a deliberate bug.
pub fn run(seed: u64, bug: Option<ClusterBug>) -> ControlPlaneRun {
    let (history, mut failures) = sim::simulate(seed, simulate(seed, bug));

    let history = history
        .map_err(|error| failures.push(error.to_string()))
        .unwrap_or_default();

    ControlPlaneRun {
        seed,
        verdicts: check::all(&history),
        history,
        failures,
    }
}

async fn simulate(seed: u64, bug: Option<ClusterBug>) -> Result<Vec<HistoryEntry>> {
    let stream = RandomStream::new(seed);
    let plan = Arc::new(plan(&stream, bug));
    controller_runtime::clock::simulate(jiff::Timestamp::UNIX_EPOCH + MORNING);
    let recorder = trace::TraceRecorder::begin();
    let cluster = SimCluster::new(&recorder, &plan, &stream, None);
    cluster.start();

    let mut client = first_client(
        SimApiServers::start(&cluster, bug != Some(ClusterBug::FenceIgnored)),
        seed,
        bug,
    );

    client.pause_min_ms = PAUSE_MIN_MS;
    let nodes = FakeNodes::start(client.fork(), controller_runtime::clock::now);
    let mut workloads = ChaosWorkload::all();
    let mut draw = stream.named("workloads", 0);
    workloads.retain(|workload| !workload.needs_hosts());
    workloads.sort_by_cached_key(|workload| (bug.is_none_or(|bug| bug.breaks().0 != *workload), draw.draw()));
    let history = client.history.clone();

    let storm = async {
        nemesis::storm(&cluster, &plan, &recorder).await;
        Ok(())
    };

    play(client, nodes, &workloads[..WORKLOADS], Box::pin(storm)).await?;
    nemesis::record_states(&cluster, &recorder);
    cluster.network().dismantle();
    Ok(merged(&history, &recorder))
}

fn plan(stream: &RandomStream, bug: Option<ClusterBug>) -> SimPlan {
    let mut plan = if bug.is_some() {
        SimPlan::of(stream)
    } else {
        SimPlan::for_run(stream, None)
    };

    plan.storm_ms *= STRETCH;
    plan.faults.iter_mut().for_each(|(at_ms, _)| *at_ms *= STRETCH);

    // The objects of an empty cluster alone would exceed the limit many times.
    plan.limits.log_bytes_max = plan.limits.log_bytes_max.max(200_000);
    plan
}

/// Adds the events of the store. They include the hashes of its states, so equal histories mean equal objects.
fn merged(history: &HistoryRecorder, store: &trace::TraceRecorder) -> Vec<HistoryEntry> {
    let mut entries = history.after(0);

    entries.extend(store.take().0.into_iter().map(|timed| {
        let fact = HistoryFact::Fault {
            name: "store".into(),
            detail: format!("{:?}", timed.event),
            effect: InjectionOutcome::Installed,
        };

        HistoryEntry {
            began: timed.at_ms * 1_000,
            ended: timed.at_ms * 1_000,
            server: None,
            outcome: EntryOutcome::Ok,
            fact,
        }
    }));

    entries.sort_by_key(|entry| entry.ended);
    entries
}
