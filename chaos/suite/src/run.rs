//! One run on real processes, with a line that shows its progress and a folder for its results.

use std::io::{IsTerminal as _, Write as _};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tests::api::ApiAccess;
use tokio_util::sync::CancellationToken;

use crate::bugs::{BuggyCommands, ClusterBug};
use crate::check::{self, CheckVerdict};
use crate::cluster::NodeObserver;
use crate::disaster;
use crate::fake_nodes::FakeNodes;
use crate::history::{EntryOutcome, HistoryEntry, HistoryRecorder, SECOND};
use crate::nemesis::Nemesis;
use crate::plan::{ChaosPlan, ClusterFault};
use crate::play::{first_client, play};
use crate::report;
use crate::testbed::Testbed;
use crate::testbed::containers::ContainerObserver;
use crate::testbed::remote::RemoteServers;
use crate::workload::ChaosWorkload;

/// How long the workloads may take to end after Ctrl-C, when the faults are healed.
const INTERRUPTED_MAX: Duration = Duration::from_secs(5);

/// The error of a run that broke no promise, but in which an operation on volumes never completed during the faults.
#[derive(Debug)]
pub struct NotExercised(&'static str);

impl std::fmt::Display for NotExercised {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "the run has no result, because no {} that began during the faults has completed; raise --time",
            self.0
        )
    }
}

/// Runs a plan, on upstream's programs if their folder is given. Writes plan.json, history.jsonl, report.html and the logs
/// into `out`, and returns the verdicts and a summary.
pub fn run(plan: &ChaosPlan, upstream: Option<&Path>, out: &Path) -> Result<(Vec<CheckVerdict>, String)> {
    check_plan(plan, upstream.is_some())?;
    let has = |workload| plan.workloads.contains(&workload);
    std::fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
    std::fs::write(out.join("plan.json"), serde_json::to_string_pretty(plan)?)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let stop = CancellationToken::new();
    let interrupted = stop.clone();
    runtime.spawn(async move { tokio::signal::ctrl_c().await.map(|()| interrupted.cancel()) });

    let bed = Arc::new(Testbed::create(
        plan.servers,
        plan.has_witness,
        plan.agents,
        upstream,
    )?);

    let with_records = bed.kontiki().filter(|_| has(ChaosWorkload::Records));

    let with_volumes = bed
        .kontiki()
        .filter(|_| has(ChaosWorkload::Records) || plan.is_in_turn());

    let equipped = with_volumes.map_or(Ok(()), |kontiki| bed.add_volume_disks(kontiki));
    let history = equipped.and_then(|()| runtime.block_on(load(&bed, plan, &stop)));
    drop(runtime);
    bed.save_logs(out)?;

    let history =
        history.with_context(|| format!("the run has no result; the logs are in {}", out.display()))?;

    let mut file = std::io::BufWriter::new(std::fs::File::create(out.join("history.jsonl"))?);

    for entry in &history {
        writeln!(file, "{}", serde_json::to_string(entry)?)?;
    }

    file.flush()?;
    let verdicts = check::all(&history);

    std::fs::write(
        out.join("report.html"),
        report::html(&format!("Seed {}", plan.seed), &history, &verdicts),
    )?;

    ensure!(
        !stop.is_cancelled(),
        "interrupted; the results so far are in {}",
        out.display()
    );

    if with_records.is_some() && !plan.steps.is_empty() && check::broken(&verdicts).is_empty() {
        let missing = report::volume_operations(&history)
            .into_iter()
            .take(3)
            .find(|(_, completed, _)| *completed == 0);

        missing.map_or(Ok(()), |(name, ..)| Err(anyhow::Error::msg(NotExercised(name))))?;
    }

    let summary = report::text(&history, &verdicts);
    Ok((verdicts, summary))
}

fn check_plan(plan: &ChaosPlan, is_upstream: bool) -> Result<()> {
    let voters = u16::from(plan.servers) + u16::from(plan.has_witness);

    ensure!(
        [3, 5].contains(&voters),
        "a cluster has 3 or 5 servers, or 2 or 4 with a witness, not {}",
        plan.servers
    );

    let has = |workload| plan.workloads.contains(&workload);

    ensure!(
        !has(ChaosWorkload::Records) || !(has(ChaosWorkload::Backup) || has(ChaosWorkload::Volume)),
        "the workload records cannot run with backup or volume, because it sets the schedule and recovers all volumes of a node"
    );

    ensure!(
        !plan.is_in_turn() || (plan.workloads.len() == 1 && !is_upstream),
        "the workloads status and outages run alone and only on Kontiki, because other workloads cause findings"
    );

    ensure!(
        !plan.has_witness || !(is_upstream || plan.is_in_turn()),
        "a run with a witness can neither test upstream nor have the workload status or outages"
    );

    ensure!(
        has(ChaosWorkload::Set)
            || plan
                .steps
                .iter()
                .all(|step| step.fault != ClusterFault::WitnessAhead),
        "the fault witness-ahead needs the workload set, whose final reads look for its write"
    );

    Ok(())
}

