//! The commands that need more than the store: `run`, `replay`, `shrink` and `plane`.

#![expect(clippy::print_stdout, reason = "the report is the output of this program")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, Subcommand};
use suite::bugs::ClusterBug;
use suite::plan::{ChaosPlan, ClusterFault, Scenario, in_turn, schedule};
use suite::workload::ChaosWorkload;
use suite::{check, report};

use crate::sim::SeedArgs;

const TIME_MAX: jiff::SignedDuration = jiff::SignedDuration::from_hours(12);

/// The workloads that by default run alone. Other ones would cause findings, `records` needs most of a small machine, and
/// other faults delete the pods of `clients`.
const ALONE: [(Scenario, ChaosWorkload); 4] = [
    (Scenario::Restarts, ChaosWorkload::Clients),
    (Scenario::Status, ChaosWorkload::Status),
    (Scenario::Outages, ChaosWorkload::Outages),
    (Scenario::Volumes, ChaosWorkload::Records),
];

#[derive(Debug, Subcommand)]
pub enum SuiteCommand {
    /// Runs workloads and faults on a new cluster of `kontiki local`, and checks the history. Needs root.
    Run(SuiteRunArgs),
    /// Runs the plan.json of an earlier run again.
    Replay {
        plan: PathBuf,
        #[command(flatten)]
        folders: FolderArgs,
    },
    /// Removes faults and workloads from the plan.json of a failing run as long as the same promise breaks.
    Shrink {
        plan: PathBuf,
        /// How often a plan must pass to count as passing. Real runs are not deterministic.
        #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..))]
        tries: u8,
        #[command(flatten)]
        folders: FolderArgs,
    },
    /// Runs the whole control plane with injected faults in virtual time, once for each seed.
    Plane {
        #[command(flatten)]
        seeds: SeedArgs,
        /// Add a deliberate bug, to see a check fail.
        #[arg(long, value_enum)]
        bug: Option<ClusterBug>,
    },
}

#[derive(Debug, Args)]
pub struct SuiteRunArgs {
    #[arg(value_enum)]
    scenario: Scenario,
    /// How long faults are installed, for example 90s or 30m. For `status` and `outages`, the time before the first fault.
    #[arg(long, default_value = "2m", value_parser = millis)]
    time: u64,
    /// Determines the schedule of the faults and the choices of the clients [default: a new one].
    #[arg(long)]
    seed: Option<u64>,
    /// 3 or 5, and one less with a witness [default: the smaller number].
    #[arg(long)]
    servers: Option<u8>,
    /// Add a witness, as the scenario `witness` does.
    #[arg(long)]
    witness: bool,
    /// The number of further nodes.
    #[arg(long, default_value_t = 2)]
    agents: u8,
    /// Only these workloads.
    #[arg(long, value_enum, value_delimiter = ',')]
    workloads: Vec<ChaosWorkload>,
    /// These faults instead of those of the scenario.
    #[arg(long, value_enum, value_delimiter = ',')]
    faults: Vec<ClusterFault>,
    /// Add a deliberate bug, to see a check fail.
    #[arg(long, value_enum)]
    bug: Option<ClusterBug>,
    #[command(flatten)]
    folders: FolderArgs,
}

#[derive(Debug, Args)]
pub struct FolderArgs {
    /// The folder for the report, the history, the plan and the logs.
    #[arg(long, default_value = "target/chaos")]
    out: PathBuf,
    /// Test upstream's etcd, kube-apiserver, kube-controller-manager and kube-scheduler from this folder.
    #[arg(long, value_name = "FOLDER")]
    upstream: Option<PathBuf>,
}

fn millis(text: &str) -> Result<u64> {
    let time: jiff::SignedDuration = text
        .parse()
        .ok()
        .context("give a number with a unit, such as 90s or 30m")?;

    ensure!(
        time.is_positive() && time <= TIME_MAX,
        "a run lasts more than 0s and at most {TIME_MAX:#}"
    );

    Ok(time.as_millis() as u64)
}

impl SuiteCommand {
    /// Returns whether all promises held. A plan that was shrunk counts as a success.
    pub fn run(self) -> Result<bool> {
        match self {
            Self::Run(run) => run.folders.play(&run.plan()?),
            Self::Replay { plan, folders } => folders.play(&read(&plan)?),
            Self::Shrink { plan, tries, folders } => folders.shrink(read(&plan)?, tries).map(|()| true),
            Self::Plane { seeds, bug } => {
                let needs_hosts = bug.is_some_and(|bug| bug.breaks().0.needs_hosts());

                ensure!(
                    !needs_hosts,
                    "this bug needs a real cluster: pass it to chaos run calm"
                );

                Ok(simulate(&seeds, bug))
            }
        }
    }
}

