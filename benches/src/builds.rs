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
    let builds = [Options { kontiki: old.to_owned(), ..options.clone() }, options.clone()];
    let mut rows = BTreeMap::<(String, usize), [Vec<f64>; 2]>::new();
    for _ in 0..RUNS {
        for (index, build) in builds.iter().enumerate() {
            let mut table = Table::silent();
            cases::run(build, &mut table).await?;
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
