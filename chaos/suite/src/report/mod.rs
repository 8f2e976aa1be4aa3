//! The result of a run, as text and as a page. Pure.

mod chart;
mod figures;

use self::figures::RunStatistics;
pub use self::figures::volume_operations;
use crate::check::CheckVerdict;
use crate::check::status_names_the_cause::FaultEpisode;
use crate::history::{HistoryEntry, HistoryFact, SECOND};

/// The number of entries that are shown of a failing window.
const WINDOW_ENTRIES_MAX: usize = 200;

/// Rows of cells; the first row is the header.
type ReportTable = Vec<Vec<String>>;

fn tables(history: &[HistoryEntry], verdicts: &[CheckVerdict]) -> Vec<ReportTable> {
    let table = |header: &[&str], rows: ReportTable| {
        [vec![header.iter().map(ToString::to_string).collect()], rows].concat()
    };

    let figures = RunStatistics::of(history);

    let promises = verdicts
        .iter()
        .map(|one| vec![one.promise.into(), one.word().into(), one.checked.to_string()]);

    let mut operations = figures.operations();
    operations.extend(figures::interruptions(history));

    let of_volumes = volume_operations(history)
        .into_iter()
        .filter(|(_, _, all)| *all > 0);

    operations.extend(
        of_volumes.map(|(name, ok, all)| vec![format!("{name} completed"), format!("{ok} of {all}")]),
    );

    let mut tables = vec![
        table(&["promise", "verdict", "checked"], promises.collect()),
        table(&["operations", ""], operations),
        table(
            &["fault", "installed", "skipped", "indeterminate", "of calm rate"],
            figures.faults(),
        ),
    ];

    let clients = figures::clients(history);

    if !clients.is_empty() {
        tables.push(table(&["clients", "requests", "failed", "slowest"], clients));
    }

    let episodes: ReportTable = FaultEpisode::all(history)
        .iter()
        .map(FaultEpisode::cells)
        .collect();

    tables
        .extend((!episodes.is_empty()).then(|| table(&["fault", "named after", "healthy after"], episodes)));

    tables
}

pub fn text(history: &[HistoryEntry], verdicts: &[CheckVerdict]) -> String {
    let mut text = String::new();

    for table in tables(history, verdicts) {
        for row in table {
            text += &format!("\n{:<32}", row[0]);
            text.extend(row[1..].iter().map(|cell| format!("{cell:>15}")));
        }

        text += "\n";
    }

    text + &violations(verdicts)
}

/// The smallest violation of each promise.
pub fn violations(verdicts: &[CheckVerdict]) -> String {
    let smallest =
        |verdict: &CheckVerdict| Some(format!("{}: {}\n", verdict.promise, verdict.violations.first()?));

    verdicts.iter().filter_map(smallest).collect()
}

/// A page that needs no other file.
pub fn html(title: &str, history: &[HistoryEntry], verdicts: &[CheckVerdict]) -> String {
    let mut page = format!(
        "{}<title>{1}</title><h1>{1}</h1>",
        include_str!("head.html"),
        chart::escaped(title)
    );

    page += &chart::svg(history, verdicts);

    for table in tables(history, verdicts) {
        page += "<table>";

        for row in table {
            page += if row[1] == "BROKEN" {
                "<tr class=broken>"
            } else {
                "<tr>"
            };

            page.extend(row.iter().map(|cell| format!("<td>{}", chart::escaped(cell))));
        }

        page += "</table>";
    }

    for verdict in verdicts {
        let Some(smallest) = verdict.violations.first() else {
            continue;
        };

        let overlaps =
            |entry: &&HistoryEntry| entry.ended + SECOND / 2 >= smallest.from && entry.began <= smallest.to;

        let window = history.iter().filter(overlaps);

        let (faults, others): (Vec<_>, Vec<_>) =
            window.partition(|entry| matches!(entry.fact, HistoryFact::Fault { .. }));

        let lines: Vec<String> = faults
            .iter()
            .chain(&others)
            .take(WINDOW_ENTRIES_MAX)
            .map(|entry| format!("{entry:?}"))
            .collect();

        page += &format!(
            "<h2 class=broken>{}</h2><p>The smallest window that fails:<pre>{}</pre>\
             <details><summary>Faults and operations in this window</summary><pre>{}</pre></details>",
            verdict.promise,
            chart::escaped(&smallest.to_string()),
            chart::escaped(&lines.join("\n")),
        );
    }

    page
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{EntryOutcome, InjectionOutcome};

    #[test]
    fn a_report_shows_rates_and_the_failing_window_as_text() {
        let entry = |began, ended, server, fact| HistoryEntry {
            began,
            ended,
            server,
            outcome: EntryOutcome::Ok,
            fact,
        };

        let fault = HistoryFact::Fault {
            name: "kill".into(),
            detail: "<b>".into(),
            effect: InjectionOutcome::Installed,
        };

        let mut history = vec![
            entry(0, 4 * SECOND, None, HistoryFact::Load),
            entry(2 * SECOND, 4 * SECOND, None, fault),
        ];

        history.extend([1, 2, 3, 4, 3 * SECOND].map(|at| entry(at, at + 1, Some(0), HistoryFact::Add(at))));

        history.push(entry(
            3 * SECOND,
            3 * SECOND,
            None,
            HistoryFact::Running(vec!["<b>".into(); 2]),
        ));

        let page = html("run", &history, &crate::check::all(&history));
        assert!(page.contains("<td>kill<td>1<td>0<td>0<td>25 %"), "{page}");

        assert!(
            page.contains("3.000 s to 3.000 s: a pod runs twice") && !page.contains("<b>"),
            "{page}"
        );
    }
}
