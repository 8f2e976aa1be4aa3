//! Compares decoding in one pass with the general steps, for generated objects of all built-in kinds and for damaged forms of
//! them. `KONTIKI_FULL` generates fifty times as many.

use json_tree::{Map, json};
use schema::decode::{self, ConformedObject, EmptyCollections};
use schema::{Schema, SchemaShape, Tree, default, protobuf};

/// Splitmix64.
struct Numbers(u64);

impl Numbers {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) >> 33).expect("31 bits") % bound
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }
}

const TEXTS: [&str; 7] = [
    "",
    "a",
    "web-1",
    "TCP",
    "größe \"x\"\\\n",
    "\u{1}<😀>",
    "a text that is longer than sixteen bytes",
];

const KEYS: [&str; 9] = [
    "a",
    "b",
    ".",
    "f:a",
    "k:{\"a\":1}",
    "k:{\\",
    "k:{#",
    "fieldsV1",
    "\n",
];

fn untyped(numbers: &mut Numbers, levels: usize) -> Tree {
    match numbers.below(if levels == 0 { 3 } else { 8 }) {
        0 => numbers.pick(&TEXTS).into(),
        1 => numbers.pick(&[
            json!(0),
            json!(-12),
            json!(1.5),
            json!(2.0),
            json!(u64::MAX),
            json!(true),
            Tree::Null,
        ]),
        2 => json!({}),
        3 => (0..numbers.below(3))
            .map(|_| untyped(numbers, levels - 1))
            .collect(),
        _ => entries(numbers, |numbers| untyped(numbers, levels - 1)),
    }
}

fn entries(numbers: &mut Numbers, mut value: impl FnMut(&mut Numbers) -> Tree) -> Tree {
    Tree::Object(
        (0..numbers.below(4))
            .map(|_| (numbers.pick(&KEYS).to_owned(), value(numbers)))
            .collect(),
    )
}

/// A value that the schema accepts. `room` is the number of fields that may still be set.
fn typed(schema: &Schema, numbers: &mut Numbers, room: &mut usize) -> Tree {
    match &schema.shape {
        SchemaShape::Any | SchemaShape::Embedded => untyped(numbers, 3),
        SchemaShape::String => numbers.pick(&TEXTS).into(),
        SchemaShape::Bytes => numbers
            .pick(&["", "YQ==", "YR==", "YWI=", "YWJj", "YW\nJj"])
            .into(),
        SchemaShape::Boolean => numbers.pick(&[true, false]).into(),
        SchemaShape::Integer { .. } => numbers.pick(&[0, 0, 7, -3, 8080, i32::MAX]).into(),
        SchemaShape::Number => numbers.pick(&[json!(0), json!(0.0), json!(2.0), json!(0.5)]),
        SchemaShape::IntOrString => numbers.pick(&[json!(0), json!(80), json!(""), json!("10%")]),
        SchemaShape::Quantity => numbers.pick(&[
            json!("0"),
            json!("100m"),
            json!("1000m"),
            json!("64Mi"),
            json!(2),
            json!(0.5),
        ]),
        SchemaShape::Time => numbers
            .pick(&["2026-01-31T12:00:00Z", "1969-02-28T23:00:00.5+02:00"])
            .into(),
        SchemaShape::MicroTime => numbers
            .pick(&["2026-01-31T12:00:00.000001Z", "1969-02-28T23:00:00.500000-01:00"])
            .into(),
        SchemaShape::Map(map) => entries(numbers, |numbers| typed(&map.value, numbers, room)),
        SchemaShape::List(list) => (0..numbers.below(3))
            .map(|_| typed(&list.item, numbers, room))
            .collect(),
        SchemaShape::Either { object, other } => typed(numbers.pick(&[object, other]), numbers, room),
        SchemaShape::Struct(inner) => {
            let mut object = Map::new();

            for _ in 0..inner.fields.len().min(1 + numbers.below(6)) {
                let Some(rest) = room.checked_sub(1) else { break };
                *room = rest;
                let field = &inner.fields[numbers.below(inner.fields.len())];

                let value = if numbers.below(12) == 0 {
                    Tree::Null
                } else {
                    typed(&field.child, numbers, room)
                };

                object.put(field.key.clone(), value);
            }

            Tree::Object(object)
        }
    }
}

/// Prints a tree with its keys in any order, and with some whitespace.
fn shuffled(tree: &Tree, numbers: &mut Numbers) -> String {
    match tree {
        Tree::Object(object) if numbers.below(4) > 0 => {
            let mut members = Vec::new();

            for (key, value) in object {
                let text = format!(
                    "{}:{}{}",
                    json!(key),
                    numbers.pick(&["", "", " \n"]),
                    shuffled(value, numbers)
                );

                members.insert(numbers.below(members.len() + 1), text);
            }

            format!("{{{}}}", members.join(","))
        }
        Tree::Array(items) => {
            format!(
                "[{}]",
                items
                    .iter()
                    .map(|item| shuffled(item, numbers))
                    .collect::<Vec<_>>()
                    .join(", ")
            )
        }
        _ => tree.to_string(),
    }
}

