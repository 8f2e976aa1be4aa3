//! Definitions whose schemas multiply their objects, their errors or their own compiled form.

use json_tree::json;
use schema::Tree;

use super::documents::nested;
use super::expressions::expression;
use super::server::{APPLY, JSON, MERGE, Object, SERVER};
use super::{depth, pick, size};
use crate::mutate::Numbers;

pub(super) const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// A definition, and an object for it.
pub(super) fn definitions(numbers: &mut Numbers) {
    let (bytes, group) = (size(numbers) / 2, format!("g{}.example.com", numbers.below(usize::MAX)));
    let (item, value) = item(numbers, bytes);
    let list = json!({"type": "array", "maxItems": 2, "items": item});
    let list = if numbers.below(4) == 0 { list } else { json!({"type": "array", "items": list["items"]}) };
    let root =
        json!({"type": "object", "properties": {"spec": {"type": "object", "additionalProperties": list}}});
    let body = definition(&group, &root);
    let mut definition = Object::new(DEFINITIONS, &format!("things.{group}"));
    if definition.create(JSON, body.to_string().into()).is_none() {
        return;
    }
    let things = format!("/apis/{group}/v1/things");
    let is_served = |_| {
        std::thread::sleep(std::time::Duration::from_millis(20));
        SERVER.send("GET", &things, [JSON; 2], Vec::new(), bytes).0 == 200
    };
    assert!((0..3000).any(is_served), "the definition is never served");
    let key = "k".repeat(*pick(numbers, &[1, bytes / 2]));
    let items = vec![value.as_str(); *pick(numbers, &[1, 2, 1 + bytes / (value.len() + 1)])].join(",");
    let body = format!(
        r#"{{"apiVersion":"{group}/v1","kind":"Thing","metadata":{{"name":"a"}},"spec":{{"{key}":[{items}]}}}}"#
    );
    let mut thing = Object::new(&things, "a");
    thing.create(JSON, body.clone().into());
    thing.write("PATCH", "?fieldManager=one", APPLY, body.into());
    thing.write("PATCH", "", MERGE, format!(r#"{{"spec":{{"other":[{items}]}}}}"#).into());
    thing.read_back_and_delete();
    definition.read_back_and_delete();
}

/// The definition of the kind `Thing` in a group.
pub(super) fn definition(group: &str, schema: &Tree) -> Tree {
    json!({"metadata": {"name": format!("things.{group}")}, "spec": {
        "group": group, "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
    }})
}

/// The schema of a list item, and the JSON of such an item.
fn item(numbers: &mut Numbers, bytes: usize) -> (Tree, String) {
    let object = |properties: Tree| json!({"type": "object", "properties": properties});
    let many = |one: &dyn Fn(usize) -> Tree| -> Tree {
        (0..=bytes / (one(0).to_string().len() + 8))
            .map(|number| (format!("p{number}"), one(number)))
            .collect()
    };
    let empty = "{}".to_owned();
    match numbers.below(10) {
        0 => (object(json!({"a": {"type": "string", "default": "x".repeat(bytes)}})), empty),
        1 => (
            object(many(
                &|_| json!({"type": "object", "default": {}, "properties": {"a": {"type": "integer", "default": 1}}}),
            )),
            empty,
        ),
        2 => {
            let wider = |inner, _| {
                object(json!({"a": {"type": "array", "items": inner, "default": [{}, {}, {}, {}]}}))
            };
            ((0..1 + numbers.below(30)).fold(json!({"type": "object"}), wider), empty)
        }
        3 => {
            let source = pick(
                numbers,
                &["^.{1,900}$", "(a{30}){30}", r"(?i)[\x{0}-\x{10ffff}]", r"\pL{20}", "^[a-z]+$"],
            );
            let distinct = numbers.below(2);
            let properties = many(
                &|number| json!({"type": "string", "pattern": format!("{source}{}", number * distinct)}),
            );
            (
                object(properties),
                many(&|_| json!("a text that is about as long as the schema of its field")).to_string(),
            )
        }
        4 => (
            json!({"type": "string", "enum": Vec::from_iter((0..=bytes / 8).map(|number| number.to_string()))}),
            "\"\"".to_owned(),
        ),
        5 => {
            let required = Vec::from_iter((0..=bytes / 8).map(|number| number.to_string()));
            (json!({"type": "object", "required": required}), empty)
        }
        6 => {
            let rule =
                json!({"rule": format!("[{}].size() > 1", expression(numbers, "self")), "message": "m"});
            let rules = vec![rule.clone(); *pick(numbers, &[1, 1 + bytes / rule.to_string().len()])];
            (json!({"type": "string", "maxLength": 5, "x-kubernetes-validations": rules}), "\"a\"".to_owned())
        }
        7 => {
            let levels = depth(numbers).min(140) / 2;
            let schema = (0..levels).fold(json!({"type": "integer"}), |inner, _| object(json!({"a": inner})));
            (schema, nested("{\"a\":", "1", "}", levels))
        }
        8 => {
            let (levels, list) =
                (depth(numbers).min(110) / 2, json!({"type": "array", "items": {"type": "string"}}));
            let schema = (0..levels).fold(list, |inner, _| object(json!({"a": inner})));
            (schema, nested("{\"a\":", &format!("[{}1]", "1,".repeat(bytes / 2)), "}", levels))
        }
        _ => {
            let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
            let text = format!("\"{}\"", "a\\n".repeat(numbers.below(bytes / 3)));
            (schema, nested("{\"a\":", &text, "}", depth(numbers)))
        }
    }
}
