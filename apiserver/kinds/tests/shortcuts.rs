//! Checks the shortcuts of the strategies with the recorded objects, and with seeded mixtures of their fields.
//!
//! A debug build also runs each group of rules that it would skip, and panics if the group has a finding. The mixtures
//! lead to these checks with each field alone, and with combinations that no recording has.

use std::collections::BTreeMap;

use json_tree::{Value, json};
use kinds::field::FieldError;
use kinds::{FeatureGates, Strategy, Subresource, tree, write};

const RECORDINGS: [&str; 2] = [
    include_str!("../testdata/workloads.jsonl"),
    include_str!("../testdata/answers.jsonl"),
];

/// The maps whose members are exchanged. A number is a position in a list.
const PLACES: [&str; 7] = [
    "/metadata",
    "/spec",
    "/spec/containers/0",
    "/spec/initContainers/0",
    "/spec/securityContext",
    "/spec/volumes/0",
    "/status",
];

#[test]
fn a_pod_with_any_recorded_field_gets_the_answer_of_all_rules() {
    let pods = kinds::strategy("", "v1", "pods").expect("pods are served");
    let members = recorded_members();
    let mut seed = 61u64;

    let mut random = |bound: usize| {
        seed = seed
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);

        (seed >> 33) as usize % bound
    };

    let old = created(pods, plain_pod());
    let mut refused = 0;
    let mut warned = 0;

    let rounds = if std::env::var_os("KONTIKI_FULL").is_some() {
        100
    } else {
        2
    };

    for round in 0..rounds * members.len() {
        let mut pod = plain_pod();
        let others = if round < members.len() { 0 } else { 1 + random(4) };

        for index in (0..others)
            .map(|_| random(members.len()))
            .chain([round % members.len()])
        {
            let (place, name, value) = &members[index];

            if let Some(owner) = pod.pointer_mut(place).filter(|owner| owner.is_object()) {
                owner[name] = value.clone();
            }
        }

        let new = created(pods, pod.clone());
        refused += usize::from(!check_create(pods, &new).is_empty());
        warned += usize::from(!pods.warnings(&new, None).is_empty());
        let sub = [Subresource::None, Subresource::Status][random(2)];
        pods.default(&mut pod);
        write::prepare_update(pods, FeatureGates::default(), sub, &mut pod, &old);
        check_update(pods, sub, &pod, &old);
    }

    assert!(
        refused > 100 && refused < rounds * members.len() - 100 && warned > 10,
        "{refused}, {warned}"
    );
}

#[test]
fn accepted_metadata_hides_no_error_of_any_kind() {
    let invalid = [
        ("metadata.labels", json!({"a b": "c"})),
        ("metadata.name", json!("Upper_Case")),
        ("metadata.finalizers", json!(["unqualified"])),
        (
            "metadata.managedFields",
            json!([{"manager": "a\n", "operation": "Update"}]),
        ),
    ];

    for strategy in kinds::all()
        .iter()
        .copied()
        .filter(|strategy| strategy.resource().is_stored())
    {
        for (path, value) in &invalid {
            let mut old = json!({"metadata": {"name": "a", "resourceVersion": "1"}});

            if strategy.resource().namespaced {
                tree::set(&mut old, "metadata.namespace", "default");
            }

            tree::set(&mut old, path, value.clone());
            check_create(strategy, &old);

            // An unchanged object is refused for the errors that it was stored with.
            let errors = check_update(strategy, Subresource::None, &old.clone(), &old);

            let repeated = errors
                .iter()
                .filter(|error| error.field.starts_with(path))
                .count();

            assert!(
                repeated >= 2 || matches!(*path, "metadata.name" | "metadata.finalizers"),
                "{errors:?}"
            );
        }
    }
}

