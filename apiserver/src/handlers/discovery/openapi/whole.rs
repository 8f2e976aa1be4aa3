//! The document of version 2 describes all resources together. It consists of a piece for the built-in kinds, one for each
//! group version of definitions, and one for aggregated API servers. Each piece is made when it is first asked for, and
//! made again only after a change of its own resources.

use super::{all_paths, custom, described, group_version, hash, resources};
use crate::handlers::discovery::pieces::{gzip, pack};
use crate::remote::RemoteDiscovery;
use crate::resources::catalog::Catalog;
use bytes::Bytes;
use json_tree::{Map, json};
use k8s::tables::ResourceRow;
use kinds::FeatureGates;
use schema::openapi::custom::add_to_v2;
use schema::openapi::{gnostic, v2};
use schema::{ApiRelease, Tree};
use sha2::{Digest as _, Sha512};
use std::collections::HashSet;
use std::sync::{Arc, Mutex};

/// The sections to which every piece adds something.
const SECTIONS: [&str; 2] = ["paths", "definitions"];

/// What all catalogs with the same feature gates have in common.
struct BuiltIn {
    gates: FeatureGates,
    /// The start of the document up to its paths, its definitions, and the end.
    json: [Bytes; 3],
    protobuf: Bytes,
    definitions: HashSet<String>,
}

impl BuiltIn {
    fn of(catalog: &Catalog) -> Arc<Self> {
        static LAST: Mutex<Option<Arc<BuiltIn>>> = Mutex::new(None);

        // Requests wait for the one that makes the piece, because that takes much memory.
        let mut last = LAST.lock().expect("no panic while the lock is held");
        last.take_if(|last| last.gates != catalog.gates);
        Arc::clone(last.get_or_insert_with(|| Arc::new(Self::new(catalog.gates, built_in(catalog)))))
    }

    fn new(gates: FeatureGates, document: Tree) -> Self {
        let definitions = document["definitions"]
            .as_object()
            .into_iter()
            .flat_map(Map::keys)
            .cloned()
            .collect();

        let protobuf = pack(&gnostic::v2(&document));

        let Tree::Object(mut rest) = document else {
            unreachable!("a document is an object")
        };

        let [own_paths, own_definitions] =
            SECTIONS.map(|section| inner(&rest.remove(section).unwrap_or_default()));

        let rest = Tree::Object(rest).to_string();

        let json = [
            format!("{{\"paths\":{{{own_paths}"),
            format!("}},\"definitions\":{{{own_definitions}"),
            // The other fields, without the bracket at the beginning.
            format!("}},{}", &rest[1..]),
        ];

        Self {
            gates,
            json: json.map(|text| pack(text.as_bytes())),
            protobuf,
            definitions,
        }
    }
}

/// The document about the built-in kinds.
pub(crate) fn built_in(catalog: &Catalog) -> Tree {
    let paths: Vec<String> = all_paths(catalog)
        .into_iter()
        .filter(|path| !is_custom(catalog, path))
        .collect();

    let resources: Vec<&ResourceRow> = paths.iter().flat_map(|path| resources(catalog, path)).collect();
    let plain: Vec<String> = paths.iter().map(|path| format!("/{path}/")).collect();
    v2::document(
        catalog.gates.release(),
        &resources,
        &plain.iter().map(String::as_str).collect::<Vec<_>>(),
    )
}

/// Whether a path belongs to a group without built-in kinds.
fn is_custom(catalog: &Catalog, path: &str) -> bool {
    let group = path.strip_prefix("apis/").and_then(|path| path.split('/').next());
    group.is_some_and(|group| !catalog.has_built_in_group(group))
}