impl SuiteRunArgs {
    fn plan(&self) -> Result<ChaosPlan> {
        let Self {
            agents, time, bug, ..
        } = *self;

        let has_witness = self.witness || self.scenario == Scenario::Witness;
        let servers = self.servers.unwrap_or(3 - u8::from(has_witness));

        ensure!(
            bug != Some(ClusterBug::FenceIgnored),
            "this bug exists only in the simulator: chaos plane --bug fence-ignored"
        );

        let seed = self.seed.unwrap_or_else(|| tests::random::seed() % 1_000_000_000);

        let faults = if self.faults.is_empty() {
            self.scenario.faults()
        } else {
            self.faults.clone()
        };

        let mut workloads = ChaosWorkload::all();

        let of_scenario = ALONE.iter().find(|(scenario, workload)| {
            self.scenario == *scenario || bug.is_some_and(|bug| bug.breaks().0 == *workload)
        });

        workloads.retain(|workload| match self.workloads.is_empty() {
            true => ALONE.iter().find(|(_, alone)| alone == workload) == of_scenario,
            false => self.workloads.contains(workload),
        });

        let mut plan = ChaosPlan {
            seed,
            servers,
            has_witness,
            agents,
            time_ms: time,
            workloads,
            bug,
            steps: Vec::new(),
        };

        plan.steps = if plan.is_in_turn() {
            in_turn(&faults, seed)
        } else {
            schedule(&faults, time, seed)
        };

        Ok(plan)
    }
}

fn read(plan: &Path) -> Result<ChaosPlan> {
    let text = access::text_file::read(plan)?;
    serde_json::from_str(&text).with_context(|| format!("{} is not the plan.json of a run", plan.display()))
}

impl FolderArgs {
    fn play(&self, plan: &ChaosPlan) -> Result<bool> {
        println!("seed {}", plan.seed);
        let run = suite::run::run(plan, self.upstream.as_deref(), &self.out);
        let (verdicts, summary) = run.with_context(|| format!("seed {}", plan.seed))?;

        println!(
            "{summary}\nseed {}; report: {}",
            plan.seed,
            self.out.join("report.html").display()
        );

        Ok(check::broken(&verdicts).is_empty())
    }

    fn shrink(&self, plan: ChaosPlan, tries: u8) -> Result<()> {
        let attempt = self.out.join("attempt");
        let smallest = self.out.join("smallest");
        let mut promise = None;

        let mut fails = |plan: &ChaosPlan| {
            for _ in 0..tries {
                let broken = match suite::run::run(plan, self.upstream.as_deref(), &attempt) {
                    Err(error) if error.is::<suite::run::NotExercised>() => Vec::new(),
                    run => check::broken(&run?.0),
                };

                let faults = plan.steps.len();
                let workloads = plan.workloads.len();

                println!(
                    "{faults} faults, {workloads} workloads, {} s: broken {broken:?}",
                    plan.time_ms / 1_000
                );

                promise = promise.or(broken.first().copied());

                if promise.is_some_and(|promise| broken.contains(&promise)) {
                    std::fs::create_dir_all(&smallest)?;

                    for file in std::fs::read_dir(&attempt)?.flatten() {
                        std::fs::rename(file.path(), smallest.join(file.file_name()))?;
                    }

                    return Ok(true);
                }
            }

            Ok(false)
        };

        ensure!(
            fails(&plan)?,
            "the plan did not fail in {tries} runs; raise --tries"
        );

        suite::shrink::shrink(plan, &mut fails)?;

        println!(
            "the smallest failing run: chaos replay {}",
            smallest.join("plan.json").display()
        );

        Ok(())
    }
}

fn simulate(seeds: &SeedArgs, bug: Option<ClusterBug>) -> bool {
    let mut passed = 0;
    let mut failed = 0;
    let mut checked = BTreeMap::<&str, u64>::new();

    let take = |run: crate::control_plane::ControlPlaneRun| {
        run.verdicts
            .iter()
            .for_each(|verdict| *checked.entry(verdict.promise).or_default() += verdict.checked);

        run.history
            .iter()
            .filter(|_| seeds.trace)
            .for_each(|entry| println!("{entry:?}"));

        if run.passed() {
            passed += 1;
        } else {
            failed += 1;

            println!(
                "seed {0} failed; again with: chaos plane --seeds {0}..{0} --trace",
                run.seed
            );

            println!("{}{}", report::violations(&run.verdicts), run.failures.join("\n"));
        }
    };

    crate::sim::each_seed(
        seeds.seeds.clone(),
        seeds.jobs,
        |seed| crate::control_plane::run(seed, bug),
        take,
    );

    checked
        .iter()
        .for_each(|(promise, count)| println!("{promise:<32}{count:>10} checked"));

    println!("{passed} passed, {failed} failed");
    failed == 0
}
