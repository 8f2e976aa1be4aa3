//! Trees that keep their text, and the searches in texts, beside `serde_json`.

use json_tree::{
    JsonPrinter, Map, Value, is_deeper_than, json, nested_length, parse, parse_checked, parse_lazily,
    parse_printed,
};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::Index;
use serde_json::Value as Model;

/// Keys with common starts of all lengths, with escapes whose order differs from that of their characters, and with dots.
const KEYS: &str = "(|host|k:\\{\"name\":\"|terminationMessage|aVeryLongNameOfAFieldOfSomeKind)[ab!#A\\]\"\\\\\n\t\\x00\\x1f.é]{0,3}";
const STRINGS: &str = "[a\"\\\\{}\\[\\],:\n\\x01\\x7fé]{0,3}|[a-z]{0,70}[\"\\\\\r\\x1e]?[a-z}]{0,20}";

/// A pattern that is compiled once, and not for each value.
fn texts(pattern: &str) -> SBoxedStrategy<String> {
    proptest::string::string_regex(pattern)
        .expect("the pattern is valid")
        .sboxed()
}

fn model() -> impl Strategy<Value = Model> {
    let scalar = prop_oneof![
        texts("null|true|false|-?[0-9]|-?[1-9][0-9]{0,20}|-?0\\.0|1\\.0|1e300")
            .prop_map(|text| text.parse().expect("a scalar")),
        texts(STRINGS).prop_map(Model::from),
    ];

    let keys = texts(KEYS);

    scalar.prop_recursive(4, 60, 6, move |inner| {
        let map = |sizes| btree_map(keys.clone(), inner.clone(), sizes).prop_map(Model::from_iter);
        prop_oneof![8 => vec(inner.clone(), 0..4).prop_map(Model::from), 20 => map(0..6), 1 => map(30..36)]
    })
}

fn lazy(text: &str) -> Value {
    parse_lazily(text.to_owned().into()).expect("JSON")
}

/// The tree that the parser of `serde_json` builds.
fn plain(text: &str) -> Value {
    serde_json::from_str(text).expect("JSON")
}

