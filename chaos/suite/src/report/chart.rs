//! The timeline of a run in SVG: operations per second, their latencies, and the faults.

use std::collections::BTreeSet;

use crate::check::CheckVerdict;
use crate::history::{EntryOutcome, HistoryEntry, HistoryFact, InjectionOutcome, RunMicros, SECOND};

const LEFT: u64 = 140;
const WIDTH: u64 = 1_120;
/// The lower edges of the rates and of the latencies.
const RATES: u64 = 120;
const LATENCIES: u64 = 340;
/// The height of a factor of ten in the latency.
const DECADE: u64 = 40;
const ROW: u64 = 14;

const COLOURS: [(EntryOutcome, &str); 3] = [
    (EntryOutcome::Ok, "#0072b2"),
    (EntryOutcome::Failed, "#999999"),
    (EntryOutcome::Unknown, "#e69f00"),
];

pub fn escaped(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

fn label(x: u64, y: u64, colour: &str, text: &str) -> String {
    format!(
        "<text x='{x}' y='{y}' fill='{colour}' text-anchor='end'>{}</text>",
        escaped(text)
    )
}

pub fn svg(history: &[HistoryEntry], verdicts: &[CheckVerdict]) -> String {
    let end = history.iter().map(|entry| entry.ended).max().unwrap_or_default() + 1;
    let x = |time: RunMicros| LEFT + time * WIDTH / end;

    let bar = |from, to, y: u64, height: u64, colour: &str, title: &str| {
        let left = x(from);
        let width = (x(to) - x(from)).max(2);

        format!(
            "<rect x='{left}' y='{y}' width='{width}' height='{height}' fill='{colour}'><title>{}</title></rect>",
            escaped(title)
        )
    };

    let mut body = String::new();
    let mut names = Vec::new();

    for entry in history {
        let HistoryFact::Fault { name, detail, effect } = &entry.fact else {
            continue;
        };

        let row = names
            .iter()
            .position(|known| *known == name)
            .unwrap_or(names.len());

        let y = LATENCIES + 25 + row as u64 * ROW;

        if row == names.len() {
            names.push(name);
            body += &label(LEFT - 8, y + 10, "black", name);
        }

        let colour = if *effect == InjectionOutcome::Installed {
            "#555555"
        } else {
            "#cccccc"
        };

        body += &bar(
            entry.began,
            entry.ended,
            y,
            ROW - 2,
            colour,
            &format!("{effect:?}: {detail}"),
        );
    }

    let height = LATENCIES + 30 + names.len() as u64 * ROW;

    for smallest in verdicts.iter().filter_map(|verdict| verdict.violations.first()) {
        body += &bar(smallest.from, smallest.to, 0, height, "#ff000040", &smallest.text);
    }

    for (decade, text) in (1..).zip(["1 ms", "10 ms", "100 ms", "latency 1 s"]) {
        body += &label(LEFT - 8, LATENCIES - decade * DECADE + 4, "black", text);
    }

    body.extend(
        (1..=8)
            .map(|part| end * part / 8)
            .map(|at| label(x(at), LATENCIES + 14, "black", &format!("{} s", at / SECOND))),
    );

    body += &operations(history, end);

    format!(
        "<svg viewBox='0 0 {} {height}' font-size='11'>{body}</svg>",
        LEFT + WIDTH + 10
    )
}

/// For each outcome, a line for its rate and a dot for each latency.
fn operations(history: &[HistoryEntry], end: RunMicros) -> String {
    let seconds = 1 + end / SECOND / 400;

    let of = |outcome| {
        history
            .iter()
            .filter(move |entry| entry.server.is_some() && entry.outcome == outcome)
    };

    let counts = COLOURS.map(|(outcome, _)| {
        let mut counts = vec![0; (end / SECOND / seconds + 1) as usize];
        of(outcome).for_each(|entry| counts[(entry.ended / SECOND / seconds) as usize] += 1);
        counts
    });

    let most: u64 = counts.iter().flatten().copied().fold(1, u64::max);

    let mut body = label(
        LEFT - 8,
        RATES - 96,
        "black",
        &format!("{} operations per s", most / seconds),
    );

    for (row, ((outcome, colour), counts)) in (0..).zip(COLOURS.into_iter().zip(counts)) {
        body += &label(LEFT - 8, RATES - 60 + row * ROW, colour, &format!("{outcome:?}"));
        body += &format!("<polyline fill='none' stroke='{colour}' points='");

        let point = |(at, count): (u64, u64)| {
            format!(
                "{},{} ",
                LEFT + at * seconds * SECOND * WIDTH / end,
                RATES - count * 100 / most
            )
        };

        body.extend((0..).zip(counts).map(point));

        let dot = |entry: &HistoryEntry| {
            let decades = ((entry.ended - entry.began) as f64 / 100.0)
                .log10()
                .clamp(0.0, 5.0);

            (
                (LEFT + entry.began * WIDTH / end) & !1,
                (LATENCIES - (decades * DECADE as f64) as u64) & !1,
            )
        };

        body += &format!("'/><path stroke='{colour}' stroke-width='2' d='");

        body.extend(
            of(outcome)
                .map(dot)
                .collect::<BTreeSet<_>>()
                .iter()
                .map(|(x, y)| format!("M{x} {y}h2")),
        );

        body += "'/>";
    }

    body
}