fn damaged(bytes: &[u8], numbers: &mut Numbers) -> Vec<u8> {
    const PIECES: [&[u8]; 14] = [
        b"null",
        b"0",
        b"-",
        b"1e2",
        b"\"",
        b"\\u0041",
        b"\\/",
        b",",
        b"{}",
        b"[]",
        b" ",
        b"\xff",
        b"\x00",
        b"\x0a\x00",
    ];

    let mut bytes = bytes.to_vec();
    let start = numbers.below(bytes.len() + 1);
    let end = (start + numbers.below(3)).min(bytes.len());

    let piece = match numbers.below(4) {
        0 => Vec::new(),
        // A repeated member.
        1 => {
            let mut rest = bytes[start..].split_inclusive(|byte| *byte == b',');
            let head = rest.next().unwrap_or_default();
            let member = rest.next().unwrap_or_default();
            return [&bytes[..start], head, member, &bytes[start + head.len()..]].concat();
        }
        2 => vec![u8::try_from(numbers.below(256)).expect("a byte")],
        _ => numbers.pick(&PIECES).to_vec(),
    };

    bytes.splice(start..end, piece);
    bytes
}

/// The text of the object, and that of the object that is validated. Texts also show a map that has kept a wrong text.
fn shown(tree: &Tree, empties: &EmptyCollections) -> (String, String) {
    (tree.to_string(), empties.put_back(tree).to_string())
}

/// The result of the general steps, with the unknown fields.
fn general(schema: &Schema, mut tree: Tree) -> Result<((String, String), Vec<String>), String> {
    let empties = EmptyCollections::of(schema, &tree);
    let unknown = decode::conform(schema, &mut tree).map_err(|error| error.to_string())?;
    default::built_in(schema, &mut tree);
    Ok((shown(&tree, &empties), unknown))
}

/// Parses JSON without the one pass, which refuses this many levels.
fn scanned(text: &[u8]) -> Option<(Tree, Vec<String>)> {
    let deep = [&b"[".repeat(64), text, &b"]".repeat(64)].concat();
    let (mut tree, duplicates) = decode::json(&deep).ok()?;

    for _ in 0..64 {
        let [only] = &mut tree.as_array_mut()?[..] else {
            return None;
        };

        tree = only.take();
    }

    Some((tree, duplicates))
}

