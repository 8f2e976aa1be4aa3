//! Writes of valid objects of every kind in which one or two places have become large.

use fields::bases::{Base, Target};
use json_tree::json;
use schema::{Tree, protobuf};

use super::documents::{aliases, nested};
use super::inflate::{FILLINGS, inflate, places};
use super::object::GrownObject;
use super::server::{APPLY, JSON, MERGE, PROTOBUF, SERVER, YAML};
use super::{depth, pick, size};
use crate::mutate::SplitMix64;

/// A create in any format, and updates of the object and of its status.
pub(super) fn objects(numbers: &mut SplitMix64) {
    let base = pick(numbers, &SERVER.bases);
    let large = inflated(&base.tree, numbers);

    let (media, body) = match numbers.below(4) {
        0 => (YAML, apiserver::untrusted::yaml_of(&large).into_bytes()),
        1 => (PROTOBUF, message(base, &large)),
        _ => (JSON, large.to_string().into_bytes()),
    };

    let collection = match &base.target {
        Target::Collection { path, .. } => path,
        Target::Post(path) => {
            return drop(SERVER.send("POST", &format!("{path}?dryRun=All"), [media, JSON], body, 0));
        }
        Target::Put(path) => {
            return drop(SERVER.send("PUT", &format!("{path}?dryRun=All"), [media, JSON], body, 0));
        }
    };

    let mut object = GrownObject::new(collection, base.name());

    let stored = object
        .create(media, body)
        .or_else(|| object.create(JSON, base.tree.to_string().into()));

    let mut version = stored.map(|stored| stored["metadata"]["resourceVersion"].clone());

    for (rest, mut tree) in [
        ("/status", large.clone()),
        ("", inflated(&base.tree, numbers)),
        ("/status", large),
    ] {
        tree["metadata"]["resourceVersion"] = json!(version);
        let updated = object.write("PUT", rest, JSON, tree.to_string().into());

        version = updated
            .map(|stored| stored["metadata"]["resourceVersion"].clone())
            .or(version);
    }

    object.use_and_delete(numbers);
}

/// Patches of all three types for an object that may be large already.
pub(super) fn patches(numbers: &mut SplitMix64) {
    let (base, mut object) = stored_base(numbers);
    let large = inflated(&base.tree, numbers);

    let _ = object
        .create(JSON, large.to_string().into())
        .or_else(|| object.create(JSON, base.tree.to_string().into()));

    for _ in 0..3 {
        let (media, patch) = match numbers.below(5) {
            0 => (MERGE, inflated(&base.tree, numbers).to_string()),
            1 => (MERGE, managers(&base.tree, numbers)),
            2 => (
                "application/strategic-merge-patch+json",
                with_directives(inflated(&base.tree, numbers), numbers).to_string(),
            ),
            _ => (
                "application/json-patch+json",
                operations(&base.tree, numbers).to_string(),
            ),
        };

        object.write("PATCH", "", media, patch.into());
    }

    object.use_and_delete(numbers);
}

/// Server-side apply by several managers, which conflict and take their fields back.
pub(super) fn apply(numbers: &mut SplitMix64) {
    let (base, mut object) = stored_base(numbers);
    let large = inflated(&base.tree, numbers).to_string();

    let with_aliases = [
        apiserver::untrusted::yaml_of(&base.tree).into_bytes(),
        aliases(numbers),
    ]
    .concat();

    let configs = [
        large
            .replace(":\"", ":\"b")
            .replace("\"apiVersion\":\"b", "\"apiVersion\":\"")
            .replace("\"kind\":\"b", "\"kind\":\"")
            .into_bytes(),
        large.clone().into_bytes(),
        base.tree.to_string().into_bytes(),
        with_aliases,
    ];

    object.write("PATCH", "?fieldManager=one", APPLY, large.into());

    if numbers.below(3) == 0 {
        object.write("PATCH", "", MERGE, managers(&base.tree, numbers).into());
    }

    for _ in 0..3 {
        let query = pick(
            numbers,
            &[
                "?fieldManager=one",
                "?fieldManager=two",
                "?fieldManager=two&force=true",
                "?fieldManager=kubectl",
            ],
        );

        object.write("PATCH", query, APPLY, pick(numbers, &configs).clone());
    }

    object.use_and_delete(numbers);
}

pub(super) fn stored_base(numbers: &mut SplitMix64) -> (&'static Base, GrownObject) {
    loop {
        let base = pick(numbers, &SERVER.bases);

        if let Target::Collection { path, .. } = &base.target {
            return (base, GrownObject::new(path, base.name()));
        }
    }
}

