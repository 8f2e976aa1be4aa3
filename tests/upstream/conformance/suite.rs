//! Starts the suite: ginkgo runs e2e.test, first the parallel tests and then, one at a time, the serial ones.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};

use crate::list::ListedTest;
use crate::report::{self, TestOutcomes};

/// The longest duration of a run, in ginkgo's format. After it, the suite reports the interrupted tests.
const TIMEOUT: &str = "6h";
/// Number of names in one argument, whose length the kernel limits.
const NAMES_PER_FOCUS: usize = 200;
/// The output of ginkgo, in the folder of a run.
pub const LOG: &str = "e2e.log";
/// Options for every cluster: the suite collects no logs from nodes and does not wait for system pods.
const OPTIONS: &[&str] = &["--provider=skeleton", "--minStartupPods=-1", "--disable-log-dump"];
/// Options with which the suite does not wait for nodes.
const WITHOUT_NODES: &[&str] = &["--allowed-not-ready-nodes=-1"];

/// The programs and settings of the suite.
pub struct Suite<'a> {
    /// The folder with e2e.test, ginkgo and kubectl.
    pub binaries: &'a Path,
    /// Number of parallel tests.
    pub procs: usize,
    /// Number of nodes. Without it, all but one of the parallel processes skip the tests that need several.
    pub nodes: usize,
    /// The folder for the output.
    pub output: &'a Path,
    /// The network namespace of the node, if the cluster has one.
    pub network: Option<PathBuf>,
}

impl Suite<'_> {
    /// Runs tests on a cluster and returns their results. `name` is the folder for the files of this run.
    pub fn run(&self, kubeconfig: &Path, rows: &[&ListedTest], name: &str) -> Result<TestOutcomes> {
        anyhow::ensure!(!rows.is_empty(), "the options select no test");
        let folder = self.output.join(name);

        // The report of an earlier run must not count if ginkgo fails to write one.
        let _ = std::fs::remove_dir_all(&folder);
        std::fs::create_dir_all(&folder)?;
        let log = File::create(folder.join(LOG))?;
        let mut ginkgo = self.ginkgo();

        ginkgo
            .args([format!("--procs={}", self.procs), format!("--timeout={TIMEOUT}")])
            .args([
                "--keep-going",
                "-v",
                "--no-color",
                "--silence-skips",
                "--json-report=report.json",
            ])
            .arg(format!("--output-dir={}", folder.display()))
            .args(rows.chunks(NAMES_PER_FOCUS).map(focus))
            .arg(self.binaries.join("e2e.test"))
            .arg("--")
            .args(OPTIONS)
            .arg(format!("--report-dir={}", folder.display()))
            .arg(format!("--num-nodes={}", self.nodes))
            .args(if self.network.is_none() {
                WITHOUT_NODES
            } else {
                &[]
            })
            .arg(format!("--kubeconfig={}", kubeconfig.display()))
            .arg(format!(
                "--kubectl-path={}",
                self.binaries.join("kubectl").display()
            ));

        // The exit status only says that some test has failed; the report says which.
        ginkgo
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .status()
            .context("ginkgo starts")?;

        report::read(&folder.join("report.json"))
            .with_context(|| format!("the suite's output is in {}", folder.display()))
    }

    /// The names of all tests of the suite.
    pub fn names(&self) -> Result<BTreeSet<String>> {
        let folder = tempfile::tempdir()?;
        let report = folder.path().join("report.json");
        let mut list = Command::new(self.binaries.join("e2e.test"));

        list.args(OPTIONS)
            .arg("--ginkgo.dry-run")
            .arg(format!("--ginkgo.json-report={}", report.display()));

        list.stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()
            .context("e2e.test starts")?;

        report::names(&report)
    }

    fn ginkgo(&self) -> Command {
        let program = self.binaries.join("ginkgo");

        let Some(network) = &self.network else {
            return Command::new(program);
        };

        let mut enter = Command::new("nsenter");
        enter.arg(format!("--net={}", network.display())).arg(program);
        enter
    }
}

/// The option that selects these tests. Ginkgo puts the name of the suite in front of theirs, and leaves out the space of a
/// container without a name.
fn focus(rows: &[&ListedTest]) -> String {
    let names: Vec<String> = rows
        .iter()
        .map(|row| regex::escape(&row.name).replace("  ", " +"))
        .collect();

    format!("--focus=^Kubernetes e2e suite (?:{})$", names.join("|"))
}
