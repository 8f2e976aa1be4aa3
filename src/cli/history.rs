//! `kontiki history`, `diff` and `blame`: who has changed an object, when, and in which fields.

mod changes;
pub(super) mod evidence;

use clap::Args;
use command::failure::{Failure, FailureCode};
use json_tree::Value;
use kontiki_backup::moment::RestoreTarget;
use netproxy::views::items;

use super::api::ObjectArgs;
use super::connection::ApiFlags;
use super::member::OutputFormat;
use super::table::{cell, fitted, safe, time};

/// Number of fields that a line of the history names.
const FIELDS_SHOWN_MAX: usize = 3;
const VALUE_CHARS_MAX: usize = 40;

#[derive(Debug, Args)]
pub(super) struct HistoryArgs {
    #[command(flatten)]
    object: ObjectArgs,
    /// Number of changes to show, the newest first.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
    /// Also show the automatic writes, such as those of the status, and all kept lines of logs. JSON always has them.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    api: ApiFlags,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
}

#[derive(Debug, Args)]
pub(super) struct BlameArgs {
    #[command(flatten)]
    object: ObjectArgs,
    /// Show only the fields that begin with this, such as spec.replicas.
    #[arg(long, default_value = "", hide_default_value = true)]
    path: String,
    #[command(flatten)]
    api: ApiFlags,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
}

#[derive(Debug, Args)]
pub(super) struct DiffArgs {
    /// Resource, such as deployment or deploy; or RESOURCE/NAME.
    #[arg(required_unless_present = "all")]
    resource: Option<String>,
    /// Name of the object.
    name: Option<String>,
    /// Namespace; by default that of the context, and with --all every one.
    #[arg(short, long)]
    namespace: Option<String>,
    /// List all objects that have changed, by writer: first people, then their tools, then the cluster itself.
    #[arg(long, conflicts_with = "resource")]
    all: bool,
    /// A time, "10m ago" or rev:NUMBER.
    #[arg(long, value_name = "WHEN")]
    from: RestoreTarget,
    /// The same, or latest.
    #[arg(long, value_name = "WHEN", default_value = "latest")]
    to: RestoreTarget,
    #[command(flatten)]
    api: ApiFlags,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
}

impl HistoryArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        self.api.run(async |api| {
            let automatic = if self.all || self.output.is_json() {
                ""
            } else {
                "false"
            };

            let query = [
                ("history", "versions"),
                ("automatic", automatic),
                ("limit", &self.limit.to_string()),
            ];

            let path = self.object.find_one(api).await?.path();
            let mut report = api.get(&path, &query).await?;
            evidence::add(api, &path, self.limit, &mut report).await?;

            let row = |version: &Value| {
                let how = format!("{} {}", cell(&version["client"]), cell(&version["request"]));

                vec![
                    cell(&version["revision"]),
                    time(&version["time"]),
                    changes::user(version),
                    how,
                    evidence::of_version(&report, version).unwrap_or_else(|| summary(version)),
                ]
            };

            let text = fitted(
                &["REVISION", "WHEN", "WHO", "HOW", "CHANGED"],
                items(&report["versions"]).iter().map(row),
            );

            let story = evidence::story(&report, self.all);
            self.output.print(&report, &(text + &story + &notes(&report)))
        })
    }
}

impl BlameArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        self.api.run(async |api| {
            let mut report = api
                .get(&self.object.find_one(api).await?.path(), &[("history", "blame")])
                .await?;

            let path = self.path.trim_start_matches('.');

            for list in ["fields", "conflicts"] {
                report[list] = items(&report[list])
                    .iter()
                    .filter(|one| cell(&one["path"]).starts_with(path))
                    .cloned()
                    .collect();
            }

            if items(&report["fields"]).is_empty() && more_fields(&report).is_none() {
                return Err(
                    Failure::new(FailureCode::NotFound, format!("the object has no field {path}"))
                        .fix("omit --path to see all"),
                );
            }

            let row = |field: &Value| {
                let [path, revision, user, client] =
                    ["path", "revision", "user", "client"].map(|name| cell(&field[name]));

                vec![
                    path,
                    short(&field["value"]),
                    revision,
                    time(&field["time"]),
                    user,
                    client,
                ]
            };

            let text = fitted(
                &["FIELD", "VALUE", "REVISION", "WHEN", "WHO", "WITH"],
                items(&report["fields"]).iter().map(row),
            );

            self.output.print(&report, &(text + &notes(&report)))
        })
    }
}

impl DiffArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        self.api.run(async |api| {
            let Some(resource) = self.resource.clone() else {
                return changes::print(&self, api).await;
            };

            let object = ObjectArgs {
                resource,
                name: self.name.clone(),
                namespace: self.namespace.clone(),
            };

            let query = [
                ("history", "diff"),
                ("from", &self.from.to_string()),
                ("to", &self.to.to_string()),
            ];

            let report = api.get(&object.find_one(api).await?.path(), &query).await?;
            self.output.print(&report, &difference(&report))
        })
    }
}

