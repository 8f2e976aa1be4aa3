//! Reads and writes tests.tsv: every conformance test of Kubernetes 1.36, what it needs, and whether it passes.
//! network.tsv has the same columns for the other tests of sig-network, beyond.tsv for the common ones of nodes, sig-apps and
//! sig-scheduling, preview.tsv for those of the gates of the preview, and rest.tsv for all that remain.

use std::fmt::Write as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result};

use crate::report::{TestOutcome, TestOutcomes};

/// The names of all tables.
pub const TABLES: [&str; 5] = ["tests", "network", "beyond", "preview", "rest"];

pub struct ListedTest {
    /// The requirements for the cluster: `api` only, existing `nodes`, running `pods`, or pods with `dual` stack.
    /// A test that needs `ipv4` cannot write or read an address of IPv6 with a port.
    pub needs: String,
    pub verdict: ExpectedResult,
    /// The full name that the suite prints.
    pub name: String,
}

/// The known result of a test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExpectedResult {
    Passes,
    /// The test fails for this reason.
    Fails(String),
}

impl ExpectedResult {
    /// Whether the test is run. A reason that begins with "not run" says that the test needs another kind of cluster.
    pub fn is_run(&self, with_failing: bool) -> bool {
        match self {
            Self::Passes => true,
            Self::Fails(why) => with_failing && !why.starts_with("not run"),
        }
    }
}

/// The text for [`ExpectedResult::Passes`] in the table.
const PASSES: &str = "passes";
/// The reason that `--update` writes for a test that no longer passes.
pub const NO_REASON: &str = "?";

fn path(table: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("upstream/conformance/{table}.tsv"))
}

/// Returns all rows in the order of the file.
pub fn read(table: &str) -> Result<Vec<ListedTest>> {
    let text = std::fs::read_to_string(path(table)).context("reading the table")?;

    text.lines()
        .filter(|line| !line.starts_with('#'))
        .map(parse)
        .collect()
}

/// Returns the rows of all tables that upstream demands of a node, each test once.
pub fn of_nodes() -> Result<Vec<ListedTest>> {
    let mut rows = Vec::new();

    for table in TABLES {
        rows.extend(read(table)?);
    }

    rows.retain(|row| row.name.contains("[NodeConformance]"));
    rows.sort_by(|one, other| one.name.cmp(&other.name));
    rows.dedup_by(|one, other| one.name == other.name);
    Ok(rows)
}

fn parse(line: &str) -> Result<ListedTest> {
    let mut columns = line.splitn(3, '\t');

    let mut column = || {
        columns
            .next()
            .with_context(|| format!("three columns in {line:?}"))
    };

    let needs = column()?;
    let verdict = column()?;
    let name = column()?;

    let verdict = if verdict == PASSES {
        ExpectedResult::Passes
    } else {
        ExpectedResult::Fails(verdict.to_owned())
    };

    Ok(ListedTest {
        needs: needs.to_owned(),
        verdict,
        name: name.to_owned(),
    })
}

/// Writes the results of a run into the table. The reasons of tests that still fail remain.
pub fn update(table: &str, rows: &mut [ListedTest], outcomes: &TestOutcomes) -> Result<()> {
    for row in rows.iter_mut() {
        match outcomes.get(&row.name).map(|(outcome, _)| outcome) {
            Some(TestOutcome::Passed) => row.verdict = ExpectedResult::Passes,
            Some(TestOutcome::Failed(_)) if row.verdict == ExpectedResult::Passes => {
                row.verdict = ExpectedResult::Fails(NO_REASON.to_owned());
            }
            Some(TestOutcome::Skipped(why)) if row.verdict == ExpectedResult::Passes => {
                let words: Vec<_> = why.split_whitespace().collect();
                row.verdict = ExpectedResult::Fails(format!("skips itself: {}", words.join(" ")));
            }
            _ => {}
        }
    }

    let mut text = "# needs\tpasses, or why not\tname\n".to_owned();

    for row in rows {
        let verdict = match &row.verdict {
            ExpectedResult::Passes => PASSES,
            ExpectedResult::Fails(why) => why,
        };

        writeln!(text, "{}\t{verdict}\t{}", row.needs, row.name)?;
    }

    std::fs::write(path(table), text).context("writing the table")
}
