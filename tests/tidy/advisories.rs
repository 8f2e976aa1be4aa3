//! Each advisory in `advisories.tsv` names a test that exists, or gives a reason. The header of the table describes its columns.

use std::collections::BTreeSet;

use crate::{read, root};

const SOURCES: [&str; 6] = ["feed", "issue", "record", "mention", "audit-2019", "audit-2022"];

#[test]
fn advisories_name_a_test_or_a_reason() {
    let text = read(&root().join("tests/tidy/advisories.tsv"));
    let mut known = BTreeSet::new();
    let mut wrong = Vec::new();

    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let row: Vec<&str> = line.split('\t').collect();

        let result = if known.insert(row[0]) {
            check(&row)
        } else {
            Err("is repeated".to_owned())
        };

        wrong.extend(result.err().map(|why| format!("{} {why}", row[0])));
    }

    assert!(!known.is_empty() && wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn finds_rows_without_evidence() {
    let row = |state, evidence| check(&["CVE-1", "feed", "a fault", state, evidence]).is_ok();

    assert!(row(
        "tested",
        "tests/tidy/advisories.rs finds_rows_without_evidence"
    ));

    assert!(
        !row("tested", "tests/tidy/advisories.rs check"),
        "a function that is no test"
    );

    assert!(!row("tested", "tests/tidy/gone.rs finds_rows_without_evidence"));
    assert!(!row("absent", "") && !row("fixed", "a reason"));
}

fn check(row: &[&str]) -> Result<(), String> {
    match *row {
        [_, source, ..] if !SOURCES.contains(&source) => Err(format!("has the unknown source {source}")),
        [_, _, _, "tested", tests] => tests.split("; ").try_for_each(exists),
        [_, _, _, "absent" | "shared" | "untested", reason] if !reason.is_empty() => Ok(()),
        _ => Err("needs five columns, a known state, and a test or a reason".to_owned()),
    }
}

/// A test is a file and a name: that of a test function in Rust, and otherwise a text in the file.
pub(super) fn exists(test: &str) -> Result<(), String> {
    let (file, name) = test
        .split_once(' ')
        .ok_or_else(|| format!("names no test in {test}"))?;

    let text = std::fs::read_to_string(root().join(file)).unwrap_or_default();

    let is_test = |(before, _): (&str, &str)| {
        before
            .rsplit("\n\n")
            .next()
            .is_some_and(|head| head.contains("test"))
    };

    let found = match file.ends_with(".rs") {
        true => text.split_once(&format!("fn {name}(")).is_some_and(is_test),
        false => text.contains(name),
    };

    if found {
        Ok(())
    } else {
        Err(format!("names a test that does not exist: {test}"))
    }
}
