//! `kontiki diff --all`: the changes of the whole cluster, by writer.

use std::collections::BTreeMap;

use command::failure::Failure;
use json_tree::{Value, json};
use netproxy::views::{items, text};

use super::{DiffArgs, notes};
use crate::cli::api::UserClient;
use crate::cli::table::{cell, fitted};

/// Number of changes that are fetched. The table adds as many earlier ones that are not automatic.
const CHANGES_MAX: usize = 50_000;
/// The kinds of writers in the order of the table.
const ACTORS: [&str; 3] = ["person", "tool", "component"];

/// The place of the writer's kind, the user and program, whether the object went with another one, and the namespace and object.
type RowKey = (usize, [String; 2], bool, [String; 2]);

pub(super) async fn print(diff: &DiffArgs, api: &UserClient) -> Result<(), Failure> {
    let (mut changes, report) = fetch(diff, api, &diff.to.to_string(), "").await?;
    let json = json!({"since": report["since"], "continue": report["continue"], "changes": changes});
    let mut footer = notes(&report);

    if let Some(to) = report["continue"].as_str().filter(|_| !diff.output.is_json()) {
        let (earlier, rest) = fetch(diff, api, to, "false").await?;
        changes.extend(earlier);
        footer += &format!("\nautomatic writes up to {to} are left out; see them with --to {to}");

        if let Some(to) = rest["continue"].as_str() {
            footer += &format!("\nall changes up to {to} are left out; see them with --to {to}");
        }
    }

    let header = ["WHO", "WITH", "NAMESPACE", "OBJECT", "WRITES", "CHANGE"];

    diff.output
        .print(&json, &(fitted(&header, rows(&changes)) + &footer))
}

/// The newest changes up to `to`, and the last answer of the server.
async fn fetch(
    diff: &DiffArgs,
    api: &UserClient,
    to: &str,
    automatic: &str,
) -> Result<(Vec<Value>, Value), Failure> {
    let from = diff.from.to_string();
    let namespace = diff.namespace.as_deref().unwrap_or_default();
    let mut report = json!({"continue": to});
    let mut changes = Vec::new();

    // Scripts get the part of the range that the history has, and its beginning in `since`.
    let strict = if diff.output.is_json() { "" } else { "true" };

    while let Some(to) = report["continue"]
        .as_str()
        .filter(|_| changes.len() < CHANGES_MAX)
    {
        let query = [
            ("from", &*from),
            ("to", to),
            ("namespace", namespace),
            ("limit", "5000"),
            ("strict", strict),
            ("automatic", automatic),
        ];

        report = api.get("/kontiki/v1/changes", &query).await?;
        changes.extend_from_slice(items(&report["changes"]));
    }

    Ok((changes, report))
}

/// One row for each writer and object. The objects that a writer has named come before those that went with them.
fn rows(changes: &[Value]) -> Vec<Vec<String>> {
    let mut objects: BTreeMap<RowKey, Vec<(&str, String)>> = BTreeMap::new();

    for change in changes.iter().rev() {
        let object = [cell(&change["namespace"]), object(change)];

        let mut add = |writer: &Value, is_consequence, kind| {
            let rank = ACTORS
                .iter()
                .position(|actor| writer["actor"] == *actor)
                .unwrap_or(0);

            let key = (
                rank,
                [user(writer), cell(&writer["client"])],
                is_consequence,
                object.clone(),
            );

            objects.entry(key).or_default().push(kind);
        };

        add(
            change,
            !change["with"].is_null(),
            (text(&change["change"]), kind(change)),
        );

        if matches!(text(&change["writtenBy"]["actor"]), "person" | "tool") {
            add(
                &change["writtenBy"],
                false,
                ("completed", "completed the deletion".to_owned()),
            );
        }
    }

    let row = |((_, writer, _, object), mut kinds): (RowKey, Vec<(&str, String)>)| {
        let count = kinds.len().to_string();
        kinds.dedup();

        if kinds.last().is_some_and(|(change, _)| *change == "deleted") {
            kinds.retain(|(change, _)| *change != "deleting");
        }

        let kinds: Vec<_> = kinds.into_iter().map(|(_, shown)| shown).collect();

        writer
            .into_iter()
            .chain(object)
            .chain([count, kinds.join(", ")])
            .collect()
    };

    objects.into_iter().map(row).collect()
}

fn object(named: &Value) -> String {
    format!("{}/{}", cell(&named["resource"]), cell(&named["name"]))
}

/// Who made a change, or asked for a deletion.
pub(super) fn user(change: &Value) -> String {
    let is_unknown = text(&change["user"]).is_empty() && !change["writtenBy"].is_null();

    if is_unknown {
        "unknown".to_owned()
    } else {
        cell(&change["user"])
    }
}

/// What a change did to its object.
pub(super) fn kind(change: &Value) -> String {
    let kind = if change["change"] == "deleting" {
        "deletion requested".to_owned()
    } else {
        cell(&change["change"])
    };

    if change["with"].is_null() {
        kind
    } else {
        format!("{kind} with {}", object(&change["with"]))
    }
}
