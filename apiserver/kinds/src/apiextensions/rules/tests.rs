//! Rules of one schema, with the errors that upstream reports.

use json_tree::json;

use super::evaluate::RuleEvaluation;
use super::*;
use crate::field::{self, FieldPath};

/// Baskets, whose rules cover every part of a rule.
fn schema() -> Value {
    json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
        "size": {"type": "integer", RULES: [{"rule": "self >= oldSelf", "message": "size never shrinks"}]},
        "max": {"type": "integer"},
        "label": {"type": "string", RULES: [{"rule": "self.startsWith('b-')", "messageExpression": "'label is ' + self"}]},
        "seal": {"type": "string", RULES: [{"rule": "oldSelf.hasValue() || self == 'new'", "optionalOldSelf": true}]},
        "items": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["sku"], "items": {
            "type": "object", "properties": {"sku": {"type": "string"}, "count": {"type": "integer", RULES: [{"rule": "self != 13"}]}},
            RULES: [{"rule": "self.count <= 10", "fieldPath": ".count", "reason": "FieldValueForbidden", "message": "ten at most"}]}},
        "kinds": {"type": "object", "additionalProperties": {"type": "object", "properties": {"n": {"type": "integer"}},
            RULES: [{"rule": "has(self.n)", "reason": "FieldValueRequired", "fieldPath": ".n", "message": " say how many "}]}},
        "weight": {"x-kubernetes-int-or-string": true, RULES: [{"rule": "self < 9"}]},
        "words": {"type": "array", "items": {"type": "string"}, RULES: [{"rule": "self.all(w, self.exists_one(x, x == w))"}]}},
        "allOf": [{"properties": {"max": {RULES: [{"rule": "self > 0", "message": "max is positive"}]}}}],
        RULES: [{"rule": "!has(self.max) || !has(self.size) || self.size <= self.max", "message": "size over max", "fieldPath": ".size"}]}},
        RULES: [{"rule": "self.metadata.name != 'bad'", "reason": "FieldValueDuplicate"}]})
}

fn apply(new: &Value, old: Option<&Value>) -> RuleEvaluation {
    let tree = schema();
    let structural = StructuralSchema::read(&tree);
    let node = RuleNode::read(&tree, true).expect("it has rules");

    evaluate(
        &node,
        &FieldPath::root(),
        new,
        old.map(|old| (old, Some(&structural))),
        BUDGET,
    )
}

fn basket(spec: &Value) -> Value {
    json!({"apiVersion": "a.example/v1", "kind": "Basket", "metadata": {"name": "b"}, "spec": spec})
}

/// Creates a basket.
fn check(spec: Value, wanted: &str) {
    assert_eq!(
        field::summary(&apply(&basket(&spec), None).errors),
        wanted,
        "{spec}"
    );
}

#[test]
fn violations_have_the_texts_of_upstream() {
    check(json!({"size": 3, "max": 3, "label": "b-1", "seal": "new"}), "");

    check(
        json!({"size": 5, "max": 3}),
        "spec.size: Invalid value: size over max",
    );

    check(json!({"max": 0}), "spec.max: Invalid value: 0: max is positive");

    check(
        json!({"label": "x"}),
        r#"spec.label: Invalid value: "x": label is x"#,
    );

    check(
        json!({"seal": "old"}),
        r#"spec.seal: Invalid value: "old": failed rule: oldSelf.hasValue() || self == 'new'"#,
    );

    check(
        json!({"items": [{"sku": "a", "count": 11}, {"sku": "b", "count": 13}]}),
        "[spec.items[0].count: Forbidden: ten at most, spec.items[1].count: Forbidden: ten at most, spec.items[1].count: Invalid value: 13: failed rule: self != 13]",
    );

    check(
        json!({"items": [{"sku": "a"}]}),
        r#"spec.items[0]: Invalid value: "object": no such key: count evaluating rule: ten at most"#,
    );

    check(
        json!({"kinds": {"k": {}}}),
        "spec.kinds[k].n: Required value: say how many",
    );

    check(
        json!({"weight": "x"}),
        r#"spec.weight: Invalid value: "": 'no such overload': call arguments did not match a supported operator, function or macro signature for rule: self < 9"#,
    );

    let mut bad = basket(&json!({}));
    bad["metadata"]["name"] = "bad".into();

    assert_eq!(
        field::summary(&apply(&bad, None).errors),
        "<nil>: Duplicate value"
    );
}

/// Replaces a basket, and lists the violations that count and those that were there before.
fn replace(old: Value, new: Value, errors: &str, ignored: &str) {
    let found = apply(&basket(&new), Some(&basket(&old)));

    assert_eq!(
        [field::summary(&found.errors), field::summary(&found.ignored)],
        [errors, ignored],
        "{new}"
    );
}

#[test]
fn updates_are_compared_with_the_old_object() {
    replace(json!({"size": 2}), json!({"size": 3}), "", "");

    replace(
        json!({"size": 2}),
        json!({"size": 1}),
        "spec.size: Invalid value: 1: size never shrinks",
        "",
    );

    replace(json!({"seal": "new"}), json!({"seal": "old"}), "", "");

    // What an update does not change is not refused, also if items of a list are moved.
    let label = r#"spec.label: Invalid value: "x": label is x"#;
    replace(json!({"label": "x"}), json!({"label": "x", "size": 1}), "", label);
    replace(json!({"label": "y"}), json!({"label": "x"}), label, "");
    let a = json!({"sku": "a", "count": 11});
    let b = json!({"sku": "b", "count": 1});

    replace(
        json!({"items": [a, b]}),
        json!({"items": [b, a]}),
        "",
        "spec.items[1].count: Forbidden: ten at most",
    );

    let more = json!({"sku": "a", "count": 12});

    replace(
        json!({"items": [a]}),
        json!({"items": [more]}),
        "spec.items[0].count: Forbidden: ten at most",
        "",
    );
}

#[test]
fn the_cost_of_all_rules_is_limited() {
    let words = |count: usize| -> Vec<String> { (0..count).map(|number| format!("{number:0>40}")).collect() };
    check(json!({"words": words(20)}), "");
    let spec = json!({"words": words(900)});
    let found = apply(&basket(&spec), None);

    assert_eq!(
        field::summary(&found.errors),
        r#"spec.words: Invalid value: "array": 'operation cancelled: actual cost limit exceeded': no further validation rules will be run due to call cost exceeds limit for rule: self.all(w, self.exists_one(x, x == w))"#
    );

    assert_eq!(found.rest, None);

    let tree = schema();
    let node = RuleNode::read(&tree, true).expect("it has rules");
    let found = evaluate(&node, &FieldPath::root(), &basket(&json!({"max": 1})), None, 4);

    assert_eq!(
        field::summary(&found.errors),
        r#"spec: Invalid value: "object": validation failed due to running out of cost budget, no further validation rules will be run"#
    );
}
