//! One run from one seed, on one thread and in virtual time: first with faults, then without them, then the checks.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::ops::RangeInclusive;
use std::panic;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once, mpsc};
use std::thread;
use std::time::Duration;

use anyhow::Context as _;
use tokio::runtime::{Builder, RngSeed};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::bugs::StoreBug;
use crate::check::{self, TraceViolation};
use crate::client::{SimClient, SimWorld};
use crate::cluster::SimCluster;
use crate::nemesis;
use crate::plan::SimPlan;
use crate::seed::RandomStream;
use crate::tally::{MEMBERS, SimTally, TIMES};
use crate::trace::{TimedEvent, TraceEvent, TraceRecorder, count_events};
use crate::types::{RESOURCES, SimRequest, SimResponse, SimScope};
use crate::watcher::{SimWatcher, WatchStyle};
use crate::{rollback, witness, workload};

/// How long everything may take once the faults are over. A failed disk is opened again after 2 s, a failed opening is
/// retried after 2 s more, and a new member may take 30 s to catch up.
const CALM_MAX: Duration = Duration::from_secs(120);

/// How long one call may take after the faults before it is repeated.
const CALM_DEADLINE: Duration = Duration::from_secs(10);

/// Pause between two checks whether all members agree.
const AGREE_INTERVAL: Duration = Duration::from_millis(250);

/// The client that writes and reads at the end of a run.
const AUDITOR: u64 = 99;

/// The result of a run.
#[derive(Debug)]
pub struct SimRun {
    pub seed: u64,
    pub trace: Vec<TimedEvent>,
    pub violations: Vec<TraceViolation>,
    pub tally: SimTally,
}

impl SimRun {
    /// Whether no promise was broken.
    pub fn passed(&self) -> bool {
        self.violations.is_empty()
    }
}

/// Runs a seed, optionally with a deliberate bug.
pub fn run(seed: u64, bug: Option<StoreBug>) -> SimRun {
    let stream = RandomStream::new(seed);
    let plan = Arc::new(SimPlan::for_run(&stream, bug).with_rollback(&stream, bug));
    let ((trace, mut tally), panics) = simulate(seed, play(stream, plan.clone(), bug));
    count_events(&trace, &mut tally);
    witness::count(&trace, &plan, &mut tally);
    let mut violations = check::all(&trace, &plan, &mut tally);

    violations.extend(panics.into_iter().map(|text| TraceViolation {
        promise: "no panic",
        at: None,
        text,
    }));

    SimRun {
        seed,
        trace,
        violations,
        tally,
    }
}

/// Runs a future and its tasks on this thread in virtual time. Returns its result and the panics of the tasks.
pub fn simulate<T>(seed: u64, future: impl Future<Output = T>) -> (T, Vec<String>) {
    watch_panics();

    let runtime = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(RngSeed::from_bytes(&seed.to_be_bytes()))
        .build()
        .expect("a runtime without threads and I/O");

    let result = runtime.block_on(future);
    drop(runtime);
    (result, PANICS.take())
}

/// The flags that select and show runs.
#[derive(Debug, clap::Args)]
pub struct SeedArgs {
    /// First and last seed, `A..B`, both included.
    #[arg(long, default_value = "1..300", value_parser = range)]
    pub seeds: RangeInclusive<u64>,
    /// Print all events of a run, one per line.
    #[arg(long)]
    pub trace: bool,
    /// Number of seeds that run at the same time [default: number of processors]. Does not change the results.
    #[arg(long)]
    pub jobs: Option<NonZeroUsize>,
}

/// Reads seeds in the form `A..B`.
///
/// # Errors
/// The text has another form, or the range is empty.
pub fn range(text: &str) -> anyhow::Result<RangeInclusive<u64>> {
    let (first, last) = text.split_once("..").context("seeds are given as FIRST..LAST")?;
    let first = first.parse()?;
    let last = last.trim_start_matches('=').parse()?;
    anyhow::ensure!(first <= last, "the first seed is above the last");
    Ok(first..=last)
}

/// [`each_seed`] for the store.
pub fn run_all(
    seeds: RangeInclusive<u64>,
    bug: Option<StoreBug>,
    jobs: Option<NonZeroUsize>,
    take: impl FnMut(SimRun),
) {
    each_seed(seeds, jobs, |seed| run(seed, bug), take);
}