fn depth(model: &Model) -> usize {
    match model {
        Model::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Model::Object(members) => 1 + members.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

/// The pointers to all values.
fn pointers(model: &Model) -> Vec<String> {
    let parts: Vec<(String, &Model)> = match model {
        Model::Array(items) => items
            .iter()
            .enumerate()
            .map(|(at, item)| (at.to_string(), item))
            .collect(),
        Model::Object(members) => members.iter().map(|(key, value)| (key.clone(), value)).collect(),
        _ => Vec::new(),
    };

    let below = |(step, part): (String, _)| {
        pointers(part)
            .into_iter()
            .map(move |rest| format!("/{step}{rest}"))
    };

    parts.into_iter().flat_map(below).chain([String::new()]).collect()
}

/// Prints the map at `pointer` with two of its members exchanged, and possibly one of them twice.
fn disordered(model: &Model, pointer: &str, exchanged: [Index; 2], repeats: bool) -> String {
    let mut marked = model.clone();

    let part = std::mem::replace(
        marked
            .pointer_mut(pointer)
            .expect("the pointer is one of the model"),
        "MARK".into(),
    );

    let Some(members) = part.as_object().filter(|members| !members.is_empty()) else {
        return model.to_string();
    };

    let mut members: Vec<_> = members
        .iter()
        .map(|(key, value)| format!("{}:{value}", Model::from(&**key)))
        .collect();

    let [one, other] = exchanged.map(|index| index.index(members.len()));
    members.swap(one, other);

    if repeats {
        members.insert(one, members[one].clone());
    }

    marked
        .to_string()
        .replace("\"MARK\"", &format!("{{{}}}", members.join(",")))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if std::env::var_os("KONTIKI_FULL").is_some() { 3_000 } else { 64 }))]

    #[test]
    fn printed_maps_keep_their_text_in_any_company(model in model(), at: Index, exchanged: [Index; 2], repeats: bool) {
        let printed = model.to_string();
        let all = pointers(&model);
        let text = disordered(&model, at.get::<String>(&all), exchanged, repeats);
        let tree = lazy(&text);
        prop_assert_eq!(tree.to_string(), &*printed);
        prop_assert_eq!(&parse(text.as_bytes())?, &plain(&printed));

        for pointer in &all {
            let own = tree.pointer(pointer).unwrap();
            let expected = model.pointer(pointer).unwrap();
            prop_assert_eq!(serde_json::to_string(own)?, expected.to_string());
            let Some(own) = own.as_object() else { continue };
            let Some(members) = expected.as_object() else { continue };
            prop_assert_eq!((own.len(), own.is_empty()), (members.len(), members.is_empty()));

            if text == printed && !members.is_empty() && !text.contains("-0.0") {
                let expected = expected.to_string();
                prop_assert_eq!(own.text(), Some(expected.as_bytes()));
            }
        }
    }

    #[test]
    fn a_printed_text_needs_no_check(model in model(), at: Index, exchanged: [Index; 2], repeats: bool) {
        let printed = model.to_string();
        let mut out = Vec::new();
        let pointer = at.get(&pointers(&model)).clone();
        let text = disordered(&model, &pointer, exchanged, repeats);
        let mut printer = JsonPrinter::new(&mut out);
        printer.member(&"a".into(), &plain(&printed), 1);
        let (checked, is_printed) = parse_checked(text.clone().into())?;
        prop_assert_eq!(is_printed, !printer.has_negative_zero && (pointer.is_empty() || text == printed));

        if is_printed {
            let tree = parse_printed(text.into());
            prop_assert_eq!((&tree, serde_json::to_string(&tree)?), (&checked, printed.clone()));
        }

        if is_printed && model.is_object() {
            let trusted = Map::from_printed(printed.clone().into());
            let checked = Map::from_text(printed.clone().into());
            prop_assert_eq!((trusted.outline(), serde_json::to_string(&trusted)?), (checked.outline(), printed));
        }
    }

    #[test]
    fn damaged_texts_give_the_same_trees_and_errors(
        model in model(), at: Index, removed in 0..3_usize, added in "[\"\\\\{}\\[\\],: 0u/e.\n-]{0,2}|\\\\u00[0-4][0-9aA]", is_utf8: bool,
    ) {
        let mut text = model.to_string().into_bytes();
        let at = at.index(text.len() + 1);
        text.splice(at..text.len().min(at + removed), added.bytes().chain((!is_utf8 && removed == 2).then_some(0xff)));

        let expected = match std::str::from_utf8(&text) {
            Ok(text) => serde_json::from_str::<Model>(text).map(|model| model.to_string()).map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };

        for tree in [parse(&text), parse_lazily(text.clone().into())] {
            prop_assert_eq!(&tree.map(|tree| tree.to_string()).map_err(|error| error.to_string()), &expected);
        }

        prop_assert!(nested_length(&text).is_none_or(|length| length <= text.len()));
    }

    #[test]
    fn a_change_reaches_no_clone_and_shows_in_each_comparison(
        model in model(), at: Index, step in 0..5, key in texts(KEYS), value in model(), keeps_clone: bool,
    ) {
        let before = model.to_string();
        let mut changed = model.clone();
        let mut tree = lazy(&before);
        let own = lazy(&value.to_string());
        let clone = if keeps_clone { tree.clone() } else { lazy(&before) };
        let pointer = at.get(&pointers(&model)).clone();

        match (tree.pointer_mut(&pointer).unwrap(), changed.pointer_mut(&pointer).unwrap(), step) {
            (Value::Object(map), Model::Object(of_model), 0) => drop((map.insert(key.clone(), own), of_model.insert(key, value))),
            (Value::Object(map), Model::Object(of_model), 1) => {
                let key = of_model.keys().next_back().cloned().unwrap_or(key);
                drop((map.remove(&key), of_model.remove(&key)));
            }
            (Value::Object(map), Model::Object(of_model), 2) => {
                map.retain(|other, _| *other < key);
                of_model.retain(|other, _| *other < key);
            }
            (Value::Array(items), Model::Array(of_model), 0..3) => drop((items.pop(), of_model.pop())),
            (_, _, 3) => {}
            (part, of_model, _) => {
*part = own;
*of_model = value;
}
        }

        let after = changed.to_string();
        prop_assert_eq!((tree.to_string(), clone.to_string()), (after.clone(), before.clone()));

        for old in [lazy(&before), plain(&before), clone] {
            for new in [lazy(&after), plain(&after), tree.clone()] {
                prop_assert_eq!((old == new, new == old), (model == changed, model == changed));
            }
        }
    }

    #[test]
    fn paths_are_followed_name_by_name(model in model(), at: Index, added in prop_oneof![Just(String::new()), texts(KEYS)]) {
        let path = at.get(&pointers(&model)).replace('/', ".") + &added;
        let path = path.strip_prefix('.').unwrap_or(&path);
        let tree = lazy(&model.to_string());
        let expected = path.split('.').try_fold(&model, |parent, name| parent.get(name));
        prop_assert_eq!(tree.at(path).map(Value::to_string), expected.map(Model::to_string));
        prop_assert_eq!(tree.get(path).map(Value::to_string), model.get(path).map(Model::to_string));
        prop_assert_eq!(tree.as_object().and_then(|map| map.get_key(&path.into())), tree.get(path));
    }

    #[test]
    fn brackets_and_outlines_agree_with_the_tree(model in model(), indents: bool, rest in texts(STRINGS)) {
        let text = if indents { format!("{model:#}") } else { model.to_string() };
        let levels = depth(&model);
        prop_assert_eq!(nested_length((text.clone() + &rest).as_bytes()), (levels > 0).then_some(text.len()));
        prop_assert!(!is_deeper_than(text.as_bytes(), levels));
        prop_assert!(levels == 0 || is_deeper_than(text.as_bytes(), levels - 1));
        let has_empty_list = pointers(&model).iter().any(|at| model.pointer(at) == Some(&Model::Array(Vec::new())));
        let mut out = Vec::new();
        let mut printer = JsonPrinter::new(&mut out);
        printer.member(&"a".into(), &lazy(&text), 1);
        prop_assert!(printer.outline.depth > levels || levels == 0);
        prop_assert_eq!(printer.outline.has_empty_list, has_empty_list);
    }
}

