//! The tree beside that of `serde_json`, which is its model.

use std::collections::BTreeMap;

use json_tree::{Map, Value, from_value, json, parse, to_value};
use proptest::collection::vec;
use proptest::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::Value as Model;

/// Interned keys and others, of which a large map repeats some.
const KEYS: &str = "(f:)?[a-e1\"é/~]{0,2}";

/// JSON whose maps are not sorted.
fn text() -> impl Strategy<Value = String> {
    let scalar = prop_oneof![
        "null|true|false|-?[1-9][0-9]{0,20}(\\.5|e3)?",
        any::<String>().prop_map(|text| Model::from(text).to_string())
    ];

    scalar.prop_recursive(3, 400, 20, |inner| {
        let member = (KEYS, inner.clone()).prop_map(|(key, value)| format!("{}:{value}", Model::from(key)));

        prop_oneof![
            vec(inner, 0..4).prop_map(|items| format!("[{}]", items.join(","))),
            prop_oneof![vec(member.clone(), 0..6), vec(member, 28..60)]
                .prop_map(|all| format!("{{{}}}", all.join(","))),
        ]
    })
}

proptest! {
    #[test]
    fn text_is_read_and_written_alike(text in text(), pointer in "a?(/(0|1|01|\\+1|a|b|~0|~1|)){0,2}") {
        let tree: Value = parse(text.as_bytes())?;
        let model: Model = serde_json::from_str(&text)?;
        let mut written = Vec::new();
        tree.write(&mut written);
        prop_assert_eq!(String::from_utf8(written)?, model.to_string());
        prop_assert_eq!(format!("{tree} {tree:#}"), format!("{model} {model:#}"));
        prop_assert_eq!(tree.pointer(&pointer).map(Value::to_string), model.pointer(&pointer).map(Model::to_string));
        prop_assert_eq!(&to_value(&model)?, &tree);
        prop_assert_eq!(from_value::<Model>(tree)?, model);
    }

    #[test]
    fn changes_of_a_map_do_not_reach_its_clones(steps in vec((0..12, KEYS, 0..100), 0..200)) {
        let mut map = Map::new();
        let mut model = BTreeMap::<String, Value>::new();
        let mut clones = Vec::new();

        for (step, key, number) in steps {
            let value = Value::from(number);

            match step {
                0 => clones.push((map.clone(), model.clone())),
                1 => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                2 => prop_assert_eq!(map.get_mut(&key).map(Value::take), model.get_mut(&key).map(Value::take)),
                3 => prop_assert_eq!(map.entry(&key).or_insert(value.clone()), model.entry(key).or_insert(value)),
                4 => prop_assert_eq!(map.values_mut().last().map(Value::take), model.values_mut().last().map(Value::take)),
                5 => {
                    map.retain(|_, other| *other != value);
                    model.retain(|_, other| *other != value);
                }
                6 => prop_assert_eq!(map.get(&key), model.get(&key)),
                _ => prop_assert_eq!(map.insert(key.clone(), value.clone()), model.insert(key, value)),
            }
        }

        clones.push((map.clone(), model.clone()));

        for (clone, of_model) in clones {
            prop_assert_eq!((clone.len(), clone == map), (of_model.len(), of_model == model));
            prop_assert!(clone.iter().rev().eq(of_model.iter().rev()));
            prop_assert!(clone.into_iter().eq(of_model));
        }
    }
}

#[test]
fn a_change_copies_only_its_path() {
    let old = json!({ "spec": { "a": { "b": 1 } }, "status": { "c": { "d": 1 }, "e": 1 } });
    let mut new = old.clone();
    new["status"]["e"] = 2.into();
    assert_eq!(new["spec"].get_mut("missing"), None);

    let is_shared = |pointer| {
        let [old, new] = [&old, &new].map(|tree| tree.pointer(pointer).and_then(Value::as_object).unwrap());
        old.is_shared_with(new)
    };

    assert_eq!(
        ["", "/spec", "/status", "/status/c"].map(is_shared),
        [false, true, false, true]
    );

    assert_eq!(old["status"]["e"], 1);
    assert_eq!(size_of::<Value>(), 32);
}

#[test]
fn typed_values_have_the_same_trees_and_errors() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Variant {
        Unit,
        One(Option<u128>),
        Two(char, f32),
        Named { z: (), a: bool },
    }

    type Typed = (BTreeMap<u64, Vec<Variant>>, Option<String>);

    let variants = vec![
        Variant::Unit,
        Variant::One(Some(7)),
        Variant::Two('x', 0.1),
        Variant::Named { z: (), a: true },
    ];

    let typed: Typed = ([(9, variants), (10, Vec::new())].into(), None);
    assert_eq!(json!(typed).to_string(), serde_json::json!(typed).to_string());
    assert_eq!(from_value::<Typed>(json!(typed)).unwrap(), typed);

    for wrong in [
        "null",
        "[{}]",
        "[{},1]",
        "[[],null]",
        r#"[{"1":["Other"]},null]"#,
        r#"[{"1":1.5},null]"#,
    ] {
        let expected = serde_json::from_value::<Typed>(wrong.parse().unwrap()).unwrap_err();

        assert_eq!(
            from_value::<Typed>(parse(wrong.as_bytes()).unwrap())
                .unwrap_err()
                .to_string(),
            expected.to_string()
        );
    }
}

#[test]
fn literals_take_expressions() {
    let name = "b".to_owned();
    let tree = json!({ name.repeat(2): -1, &name: [null, {}, [], name, 1 + 1,], "a": [1, 2].len(), });
    assert_eq!(tree.to_string(), r#"{"a":2,"b":[null,{},[],"b",2],"bb":-1}"#);
}

/// The tree of `serde_json` takes a map with this key for a text of JSON.
#[test]
fn no_key_has_a_meaning() {
    let text = r#"{"$serde_json::private::RawValue":"["}"#;
    assert_eq!(parse(text.as_bytes()).unwrap().to_string(), text);
}