/// Lets the resolver of each node get only the queries of that node.
fn isolate_resolvers(bed: &Testbed) -> Result<()> {
    let script = "add table ip bug; add chain ip bug input { type filter hook input priority 0; }; \
                  add rule ip bug input iifname eth0 udp dport 10053 drop";

    for host in bed.nodes() {
        crate::testbed::shell::run(host.command("nft").arg(script))?;
    }

    Ok(())
}

async fn load(bed: &Arc<Testbed>, plan: &ChaosPlan, stop: &CancellationToken) -> Result<Vec<HistoryEntry>> {
    let servers = RemoteServers::new(ApiAccess::read(&bed.kubeconfig())?, &bed.clients, &bed.servers);
    let mut client = first_client(Arc::new(servers), plan.seed, plan.bug);

    let nodes: Arc<dyn NodeObserver> = match bed.kontiki() {
        Some(kontiki) => Arc::new(ContainerObserver {
            cluster: kontiki.name().to_owned(),
            client: bed.clients[0].clone(),
            nodes: bed.nodes().cloned().collect(),
            commands: Arc::new(BuggyCommands {
                inner: bed.console(),
                bug: plan.bug,
            }),
        }),
        None => FakeNodes::start(client.fork(), jiff::Timestamp::now),
    };

    if plan.bug == Some(ClusterBug::OnlyOwnResolver) {
        isolate_resolvers(bed)?;
    }

    let active = Arc::<Mutex<Vec<ClusterFault>>>::default();
    tokio::spawn(show(client.history.clone(), active.clone()));
    let mut workloads = plan.workloads.clone();
    workloads.retain(|workload| bed.kontiki().is_some() || !workload.needs_hosts());

    let backed_up = bed
        .kontiki()
        .filter(|_| workloads.contains(&ChaosWorkload::Backup));

    backed_up
        .map(|kontiki| disaster::prepare(bed, kontiki))
        .transpose()?;

    let nemesis = {
        let bed = bed.clone();
        let plan = plan.clone();
        let history = client.history.clone();
        let stop = stop.clone();

        move || {
            Nemesis {
                bed: &bed,
                plan: &plan,
                history: &history,
                active: &active,
                stop: &stop,
            }
            .run()
        }
    };

    let history = client.history.clone();
    let last = client.fork();
    let installing = tokio::sync::Mutex::new(());

    let faults = async {
        let _installing = installing.lock().await;
        tokio::task::spawn_blocking(nemesis).await?
    };

    // The preparation and the final reads may wait for minutes if the cluster is stuck.
    let interrupted = async {
        stop.cancelled().await;
        drop(installing.lock().await);
        tokio::time::sleep(INTERRUPTED_MAX).await;
    };

    tokio::select! {
        played = play(client, nodes, &workloads, Box::pin(faults)) => drop(played?),
        () = interrupted => {}
    }

    if let Some(kontiki) = backed_up.filter(|_| !stop.is_cancelled()) {
        disaster::inject(bed, kontiki, last, plan.bug).await?;
    }

    Ok(history.after(0))
}

/// Shows the recent operations and the present faults: in place on a terminal, otherwise as a line every ten seconds.
async fn show(history: HistoryRecorder, active: Arc<Mutex<Vec<ClusterFault>>>) {
    let (seconds, end) = if std::io::stderr().is_terminal() {
        (1, "\x1b[K\r")
    } else {
        (10, "\n")
    };

    let mut known = 0;

    loop {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        let new = history.after(known);
        known += new.len();

        let count = |outcome| {
            new.iter()
                .filter(|entry| entry.server.is_some() && entry.outcome == outcome)
                .count()
        };

        let [ok, failed, unknown] =
            [EntryOutcome::Ok, EntryOutcome::Failed, EntryOutcome::Unknown].map(count);

        let faults: Vec<String> = active
            .lock()
            .expect("no panic while the lock is held")
            .iter()
            .map(|fault| fault.name())
            .collect();

        let time = history.now() / SECOND;

        eprint!(
            "{time:>5} s {ok:>5} ok {failed:>4} failed {unknown:>4} unknown  {}{end}",
            faults.join(" + ")
        );
    }
}
