//! Prints the plan of `undelete`, `revert`, `restore`, `volume recover` and of a copy of a cluster, in one form.

use jiff::{SignedDuration, Timestamp};
use json_tree::Value;
use restore_plan::RestoreReportRow;

use super::table::table;

/// The table of the parts. `None` without any.
pub(super) fn text(parts: &[RestoreReportRow]) -> Option<String> {
    (!parts.is_empty()).then(|| at(parts, Timestamp::now()))
}

/// The same for the field `plan` of a report of the API.
pub(super) fn in_report(report: &Value) -> Option<String> {
    text(&json_tree::from_value::<Vec<RestoreReportRow>>(report["plan"].clone()).unwrap_or_default())
}

fn at(parts: &[RestoreReportRow], now: Timestamp) -> String {
    let row = |RestoreReportRow {
                   part,
                   source,
                   time,
                   replaces,
               }: &RestoreReportRow| {
        let age = time.map(|time| SignedDuration::from_secs(now.duration_since(time).as_secs().max(0)));

        let cells = [
            time.map(|time| format!("{time:.0}")),
            age.map(|age| format!("{age:#}")),
            replaces.clone(),
        ];

        let cells = cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()));
        [part.clone(), source.clone()].into_iter().chain(cells).collect()
    };

    table(
        &["PART", "SOURCE", "STATE OF", "AGE", "REPLACES"],
        parts.iter().map(row),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_has_its_source_its_age_and_what_it_replaces() {
        let part = |part: &str, source: &str, time: Option<i64>, replaces: Option<&str>| RestoreReportRow {
            part: part.to_owned(),
            source: source.to_owned(),
            time: time.map(|second| Timestamp::constant(second, 0)),
            replaces: replaces.map(str::to_owned),
        };

        let parts = [
            part("objects", "history, rev:7", Some(30), Some("rev:9")),
            part("volume a/\x1b[2J", "none", None, None),
        ];

        assert_eq!(
            at(&parts, Timestamp::constant(120, 0))
                .lines()
                .collect::<Vec<_>>(),
            [
                "PART            SOURCE           STATE OF               AGE      REPLACES",
                "objects         history, rev:7   1970-01-01T00:00:30Z   1m 30s   rev:9",
                "volume a/ [2J   none             -                      -        -",
            ]
        );
    }
}