/// Runs seeds on `jobs` threads, or on as many as there are processors, and passes the runs to `take` in order. A run
/// uses one thread and shares nothing with the others, so the number of threads does not change it.
pub fn each_seed<R: Send>(
    seeds: RangeInclusive<u64>,
    jobs: Option<NonZeroUsize>,
    run: impl Fn(u64) -> R + Copy + Send,
    mut take: impl FnMut(R),
) {
    let jobs = jobs
        .or_else(|| thread::available_parallelism().ok())
        .unwrap_or(NonZeroUsize::MIN);

    let next = AtomicU64::new(*seeds.start());
    let (sender, receiver) = mpsc::channel();

    thread::scope(|scope| {
        for _ in 0..jobs.get() {
            let sender = sender.clone();
            let next = &next;
            let last = *seeds.end();

            scope.spawn(move || {
                let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));

                for seed in seeds.take_while(|seed| *seed <= last) {
                    sender
                        .send((seed, run(seed)))
                        .expect("the receiver outlives the senders");
                }
            });
        }

        drop(sender);
        let mut waiting = BTreeMap::new();
        let mut due = *seeds.start();

        for (seed, run) in receiver {
            waiting.insert(seed, run);

            while let Some(run) = waiting.remove(&due) {
                take(run);
                due += 1;
            }
        }
    });
}

async fn play(seed: RandomStream, plan: Arc<SimPlan>, bug: Option<StoreBug>) -> (Vec<TimedEvent>, SimTally) {
    let recorder = TraceRecorder::begin();
    let cluster = SimCluster::new(&recorder, &plan, &seed, bug);
    cluster.start();
    let calm = CancellationToken::new();

    // Deliberate bugs stay at level 0, whose snapshots they know how to forge.
    if let Some(at_ms) = plan.raise_ms.filter(|_| bug.is_none()) {
        tokio::spawn(
            calm.clone()
                .run_until_cancelled_owned(raise(cluster.clone(), recorder.clone(), at_ms)),
        );
    }

    let world = SimWorld {
        cluster: cluster.clone(),
        recorder: recorder.clone(),
        plan: plan.clone(),
        seed,
        calm: calm.clone(),
        calls: Arc::default(),
        watches: Arc::default(),
    };

    let watchers = watchers(&world);

    let clients: Vec<JoinHandle<()>> = (0..plan.clients)
        .map(|number| tokio::spawn(SimClient::new(&world, number).run()))
        .collect();

    if let Some(loss) = plan.loss {
        witness::lose_server(&world, loss).await;
    }

    if let Some(story) = plan.rollback {
        rollback::play(&world, story).await;
    }

    nemesis::storm(&cluster, &plan, &recorder).await;
    calm.cancel();
    let mut doing = "clients";
    let settled = timeout(CALM_MAX, settle(&world, clients, watchers, &mut doing)).await;

    if settled.is_err() {
        recorder.record(TraceEvent::Overdue(format!(
            "the run does not end after the faults, it waits for: {doing}"
        )));

        nemesis::record_states(&cluster, &recorder);
    }

    recorder.record(TraceEvent::Over);
    cluster.network().dismantle();
    recorder.take()
}

/// Raises the feature level from a time on, as soon as the faults allow it.
async fn raise(cluster: SimCluster, recorder: TraceRecorder, at_ms: u64) {
    sleep(Duration::from_millis(at_ms)).await;

    loop {
        if let Some((_, api)) = cluster.leader()
            && api.raise_feature_level().await
        {
            return recorder.count(MEMBERS, "raised the feature level", TIMES);
        }

        sleep(AGREE_INTERVAL).await;
    }
}

/// Starts one diligent watcher for each resource, and the fickle watchers.
fn watchers(world: &SimWorld) -> Vec<watch::Receiver<u64>> {
    let mut draw = world.seed.named("scopes", 0);
    let diligent = RESOURCES.map(|resource| (SimScope::Resource(resource), WatchStyle::Diligent));
    let fickle = (0..world.plan.watchers).map(|_| (workload::scope(&mut draw), WatchStyle::Fickle));
    let all = diligent.into_iter().chain(fickle).zip(0..);

    let start = |((scope, style), number)| {
        let (watcher, reached) = SimWatcher::new(world, number, scope, style);
        tokio::spawn(watcher.run());
        reached
    };

    all.map(start).collect()
}

