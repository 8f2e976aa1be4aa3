//! Compares two builds of kontiki. They take turns, so that the noise of the machine hits both.

use std::collections::BTreeMap;
use std::path::Path;

use crate::table::{ResultTable, line, median, rounded};
use crate::turn::BuildTurn;
use crate::{BenchArgs, cases};

/// A row that is worse by more than this factor is listed at the end.
const WORSE_MAX: f64 = 1.1;
/// A difference in the writes per operation from which the builds are said to do different work.
const WRITES_DIFFER: f64 = 0.2;

/// The results of one build in one row, run by run.
#[derive(Default)]
struct RunResults {
    values: Vec<f64>,
    writes: Vec<f64>,
}

/// Prints the medians of the rows that both builds have.
pub async fn compare(options: &BenchArgs, old: &Path) -> anyhow::Result<()> {
    let run = async |kontiki: &Path, turn: BuildTurn| {
        let mut table = ResultTable::silent();

        let build = BenchArgs {
            kontiki: kontiki.to_owned(),
            turn,
            ..options.clone()
        };

        let ended = cases::run(&build, &mut table).await;
        build.turn.end();
        ended.map(|()| table)
    };

    let mut rows = BTreeMap::<(String, usize), [RunResults; 2]>::new();

    for number in 0..options.runs.get() {
        eprintln!("run {} of {}", number + 1, options.runs);

        // Neither build is always the first.
        let mut turns = BuildTurn::pair();
        turns.rotate_left(number % 2);
        let [of_old, of_new] = turns;
        let tables = tokio::try_join!(run(old, of_old), run(&options.kontiki, of_new))?;

        for (index, table) in <[ResultTable; 2]>::from(tables).into_iter().enumerate() {
            for (row, value, writes) in table.values() {
                let runs = &mut rows.entry(row).or_default()[index];
                runs.values.push(value);
                runs.writes.extend(writes);
            }
        }
    }

    line(format_args!(
        "{:<60} {:>9} {:>9} {:>7}   in single runs",
        "", "old", "new", "factor"
    ));

    let mut worse = Vec::new();

    for ((case, clients), [old, new]) in rows {
        let Some((factor, text)) = compared(old, new) else {
            continue;
        };

        let name = if clients == 0 {
            case
        } else {
            format!("{case} {clients} cl.")
        };

        line(format_args!("{name:<60} {text}"));
        worse.extend((factor > WORSE_MAX).then_some(name));
    }

    line(format_args!(
        "{} rows are more than {WORSE_MAX} x the old: {}",
        worse.len(),
        worse.join(", ")
    ));

    Ok(())
}

/// The factor between the medians of a row, and its columns. `None` if a build lacks the row.
fn compared(old: RunResults, new: RunResults) -> Option<(f64, String)> {
    let factors = || old.values.iter().zip(&new.values).map(|(old, new)| new / old);
    let least = factors().reduce(f64::min)?;
    let most = factors().reduce(f64::max)?;

    let writes = match [old.writes, new.writes].map(|runs| (!runs.is_empty()).then(|| median(runs))) {
        [Some(old), Some(new)] if (new - old).abs() >= WRITES_DIFFER => {
            format!("   {new:.1} writes instead of {old:.1}")
        }
        _ => String::new(),
    };

    let [before, after] = [old.values, new.values].map(median);
    let factor = after / before;
    let [before, after] = [before, after].map(rounded);

    Some((
        factor,
        format!("{before:>9} {after:>9} {factor:>7.2}   {least:.2} to {most:.2}{writes}"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_shows_medians_and_further_writes() {
        let old = RunResults {
            values: vec![2.0, 9.0, 1.0],
            writes: vec![1.0; 3],
        };

        let new = RunResults {
            values: vec![3.0, 9.0, 2.0],
            writes: vec![3.0; 3],
        };

        let text = "     2.00      3.00    1.50   1.00 to 2.00   3.0 writes instead of 1.0";
        assert_eq!(compared(old, new), Some((1.5, text.to_owned())));

        assert_eq!(
            compared(
                RunResults::default(),
                RunResults {
                    values: vec![1.0],
                    writes: Vec::new()
                }
            ),
            None
        );
    }
}
