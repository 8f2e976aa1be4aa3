//! Every row of docs/operate/troubleshooting.md is provoked, or has a reason why it is not. troubles.tsv says which.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Result;

fn read(path: &str) -> Result<String> {
    Ok(std::fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR")).join(path),
    )?)
}

/// The first cells of all tables, without their headers.
fn rows(page: &str) -> BTreeSet<&str> {
    let lines: Vec<&str> = page.lines().map(str::trim).chain([""]).collect();

    let rows = lines
        .windows(2)
        .filter(|pair| !pair.iter().any(|line| line.starts_with("|---")));

    rows.filter_map(|pair| Some(pair[0].strip_prefix("| ")?.split_once(" |")?.0))
        .collect()
}

#[test]
fn every_row_has_a_provocation_or_a_reason() -> Result<()> {
    let page = read("../docs/operate/troubleshooting.md")?;
    let catalog = read("../docs/reference/findings.md")?;
    let table = read("nodes/scenarios/troubles.tsv")?;
    let script = read("nodes/scenarios/troubles.sh")?;
    let faults = read("../chaos/suite/src/nemesis/diagnosis.rs")?.to_lowercase();
    let script = script.replace("\\\n", " ");

    let played: BTreeSet<&str> = script
        .lines()
        .filter_map(|line| line.strip_prefix("together "))
        .flat_map(str::split_whitespace)
        .collect();

    let mut listed = BTreeSet::new();

    for line in table.lines().filter(|line| !line.starts_with('#')) {
        let cells: Vec<&str> = line.split('\t').collect();

        let is_valid = match cells[1..] {
            ["-", reason] => reason.ends_with('.'),
            ["chaos", fault] => faults.contains(&format!("fault::{} =>", fault.replace('-', ""))),
            [provocation, name, _, ..] => {
                played.contains(provocation) && catalog.contains(&format!("| `{name}` |"))
            }
            _ => false,
        };

        assert!(
            is_valid,
            "troubles.tsv names no reason, fault, or provocation with a finding: {line}"
        );

        listed.extend(Some(cells[0]).filter(|row| !row.starts_with('(')));
    }

    let rows = rows(&page);
    let differing: Vec<_> = rows.symmetric_difference(&listed).collect();

    assert!(
        differing.is_empty(),
        "only one of troubleshooting.md and troubles.tsv has the rows {differing:?}"
    );

    Ok(())
}

/// `./x test full nodes` runs it. It takes about ten minutes.
#[test]
fn every_server_names_each_trouble_until_its_repair() -> Result<()> {
    if std::env::var_os("KONTIKI_FULL").is_none_or(|value| value.is_empty()) {
        skipped::report!("KONTIKI_FULL is not set");
        return Ok(());
    }

    super::play_in("ipv4", "troubles", (3, 1))
}
