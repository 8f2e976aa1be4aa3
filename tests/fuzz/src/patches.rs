//! Patches of all four kinds for objects of every served kind.

use std::collections::BTreeMap;

use schema::decode::{self, DecodeError};
use schema::fields::apply::{self, ApplyError, ApplyRequest};
use schema::fields::{FieldSet, ManagedUpdate, decode_managers, encode_managers, update_managers};
use schema::{Schema, Tree, default, patch};

use crate::document::{FuzzedKind, two};
use crate::objects::{bytes, object};

/// The number of bytes that a patch may add besides itself and the object: upstream's limit for `copy` operations.
const GROWTH_MAX: usize = 3 << 20;
const TIME: &str = "2026-01-02T03:04:05Z";

/// A JSON patch.
pub fn json(data: &[u8]) {
    let Some((kind, old, patch)) = read(data) else {
        return;
    };

    if let Ok(new) = patch::json(&old, &patch) {
        let bound = bytes(&old).len() + bytes(&patch).len() + GROWTH_MAX;
        let have = bytes(&new).len();
        assert!(have <= bound, "{have} bytes out of {bound}");
        reads_again(&new);
        in_form(kind.schema, new);
    }
}

/// A merge patch. The result must equal that of a direct implementation of RFC 7386.
pub fn merge(data: &[u8]) {
    let Some((kind, old, patch)) = read(data) else {
        return;
    };

    if !patch.is_object() {
        return;
    }

    let Ok(new) = patch::merge(&old, &patch) else {
        return;
    };

    let mut model = old;
    merged(&mut model, &patch);
    assert_eq!(without_nulls(new.clone()), without_nulls(model), "{patch}");
    in_form(kind.schema, new);
}

/// RFC 7386, section 2.
fn merged(target: &mut Tree, patch: &Tree) {
    let Tree::Object(patch) = patch else {
        *target = patch.clone();
        return;
    };

    if !target.is_object() {
        *target = Tree::Object(schema::JsonObject::new());
    }

    let object = target.as_object_mut().expect("replaced above");

    for (key, value) in patch {
        if value.is_null() {
            object.remove(key);
        } else {
            merged(object.entry(key.clone()).or_insert(Tree::Null), value);
        }
    }
}

/// Removes nulls. Both implementations remove the nulls of a patch, but at different times.
fn without_nulls(tree: Tree) -> Tree {
    match tree {
        Tree::Object(object) => {
            let kept = object.into_iter().filter(|(_, value)| !value.is_null());
            Tree::Object(kept.map(|(key, value)| (key, without_nulls(value))).collect())
        }
        Tree::Array(items) => Tree::Array(
            items
                .into_iter()
                .filter(|item| !item.is_null())
                .map(without_nulls)
                .collect(),
        ),
        other => other,
    }
}

/// A strategic merge patch. Without directives, a second application must change nothing.
pub fn strategic(data: &[u8]) {
    let Some((kind, old, patch)) = read(data) else {
        return;
    };

    let Ok(new) = patch::strategic(kind.schema, &old, &patch) else {
        return;
    };

    reads_again(&new);

    let Some(new) = restored(kind.schema, new) else {
        return;
    };

    if is_plain(&patch) {
        let twice = patch::strategic(kind.schema, &new, &patch).expect("it was applied before");
        let twice = restored(kind.schema, twice).expect("it conformed before");
        assert_eq!(twice, new, "twice {patch}");
    }
}

fn restored(schema: &Schema, mut tree: Tree) -> Option<Tree> {
    patch::restore(schema, &mut tree).ok()?;
    in_form(schema, tree.clone());
    Some(tree)
}

/// Whether a patch contains neither directives nor lists, whose items may affect each other.
fn is_plain(patch: &Tree) -> bool {
    match patch {
        Tree::Object(object) => object
            .iter()
            .all(|(key, value)| !key.starts_with('$') && is_plain(value)),
        Tree::Array(_) => false,
        _ => true,
    }
}

