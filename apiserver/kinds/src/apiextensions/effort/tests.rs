//! Schemas and objects that are each small, and whose product is not.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use json_tree::{Value, json};

use super::*;
use crate::Strategy;
use crate::apiextensions::definition::CrdStrategy;
use crate::apiextensions::{CustomDefinition, CustomStrategy, DefinitionLoader};
use crate::field::summary;
use crate::write;

const RULES: &str = "x-kubernetes-validations";
/// Tests stop at a lower limit than that of a write, because they are not optimized.
const STEPS: u64 = 2_000_000;

fn definition(spec: &Value) -> Value {
    let names = json!({"plural": "trees", "singular": "tree", "kind": "Tree", "listKind": "TreeList"});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});

    json!({
        "metadata": {"name": "trees.a.example"},
        "spec": {"group": "a.example", "scope": "Cluster", "names": names, "conversion": {"strategy": "None"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]},
        "status": {"acceptedNames": names, "storedVersions": ["v1"], "conditions": [{"type": "Established", "status": "True"}]},
    })
}

fn strategy(definition: Value) -> CustomStrategy {
    let whole = definition.clone();
    let source: DefinitionLoader = Arc::new(move || whole.clone());

    CustomStrategy::new(
        Arc::new(CustomDefinition::read(&definition, &source).unwrap()),
        0,
        String::new(),
    )
}

fn object(spec: &Value) -> Value {
    json!({"apiVersion": "a.example/v1", "kind": "Tree", "metadata": {"name": "a", "resourceVersion": "1"}, "spec": spec})
}

fn refusal(definition: &Value) -> String {
    summary(&write::validate_create(
        &CrdStrategy { is_preview: false },
        definition,
    ))
}

fn list(items: &Value) -> Value {
    json!({"type": "array", "items": items})
}

fn names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("n{number}")).collect()
}

fn properties(count: usize) -> Value {
    Value::Object(
        names(count)
            .into_iter()
            .map(|name| (name, json!({"type": "string"})))
            .collect(),
    )
}

#[test]
fn each_product_of_a_schema_and_an_object_ends_at_the_limit() {
    let texts = json!(vec!["n1999"; 2000]);
    let objects = json!(vec![json!({}); 2000]);

    let keyed =
        json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": names(2000)});

    let long = json!("a".repeat(100_000));

    for (schema, spec) in [
        (list(&json!({"type": "string", "enum": names(2000)})), &texts),
        (
            list(&json!({"type": "string", "anyOf": vec![json!({"minLength": 1}); 2000]})),
            &texts,
        ),
        (
            list(&json!({"type": "string", RULES: vec![json!({"rule": "true"}); 500]})),
            &texts,
        ),
        (
            list(&json!({"type": "object", "properties": properties(2000)})),
            &objects,
        ),
        (
            list(&json!({"type": "object", "not": {"required": names(2000)}})),
            &objects,
        ),
        (keyed, &objects),
        (
            json!({"type": "string", "allOf": vec![json!({"pattern": "^a*$"}); 1000]}),
            &long,
        ),
        (
            json!({"type": "string", "oneOf": vec![json!({"minLength": 200_000}); 1000]}),
            &long,
        ),
        (
            json!({"type": "string", "not": {"pattern": ".{1000}.{1000}b"}}),
            &long,
        ),
    ] {
        let strategy = strategy(definition(&schema));
        let before = work::spent();
        let shown = schema.to_string();

        assert!(
            work::limited(STEPS, || strategy.validate(&object(spec))).is_err(),
            "{shown:.100}"
        );

        assert!(work::spent() - before < 10 * STEPS, "{shown:.100}");
    }
}

#[test]
fn an_undecided_check_is_refused_also_below_not_and_in_an_unchanged_value() {
    // Each alternative counts the whole text, although it stops at its first letter.
    let costly = json!({"anyOf": vec![json!({"format": "ipv4"}); 100]});
    let strategy = strategy(definition(&json!({"type": "string", "not": costly})));
    let object = object(&json!("a".repeat(1 << 20)));

    for errors in [
        strategy.validate(&object),
        strategy.validate_update(crate::Subresource::None, &object, &object),
    ] {
        assert!(summary(&errors).contains("Forbidden: validation takes more than 250000000 steps"));
    }

    let mut spec = json!({"type": "string", "not": costly});
    spec["default"] = object["spec"].clone();
    assert!(refusal(&definition(&spec)).starts_with("spec: Forbidden: validation takes more than"));
}

