//! Texts and order of errors, as upstream reports them.

use super::*;
use crate::field::summary;
use json_tree::json;

fn tree() -> StructuralSchema {
    StructuralSchema::read(
        &json!({"type": "object", "properties": {"spec": {"type": "object", "required": ["species"], "properties": {
            "species": {"type": "string", "enum": ["apple", "cherry"]},
            "height": {"type": "number", "minimum": 0, "exclusiveMinimum": true, "maximum": 60},
            "rings": {"type": "integer", "format": "int32", "maximum": 3000},
            "mass": {"type": "integer", "format": "int64"},
            "code": {"type": "string", "pattern": "^[A-Z]{2}-[0-9]+$", "minLength": 4},
            "planted": {"type": "string", "format": "date"},
            "birds": {"type": "array", "maxItems": 4, "minItems": 1, "items": {"type": "string", "maxLength": 12}},
            "girths": {"type": "object", "maxProperties": 3, "additionalProperties": {"type": "integer", "maximum": 500}},
            "pair": {"type": "object", "minProperties": 1, "properties": {"a": {"type": "integer"}, "b": {"type": "integer"}},
                "oneOf": [{"required": ["a"]}, {"required": ["b"]}]},
            "spot": {"x-kubernetes-int-or-string": true, "pattern": "^[a-z]+[0-9]*$"},
        }}}}),
    )
}

fn check(spec: Value, wanted: &str) {
    let mut spec = spec;

    if let Some(object) = spec.as_object_mut() {
        object.entry("species").or_insert_with(|| "apple".into());
    }

    let errors = validate(&tree(), &json!({"spec": spec}), None, "");
    assert_eq!(summary(&errors), wanted, "{spec}");
}

#[test]
fn errors_have_the_texts_of_upstream() {
    check(json!({}), "");

    check(
        json!([]),
        r#"spec: Invalid value: "array": spec in body must be of type object: "array""#,
    );

    check(
        json!({"species": ""}),
        r#"spec.species: Unsupported value: "": supported values: "apple", "cherry""#,
    );

    check(
        json!({"rings": 2.5}),
        r#"[spec.rings: Invalid value: "float64": spec.rings in body must be of type int32: "float64", <nil>: Invalid value: "": Checked value must be of type integer with format int32 in spec.rings]"#,
    );

    check(
        json!({"rings": -2_147_483_649_i64}),
        r#"<nil>: Invalid value: "": Checked value must be of type integer with format int32 in spec.rings"#,
    );

    check(json!({"mass": i64::MAX}), "");

    check(
        json!({"height": 0}),
        "spec.height: Invalid value: 0: spec.height in body should be greater than 0",
    );

    check(
        json!({"height": 61}),
        "spec.height: Invalid value: 61: spec.height in body should be less than or equal to 60",
    );

    check(
        json!({"code": "a-1"}),
        r#"spec.code: Invalid value: "a-1": spec.code in body should be at least 4 chars long"#,
    );

    check(
        json!({"spot": "Nine"}),
        r#"spec.spot: Invalid value: "Nine": spec.spot in body should match '^[a-z]+[0-9]*$'"#,
    );

    check(json!({"spot": 9}), "");

    check(
        json!({"planted": "2024-02-30"}),
        r#"spec.planted: Invalid value: "2024-02-30": spec.planted in body must be of type date: "2024-02-30""#,
    );

    check(
        json!({"birds": []}),
        "spec.birds: Invalid value: 0: spec.birds in body should have at least 1 items",
    );

    check(
        json!({"birds": ["a", "b", "c", "d", "e"]}),
        "spec.birds: Too many: 5: must have at most 4 items",
    );

    check(
        json!({"birds": ["a-very-long-bird"]}),
        "spec.birds[0]: Too long: may not be more than 12 bytes",
    );

    check(
        json!({"girths": {"a": 1, "b": 2, "c": 3, "d": 501}}),
        "[spec.girths: Too many: 4: must have at most 3 items, spec.girths.d: Invalid value: 501: spec.girths.d in body should be less than or equal to 500]",
    );
}

#[test]
fn alternatives_report_the_closest_one() {
    check(
        json!({"pair": {}}),
        r#"[<nil>: Invalid value: "": "spec.pair" must validate one and only one schema (oneOf). Found none valid, spec.pair.a: Required value, spec.pair: Invalid value: 0: spec.pair in body should have at least 1 properties]"#,
    );

    check(
        json!({"pair": {"a": 1, "b": 2}}),
        r#"<nil>: Invalid value: "": "spec.pair" must validate one and only one schema (oneOf). Found 2 valid alternatives"#,
    );

    check(json!({"pair": {"a": 1}}), "");
}

#[test]
fn an_unchanged_part_may_stay_invalid() {
    let old = json!({"spec": {"species": "pine", "height": 3}});
    let update = |new: Value| summary(&validate(&tree(), &new, Some(&old), ""));
    assert_eq!(update(json!({"spec": {"species": "pine", "height": 4}})), "");

    assert!(
        update(json!({"spec": {"species": "fir", "height": 3}}))
            .starts_with("spec.species: Unsupported value")
    );
}
