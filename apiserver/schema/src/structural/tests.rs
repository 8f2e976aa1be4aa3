//! Conversion of request bodies, defaults and field ownership of custom resources.

use super::*;
use crate::decode::custom::conform;
use json_tree::json;
use proptest::prelude::*;

fn tree() -> StructuralSchema {
    StructuralSchema::read(
        &json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
            "species": {"type": "string"},
            "rings": {"type": "integer", "default": 1},
            "memo": {"type": "string", "nullable": true},
            "soil": {"type": "object", "default": {}, "properties": {"ph": {"type": "number", "default": 6.5}}},
            "any": {"type": "object", "x-kubernetes-preserve-unknown-fields": true, "properties": {
                "known": {"type": "object", "properties": {"a": {"type": "string"}}}}},
            "nest": {"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true},
            "bag": {"type": "array", "x-kubernetes-preserve-unknown-fields": true, "items": {"type": "object", "properties": {
                "known": {"type": "object"}}}},
            "girths": {"type": "object", "additionalProperties": {"type": "integer"}},
            "branches": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["side", "level"],
                "items": {"type": "object", "properties": {"side": {"type": "string"}, "level": {"type": "integer", "default": 1}}}},
        }}}}),
    )
}

fn check(spec: Tree, wanted: Tree, unknown: &[&str]) {
    let mut body = json!({"apiVersion": "a/v1", "kind": "Tree", "spec": spec});
    let found = conform(&tree(), &mut body, &Tree::Null).expect("well-formed metadata");
    tree().add_defaults(&mut body).expect("small defaults");
    assert_eq!(body["spec"], wanted, "{spec}");
    assert_eq!(found, unknown, "{spec}");
}

#[test]
fn unknown_fields_are_removed_and_missing_ones_get_defaults() {
    let soil = json!({"ph": 6.5});
    check(json!({}), json!({"rings": 1, "soil": soil}), &[]);

    check(
        json!({"odd": 1, "soil": {"odd": 2}, "branches": [{"side": "l", "odd": 3}], "girths": {"odd": 4}}),
        json!({"rings": 1, "soil": soil, "branches": [{"side": "l", "level": 1}], "girths": {"odd": 4}}),
        &["spec.branches[0].odd", "spec.odd", "spec.soil.odd"],
    );

    check(
        json!({"any": {"free": [1, {"x": null}], "known": {"a": "b", "z": 1}}, "rings": 2.0}),
        json!({"any": {"free": [1, {"x": null}], "known": {"a": "b"}}, "rings": 2, "soil": soil}),
        &["spec.any.known.z"],
    );
}

#[test]
fn a_null_is_kept_replaced_or_removed() {
    check(
        json!({"memo": null, "rings": null, "species": null}),
        json!({"memo": null, "rings": 1, "soil": {"ph": 6.5}}),
        &[],
    );
}

#[test]
fn metadata_has_its_typed_form() {
    let mut body = json!({"metadata": {"name": "x", "colour": "red"}, "odd": 1, "spec": {"nest": {
        "apiVersion": "v1", "kind": "X", "metadata": {"name": "inner", "foo": 1}, "data": {}}}});

    let unknown = conform(&tree(), &mut body, &Tree::Null).expect("well-formed metadata");
    assert_eq!(unknown, ["metadata.colour", "odd", "spec.nest.metadata.foo"]);
    assert_eq!(body["metadata"]["name"], "x");
    assert_eq!(body["spec"]["nest"]["data"], json!({}));

    let error = |mut body: Tree| {
        conform(&tree(), &mut body, &Tree::Null)
            .expect_err("malformed metadata")
            .to_string()
    };

    assert_eq!(
        error(json!({"metadata": {"labels": {"a": 1}}})),
        "json: cannot unmarshal number into Go struct field ObjectMeta.labels of type string"
    );

    assert_eq!(
        error(json!({"spec": {"nest": {"metadata": {"labels": {"a": 5}}}}})),
        "spec.nest.metadata: Invalid value: {\"labels\":{\"a\":5}}: json: cannot unmarshal number into Go struct field ObjectMeta.labels of type string"
    );
}

#[test]
fn ownership_follows_list_types_and_defaults_of_keys() {
    let schema = crate::Schema::from_structural("net.example.v1.Tree".into(), tree());
    let mut body = json!({"metadata": {}, "spec": {"branches": [{"side": "left"}], "girths": {"low": 1}}});

    let write = crate::fields::ManagedUpdate {
        manager: "m",
        api_version: "example.net/v1",
        subresource: "",
        time: "2026-01-01T00:00:00Z",
        reset: &crate::fields::FieldSet::default(),
        others: &[],
    };

    crate::fields::update_managers(&schema, None, &mut body, &write);
    let fields = &body["metadata"]["managedFields"][0]["fieldsV1"]["f:spec"];
    assert_eq!(fields["f:girths"], json!({".": {}, "f:low": {}}));

    assert_eq!(
        fields["f:branches"],
        json!({".": {}, "k:{\"level\":1,\"side\":\"left\"}": {".": {}, "f:side": {}}})
    );
}

/// Values with the names of [`tree`] at any place, so that they are known, unknown, null or of another type.
fn values() -> impl Strategy<Value = Tree> {
    let names = [
        "species", "rings", "memo", "soil", "ph", "any", "known", "nest", "kind", "girths", "branches",
        "level", "bag",
    ];

    let leaf = prop_oneof![Just(Tree::Null), Just(json!(1)), Just(json!({}))];

    leaf.prop_recursive(3, 8, 2, move |inner| {
        let members = prop::collection::vec((prop::sample::select(names.to_vec()), inner.clone()), 0..3);

        prop_oneof![
            1 => prop::collection::vec(inner, 0..2).prop_map(Tree::from),
            3 => members.prop_map(|all| Tree::Object(all.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn the_checks_predict_whether_a_step_changes_an_object(spec in values(), is_defaulted in any::<bool>()) {
        let schema = tree();
        let mut object = json!({"kind": "Tree", "spec": spec});

        if is_defaulted {
            defaults::apply(&schema, &mut object);
        }

        let changes = |step: &dyn Fn(&mut Tree)| {
            let mut changed = object.clone();
            step(&mut changed);
            changed != object
        };

        prop_assert_eq!(defaults::are_missing(&schema, &object), changes(&|tree| defaults::apply(&schema, tree)));
        prop_assert_eq!(prune::has_nulls(&schema, &object), changes(&|tree| prune::nulls(&schema, tree)));
        let part = schema.property("spec").expect("a property");
        prop_assert_eq!(changes(&|tree| drop(prune::root(&schema, tree))), !part.is_pruned(&object["spec"]));
    }
}