fn message(base: &Base, tree: &Tree) -> Vec<u8> {
    let text = |name: &str| base.tree[name].as_str().unwrap_or_default();

    protobuf::wrap(
        text("apiVersion"),
        text("kind"),
        &protobuf::encode(&base.schema.name, tree).expect("a known kind"),
    )
}

/// Inflates two places, because many checks compare one list with another. Lists are preferred.
fn inflated(base: &Tree, numbers: &mut SplitMix64) -> Tree {
    let mut tree = base.clone();
    let all = places(base);
    let bytes = size(numbers) / 2;

    let lists: Vec<String> = all
        .iter()
        .filter(|place| base.pointer(place).is_some_and(Tree::is_array))
        .cloned()
        .collect();

    let mut chosen = [(); 2].map(|()| {
        let among = if lists.is_empty() || numbers.below(3) == 0 {
            &all
        } else {
            &lists
        };

        pick(numbers, among)
    });

    // The outer place comes first, so that it does not multiply the inner one.
    chosen.sort_by_key(|place| place.len());
    let filling = *pick(numbers, &FILLINGS);

    for place in &chosen[usize::from(chosen[0] == chosen[1])..] {
        println!("inflating {place}: {filling:?}");

        inflate(
            tree.pointer_mut(place).expect("inflating only adds"),
            filling,
            bytes,
        );
    }

    tree
}

/// A merge patch that sets managedFields: deep ones, or many managers.
fn managers(base: &Tree, numbers: &mut SplitMix64) -> String {
    let (count, levels) = if numbers.below(2) == 0 {
        (1, depth(numbers))
    } else {
        (size(numbers) / 140, 2)
    };

    let entry = |number| {
        let version = &base["apiVersion"];
        let fields = nested("{\"f:spec\":", "{}", "}", levels);

        format!(
            r#"{{"manager":"m{number}","operation":"Apply","apiVersion":{version},"fieldsType":"FieldsV1","fieldsV1":{fields}}}"#
        )
    };

    format!(
        r#"{{"metadata":{{"managedFields":[{}]}}}}"#,
        (0..count).map(entry).collect::<Vec<_>>().join(",")
    )
}

/// Adds the directives of a strategic merge patch to the maps of an object.
fn with_directives(mut tree: Tree, numbers: &mut SplitMix64) -> Tree {
    let Tree::Object(members) = &mut tree else {
        return tree;
    };

    for (key, value) in std::mem::take(members) {
        let directive = pick(numbers, &["$setElementOrder", "$deleteFromPrimitiveList", "", ""]);

        if value.is_array() && !directive.is_empty() {
            members.insert(format!("{directive}/{key}"), value.clone());
        }

        members.insert(key, with_directives(value, numbers));
    }

    if numbers.below(8) == 0 {
        members.insert("$retainKeys".to_owned(), members.keys().cloned().collect());
    }

    tree
}

/// A JSON patch that repeats a few operations: copies into themselves, moves into the depth, and inserts at the front of a list.
fn operations(base: &Tree, numbers: &mut SplitMix64) -> Tree {
    let bytes = size(numbers);
    let from = pick(numbers, &places(base)).clone();
    let at = *pick(numbers, &["/x", "/metadata/managedFields/0/fieldsV1"]);
    let mut first = pick(numbers, &[json!([1]), json!(["x"]), json!([{"a": 1}])]).clone();
    inflate(&mut first, FILLINGS[0], *pick(numbers, &[16, bytes / 2]));

    let steps = [
        json!([{"op": "copy", "from": at, "path": format!("{at}/-")}]),
        json!([{"op": "copy", "from": from, "path": format!("{at}/0")}]),
        json!([{"op": "add", "path": format!("{at}/0"), "value": 1}, {"op": "remove", "path": format!("{at}/0")}]),
        json!([{"op": "add", "path": "/y", "value": []}, {"op": "move", "from": at, "path": "/y/-"}, {"op": "move", "from": "/y", "path": at}]),
    ];

    let step = pick(numbers, &steps);

    let count = if numbers.below(2) == 0 {
        depth(numbers)
    } else {
        bytes
    }
    .min(bytes / 2 / step.to_string().len())
    .min(3000);

    let repeated = (0..count).flat_map(|_| step.as_array().into_iter().flatten().cloned());

    std::iter::once(json!({"op": "add", "path": at, "value": first}))
        .chain(repeated)
        .collect()
}
