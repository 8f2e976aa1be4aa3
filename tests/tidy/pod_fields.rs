//! Every field of a pod's specification that the API accepts is acted on, refused with a reason, or listed in docs/STATUS.md.
//!
//! `pod_fields.tsv` has one row for each field: its type and name, its state, the file that the state refers to, and a text
//! in that file. Without a text, the file contains the name of the field. A field below a refused or missing one needs no
//! row.

use std::collections::{BTreeMap, BTreeSet};

use regex::Regex;

use crate::{read, root};

const ROOT: &str = "io.k8s.api.core.v1.PodSpec";
/// Copied into another object, whose controllers act on its fields.
const COPIED: &str = "io.k8s.api.core.v1.PersistentVolumeClaimTemplate";
const STATES: [&str; 3] = ["acted", "refused", "missing"];
/// Where missing fields are listed for users.
const STATUS: &str = "docs/STATUS.md";

struct Row {
    state: String,
    file: String,
    text: String,
}

/// The fields of each type with the names of their types.
type Schema = BTreeMap<String, Vec<(String, String)>>;

fn lines(path: &str) -> Vec<Vec<String>> {
    let text = read(&root().join(path));

    text.lines()
        .map(|line| line.split('\t').map(str::to_owned).collect())
        .collect()
}

fn schema() -> Schema {
    let mut schema = Schema::new();

    for row in lines("proto/k8s/tables/openapi-fields.tsv") {
        let [owner, field, kind, ..] = row.as_slice() else {
            continue;
        };

        if field != "-" {
            let kind = kind
                .rsplit("[]")
                .next()
                .unwrap_or(kind)
                .trim_start_matches("map:")
                .to_owned();

            schema
                .entry(owner.clone())
                .or_default()
                .push((field.clone(), kind));
        }
    }

    schema
}

fn rows() -> BTreeMap<String, Row> {
    let rows = lines("tests/tidy/pod_fields.tsv");

    let row = |row: &Vec<String>| {
        let at = |column: usize| row.get(column).cloned().unwrap_or_default();

        (
            at(0),
            Row {
                state: at(1),
                file: at(2),
                text: at(3),
            },
        )
    };

    rows.iter().skip(1).map(row).collect()
}

/// The fields below the root, without those below a refused or missing field.
fn reachable(schema: &Schema, rows: &BTreeMap<String, Row>) -> BTreeSet<String> {
    let mut open = vec![ROOT.to_owned()];
    let mut known = BTreeSet::new();
    let mut found = BTreeSet::new();

    while let Some(owner) = open.pop() {
        if !known.insert(owner.clone()) {
            continue;
        }

        let short = owner.rsplit('.').next().unwrap_or_default().to_owned();

        for (field, kind) in schema.get(&owner).into_iter().flatten() {
            let name = format!("{short}.{field}");

            if kind != COPIED && rows.get(&name).is_none_or(|row| row.state == "acted") {
                open.push(kind.clone());
            }

            found.insert(name);
        }
    }

    found
}

/// Whether the text contains the name of a field, as in JSON or as in Rust.
fn mentions(text: &str, field: &str) -> bool {
    let acronyms = Regex::new("[A-Z]+").expect("a valid expression");

    let snake = acronyms.replace_all(field, |found: &regex::Captures<'_>| {
        let letters = found[0].to_lowercase();

        // `hostIPC` is `host_ipc`, and `setHostnameAsFQDN` is `set_hostname_as_fqdn`.
        format!("_{letters}")
    });

    let either = format!(r"\b({}|{snake}|{snake}_)\b", regex::escape(field));
    Regex::new(&either).expect("a valid expression").is_match(text)
}

#[test]
fn every_field_of_a_pod_is_acted_on_refused_or_listed() {
    let schema = schema();
    let rows = rows();
    let fields = reachable(&schema, &rows);
    assert!(fields.len() > 300, "the schema was read");
    let mut wrong: Vec<String> = Vec::new();

    wrong.extend(
        fields
            .iter()
            .filter(|field| !rows.contains_key(*field))
            .map(|field| format!("{field}: no row")),
    );

    for (name, Row { state, file, text }) in &rows {
        let field = name.rsplit('.').next().unwrap_or_default();

        let Ok(content) = std::fs::read_to_string(root().join(file)) else {
            wrong.push(format!("{name}: the file {file} does not exist"));
            continue;
        };

        let is_there = if text.is_empty() {
            mentions(&content, field)
        } else {
            content.contains(text.as_str())
        };

        if !is_there {
            wrong.push(format!(
                "{name}: {file} does not contain {}",
                if text.is_empty() { field } else { text }
            ));
        }

        if !fields.contains(name) {
            wrong.push(format!(
                "{name}: the API has no such field, or a field above it is not acted on"
            ));
        }

        if !STATES.contains(&state.as_str()) || (state == "missing") != (file == STATUS) {
            wrong.push(format!("{name}: {state} does not fit to {file}"));
        }
    }

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn names_are_found_in_both_spellings() {
    assert!(mentions("spec.host_ipc", "hostIPC") && mentions("\"hostIPC\"", "hostIPC"));
    assert!(mentions("options.type_", "type") && mentions("x.recursive_read_only", "recursiveReadOnly"));
    assert!(!mentions("host_ips", "hostIP") && !mentions("renamed", "name"));
}
