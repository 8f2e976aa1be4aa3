//! Each behaviour of upstream in tests/ledger names a test that exists, or says why it has none.

use crate::advisories::exists;
use crate::{files, read, root, shown};

#[test]
fn ledger_rows_name_a_test_or_a_reason() {
    let tables = files(&root().join("tests/ledger"), &|file| {
        file.extension().is_some_and(|kind| kind == "tsv")
    });

    let mut wrong = Vec::new();

    for table in &tables {
        let text = read(table);

        if !text.starts_with("# Upstream: ") {
            wrong.push(format!("{} does not begin with upstream's package", shown(table)));
        }

        for (index, line) in text
            .lines()
            .enumerate()
            .filter(|(_, line)| !line.starts_with('#'))
        {
            wrong.extend(
                check(line)
                    .err()
                    .map(|why| format!("{}:{} {why}", shown(table), index + 1)),
            );
        }
    }

    assert!(!tables.is_empty() && wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn finds_ledger_rows_without_evidence() {
    let row = |state, evidence| check(&format!("A behaviour.\t{state}\t{evidence}")).is_ok();

    assert!(row(
        "present",
        "tests/tidy/ledger.rs finds_ledger_rows_without_evidence"
    ));

    assert!(row("different", "A reason."));
    assert!(!row("present", "tests/tidy/ledger.rs gone") && !row("untested", "tests/tidy/ledger.rs"));
    assert!(!row("missing", "") && !row("fixed", "A reason."));
}

fn check(row: &str) -> Result<(), String> {
    match *row.split('\t').collect::<Vec<_>>() {
        [_, "present", tests] => tests.split("; ").try_for_each(exists),
        [_, "different" | "inapplicable" | "missing", reason] if !reason.is_empty() => Ok(()),
        _ => Err("needs three columns, a known state, and a test or a reason".to_owned()),
    }
}
