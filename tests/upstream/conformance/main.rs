//! Runs upstream's conformance suite on this cluster: `cargo run -p tests --bin conformance`.
//!
//! The programs of the suite (e2e.test, ginkgo, kubectl, agnhost) come from the folder in the variable `UPSTREAM`. They
//! are part of a Kubernetes release. tests.tsv lists the tests that must pass and the reason of each test that does not.
//! The run fails if a result differs from its row, in either direction, if the tests have left something on the node,
//! or if the deleted cluster has left something on the machine.

mod coverage;
mod leftovers;
mod list;
mod node;
mod report;
mod submission;
mod suite;

use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};

use anyhow::{Context as _, Result};
use clap::Parser;
use regex::Regex;
use tests::cluster::DevServer;
use tests::local::LocalCluster;
use tests::meter::{self, CpuMeter};
use tests::upstream::{self, UpstreamControlPlane};

use list::{ExpectedResult, ListedTest};
use node::ConformanceCluster;
use report::{TestOutcome, TestOutcomes};
use suite::Suite;

/// Number of tests whose durations are printed.
const SLOWEST: usize = 15;
/// The tests with the label NodeConformance whose containers are privileged.
const PRIVILEGED: [&str; 2] = ["HostPath should support r/w", "HostPath should support subPath"];
/// The bit of CAP_SYS_RESOURCE, which the root of a container or a sandbox often lacks.
const SYS_RESOURCE: u64 = 1 << 24;

/// Run upstream's conformance tests and compare the results with tests.tsv.
#[derive(Parser)]
struct Options {
    /// Run the tests of network.tsv instead, on three nodes with these address families: ipv4, ipv6 or dual.
    #[arg(long, value_name = "FAMILY")]
    network: Option<String>,
    /// Run the tests of beyond.tsv instead: those of nodes, workloads and scheduling outside conformance.
    #[arg(long, conflicts_with = "network")]
    beyond: bool,
    /// Run the tests of rest.tsv instead: all that are in no other table, among them storage and devices. They need
    /// containerd 2 in PATH.
    #[arg(long, conflicts_with_all = ["network", "beyond"])]
    rest: bool,
    /// Run the tests of preview.tsv instead, on a cluster with the setting `preview`. They need containerd 2 in PATH.
    #[arg(long, conflicts_with_all = ["network", "beyond", "rest"])]
    preview: bool,
    /// Run the tests of all tables that have the label NodeConformance instead, on nodes with CRI-O. The folder contains crio,
    /// pinns, conmon and runc.
    #[arg(
        long,
        value_name = "FOLDER",
        conflicts_with_all = ["network", "beyond", "rest", "preview", "needs", "kubeconfig", "update"]
    )]
    cri_o: Option<PathBuf>,
    /// Number of servers; 3 by default, and 1 with --network.
    #[arg(long)]
    servers: Option<u8>,
    /// Number of further nodes.
    #[arg(long, default_value_t = 2)]
    agents: u8,
    /// Run only the tests with these requirements: api, nodes or pods. Tests that need only the API run without a node.
    #[arg(long)]
    needs: Option<String>,
    /// Run only tests whose name matches this regular expression.
    #[arg(long)]
    only: Option<Regex>,
    /// Skip tests whose name matches this regular expression.
    #[arg(long)]
    skip: Option<Regex>,
    /// Also run tests that are known to fail.
    #[arg(long)]
    all: bool,
    /// Number of parallel tests. Serial tests run alone afterwards.
    #[arg(long, default_value_t = 30)]
    procs: usize,
    /// Number of runs on the same cluster.
    #[arg(long, default_value_t = 1)]
    runs: usize,
    /// Use a running cluster instead of a new one.
    #[arg(long)]
    kubeconfig: Option<PathBuf>,
    /// Also run the tests on upstream's control plane, and print the times of both.
    #[arg(long)]
    beside: bool,
    /// Write the results of this run into the table.
    #[arg(long)]
    update: bool,
    /// The folder for the output of the suite and the files of a submission; `conformance` in cargo's target folder by default.
    #[arg(long)]
    output: Option<PathBuf>,
}

