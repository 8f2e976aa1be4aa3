//! The table of results: prints a row as soon as it is measured, with upstream's result and the target beside it.

use std::collections::BTreeMap;
use std::io::Write as _;

use crate::load::{LoadResult, percentile};
use crate::reference;

/// A row whose result exceeds the target by more than this factor is listed at the end.
const MISS_FACTOR: f64 = 3.0;

/// Prints rows, or keeps them for comparison with those of another table.
pub struct ResultTable {
    missed: Vec<String>,
    failed: usize,
    /// The results by case and number of clients.
    measured: BTreeMap<(String, usize), FormattedRow>,
    /// Upstream's results from this run. `None` in the table that collects them.
    peer: Option<BTreeMap<(String, usize), FormattedRow>>,
}

/// The results of a row as they are printed.
#[derive(Debug, Clone, Default)]
struct FormattedRow {
    /// The value before it was rounded.
    exact: f64,
    /// Number of writes to the store per operation, where it was counted.
    writes: Option<f64>,
    value: String,
    rate: String,
    delay: String,
}

impl ResultTable {
    /// Creates a table that keeps its rows for [`ResultTable::beside`].
    pub fn silent() -> Self {
        Self {
            missed: Vec::new(),
            failed: 0,
            measured: BTreeMap::new(),
            peer: None,
        }
    }

    /// Prints the heading. Each row is compared with the row of the same name in `peer`, or else with the recorded
    /// result.
    pub fn beside(peer: Self) -> Self {
        line(format_args!(
            "{:<26} {:>7}  {:>11} {:>9} {:>10} {:>6}  {:>8} {:>8}  {:>12} {:>10}",
            "",
            "",
            "measured",
            "upstream",
            "better by",
            "target",
            "ops/s",
            "upstream",
            "p50/p99 ms",
            "upstream"
        ));

        Self {
            peer: Some(peer.measured),
            ..Self::silent()
        }
    }

    /// The values of a silent table and their numbers of writes, by case and number of clients.
    pub fn values(self) -> impl Iterator<Item = ((String, usize), f64, Option<f64>)> {
        self.measured
            .into_iter()
            .map(|(row, shown)| (row, shown.exact, shown.writes))
    }

    /// Adds to a silent table the CPU time in ms and the number of writes that follow from one create.
    pub fn with_writes(&mut self, name: &str, create: f64, writes: f64) {
        self.row(
            name,
            0,
            create,
            "ms",
            FormattedRow {
                writes: Some(writes),
                ..FormattedRow::default()
            },
        );
    }

    /// Adds a single value.
    pub fn value(&mut self, case: &str, value: f64, unit: &str) {
        self.row(case, 0, value, unit, FormattedRow::default());
    }

    /// Adds the resident memory of processes, and its allocated and mapped parts.
    pub fn memory(&mut self, case: &str, pids: &[u32]) -> anyhow::Result<()> {
        let resident = ::tests::meter::rss_mb(pids)?;
        let mapped = ::tests::meter::mapped_mb(pids)?;

        for (part, value) in [
            ("", resident),
            ("_allocated", resident - mapped),
            ("_mapped", mapped),
        ] {
            self.value(&format!("{case}{part}"), value, "MB");
        }

        Ok(())
    }

    /// Adds the result of a load: the CPU time in ms per operation.
    pub fn load(&mut self, case: &str, clients: usize, outcome: &LoadResult, operations: usize) {
        let count = f64::from(u32::try_from(operations).unwrap_or(u32::MAX));
        let rate = count / outcome.reading.wall.as_secs_f64();
        let [p50, p99] = [50, 99].map(|percent| percentile(&outcome.delays, percent).as_secs_f64() * 1e3);

        let rate = if rate < 100.0 {
            format!("{rate:.1}")
        } else {
            format!("{rate:.0}")
        };

        let delay = format!("{}/{}", rounded(p50), rounded(p99));

        self.row(
            case,
            clients,
            outcome.reading.cpu_ms / count,
            "ms",
            FormattedRow {
                rate,
                delay,
                ..FormattedRow::default()
            },
        );
    }