/// Waits for the clients, cuts the power of all computers once more, writes and reads through every server, and waits
/// until all members agree and every watcher has reached the newest revision.
async fn settle(
    world: &SimWorld,
    clients: Vec<JoinHandle<()>>,
    watchers: Vec<watch::Receiver<u64>>,
    doing: &mut &'static str,
) {
    for client in clients {
        client.await.expect("clients do not panic: see the message above");
    }

    // Every acknowledged write must be on the disks now.
    for computer in world.cluster.computers() {
        computer.disk().cut(0);
    }

    tokio::task::yield_now().await;
    let mut auditor = SimClient::new(world, AUDITOR);
    let mut draw = world.seed.named("auditor", 0);
    *doing = "writes through every member";

    for number in 0..world.cluster.servers().len() {
        let write = |call| SimRequest::Write(workload::plain_write(&mut draw, call));

        until(world, &mut auditor, number, write, |answer| {
            matches!(answer, SimResponse::Applied { .. })
        })
        .await;
    }

    *doing = "reads through every member";
    let mut newest = 0;

    for number in 0..world.cluster.servers().len() {
        for resource in RESOURCES {
            let list = |_| SimRequest::List(resource);
            let is_listed = |answer: &SimResponse| matches!(answer, SimResponse::Listed { .. });
            let answer = until(world, &mut auditor, number, list, is_listed).await;

            if let SimResponse::Listed { at, .. } = answer {
                newest = newest.max(at);
            }
        }
    }

    *doing = "agreement";

    while !agree(&world.cluster) {
        sleep(AGREE_INTERVAL).await;
    }

    nemesis::record_states(&world.cluster, &world.recorder);
    *doing = "watchers";

    for mut reached in watchers {
        reached
            .wait_for(|revision| *revision >= newest)
            .await
            .expect("watchers do not end");
    }
}

/// Repeats a call to one computer until the answer is good.
async fn until(
    world: &SimWorld,
    auditor: &mut SimClient,
    number: usize,
    mut action: impl FnMut(u32) -> SimRequest,
    is_good: fn(&SimResponse) -> bool,
) -> SimResponse {
    loop {
        if let Some(api) = world.cluster.computers()[number].running() {
            auditor.go(number);
            let call = world.next_call();
            let answer = auditor.call_on(&api, call, &action(call), CALM_DEADLINE).await;

            if is_good(&answer) {
                return answer;
            }
        }

        sleep(AGREE_INTERVAL).await;
    }
}

/// Whether the cluster has the wanted members, all of them have the same state, and no witness leads.
fn agree(cluster: &SimCluster) -> bool {
    let states = cluster
        .computers()
        .iter()
        .map(|computer| Some(computer.running()?.state()));

    let states: Vec<_> = states.collect();
    let is_alone = states.len() == 1;

    states[0].is_some()
        && states.windows(2).all(|pair| pair[0] == pair[1])
        && cluster
            .leader()
            .is_none_or(|(leader, _)| !cluster.computers()[leader].is_witness())
        && (is_alone || cluster.is_settled())
}

thread_local! {
    /// Panics on this thread that no run has taken yet.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Records panics: one inside the store only ends a task and would be missed.
fn watch_panics() {
    static ONCE: Once = Once::new();

    ONCE.call_once(|| {
        let before = panic::take_hook();

        panic::set_hook(Box::new(move |info| {
            PANICS.with_borrow_mut(|panics| panics.push(info.to_string()));
            before(info);
        }));
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise the memory of the simulator grows with the number of seeds.
    #[test]
    fn a_dismantled_network_leaves_no_store() {
        for seed in 1..=4 {
            let (network, panics) = simulate(seed, async {
                let stream = RandomStream::new(seed);
                let recorder = TraceRecorder::begin();
                let cluster = SimCluster::new(&recorder, &Arc::new(SimPlan::of(&stream)), &stream, None);
                cluster.start();
                tokio::time::sleep(Duration::from_secs(5)).await;
                assert!(cluster.leader().is_some(), "seed {seed}");
                cluster.network().dismantle();
                cluster.network().clone()
            });

            assert_eq!((network.owners(), panics), (1, Vec::new()), "seed {seed}");
        }
    }
}
