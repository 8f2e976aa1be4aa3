//! Writes with many values of the wrong type. The answer names only a few, so the others must cost no more than right ones.

use json_tree::json;
use schema::Tree;

use super::definitions::{DEFINITIONS, definition};
use super::inflate::places;
use super::object::GrownObject;
use super::server::{APPLY, JSON, MERGE, YAML};
use super::writes::stored_base;
use super::{depth, pick, size};
use crate::mutate::SplitMix64;

/// A create in both text formats, an apply, and patches of all three types.
pub(super) fn mismatches(numbers: &mut SplitMix64) {
    let (base, mut object, (place, value)) = if numbers.below(4) == 0 {
        let mut base = definition("mismatches.example.com", &json!({"type": "object"}));
        base["apiVersion"] = json!("apiextensions.k8s.io/v1");
        base["kind"] = json!("CustomResourceDefinition");

        (
            base,
            GrownObject::new(DEFINITIONS, "things.mismatches.example.com"),
            deep_schema(numbers),
        )
    } else {
        let (base, object) = stored_base(numbers);
        (base.tree.clone(), object, any_place(&base.tree, numbers))
    };

    println!("wrong values at {place}");
    let operations = json!([{"op": "replace", "path": place, "value": value}]);
    let mut wrong = base.clone();
    *wrong.pointer_mut(&place).expect("a place of the base") = value;

    let _ = object
        .create(JSON, wrong.to_string().into())
        .or_else(|| object.create(YAML, wrong.to_string().into()))
        .or_else(|| object.create(JSON, base.to_string().into()));

    for (query, media, body) in [
        ("?fieldManager=one", APPLY, &wrong),
        ("", MERGE, &wrong),
        ("", "application/strategic-merge-patch+json", &wrong),
        ("", "application/json-patch+json", &operations),
    ] {
        object.write("PATCH", query, media, body.to_string().into());
    }

    object.use_and_delete(numbers);
}

/// A list or a map of the object, and one in its place whose members are all of one arbitrary type.
fn any_place(base: &Tree, numbers: &mut SplitMix64) -> (String, Tree) {
    let mut all = places(base);

    all.retain(|place| {
        base.pointer(place)
            .is_some_and(|value| value.is_array() || value.is_object())
    });

    let place = if all.is_empty() {
        "/metadata".to_owned()
    } else {
        pick(numbers, &all).clone()
    };

    let member = pick(numbers, &[json!(1), json!(""), json!([]), json!({"name": 1})]).clone();
    let bytes = size(numbers);
    let member_bytes = member.to_string().len() + 1;

    let value = match base.pointer(&place) {
        Some(Tree::Array(_)) => std::iter::repeat_n(member, bytes / member_bytes).collect(),
        _ => (0..bytes / (member_bytes + 8))
            .map(|number| (number.to_string(), member.clone()))
            .collect(),
    };

    (place, value)
}

/// The schema of a definition, which is the only built-in type that contains itself. Each error has all levels in its path.
fn deep_schema(numbers: &mut SplitMix64) -> (String, Tree) {
    let wrong = json!({"required": vec![1; size(numbers) / 2]});
    let schema = (0..depth(numbers).min(110)).fold(wrong, |inner, _| json!({"not": inner}));
    ("/spec/versions/0/schema/openAPIV3Schema".to_owned(), schema)
}