/// The document as JSON, compressed.
pub(super) fn json(catalog: &Catalog, others: &[Arc<RemoteDiscovery>]) -> Bytes {
    let known = BuiltIn::of(catalog);
    let paths = custom_paths(catalog);
    let others = others_piece(others);
    let mut pieces = Vec::with_capacity(2 * paths.len() + 5);

    for (section, start) in SECTIONS.into_iter().zip(&known.json) {
        pieces.push(start.clone());
        let make = |path: &str| pack(following(&part(catalog, path)[section]).as_bytes());

        pieces.extend(
            paths
                .iter()
                .map(|path| catalog.document(&format!("v2 {section} {path}"), || make(path))),
        );

        if let Some(others) = &others {
            pieces.push(pack(following(&others[section]).as_bytes()));
        }
    }

    if let Some(parameters) = others
        .as_ref()
        .map(|others| &others["parameters"])
        .filter(|all| *all != &json!({}))
    {
        pieces.push(pack(
            format!("}},\"parameters\":{{{}", inner(parameters)).as_bytes(),
        ));
    }

    pieces.push(known.json[2].clone());
    gzip(&pieces)
}

/// The document as protobuf, compressed. Encoded messages are merged by joining them.
pub(super) fn protobuf(catalog: &Catalog, others: &[Arc<RemoteDiscovery>]) -> Bytes {
    let mut pieces = vec![BuiltIn::of(catalog).protobuf.clone()];
    let make = |path: &str| pack(&gnostic::v2(&part(catalog, path)));
    let paths = custom_paths(catalog);

    pieces.extend(
        paths
            .iter()
            .map(|path| catalog.document(&format!("v2 protobuf {path}"), || make(path))),
    );

    pieces.extend(others_piece(others).map(|others| pack(&gnostic::v2(&others))));
    gzip(&pieces)
}

/// A hash that changes with the document.
pub(super) fn etag(catalog: &Catalog, others: &[Arc<RemoteDiscovery>]) -> String {
    let mut digest = Sha512::new();
    digest.update(env!("CARGO_PKG_VERSION"));

    for path in all_paths(catalog)
        .iter()
        .filter(|path| group_version(path).is_some())
    {
        digest.update(hash(catalog, path));
    }

    others.iter().for_each(|described| digest.update(&described.hash));

    digest
        .finalize()
        .iter()
        .map(|byte| format!("{byte:02X}"))
        .collect()
}

/// The group versions of definitions.
fn custom_paths(catalog: &Catalog) -> Vec<String> {
    let with_kinds = |path: &String| group_version(path).is_some() && !custom(catalog, path).is_empty();
    all_paths(catalog).into_iter().filter(with_kinds).collect()
}

/// What the definitions of a group version add to the document.
fn part(catalog: &Catalog, path: &str) -> Tree {
    let known = BuiltIn::of(catalog);
    let mut document = v2::document(ApiRelease::Served, &[], &[]);
    add_to_v2(&mut document, custom(catalog, path).into_iter().map(described));
    let definitions = document["definitions"].take();

    let Tree::Object(mut definitions) = definitions else {
        unreachable!("definitions are an object")
    };

    definitions.retain(|name, _| !known.definitions.contains(name));
    json!({"paths": document["paths"].take(), "definitions": definitions})
}

/// What aggregated API servers add. Two group versions of one server have the same definitions.
fn others_piece(others: &[Arc<RemoteDiscovery>]) -> Option<Tree> {
    let section = |name: &str| -> Map {
        let all = others
            .iter()
            .filter_map(|described| described.openapi_v2.get(name)?.as_object());

        all.flatten()
            .map(|(name, item)| (name.clone(), item.clone()))
            .collect()
    };

    let all = json!({"paths": section("paths"), "definitions": section("definitions"), "parameters": section("parameters")});
    (all["paths"] != json!({})).then_some(all)
}

/// The fields of an object without its brackets.
fn inner(object: &Tree) -> String {
    let text = object.to_string();

    text.strip_prefix('{')
        .and_then(|text| text.strip_suffix('}'))
        .unwrap_or_default()
        .to_owned()
}

/// The fields of an object, to follow others.
fn following(object: &Tree) -> String {
    let inner = inner(object);

    if inner.is_empty() {
        inner
    } else {
        format!(",{inner}")
    }
}