#[test]
fn defaults_and_preparation_leave_an_unchanged_spec_shared() {
    let mut checked = 0;

    for case in cases() {
        let names = tree::strings_at(&case, "resource");

        if !matches!(names[2], "pods" | "deployments" | "replicasets" | "daemonsets")
            || !case["object"].is_object()
        {
            continue;
        }

        let strategy = kinds::strategy(names[0], names[1], names[2]).expect("a recorded kind");
        let mut stored = created(strategy, case["object"].clone());
        strategy.default(&mut stored);
        let old = json_tree::parse_lazily(stored.to_string().into()).expect("printed above");

        for sub in [Subresource::None, Subresource::Status] {
            let mut new = old.clone();
            new["metadata"]["labels"]["changed"] = json!("true");
            strategy.default(&mut new);
            write::prepare_update(strategy, FeatureGates::default(), sub, &mut new, &old);
            let specs = new["spec"].as_object().zip(old["spec"].as_object());

            assert!(
                specs.is_some_and(|(new, old)| new.is_shared_with(old)),
                "{}",
                case["case"]
            );

            checked += 1;
        }
    }

    assert!(checked > 200, "{checked}");
}

#[test]
fn a_status_update_needs_no_defaults_of_the_spec() {
    for case in cases().filter(|case| case["object"].is_object()) {
        let names = tree::strings_at(&case, "resource");
        let strategy = kinds::strategy(names[0], names[1], names[2]).expect("a recorded kind");
        let old = json!({"metadata": {"name": "a"}, "spec": {}});
        let mut all = case["object"].clone();
        let mut few = case["object"].clone();
        strategy.default(&mut all);
        strategy.default_status(&mut few);

        for new in [&mut all, &mut few] {
            write::prepare_update(strategy, FeatureGates::default(), Subresource::Status, new, &old);
        }

        assert_eq!(all, few, "{}", case["case"]);
    }
}

fn cases() -> impl Iterator<Item = Value> {
    RECORDINGS
        .iter()
        .flat_map(|text| text.lines())
        .map(|line| serde_json::from_str(line).expect("a line of JSON"))
}

/// The distinct members that the recorded pods and templates have at [`PLACES`].
fn recorded_members() -> Vec<(&'static str, String, Value)> {
    let mut members = BTreeMap::new();

    for case in cases() {
        let object = &case["object"];

        let pod = if case["resource"][2] == "pods" {
            object
        } else {
            &object["spec"]["template"]
        };

        for place in PLACES {
            let own = pod
                .pointer(place)
                .and_then(Value::as_object)
                .into_iter()
                .flatten();

            for (name, value) in own.filter(|(name, _)| *name != "name") {
                members.insert((place, name.clone(), value.to_string()), value.clone());
            }
        }
    }

    members
        .into_iter()
        .map(|((place, name, _), value)| (place, name, value))
        .collect()
}

fn plain_pod() -> Value {
    json!({
        "metadata": {"name": "a", "namespace": "default", "resourceVersion": "1"},
        "spec": {
            "containers": [{"name": "main", "image": "a:1"}],
            "initContainers": [{"name": "init", "image": "a:1"}],
            "securityContext": {},
            "volumes": [{"name": "data"}],
        },
        "status": {},
    })
}

fn created(strategy: &dyn Strategy, mut object: Value) -> Value {
    strategy.default(&mut object);
    write::prepare_create(strategy, FeatureGates::default(), &mut object);
    object
}

/// A strategy that is called directly has no note about accepted metadata.
fn check_create(strategy: &dyn Strategy, object: &Value) -> Vec<FieldError> {
    let errors = write::validate_create(strategy, object);
    let own = strategy.validate(object);
    assert!(own.is_empty() || errors == own, "{object}");
    errors.to_vec()
}

fn check_update(strategy: &dyn Strategy, sub: Subresource, new: &Value, old: &Value) -> Vec<FieldError> {
    let errors = write::validate_update(strategy, sub, new, old);

    assert!(
        errors.ends_with(&strategy.validate_update(sub, new, old)),
        "{new}"
    );

    errors.to_vec()
}
