//! The name of a type that leaves its module has one meaning in the product.

use std::collections::{BTreeMap, BTreeSet};

use regex::Regex;

use crate::{EDGES, is_product, production_lines, rust_files, shown};

/// Names that several crates use for the same thing: mostly each crate's own view of a type of the Kubernetes API.
const SHARED: [&str; 12] = [
    "Container",
    "DeleteOptions",
    "EndpointSlice",
    "EventType",
    "IntoIter",
    "Node",
    "Pod",
    "PodSpec",
    "ResourceList",
    "Service",
    "ServicePort",
    "Tree",
];

#[test]
fn crates_do_not_use_one_name_for_different_types() {
    let definition =
        Regex::new(r"^pub(?:\([^)]*\))? (?:struct|enum|trait|type) (\w+)").expect("a valid expression");
    let mut crates_by_name: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();

    for file in rust_files().iter().filter(|file| is_product(file)) {
        for (_, line) in production_lines(file) {
            if let Some(found) = definition.captures(&line) {
                crates_by_name
                    .entry(found[1].to_owned())
                    .or_default()
                    .insert(crate_of(&shown(file)));
            }
        }
    }

    let wrong: Vec<String> = crates_by_name
        .iter()
        .filter(|(name, crates)| crates.len() > 1 && !SHARED.contains(&name.as_str()))
        .map(|(name, crates)| format!("{name}: {crates:?}"))
        .collect();

    assert!(
        crates_by_name.len() > 2000,
        "only {} types were found",
        crates_by_name.len()
    );
    assert!(
        wrong.is_empty(),
        "give these types names that say what they are:\n{}",
        wrong.join("\n")
    );
}

/// Returns the folder of the innermost crate.
fn crate_of(file: &str) -> &'static str {
    EDGES
        .iter()
        .map(|(folder, _)| *folder)
        .filter(|folder| file.starts_with(&format!("{folder}/")))
        .max_by_key(|folder| folder.len())
        .unwrap_or(".")
}