#[test]
fn an_ordinary_object_takes_few_steps_for_each_byte() {
    let item = json!({"type": "object", "required": ["key"], RULES: [{"rule": "self.key != self.value"}], "properties": {
        "key": {"type": "string", "maxLength": 128, "pattern": r"^[\p{L}\p{N}_.:/=+\-@ ]{1,128}$"},
        "value": {"type": "string", "enum": names(20)}}});

    let strategy = strategy(definition(&list(&item)));

    let object = object(&json!(vec![
        json!({"key": "example.com/größe", "value": "n7"});
        2000
    ]));

    let bytes = object.to_string().len() as u64;

    assert_eq!(
        work::limited(10 * bytes, || strategy.validate(&object)),
        Ok(FieldErrors::new())
    );
}

#[test]
fn a_stored_pattern_that_cannot_be_compiled_refuses_values() {
    let definition = definition(&json!({"type": "string", "pattern": r"(?!a)\pL"}));

    assert!(
        refusal(&definition).contains("must be a valid regular expression, but isn't: error parsing regexp")
    );

    let errors = summary(&strategy(definition).validate(&object(&json!("b"))));

    assert!(
        errors.contains("but pattern is invalid: invalid or unsupported Perl syntax"),
        "{errors}"
    );
}

#[test]
fn the_rules_in_all_of_count_for_their_definition() {
    let with_parts = |parts: Vec<Value>| {
        refusal(&definition(
            &json!({"type": "object", "properties": properties(2000), "allOf": parts}),
        ))
    };

    let rule = |source: String| json!({RULES: [{"rule": source}]});
    assert_eq!(with_parts(vec![rule("true".to_owned()); 2]), "");
    let patterns = (0..20).map(|number| rule(format!("self.n1.matches('{number}{}')", "a{999}".repeat(400))));
    assert!(with_parts(patterns.collect()).ends_with("need more than 64 MiB when compiled"));

    let long = json!({"type": "object", "properties": {"n".repeat(100_000): {"type": "object", "properties": properties(2000)}},
        RULES: [{"rule": "true"}]});

    assert!(refusal(&definition(&long)).starts_with("spec: Forbidden: validation takes more than"));
}

#[test]
fn lists_that_multiply_work_have_a_limit_and_stored_ones_can_stay() {
    let keys = json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": names(65),
        "items": {"type": "object", "required": names(65), "properties": properties(65)}});

    let mut stored = definition(&keys);
    stored["spec"]["names"]["categories"] = json!(names(257));
    let errors = refusal(&stored);

    assert!(
        errors.contains("list-map-keys: Too many: 65") && errors.contains("categories: Too many: 257"),
        "{errors}"
    );

    assert_eq!(
        summary(&crate::apiextensions::validate::update(&stored, &stored)),
        ""
    );
}

#[test]
fn a_definition_with_many_versions_is_loaded_once() {
    let mut whole = definition(&json!({"type": "string"}));

    let version =
        |name: String| json!({"name": name, "storage": true, "schema": {"openAPIV3Schema": {"title": name}}});

    whole["spec"]["versions"] = names(257).into_iter().map(version).collect();
    assert!(refusal(&whole).contains("spec.versions: Too many: 257"));
    let loads = Arc::new(AtomicUsize::new(0));
    let copy = whole.clone();
    let counter = loads.clone();

    let source: DefinitionLoader = Arc::new(move || {
        counter.fetch_add(1, Ordering::Relaxed);
        copy.clone()
    });

    for version in CustomDefinition::read(&whole, &source).unwrap().versions {
        assert_eq!(version.published_schema(), json!({"title": version.name}));
    }

    assert_eq!(loads.load(Ordering::Relaxed), 1);
}

#[test]
fn a_row_visits_and_copies_its_object_only_a_few_times() {
    let row = |paths: &[&str], spec: &Value| {
        let mut definition = definition(&json!({"type": "object"}));

        let columns = paths
            .iter()
            .map(|path| json!({"name": "a", "type": "string", "jsonPath": path}));

        definition["spec"]["versions"][0]["additionalPrinterColumns"] = columns.collect();
        strategy(definition).row(&object(spec), jiff::Timestamp::UNIX_EPOCH)
    };

    let deep = (0..60).fold(json!("end"), |inner, _| json!({"a": inner}));
    let cells = row(&[".kind", &format!("{}.b", "..a".repeat(30))], &deep);
    assert_eq!(cells[1..], [json!("Tree"), json!("<omitted>")]);
    let cells = row(&[".spec"; 1000], &json!("a".repeat(100_000)));
    assert_eq!(cells.iter().filter(|cell| **cell == "<omitted>").count(), 992);
}