fn main() -> Result<ExitCode> {
    let mut options = Options::parse();

    let Some(binaries) = upstream::folder() else {
        println!(
            "skipped: the variable UPSTREAM must name a folder with e2e.test, ginkgo, kubectl and agnhost"
        );

        return Ok(ExitCode::SUCCESS);
    };

    let binaries = std::path::absolute(binaries)?;

    if options.needs.is_none()
        && let Some(reason) = LocalCluster::unfit()
    {
        if options.cri_o.is_some() {
            println!("skipped: the tests with CRI-O need a node: {reason}");
            return Ok(ExitCode::SUCCESS);
        }

        println!("only tests that need no node: {reason}");
        options.needs = Some("api".to_owned());
    }

    let table = match (&options.network, options.beyond) {
        (Some(_), _) => "network",
        (None, true) => "beyond",
        (None, false) if options.rest => "rest",
        (None, false) if options.preview => "preview",
        (None, false) => "tests",
    };

    let rows = match options.cri_o {
        Some(_) => tests_for_cri_o()?,
        None => list::read(table)?,
    };

    let chosen: Vec<&ListedTest> = rows.iter().filter(|row| is_chosen(&options, row)).collect();

    let output = match &options.output {
        Some(folder) => std::path::absolute(folder)?,
        None => std::env::current_exe()?
            .ancestors()
            .nth(2)
            .context("the target folder")?
            .join("conformance"),
    };

    let mut wrong = 0;
    let outcomes = run(&options, &binaries, &output, &chosen, &mut wrong)?;

    if options.update {
        // Another run may have changed the table meanwhile.
        list::update(table, &mut list::read(table)?, &outcomes)?;
        return Ok(ExitCode::SUCCESS);
    }

    println!(
        "{} passed, {wrong} differ from what is expected",
        passed(&outcomes)
    );

    let is_complete = table == "tests" && options.cri_o.is_none() && passed(&outcomes) == rows.len();

    if is_complete && wrong == 0 && options.kubeconfig.is_none() {
        let folder = submission::write(&output, &run_name(options.runs), options.hosts())?;
        println!("the files of a submission are in {}", folder.display());
    }

    Ok(if wrong == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

impl Options {
    /// The numbers of servers and of further nodes.
    fn hosts(&self) -> (u8, u8) {
        (
            self.servers.unwrap_or(if self.network.is_some() { 1 } else { 3 }),
            self.agents,
        )
    }
}

/// CRI-O gives a privileged container every capability of the kernel, and cannot create it if root lacks one.
fn tests_for_cri_o() -> Result<Vec<ListedTest>> {
    let mut rows = list::of_nodes()?;
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("CapBnd:"));
    let capabilities = u64::from_str_radix(line.context("the capabilities of this process")?.trim(), 16)?;

    if capabilities & SYS_RESOURCE == 0 {
        println!("skipped: {PRIVILEGED:?}, because root lacks CAP_SYS_RESOURCE");
        rows.retain(|row| !PRIVILEGED.iter().any(|name| row.name.contains(name)));
    }

    Ok(rows)
}

fn run_name(number: usize) -> String {
    format!("kontiki-{}", number.max(1))
}

fn is_chosen(options: &Options, row: &ListedTest) -> bool {
    options.needs.as_ref().is_none_or(|needs| *needs == row.needs)
        && (row.needs != "dual" || options.network.as_deref() == Some("dual"))
        && (row.needs != "ipv4" || options.network.as_deref() != Some("ipv6"))
        && row.verdict.is_run(options.all)
        && options.only.as_ref().is_none_or(|name| name.is_match(&row.name))
        && !options.skip.as_ref().is_some_and(|name| name.is_match(&row.name))
}

/// Runs the tests and counts in `wrong` what differs from the table. Returns the results of the last run.
fn run(
    options: &Options,
    binaries: &Path,
    output: &Path,
    chosen: &[&ListedTest],
    wrong: &mut usize,
) -> Result<TestOutcomes> {
    let mut suite = Suite {
        binaries,
        procs: options.procs,
        nodes: 2,
        output,
        network: None,
    };

    if options.rest {
        let gaps = coverage::gaps(&suite.names()?)?;

        anyhow::ensure!(
            gaps.is_empty(),
            "the tables differ from the suite:\n{}",
            gaps.join("\n")
        );
    }

    if let Some(kubeconfig) = &options.kubeconfig {
        return repeated(options, &suite, (kubeconfig, &[]), chosen, None, wrong);
    }

    if options.needs.as_deref() != Some("api") {
        let node = ConformanceCluster::create(
            binaries,
            options.hosts(),
            options.network.as_deref(),
            options.rest,
            options.cri_o.as_deref(),
        )?;

        if options.beyond {
            node.add_zones(binaries)?;
            node.shrink_claims(binaries)?;
        }

        if options.preview {
            node.set("preview=1.37")?;
        }

        suite.network = Some(node.network());
        suite.nodes = node.hosts().len();

        let outcomes = repeated(
            options,
            &suite,
            (&node.kubeconfig, &node.pids()?),
            chosen,
            Some(&node),
            wrong,
        )?;

        for left in node.delete()? {
            println!("left after the deletion of the cluster: {left}");
            *wrong += 1;
        }

        return Ok(outcomes);
    }

    std::fs::create_dir_all(output)?;
    let log = std::fs::File::create(output.join("kontiki.log")).context("kontiki's log")?;
    let dev = DevServer::logging(&[], Stdio::from(log))?;

    let outcomes = repeated(
        options,
        &suite,
        (&dev.kubeconfig, &[dev.pid()]),
        chosen,
        None,
        wrong,
    )?;

    if options.beside {
        let peer = UpstreamControlPlane::start(binaries)?;
        let pids = peer.processes();

        let theirs = measured("upstream", &pids, || {
            suite.run(&peer.kubeconfig, chosen, "upstream")
        })?;

        println!("upstream: {} of {} pass", passed(&theirs), chosen.len());
    }

    Ok(outcomes)
}

fn repeated(
    options: &Options,
    suite: &Suite<'_>,
    (kubeconfig, pids): (&Path, &[u32]),
    chosen: &[&ListedTest],
    node: Option<&ConformanceCluster>,
    wrong: &mut usize,
) -> Result<TestOutcomes> {
    let mut outcomes = TestOutcomes::new();

    for number in 1..=options.runs.max(1) {
        if let Some(node) = node.filter(|_| options.rest) {
            node.add_snapshots(suite.binaries)?;
        }

        outcomes = measured("kontiki", pids, || {
            suite.run(kubeconfig, chosen, &run_name(number))
        })?;

        println!("run {number}: {} of {} pass", passed(&outcomes), chosen.len());
        *wrong += compare(chosen, &outcomes);
        print_slowest(&outcomes);

        if let Some(node) = node.filter(|_| options.rest) {
            node.remove_snapshots(suite.binaries)?;
        }

        let left = node.map(|node| leftovers::find(node, &suite.binaries.join("kubectl")));

        for left in left.transpose()?.into_iter().flatten() {
            println!("left on the node after run {number}: {left}");
            *wrong += 1;
        }
    }

    Ok(outcomes)
}

/// Runs the suite and prints the elapsed time, and the CPU time of the machine and of the processes in `pids`.
fn measured<T>(who: &str, pids: &[u32], run: impl FnOnce() -> Result<T>) -> Result<T> {
    let meter = CpuMeter::start(pids)?;
    let before = meter::machine_cpu()?;
    let result = run()?;
    let reading = meter.read()?;
    let wall = reading.wall.as_secs_f64();
    let all = meter::machine_cpu()?.saturating_sub(before).as_secs();
    let own = reading.cpu_ms / 1000.0;
    println!("{wall:.0} s, {all} s of CPU on the machine, {own:.1} s of them in the processes of {who}");
    Ok(result)
}

fn passed(outcomes: &TestOutcomes) -> usize {
    outcomes
        .values()
        .filter(|(outcome, _)| *outcome == TestOutcome::Passed)
        .count()
}

/// A test that takes long usually waits for something that should not happen.
fn print_slowest(outcomes: &TestOutcomes) {
    let mut times: Vec<_> = outcomes
        .iter()
        .map(|(name, (_, took))| (took.as_secs(), name))
        .collect();

    times.sort_unstable_by(|one, other| other.cmp(one));

    for (seconds, name) in times.into_iter().take(SLOWEST) {
        println!("{seconds:>5} s  {name}");
    }
}

/// Prints and counts the tests whose result differs from their row.
fn compare(chosen: &[&ListedTest], outcomes: &TestOutcomes) -> usize {
    let mut wrong = 0;

    for row in chosen {
        let (line, is_wrong) = match (outcomes.get(&row.name).map(|(outcome, _)| outcome), &row.verdict) {
            (Some(TestOutcome::Passed), ExpectedResult::Passes) => continue,
            (Some(TestOutcome::Passed), ExpectedResult::Fails(_)) => ("passes now".to_owned(), true),
            (Some(TestOutcome::Failed(why)), ExpectedResult::Passes) => (format!("FAILED {why}"), true),
            (Some(TestOutcome::Failed(why)), ExpectedResult::Fails(_)) => (format!("failed {why}"), false),
            (Some(TestOutcome::Skipped(why)), ExpectedResult::Passes) => (format!("SKIPPED {why}"), true),
            (Some(TestOutcome::Skipped(_)), ExpectedResult::Fails(_)) => continue,
            (None, ExpectedResult::Passes) => ("did not run".to_owned(), true),
            (None, ExpectedResult::Fails(_)) => ("did not run".to_owned(), false),
        };

        wrong += usize::from(is_wrong);
        println!("{}\n    {line}", row.name);
    }

    wrong
}