/// The fields of a report with their values before and after.
pub(super) fn difference(report: &Value) -> String {
    let side = |side: &Value| {
        format!(
            "revision {}{}",
            side["revision"],
            if side["exists"] == true { "" } else { " (absent)" }
        )
    };

    let mut lines = vec![format!(
        "--- {}\n+++ {}",
        side(&report["from"]),
        side(&report["to"])
    )];

    for field in shown_fields(report) {
        if field["diff"].is_object() {
            lines.push(format!("  {}:", cell(&field["path"])));
            lines.extend(changed_lines(&field["diff"]));
            continue;
        }

        let values = [('-', &field["from"]), ('+', &field["to"])]
            .into_iter()
            .filter(|(_, value)| !value.is_null());

        lines.extend(values.map(|(sign, value)| safe(&format!("{sign} {}: {value}", cell(&field["path"])))));
    }

    lines.extend(more_fields(report));
    lines.join("\n")
}

/// The changed fields, without the annotation in which kubectl repeats the others.
fn shown_fields(report: &Value) -> Vec<&Value> {
    let mut fields: Vec<&Value> = items(&report["fields"]).iter().collect();

    if fields.len() > 1 {
        fields.retain(|field| {
            field["path"] != "metadata.annotations.kubectl.kubernetes.io/last-applied-configuration"
        });
    }

    fields
}

/// The unified diff of a file.
fn changed_lines(diff: &Value) -> Vec<String> {
    let mut lines = Vec::new();

    for line in items(&diff["lines"]).iter().filter_map(Value::as_str) {
        // A tab is the only control character that the terminal may act on.
        let parts: Vec<String> = line.split('\t').map(safe).collect();
        lines.push(parts.join("\t"));
    }

    if let Some(count @ 1..) = diff["moreLines"].as_u64() {
        lines.push(format!(
            "{count} more lines are not listed; kontiki get --at shows whole versions"
        ));
    }

    lines
}

/// What a report that has reached its size limit leaves out.
fn more_fields(report: &Value) -> Option<String> {
    let count = report["moreFields"].as_u64().filter(|count| *count > 0)?;

    Some(format!(
        "{count} more fields are not listed; kontiki get --at shows whole versions"
    ))
}

fn summary(version: &Value) -> String {
    let mut fields = shown_fields(version);

    if fields.is_empty() || version["change"] != "updated" {
        let writer = version["writtenBy"]["user"]
            .as_str()
            .filter(|_| version["change"] == "deleted");

        let completed = writer.map(|writer| safe(&format!(", completed by {writer}")));
        return changes::kind(version) + &completed.unwrap_or_default();
    }

    // What a user has asked for comes before the annotations that record it.
    fields.sort_by_key(|field| cell(&field["path"]).starts_with("metadata.annotations"));

    let field = |field: &&Value| {
        let diff = &field["diff"];

        if diff.is_object() {
            let path = cell(&field["path"]);
            return format!("{path} (lines: -{} +{})", diff["removed"], diff["added"]);
        }

        format!(
            "{} {} → {}",
            cell(&field["path"]),
            short(&field["from"]),
            short(&field["to"])
        )
    };

    let more =
        fields.len().saturating_sub(FIELDS_SHOWN_MAX) as u64 + version["moreFields"].as_u64().unwrap_or(0);

    let shown = fields
        .iter()
        .take(FIELDS_SHOWN_MAX)
        .map(field)
        .chain((more > 0).then(|| format!("{more} more")));

    shown.collect::<Vec<_>>().join(", ")
}

fn short(value: &Value) -> String {
    let text = cell(value);

    text.char_indices()
        .nth(VALUE_CHARS_MAX)
        .map_or(text.clone(), |(end, _)| format!("{}…", &text[..end]))
}

/// The lines below a table: contested fields, what is left out, and the reach of the history.
fn notes(report: &Value) -> String {
    let conflict = |conflict: &Value| {
        let writers =
            conflict["writers"]
                .as_object()
                .into_iter()
                .flatten()
                .map(|(writer, count)| match count.as_u64() {
                    Some(1) => safe(&format!("{writer} once")),
                    _ => safe(&format!("{writer} {count} times")),
                });

        format!(
            "\nwriters conflict on {}: {}",
            cell(&conflict["path"]),
            writers.collect::<Vec<_>>().join(", ")
        )
    };

    let conflicts: String = items(&report["conflicts"]).iter().map(conflict).collect();
    let hidden = report["hidden"].as_u64().filter(|count| *count > 0);

    let hidden = hidden
        .map(|count| format!("\nautomatic writes: {count}; --all shows them"))
        .unwrap_or_default();

    let cut = if report["isCut"] == true {
        "\nolder versions were not searched; try kontiki diff"
    } else {
        ""
    };

    let more = more_fields(report)
        .map(|text| format!("\n{text}"))
        .unwrap_or_default();

    format!(
        "\n{conflicts}{hidden}{more}{cut}\nhistory reaches back to {}",
        time(&report["since"]["time"])
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    #[test]
    fn a_changed_file_is_shown_by_its_lines() {
        let diff =
            json!({"lines": ["@@ -1 +1 @@", "-\tfast", "+\tsafe"], "moreLines": 0, "removed": 1, "added": 1});

        let report = json!({
            "change": "updated", "from": {"revision": 1, "exists": true}, "to": {"revision": 2, "exists": true},
            "fields": [
                {"path": "data.file", "from": "(1389 bytes)", "to": "(1389 bytes)", "diff": diff},
                {"path": "metadata.annotations.kubectl.kubernetes.io/last-applied-configuration", "to": "(1500 bytes)"},
            ],
        });

        assert_eq!(
            difference(&report),
            "--- revision 1\n+++ revision 2\n  data.file:\n@@ -1 +1 @@\n-\tfast\n+\tsafe"
        );

        assert_eq!(summary(&report), "data.file (lines: -1 +1)");
    }
}