    /// Adds the CPU time in ms of one create and one read of an object of a kind.
    pub fn kind(&mut self, name: &str, create: f64, read: Option<f64>) {
        let [create, read] = [Some(create), read].map(|value| value.map(rounded).unwrap_or_default());
        let key = (name.to_owned(), 0);

        let shown = FormattedRow {
            value: create.clone(),
            delay: read.clone(),
            ..FormattedRow::default()
        };

        let Some(peer) = &self.peer else {
            self.measured.insert(key, shown);
            return;
        };

        let FormattedRow { value, delay, .. } = peer.get(&key).cloned().unwrap_or_default();

        line(format_args!(
            "{name:<60} create {create:>8} ms {value:>8}   get {read:>8} ms {delay:>8}"
        ));
    }

    /// Reports a case that cannot run on this host.
    pub fn skipped(&mut self, case: &str, why: &str) {
        line(format_args!("{case:<26} skipped: {why}"));
    }

    /// Reports a case that failed.
    pub fn failed(&mut self, case: &str, error: &anyhow::Error) {
        self.failed += 1;
        let whose = if self.peer.is_none() { "beside: " } else { "" };
        line(format_args!("{whose}{case:<26} FAILED: {error:#}"));
    }

    /// Adds a remark to the previous row.
    pub fn note(&mut self, text: &str) {
        if self.peer.is_some() {
            line(format_args!("{:<26} {text}", ""));
        }
    }

    /// Lists the results that are far from their target. Fails only if a case has failed.
    pub fn finish(self) -> anyhow::Result<()> {
        if !self.missed.is_empty() {
            line(format_args!(
                "more than {MISS_FACTOR} x the target: {}",
                self.missed.join(", ")
            ));
        }

        anyhow::ensure!(self.failed == 0, "{} cases failed", self.failed);
        Ok(())
    }

    fn row(&mut self, case: &str, clients: usize, value: f64, unit: &str, shown: FormattedRow) {
        let key = (case.to_owned(), clients);

        let Some(peer) = &self.peer else {
            self.measured.insert(
                key,
                FormattedRow {
                    exact: value,
                    value: rounded(value),
                    ..shown
                },
            );

            return;
        };

        let (recorded, aim) = reference::of(case, clients);
        let recorded = || recorded.map(|[value, rate, delay]| [value, rate, delay].map(str::to_owned));

        let measured = peer
            .get(&key)
            .map(|row| [row.value.clone(), row.rate.clone(), row.delay.clone()]);

        let [other, rate, delay] = measured.or_else(recorded).unwrap_or_default();

        let who = if clients == 0 {
            String::new()
        } else {
            format!("{clients} cl.")
        };

        let aimed = aim.map(|aim| aim.to_string()).unwrap_or_default();

        line(format_args!(
            "{case:<26} {who:>7}  {:>8} {unit:<2} {other:>9} {:>10} {aimed:>6}  {:>8} {rate:>8}  {:>12} {delay:>10}",
            rounded(value),
            better(&other, value),
            shown.rate,
            shown.delay,
        ));

        if aim.is_some_and(|aim| value > MISS_FACTOR * aim) {
            self.missed.push(format!("{case} {who}").trim().to_owned());
        }
    }
}

/// Upstream's value divided by ours. For a range, the lower end is used.
fn better(upstream: &str, value: f64) -> String {
    let lower = upstream
        .split('-')
        .next()
        .and_then(|text| text.parse::<f64>().ok());

    lower
        .filter(|_| value > 0.0)
        .map(|lower| format!("{:.1} x", lower / value))
        .unwrap_or_default()
}

/// The value in the middle. There must be at least one.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Rounds to three significant digits.
pub fn rounded(value: f64) -> String {
    match value {
        value if value < 1.0 => format!("{value:.3}"),
        value if value < 10.0 => format!("{value:.2}"),
        value if value < 100.0 => format!("{value:.1}"),
        value => format!("{value:.0}"),
    }
}

/// Prints a line.
pub fn line(text: std::fmt::Arguments<'_>) {
    // A closed stdout does not stop a measurement.
    let _ = writeln!(std::io::stdout(), "{text}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_as_printed() {
        assert_eq!(rounded(0.08349), "0.083");
        assert_eq!(rounded(17.26), "17.3");
        assert_eq!(better("2.1-2.4", 0.21), "10.0 x");
        assert_eq!(better("", 0.21), "");
    }
}
