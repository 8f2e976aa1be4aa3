//! Prepares what aggregated API servers describe for the OpenAPI document of version 2, which all resources share.
//!
//! Upstream: `k8s.io/kube-openapi/pkg/aggregator`.

use json_tree::{Map, json};
use schema::Tree;
use std::collections::BTreeSet;

/// The parts of a document that its paths refer to.
const SHARED: [&str; 2] = ["definitions", "parameters"];

/// The paths of a document below a prefix, with everything that they refer to.
pub(crate) fn part(document: &Tree, prefix: &str) -> Tree {
    let paths = document
        .get("paths")
        .and_then(Tree::as_object)
        .into_iter()
        .flatten();

    let paths: Map = paths
        .filter(|(path, _)| path.starts_with(prefix))
        .map(|(path, item)| (path.clone(), item.clone()))
        .collect();

    let mut part = json!({"paths": paths, "definitions": {}, "parameters": {}});
    let mut open = references(&part["paths"]);

    while let Some((section, name)) = open.pop_first() {
        let Some(found) = document.get(section).and_then(|all| all.get(&name)) else {
            continue;
        };

        if part[section].get(&name).is_none() {
            open.extend(references(found));
            part[section][name] = found.clone();
        }
    }

    part
}

/// A part for use beside a document: without what both contain. What has the name of something else there gets a suffix,
/// because servers are built from different versions of the same types.
pub(crate) fn adapted(document: &Tree, mut part: Tree, suffix: &str) -> Tree {
    let renamed = conflicts(document, &part);
    rename(&mut part, &renamed, suffix);

    for section in ["paths", SHARED[0], SHARED[1]] {
        let Some(Tree::Object(own)) = part.get_mut(section).map(Tree::take) else {
            continue;
        };

        let moved = own.into_iter().map(|(name, item)| {
            let is_renamed = renamed.contains(&(section, name.clone()));

            (
                if is_renamed {
                    format!("{name}_{suffix}")
                } else {
                    name
                },
                item,
            )
        });

        let is_new =
            |(name, _): &(String, Tree)| document.get(section).and_then(|all| all.get(name)).is_none();

        part[section] = Tree::Object(moved.filter(is_new).collect());
    }

    part
}

/// What differs from something with the same name, or refers to such a thing.
fn conflicts(document: &Tree, part: &Tree) -> BTreeSet<(&'static str, String)> {
    let mut found = BTreeSet::new();

    loop {
        let before = found.len();

        for section in SHARED {
            for (name, item) in part.get(section).and_then(Tree::as_object).into_iter().flatten() {
                let Some(other) = document.get(section).and_then(|all| all.get(name)) else {
                    continue;
                };

                if other != item || !references(item).is_disjoint(&found) {
                    found.insert((section, name.clone()));
                }
            }
        }

        if found.len() == before {
            return found;
        }
    }
}

/// Sections and names that a tree refers to.
fn references(tree: &Tree) -> BTreeSet<(&'static str, String)> {
    let mut found = BTreeSet::new();
    let mut open = vec![tree];

    while let Some(tree) = open.pop() {
        match tree {
            Tree::Object(fields) => {
                found.extend(fields.get("$ref").and_then(Tree::as_str).and_then(target));
                open.extend(fields.values());
            }
            Tree::Array(items) => open.extend(items),
            _ => {}
        }
    }

    found
}

/// Section and name in a reference such as `#/definitions/io.k8s.api.core.v1.Pod`.
fn target(reference: &str) -> Option<(&'static str, String)> {
    let (section, name) = reference.strip_prefix("#/")?.split_once('/')?;

    Some((
        SHARED.into_iter().find(|known| *known == section)?,
        name.to_owned(),
    ))
}

fn rename(tree: &mut Tree, renamed: &BTreeSet<(&'static str, String)>, suffix: &str) {
    match tree {
        Tree::Object(fields) => {
            if let Some(Tree::String(reference)) = fields.get_mut("$ref")
                && target(reference).is_some_and(|target| renamed.contains(&target))
            {
                reference.push('_');
                reference.push_str(suffix);
            }

            fields
                .values_mut()
                .for_each(|value| rename(value, renamed, suffix));
        }
        Tree::Array(items) => items.iter_mut().for_each(|item| rename(item, renamed, suffix)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reference(name: &str) -> Tree {
        json!({"$ref": format!("#/definitions/{name}")})
    }

    #[test]
    fn a_part_has_only_its_own_paths_and_what_they_need() {
        let document = json!({
            "paths": {"/apis/sea/v1/tides": {"get": reference("Tide")}, "/apis/sea/v2/tides": {"get": reference("Other")}},
            "definitions": {"Tide": {"properties": {"metadata": reference("Meta")}}, "Meta": {"a": 1}, "Other": {}},
        });

        let expect = json!({
            "paths": {"/apis/sea/v1/tides": {"get": reference("Tide")}},
            "definitions": {"Tide": {"properties": {"metadata": reference("Meta")}}, "Meta": {"a": 1}},
            "parameters": {},
        });

        assert_eq!(part(&document, "/apis/sea/v1/"), expect);
    }

    #[test]
    fn definitions_that_differ_get_new_names() {
        let document = json!({"paths": {"/a": 1}, "definitions": {
            "Meta": {"a": 1}, "Same": {"b": 1}, "Holder": {"of": reference("Meta")}}});

        let part = json!({"paths": {"/b": reference("Holder")}, "parameters": {}, "definitions": {
            "Meta": {"a": 2}, "Same": {"b": 1}, "Holder": {"of": reference("Meta")}, "New": {}}});

        let expect = json!({"paths": {"/b": reference("Holder_sea")}, "parameters": {}, "definitions": {
            "Meta_sea": {"a": 2}, "Holder_sea": {"of": reference("Meta_sea")}, "New": {}}});

        assert_eq!(adapted(&document, part, "sea"), expect);
    }
}
