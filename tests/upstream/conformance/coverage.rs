//! Checks that each test of upstream's suite has a row in a table, or matches a pattern of excluded.tsv.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use regex::RegexSet;

use crate::list;

/// Reasons and regular expressions for the tests that have no row.
const EXCLUDED: &str = include_str!("excluded.tsv");

/// The names of the suite that are not accounted for, and the rows that name no test.
pub fn gaps(suite: &BTreeSet<String>) -> Result<Vec<String>> {
    let mut listed = BTreeSet::new();

    for table in list::TABLES {
        listed.extend(list::read(table)?.into_iter().map(|row| row.name));
    }

    let excluded = excluded()?;
    let unlisted = suite.difference(&listed).filter(|name| !excluded.is_match(name));

    let unknown = listed
        .difference(suite)
        .map(|name| format!("not in the suite: {name}"));

    Ok(unlisted
        .map(|name| format!("in no table: {name}"))
        .chain(unknown)
        .collect())
}

fn excluded() -> Result<RegexSet> {
    let rows = EXCLUDED.lines().filter(|line| !line.starts_with('#'));

    let patterns = rows
        .map(|row| Some(row.split_once('\t')?.1))
        .collect::<Option<Vec<_>>>();

    RegexSet::new(patterns.context("excluded.tsv needs two columns")?).context("a pattern of excluded.tsv")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_needs_a_row_or_a_pattern() -> Result<()> {
        let mut suite = BTreeSet::new();

        for table in list::TABLES {
            suite.extend(list::read(table)?.into_iter().map(|row| row.name));
        }

        assert_eq!(gaps(&suite)?, Vec::<String>::new());
        let gone = suite.pop_first().context("a row")?;
        suite.extend(["[sig-windows] A works", "[sig-node] A works"].map(str::to_owned));

        let expected = [
            "in no table: [sig-node] A works".to_owned(),
            format!("not in the suite: {gone}"),
        ];

        assert_eq!(gaps(&suite)?, expected);
        Ok(())
    }

    #[test]
    fn each_row_passes_or_has_a_reason() -> Result<()> {
        for table in list::TABLES {
            for row in list::read(table)? {
                assert_ne!(
                    row.verdict,
                    list::ExpectedResult::Fails(list::NO_REASON.to_owned()),
                    "{}",
                    row.name
                );
            }
        }

        Ok(())
    }
}
