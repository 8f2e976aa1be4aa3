//! Reads ginkgo's JSON report: the result of each test, with the message of a failure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde::Deserialize;

/// Number of characters of a failure message that are shown.
const SHOWN: usize = 600;

/// The results by the full names of the tests.
pub type TestOutcomes = BTreeMap<String, (TestOutcome, Duration)>;

/// The result of a test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TestOutcome {
    Passed,
    /// With the message of the suite.
    Failed(String),
    /// The test began and found that it does not apply, with its message.
    Skipped(String),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Run {
    spec_reports: Vec<Spec>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Spec {
    #[serde(default)]
    container_hierarchy_texts: Option<Vec<String>>,
    leaf_node_type: String,
    leaf_node_text: String,
    state: String,
    /// In nanoseconds.
    #[serde(default)]
    run_time: u64,
    #[serde(default)]
    failure: Option<Failure>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Failure {
    message: String,
}

/// Reads the result of each test and its duration.
pub fn read(path: &Path) -> Result<TestOutcomes> {
    let text = std::fs::read(path).context("ginkgo's report")?;
    parse(&text)
}

/// Reads the names of all tests, also of the skipped ones.
pub fn names(path: &Path) -> Result<BTreeSet<String>> {
    let text = std::fs::read(path).context("ginkgo's report")?;
    Ok(specs(&text)?.map(|spec| spec.name()).collect())
}

fn parse(text: &[u8]) -> Result<TestOutcomes> {
    Ok(specs(text)?.filter_map(outcome).collect())
}

fn specs(text: &[u8]) -> Result<impl Iterator<Item = Spec>> {
    let runs: Vec<Run> = serde_json::from_slice(text).context("ginkgo's report")?;

    Ok(runs
        .into_iter()
        .flat_map(|run| run.spec_reports)
        .filter(|spec| spec.leaf_node_type == "It"))
}

impl Spec {
    fn name(&self) -> String {
        let parts = self
            .container_hierarchy_texts
            .iter()
            .flatten()
            .chain([&self.leaf_node_text]);

        parts.map(String::as_str).collect::<Vec<_>>().join(" ")
    }
}

fn outcome(spec: Spec) -> Option<(String, (TestOutcome, Duration))> {
    let name = spec.name();

    let outcome = match spec.state.as_str() {
        "pending" => return None,
        // A test that was not selected has no message.
        "skipped" => TestOutcome::Skipped(spec.failure?.message),
        "passed" => TestOutcome::Passed,
        state => {
            let message = spec.failure.map(|failure| failure.message).unwrap_or_default();
            let short: String = message.chars().take(SHOWN).collect();
            TestOutcome::Failed(format!("{state}: {short}"))
        }
    };

    Some((name, (outcome, Duration::from_nanos(spec.run_time))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_that_was_not_selected_has_no_outcome() {
        let text = br#"[{"SpecReports": [
            {"ContainerHierarchyTexts": ["[sig-a] A"], "LeafNodeType": "It", "LeafNodeText": "works", "State": "passed",
             "RunTime": 2000000000},
            {"ContainerHierarchyTexts": ["[sig-a] A"], "LeafNodeType": "It", "LeafNodeText": "waits", "State": "skipped"},
            {"ContainerHierarchyTexts": ["[sig-a] A"], "LeafNodeType": "It", "LeafNodeText": "breaks", "State": "failed",
             "Failure": {"Message": "expected 1"}},
            {"ContainerHierarchyTexts": ["[sig-a] A"], "LeafNodeType": "It", "LeafNodeText": "leaves", "State": "skipped",
             "Failure": {"Message": "no cloud"}},
            {"ContainerHierarchyTexts": null, "LeafNodeType": "BeforeSuite", "LeafNodeText": "", "State": "passed"}]}]"#;

        let outcomes = parse(text).expect("a report");

        let expected = [
            (
                "[sig-a] A breaks".to_owned(),
                (
                    TestOutcome::Failed("failed: expected 1".to_owned()),
                    Duration::ZERO,
                ),
            ),
            (
                "[sig-a] A leaves".to_owned(),
                (TestOutcome::Skipped("no cloud".to_owned()), Duration::ZERO),
            ),
            (
                "[sig-a] A works".to_owned(),
                (TestOutcome::Passed, Duration::from_secs(2)),
            ),
        ];

        assert_eq!(outcomes.into_iter().collect::<Vec<_>>(), expected);
    }
}
