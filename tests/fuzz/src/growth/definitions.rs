//! Definitions whose schemas multiply their objects, their errors or their own compiled form, or the work for each object.

use json_tree::json;
use schema::Tree;

use super::documents::nested;
use super::expressions::expression;
use super::object::GrownObject;
use super::server::{APPLY, JSON, MERGE, SERVER, until};
use super::{depth, patterns, pick, size, uses};
use crate::mutate::SplitMix64;

pub(super) const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// A definition, and an object for it.
pub(super) fn definitions(numbers: &mut SplitMix64) {
    let bytes = size(numbers) / 2;
    let group = format!("g{}.example.com", numbers.below(usize::MAX));
    let (item, value) = item(numbers, bytes);
    let list = json!({"type": "array", "maxItems": 2, "items": item});

    let list = if numbers.below(4) == 0 {
        list
    } else {
        json!({"type": "array", "items": list["items"]})
    };

    let root =
        json!({"type": "object", "properties": {"spec": {"type": "object", "additionalProperties": list}}});

    let Some((definition, mut thing)) = served(&group, &definition(&group, &root)) else {
        return;
    };

    let key = "k".repeat(*pick(numbers, &[1, bytes / 2]));
    let items = vec![value.as_str(); *pick(numbers, &[1, 2, 1 + bytes / (value.len() + 1)])].join(",");

    let body = format!(
        r#"{{"apiVersion":"{group}/v1","kind":"Thing","metadata":{{"name":"a"}},"spec":{{"{key}":[{items}]}}}}"#
    );

    thing.create(JSON, body.clone().into());
    thing.write("PATCH", "?fieldManager=one", APPLY, body.into());

    thing.write(
        "PATCH",
        "",
        MERGE,
        format!(r#"{{"spec":{{"other":[{items}]}}}}"#).into(),
    );

    thing.use_and_delete(numbers);
    uses::discover(&group, definition.stored_bytes, numbers);
    definition.use_and_delete(numbers);
}

/// A small definition whose patterns, rules or columns are costly for the objects that pass through it.
pub(super) fn schemas(numbers: &mut SplitMix64) {
    let group = format!("s{}.example.com", numbers.below(usize::MAX));

    let (field, value, columns) = match numbers.below(3) {
        0 => columns(numbers),
        _ => texts(numbers),
    };

    let mut body = definition(&group, &json!({"type": "object", "properties": {"spec": field}}));
    body["spec"]["versions"][0]["additionalPrinterColumns"] = columns;

    let Some((definition, mut thing)) = served(&group, &body) else {
        return;
    };

    thing.passes_through(&definition);

    let body =
        format!(r#"{{"apiVersion":"{group}/v1","kind":"Thing","metadata":{{"name":"a"}},"spec":{value}}}"#);

    thing.create(JSON, body.clone().into());
    thing.write("PATCH", "?fieldManager=one", APPLY, body.into());
    thing.use_and_delete(numbers);
    uses::discover(&group, definition.stored_bytes, numbers);
    definition.use_and_delete(numbers);
}

/// Creates a definition and waits until it is served. Returns it, and an object of its kind that does not exist yet.
fn served(group: &str, body: &Tree) -> Option<(GrownObject, GrownObject)> {
    let mut definition = GrownObject::new(DEFINITIONS, &format!("things.{group}"));
    definition.create(JSON, body.to_string().into())?;
    let things = format!("/apis/{group}/v1/things");

    until("the definition is served", || {
        SERVER
            .send("GET", &things, [JSON; 2], Vec::new(), definition.stored_bytes)
            .0
            == 200
    });

    Some((definition, GrownObject::new(&things, "a")))
}

/// The schema of a list of texts that patterns or rules examine, the JSON of such a list, and no columns.
fn texts(numbers: &mut SplitMix64) -> (Tree, String, Tree) {
    let sources = patterns::sources(numbers);
    let text = patterns::text(numbers);
    let count = *pick(numbers, &[1, 1, 20]);
    let mut item = json!({"type": "string", "maxLength": text.len() / count + 1});

    if numbers.below(2) == 0 {
        item["allOf"] = sources.iter().map(|source| json!({"pattern": source})).collect();
    } else {
        let calls = patterns::calls(numbers, "self", &sources);
        item["x-kubernetes-validations"] = calls.iter().map(|rule| json!({"rule": rule})).collect();
    }

    let part: String = text.chars().take(text.len() / count).collect();

    (
        json!({"type": "array", "maxItems": count, "items": item}),
        json!(vec![part; count]).to_string(),
        json!([]),
    )
}

/// A schema that accepts anything, a value that is wide or deep, and columns whose paths visit much of it.
fn columns(numbers: &mut SplitMix64) -> (Tree, String, Tree) {
    let bytes = size(numbers);

    let step = pick(
        numbers,
        &[
            "",
            ".a",
            "..a",
            ".*",
            "..*",
            ".a[*]",
            ".a[0,0]",
            "['a','a']",
            ".a[?(@..a)]",
        ],
    );

    let path = format!(".spec{}", step.repeat(*pick(numbers, &[1, 2, 8, 40])));
    let column = |number| json!({"name": format!("c{number}"), "type": "string", "jsonPath": path});
    let count = *pick(numbers, &[1, 1 + bytes / column(0).to_string().len()]);

    let inner = format!(
        "[{}1]",
        pick(numbers, &["{\"a\":1},", "\"abcdef\","]).repeat(bytes / 9)
    );

    let [open, close] = pick(numbers, &[["{\"a\":", "}"], ["{\"a\":[", "]}"]]);
    let value = nested(open, &inner, close, *pick(numbers, &[1, 10, 50]));
    let anything = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    (anything, value, (0..count).map(column).collect())
}

/// The definition of the kind `Thing` in a group.
pub(super) fn definition(group: &str, schema: &Tree) -> Tree {
    json!({"metadata": {"name": format!("things.{group}")}, "spec": {
        "group": group, "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
    }})
}

/// The schema of a list item, and the JSON of such an item.
fn item(numbers: &mut SplitMix64, bytes: usize) -> (Tree, String) {
    let object = |properties: Tree| json!({"type": "object", "properties": properties});

    let many = |one: &dyn Fn(usize) -> Tree| -> Tree {
        (0..=bytes / (one(0).to_string().len() + 8))
            .map(|number| (format!("p{number}"), one(number)))
            .collect()
    };

    let empty = "{}".to_owned();

    match numbers.below(10) {
        0 => (
            object(json!({"a": {"type": "string", "default": "x".repeat(bytes)}})),
            empty,
        ),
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

            (
                (0..1 + numbers.below(30)).fold(json!({"type": "object"}), wider),
                empty,
            )
        }
        3 => {
            let source = pick(
                numbers,
                &[
                    "^.{1,900}$",
                    "(a{30}){30}",
                    r"(?i)[\x{0}-\x{10ffff}]",
                    r"\pL{20}",
                    "^[a-z]+$",
                ],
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
            json!({"type": "string", "enum": (0..=bytes / 8).map(|number| number.to_string()).collect::<Vec<_>>()}),
            "\"\"".to_owned(),
        ),
        5 => {
            let required: Vec<_> = (0..=bytes / 8).map(|number| number.to_string()).collect();
            (json!({"type": "object", "required": required}), empty)
        }
        6 => {
            let rule =
                json!({"rule": format!("[{}].size() > 1", expression(numbers, "self")), "message": "m"});

            let rules = vec![rule.clone(); *pick(numbers, &[1, 1 + bytes / rule.to_string().len()])];

            (
                json!({"type": "string", "maxLength": 5, "x-kubernetes-validations": rules}),
                "\"a\"".to_owned(),
            )
        }
        7 => {
            let levels = depth(numbers).min(140) / 2;
            let schema = (0..levels).fold(json!({"type": "integer"}), |inner, _| object(json!({"a": inner})));
            (schema, nested("{\"a\":", "1", "}", levels))
        }
        8 => {
            let levels = depth(numbers).min(110) / 2;
            let list = json!({"type": "array", "items": {"type": "string"}});
            let schema = (0..levels).fold(list, |inner, _| object(json!({"a": inner})));

            (
                schema,
                nested("{\"a\":", &format!("[{}1]", "1,".repeat(bytes / 2)), "}", levels),
            )
        }
        _ => {
            let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
            let text = format!("\"{}\"", "a\\n".repeat(numbers.below(bytes / 3)));
            (schema, nested("{\"a\":", &text, "}", depth(numbers)))
        }
    }
}