/// Runs a check for generated objects of each kind. The check returns whether the one pass has taken the object, which must
/// be the rule.
fn for_objects(seed: u64, mut check: impl FnMut(&'static Schema, Tree, &mut Numbers) -> bool) {
    let rounds = if std::env::var_os("KONTIKI_FULL").is_some() {
        500
    } else {
        10
    };

    let mut numbers = Numbers(seed);
    let mut taken = 0;
    let mut all = 0;

    for resource in k8s::tables::resources() {
        let Some(schema) = schema::kind(resource.group, resource.version, resource.kind) else {
            continue;
        };

        for _ in 0..rounds {
            let tree = typed(schema, &mut numbers, &mut 60);
            taken += usize::from(check(schema, tree, &mut numbers));
            all += 1;
        }
    }

    assert!(all > 500 && taken * 10 > all * 8, "{taken} of {all}");
}

#[test]
fn json_has_the_result_of_the_general_steps() {
    let check = |schema: &Schema, text: &[u8]| {
        let parsed = scanned(text);
        let lossy = String::from_utf8_lossy(text);
        let printed = |(tree, duplicates): (Tree, Vec<String>)| (tree.to_string(), duplicates.len());

        assert_eq!(
            decode::json(text).ok().map(printed),
            parsed.clone().map(printed),
            "{lossy}"
        );

        let Some(ConformedObject { tree, empties }) = decode::ordinary(schema, text) else {
            return false;
        };

        let (parsed, duplicates) = parsed.expect("JSON");
        assert_eq!(duplicates, [""; 0], "{lossy}");

        assert_eq!(
            Ok((shown(&tree, &empties), Vec::new())),
            general(schema, parsed),
            "{lossy}"
        );

        true
    };

    for_objects(1, |schema, tree, numbers| {
        let texts = [tree.to_string(), shuffled(&tree, numbers)];

        for text in texts.iter().cycle().take(4) {
            check(schema, &damaged(text.as_bytes(), numbers));
        }

        check(schema, texts[0].as_bytes()) & check(schema, texts[1].as_bytes())
    });
}

#[test]
fn protobuf_has_the_result_of_the_general_steps() {
    let check = |schema: &Schema, message: &[u8]| {
        let Some(ConformedObject { tree, empties }) = protobuf::ordinary(schema, message) else {
            return false;
        };

        let decoded = protobuf::decode(&schema.name, message).expect("a message");

        assert_eq!(
            Ok((shown(&tree, &empties), Vec::new())),
            general(schema, decoded),
            "{message:?}"
        );

        true
    };

    for_objects(2, |schema, tree, numbers| {
        let message = protobuf::encode(&schema.name, &tree).expect("a known kind");

        for _ in 0..4 {
            check(schema, &damaged(&message, numbers));
        }

        check(schema, &message.repeat(2));
        check(schema, &message)
    });
}

/// Changes some maps of a stored object as a patch would, and leaves the others shared.
fn change(schema: &Schema, tree: &mut Tree, numbers: &mut Numbers) {
    match (&schema.shape, &mut *tree) {
        (SchemaShape::Struct(inner), Tree::Object(object)) if !inner.fields.is_empty() => {
            for _ in 0..2 {
                let present = object
                    .keys()
                    .nth(numbers.below(object.len() + 1))
                    .and_then(|key| inner.field(key));

                let field = present.unwrap_or(&inner.fields[numbers.below(inner.fields.len())]);

                change(
                    &field.child,
                    object.entry(&*field.name).or_insert(Tree::Null),
                    numbers,
                );
            }

            if numbers.below(40) == 0 {
                object.insert("unknown".to_owned(), Tree::Null);
            }
        }
        (SchemaShape::List(list), Tree::Array(items)) if !items.is_empty() => {
            items.rotate_left(1);
            change(&list.item, &mut items[0], numbers);
        }
        _ if numbers.below(20) == 0 => *tree = untyped(numbers, 1),
        _ => *tree = typed(schema, numbers, &mut 5),
    }
}

#[test]
fn a_changed_object_has_the_result_of_the_general_steps() {
    for_objects(3, |schema, mut stored, numbers| {
        decode::conform(schema, &mut stored).expect("an object of the kind");
        default::built_in(schema, &mut stored);
        let old = json_tree::parse_lazily(stored.to_string().into_bytes().into()).expect("JSON");
        let mut new = old.clone();
        change(schema, &mut new, numbers);
        let expected = general(schema, new.clone());

        let mut tree = new.clone();
        let completed = decode::complete(schema, &mut tree, &old).map_err(|error| error.to_string());

        assert_eq!(
            completed.map(|done| (shown(&tree, &done.empties), done.unknown)),
            expected,
            "{new}"
        );

        let mut stepwise = new.clone();
        let mut conformed = new.clone();
        let unknown = decode::conform_changes(schema, &mut stepwise, &old);
        assert_eq!(unknown, decode::conform(schema, &mut conformed), "{new}");

        if unknown.is_ok() {
            assert_eq!(stepwise, conformed, "{new}");
            default::apply_changes(schema, &mut stepwise, &old).expect("a built-in kind");
            assert_eq!(stepwise, tree, "{new}");
        }

        unknown.is_ok()
    });
}

#[test]
fn unchanged_maps_stay_shared() {
    let schema = schema::kind("", "v1", "Pod").expect("a kind");
    let containers = json!([{"name": "a", "ports": [{"containerPort": 1}]}, {"name": "b"}]);
    let mut old = json!({"metadata": {"name": "p"}, "spec": {"containers": containers}});
    decode::complete(schema, &mut old, &Tree::Null).expect("a pod");
    let mut new = old.clone();
    let containers = new["spec"]["containers"].as_array_mut().expect("a list");
    containers.insert(0, json!({"name": "c", "ports": [{"containerPort": 2}]}));
    decode::complete(schema, &mut new, &old).expect("a pod");
    assert_eq!(new["spec"]["containers"][0]["ports"][0]["protocol"], "TCP");

    let is_shared =
        |new: &Tree, old: &Tree| new.as_object().unwrap().is_shared_with(old.as_object().unwrap());

    assert!(is_shared(&new["metadata"], &old["metadata"]));

    assert!(is_shared(
        &new["spec"]["containers"][1],
        &old["spec"]["containers"][0]
    ));
}

#[test]
fn a_stored_empty_list_is_removed_from_an_unchanged_map() {
    let schema = schema::kind("", "v1", "ConfigMap").expect("a kind");
    let stored = json!({"metadata": {"finalizers": [], "name": "a"}});

    for old in [
        json_tree::parse_lazily(stored.to_string().into_bytes().into()).expect("JSON"),
        stored,
    ] {
        let mut new = old.clone();
        let completed = decode::complete(schema, &mut new, &old).expect("a ConfigMap");
        assert_eq!(new, json!({"metadata": {"name": "a"}}));
        assert_eq!(*completed.empties.put_back(&new), old);
    }
}

#[test]
fn the_one_pass_leaves_the_limits_to_the_general_steps() {
    let schema = schema::kind("", "v1", "Pod").expect("a kind");

    let pod = |item: &str, count: usize| {
        format!(r#"{{"spec":{{"containers":[{}]}}}}"#, vec![item; count].join(","))
    };

    for item in ["{}", r#"{"args":[]}"#] {
        assert!(decode::ordinary(schema, pod(item, 1000).as_bytes()).is_some());
        assert!(decode::ordinary(schema, pod(item, 15_000).as_bytes()).is_none());
    }

    let set = format!("{}1{}", r#"{"a":"#.repeat(200), "}".repeat(200));
    let deep = format!(r#"{{"metadata":{{"managedFields":[{{"fieldsV1":{set}}}]}}}}"#);
    assert!(decode::ordinary(schema, deep.as_bytes()).is_none());
    assert!(decode::json(deep.as_bytes()).is_err());
}