/// Server-side apply, after a write and an apply of other managers. A second apply must change nothing.
pub fn apply(data: &[u8]) {
    let Some((kind, mut live, config)) = read(data) else {
        return;
    };

    let reset = FieldSet::default();
    let api_version = kind.api_version();

    let write = ManagedUpdate {
        manager: "writer",
        api_version: &api_version,
        subresource: "",
        time: TIME,
        reset: &reset,
        others: &[],
    };

    update_managers(kind.schema, None, &mut live, &write);

    for (manager, force) in [("one", false), ("two", true), ("kubectl", false)] {
        let Ok(applied) = applied(kind, &live, &config, manager, force) else {
            continue;
        };

        in_form(kind.schema, applied.object.clone());
        let before = applied.object.clone();
        live = completed(kind, applied);

        // If the key of a list item contains an empty text or a null, the value is omitted or defaulted, so that the
        // item gets another key. This also happens upstream. The same is true if defaults contradict the applied
        // values, as for the podCIDRs of a node.
        if has_empty_key(&config) || !is_within(&before, &live) {
            continue;
        }

        // An empty list of items with keys has no owner, so the next apply treats the object as if it had never been
        // applied.
        if live["metadata"].get("managedFields").is_none() {
            continue;
        }

        let again = self::applied(kind, &live, &config, manager, force);
        let again = again.expect("the manager owns these fields");
        assert_eq!(completed(kind, again), live, "{manager} applies {config} twice");
    }
}

/// Adds the defaults to a changed object.
fn completed(kind: FuzzedKind, applied: apply::AppliedObject) -> Tree {
    let apply::AppliedObject { mut object, changed } = applied;

    if changed {
        default::built_in(kind.schema, &mut object);
        kind.strategy.default(&mut object);
    }

    object
}

/// Whether `b` contains everything in `a`. It may have more fields.
fn is_within(a: &Tree, b: &Tree) -> bool {
    match (a, b) {
        (Tree::Object(a), Tree::Object(b)) => a
            .iter()
            .all(|(key, value)| b.get(key).is_some_and(|other| is_within(value, other))),
        (Tree::Array(a), Tree::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_within(a, b))
        }
        _ => a == b,
    }
}

fn has_empty_key(tree: &Tree) -> bool {
    // An item without fields has the empty text as its key. Upstream's field manager also removes it at every second apply.
    let has_null = |item: &Tree| {
        item.as_object()
            .is_some_and(|item| item.is_empty() || item.values().any(Tree::is_null))
    };

    match tree {
        Tree::Object(object) => object.values().any(has_empty_key),
        Tree::Array(items) => items.iter().any(|item| has_empty_key(item) || has_null(item)),
        other => other.as_str() == Some(""),
    }
}

fn applied(
    kind: FuzzedKind,
    live: &Tree,
    config: &Tree,
    manager: &str,
    force: bool,
) -> Result<apply::AppliedObject, ApplyError> {
    let resource = kind.strategy.resource();
    let api_version = kind.api_version();
    let convert = |tree: &Tree, _: &str, to: &str| (to == api_version).then(|| (kind.schema, tree.clone()));

    let request = ApplyRequest {
        manager,
        force,
        group: &resource.group,
        version: &resource.version,
        kind: &resource.kind,
        subresource: "",
        time: TIME,
        reset: &FieldSet::default(),
        convert: &convert,
        is_conformed: true,
    };

    apply::apply(kind.schema, live, config, &request)
}

/// Field sets and managedFields as a client may send them.
pub fn managed_fields(data: &[u8]) {
    let Ok((tree, _)) = decode::json(data) else { return };

    if let Ok(set) = FieldSet::from_tree(&tree) {
        let again = FieldSet::from_tree(&set.to_tree()).expect("an encoded value can be decoded");
        assert_eq!(again, set);
        assert_eq!(set.union(&set), set);
        assert_eq!(set.intersection(&set), set);
        assert!(set.difference(&set).is_empty());
        let paths: BTreeMap<_, ()> = set.paths().into_iter().map(|path| (path, ())).collect();
        assert_eq!(paths.len(), set.paths().len(), "every path is listed once");
        assert!(paths.keys().all(|path| set.contains(path)));
        paths.keys().for_each(|path| drop(FieldSet::describe(path)));
    }

    if let Ok(managers) = decode_managers(&tree) {
        let written = encode_managers(managers);
        let again = decode_managers(&written).expect("an encoded value can be decoded");
        assert_eq!(encode_managers(again), written);
    }
}

fn read(data: &[u8]) -> Option<(FuzzedKind, Tree, Tree)> {
    let (kind, rest) = FuzzedKind::of(data);
    let (old, patch) = two(rest);
    let old = object(kind, old)?;
    let read: Result<_, DecodeError> = decode::json(patch);
    Some((kind, old, read.ok()?.0))
}

fn reads_again(tree: &Tree) {
    assert_eq!(
        &decode::json(&bytes(tree))
            .expect("an encoded tree can be decoded")
            .0,
        tree
    );
}

/// Checks that a conformed tree conforms again without a change.
fn in_form(schema: &Schema, mut tree: Tree) {
    if decode::conform(schema, &mut tree).is_ok() {
        let form = tree.clone();
        decode::conform(schema, &mut tree).expect("it conformed before");
        assert_eq!(tree, form);
    }
}
