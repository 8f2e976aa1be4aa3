//! Compares two builds of kontiki. They take turns, so that the noise of the machine hits both.

use std::collections::BTreeMap;
use std::path::Path;

use crate::table::{Table, line, rounded};
use crate::{Options, cases};

const RUNS: usize = 5;
/// A row that is worse by more than this factor is listed at the end.
const WORSE_MAX: f64 = 1.1;

/// Prints the medians of the rows that both builds have.
pub async fn compare(options: &Options, old: &Path) -> anyhow::Result<()> {
    let old = Options { kontiki: old.to_owned(), turn: options.turn.other(), ..options.clone() };
    let run = async |build: &Options| {
        let mut table = Table::silent();
        let ended = cases::run(build, &mut table).await;
        build.turn.leave();
        ended.map(|()| table)
    };
    let mut rows = BTreeMap::<(String, usize), [Vec<f64>; 2]>::new();
    for _ in 0..RUNS {
        let tables = tokio::try_join!(run(&old), run(options))?;
        for (index, table) in <[Table; 2]>::from(tables).into_iter().enumerate() {
            table.values().for_each(|(row, value)| rows.entry(row).or_default()[index].push(value));
        }
    }
    line(format_args!("{:<34} {:>9} {:>9} {:>7}   range of the old", "", "old", "new", "factor"));
    let mut worse = Vec::new();
    for ((case, clients), mut values) in rows {
        values.iter_mut().for_each(|runs| runs.sort_by(f64::total_cmp));
        let [Some(&old), Some(&new)] = values.each_ref().map(|runs| runs.get(runs.len() / 2)) else {
            continue;
        };
        let name = if clients == 0 { case } else { format!("{case} {clients} cl.") };
        let [before, after, least, most] =
            [old, new, values[0][0], values[0][values[0].len() - 1]].map(rounded);
        line(format_args!("{name:<34} {before:>9} {after:>9} {:>7.2}   {least} to {most}", new / old));
        worse.extend((new > old * WORSE_MAX).then_some(name));
    }
    line(format_args!("{} rows are more than {WORSE_MAX} x the old: {}", worse.len(), worse.join(", ")));
    Ok(())
}