#[test]
fn the_limit_of_the_depth_is_that_of_serde_json() {
    for (levels, inner) in (125..130).flat_map(|levels| ["1", "{}", "[]"].map(|inner| (levels, inner))) {
        let text = format!("{}{inner}{}", r#"{"a":"#.repeat(levels), "}".repeat(levels));

        let expected = serde_json::from_str::<Model>(&text)
            .map(drop)
            .map_err(|error| error.to_string());

        for tree in [parse(text.as_bytes()), parse_lazily(text.clone().into())] {
            assert_eq!(tree.map(drop).map_err(|error| error.to_string()), expected);
        }

        assert_eq!(
            serde_json::to_string(&Map::from_text(text.clone().into())).unwrap(),
            text
        );

        assert!(is_deeper_than(text.as_bytes(), levels - 1));
        assert_eq!(is_deeper_than(text.as_bytes(), levels), inner != "1");
    }
}

#[test]
fn a_change_drops_only_the_texts_on_its_path() {
    let old = lazy(r#"{"kind":"A","apiVersion":"v1","spec":{"a":{"b":1}},"status":{"c":{"d":1},"e":1}}"#);
    let mut new = old.clone();
    new["status"]["e"] = json!(2);

    assert_eq!(
        (new["spec"].get_mut("missing"), old["spec"]["a"]["b"].as_u64()),
        (None, Some(1))
    );

    let state = |path| {
        let [old, new] = [&old, &new].map(|tree| tree.at(path).and_then(Value::as_object).unwrap());
        (old.is_shared_with(new), new.text().is_some())
    };

    assert_eq!(
        ["spec", "status", "status.c"].map(state),
        [(true, true), (false, false), (true, true)]
    );

    let detached = old.detached();

    assert_eq!(
        (&detached, detached["spec"]["a"].as_object().unwrap().text()),
        (&old, None)
    );
}
