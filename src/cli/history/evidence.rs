//! Prints evidence: what has happened to an object and its pods, and the part of the status on what has recovered.

use command::failure::{Failure, FailureCode};
use json_tree::{Value, json};
use netproxy::views::{items, text};

use crate::cli::api::UserClient;
use crate::cli::table::{cell, safe, time};

/// Without `--all`, only the newest log is shown whole, and this many lines of the others.
const OLDER_LOG_LINES_MAX: usize = 5;
const RECOVERED_SHOWN_MAX: usize = 5;

/// Adds the evidence about an object to the report of its versions.
pub(super) async fn add(api: &UserClient, path: &str, limit: u16, report: &mut Value) -> Result<(), Failure> {
    let limit = limit.to_string();

    let mut found = match api.get(path, &[("history", "evidence"), ("limit", &limit)]).await {
        // Upgrade from 0.5.0: its servers do not know this report.
        Err(failure) if failure.is(FailureCode::Usage) => {
            json!({"evidence": [], "peaks": [], "isCut": false})
        }
        answer => answer?,
    };

    report["evidence"] = found["evidence"].take();
    report["isEvidenceCut"] = found["isCut"].take();
    report["peaks"] = found["peaks"].take();
    report["peaksSince"] = found["peaksSince"].take();
    Ok(())
}

/// The words for a version whose change shows a failure or an eviction.
pub(super) fn of_version(report: &Value, version: &Value) -> Option<String> {
    // An entry that only has a log names a revision at which nothing need have happened.
    let is_of_status = text(&version["request"]).ends_with(" status");

    let entry = items(&report["evidence"]).iter().find(|entry| {
        is_of_status && entry["revision"] == version["revision"] && entry["type"] == "failure"
    })?;

    Some(cell(&entry["what"]))
}

/// The lines below the table of versions. Empty if nothing has happened.
pub(super) fn story(report: &Value, shows_all: bool) -> String {
    let entries = items(&report["evidence"]);

    if entries.is_empty() {
        return String::new();
    }

    let mut lines = vec!["\n\nWhat happened".to_owned()];
    let mut lines_max = usize::MAX;

    for entry in entries {
        let repeated = match entry["count"].as_u64() {
            Some(count) if count > 1 => format!(" (at least {count} times)"),
            _ => String::new(),
        };

        lines.push(format!(
            "  {}  {}: {}{repeated}",
            time(&entry["time"]),
            object(entry),
            cell(&entry["what"])
        ));

        let log: Vec<&str> = text(&entry["log"]).lines().collect();
        let hidden = log.len().saturating_sub(lines_max);

        if hidden > 0 {
            lines.push(format!("    ({hidden} earlier lines; --all shows them)"));
        }

        // A log contains whatever the container wrote, which must not control the terminal.
        for line in &log[hidden..] {
            lines.push(format!("    | {}", safe(&line.replace('\t', "    "))));
        }

        if !log.is_empty() && !shows_all {
            lines_max = OLDER_LOG_LINES_MAX;
        }
    }

    if report["isEvidenceCut"] == true {
        lines.push("  more happened earlier; raise --limit".to_owned());
    }

    lines.join("\n")
}

/// The part of the status on what has failed and works again.
pub(in crate::cli) fn recovered(status: &Value) -> Option<String> {
    if let Some(why) = status["recoveredError"].as_str() {
        return Some(format!(
            "\nThe failures of the last day are unknown: {}",
            safe(why)
        ));
    }

    let all = items(&status["recovered"]);

    if all.is_empty() {
        return None;
    }

    let mut lines = vec!["\nFailed in the last day, and recovered (kontiki history tells more)".to_owned()];

    for one in all.iter().take(RECOVERED_SHOWN_MAX) {
        let place = match text(&one["namespace"]) {
            "" => String::new(),
            namespace => format!(" -n {}", safe(namespace)),
        };

        let count = match one["failures"].as_u64() {
            Some(count) if count > 1 => format!(" ({count} failures)"),
            _ => String::new(),
        };

        lines.push(format!(
            "  {}  {}{place}{count}: {}",
            time(&one["time"]),
            object(one),
            cell(&one["what"])
        ));
    }

    if all.len() > RECOVERED_SHOWN_MAX {
        lines.push("  -o json shows more".to_owned());
    }

    Some(lines.join("\n"))
}

/// `pods/web`, as commands take it.
fn object(entry: &Value) -> String {
    let plural = text(&entry["resource"]).split('.').next().unwrap_or_default();
    safe(&format!("{plural}/{}", text(&entry["name"])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_logs_are_shortened_and_cannot_control_the_terminal() {
        let entry = |log: &str| json!({"resource": "pods", "name": "web", "what": "it failed", "log": log});
        let report = json!({"evidence": [entry("\u{1b}[2Jnew\n"), entry("1\n2\n3\n4\n5\n6\n7\n")]});
        let short = story(&report, false);

        assert!(!short.contains('\u{1b}'), "{short}");
        assert!(short.contains("pods/web: it failed\n    (2 earlier lines; --all shows them)\n    | 3\n"));
        assert!(story(&report, true).contains("it failed\n    | 1\n"));
    }
}
